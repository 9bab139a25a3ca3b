//! Creates the topic for a workload.

use std::time::Duration;

use super::Node;
use crate::retry::retry;
use crate::wire::{Connection, Topic, WireError};

const REQUEST_WITHIN: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);

/// Creates a topic through any node, and waits until every node serves it.
///
/// # Errors
///
/// Returns the last error if some node still does not serve the topic after `within`.
pub async fn create_topic(
    nodes: &[Node],
    topic: &Topic,
    within: Duration,
) -> Result<(), WireError> {
    let mut made = false;
    let serve = async || {
        let mut all = Ok(());
        for node in nodes {
            let serves = async {
                let connection = Connection::open(node.address, REQUEST_WITHIN).await?;
                if !made {
                    connection.create_topic(topic).await?;
                }
                let queue = topic.read_queues - 1;
                connection.max_offset(&topic.name, queue).await
            };
            match serves.await {
                Ok(_) => made = true,
                Err(error) => all = Err(error),
            }
        }
        all
    };
    retry(within, PAUSE, serve).await
}
