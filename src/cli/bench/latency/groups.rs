//! The temporary consumer groups of one run.

use std::time::Duration;

use quorumlog_client::{ClientError, Connection, admin};
use quorumlog_protocol::attributes::{ALL_TOPICS, RELEASE_UNREAD};

use super::consumer::Consumer;
use crate::CliError;
use crate::bench::target::Target;
use crate::bench::template::Keys;
use crate::client::call_first;

/// The timeout of a request. It is long, because the previous rate may have overloaded the broker.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Consumer groups with unique names, so that they receive no retries from an earlier run.
/// Dropping the value deletes the groups, and blocks.
pub(super) struct Groups<'a> {
    run: u64,
    names: Vec<String>,
    targets: &'a [Target],
}

impl<'a> Groups<'a> {
    pub fn new(run: u64, count: u32, targets: &'a [Target]) -> Groups<'a> {
        let names = (0..count).map(|at| format!("BenchConsumer-{run:x}-{at}"));
        Groups {
            run,
            names: names.collect(),
            targets: if count == 0 { &[] } else { targets },
        }
    }

    /// Creates the groups at the tail of `topic`, and returns a consumer for each group and target.
    /// Blocks.
    pub fn create(&self, topic: &str, pop: bool) -> Result<Vec<Consumer>, CliError> {
        let mut consumers = Vec::new();
        for target in self.targets {
            let offsets = call_first(&target.address, TIMEOUT, async |broker| {
                let offsets = max_offsets(broker, topic, target.queues).await?;
                for name in &self.names {
                    create_group(broker, name, topic, &offsets).await?;
                }
                Ok(offsets)
            })
            .map_err(|e| CliError::new(format!("cannot create the consumer groups: {e}")))?;
            consumers.extend(self.names.iter().enumerate().map(|(index, name)| Consumer {
                target: target.clone(),
                topic: topic.to_owned(),
                group: name.clone(),
                index,
                pop,
                offsets: offsets.clone(),
                keys: Keys::new(self.run, 0),
            }));
        }
        Ok(consumers)
    }
}

impl Drop for Groups<'_> {
    fn drop(&mut self) {
        for target in self.targets {
            let deleted = call_first(&target.address, TIMEOUT, async |broker| {
                for name in &self.names {
                    broker.ask(&admin::delete_group(name)).await?;
                }
                Ok(())
            });
            if let Err(error) = deleted {
                let run = self.run;
                note!("warning: cannot delete the groups BenchConsumer-{run:x}-*: {error}");
            }
        }
    }
}

async fn max_offsets(
    broker: &Connection,
    topic: &str,
    queues: u32,
) -> Result<Vec<i64>, ClientError> {
    let mut offsets = Vec::new();
    for queue in 0..queues {
        offsets.push(
            broker
                .ask(&admin::max_offset(topic, queue.cast_signed()))
                .await?,
        );
    }
    Ok(offsets)
}

/// Creates a group and commits `offsets`, at which its first pops start.
async fn create_group(
    broker: &Connection,
    group: &str,
    topic: &str,
    offsets: &[i64],
) -> Result<(), ClientError> {
    let settings = serde_json::json!({ "groupName": group });
    broker.ask(&admin::put_group(&settings)).await?;
    // A run that is killed must leave no group that holds the log. Brokers without the attribute
    // refuse it, and hold nothing.
    let attributes = serde_json::json!({format!("+{RELEASE_UNREAD}"): ALL_TOPICS});
    let released = serde_json::json!({ "groupName": group, "attributes": attributes });
    let _refused = broker.ask(&admin::put_group(&released)).await;
    for (queue, &offset) in (0..).zip(offsets) {
        broker
            .ask(&admin::commit_offset(group, topic, queue, offset))
            .await?;
    }
    Ok(())
}
