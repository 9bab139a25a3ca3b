//! Lists the readable queues of a topic, for server-side queue assignment.
//!
//! With external name servers (`namesrvAddr`), the list includes the queues of other brokers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::select_ok;
use tokio::time::timeout;

use crate::broker::context::node::Node;

use crate::client::{Connector, TopicRoute};
use crate::protocol::body::MessageQueue;
use crate::protocol::names::QUEUES_MAX;
use crate::protocol::permission::PERM_READ;

const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Returns the readable queues of a topic on all brokers, or `None` if this node does not know the
/// topic or no external name server responds in time.
pub(crate) async fn read_queues(node: &Node, topic: &str) -> Option<BTreeSet<MessageQueue>> {
    let own = node.store.topic(topic)?;
    let mut brokers = vec![(
        node.config.broker_name.clone(),
        own.perm,
        own.read_queues as i32,
    )];
    if !node.config.name_servers.is_empty() {
        let servers = node.config.name_servers.iter();
        let first = select_ok(
            servers.map(|server| Box::pin(async { route(node, server, topic).await.ok_or(()) })),
        );
        let (route, _) = timeout(ANSWER_WITHIN, first).await.ok()?.ok()?;
        let others = route
            .queue_datas
            .into_iter()
            .filter(|data| data.broker_name != node.config.broker_name);
        brokers.extend(others.map(|data| (data.broker_name, data.perm, data.read_queue_nums)));
    }
    let readable = brokers.iter().filter(|(_, perm, _)| perm & PERM_READ != 0);
    let queues = readable.flat_map(|(name, _, count)| {
        (0..*count)
            .take(QUEUES_MAX as usize)
            .map(|queue_id| MessageQueue {
                broker_name: name.clone(),
                queue_id,
                topic: topic.to_string(),
            })
    });
    Some(queues.collect())
}

async fn route(node: &Node, server: &str, topic: &str) -> Option<TopicRoute> {
    let net = node.cluster.group.env().net.clone();
    let connection = Connector::new(net, ANSWER_WITHIN)
        .connect(server)
        .await
        .ok()?;
    connection.route(topic).await.ok()
}
