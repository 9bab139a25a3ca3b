//! Reads the messages of a broker group that are not in their queues yet.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::rocketmq::tables::Tables;
use quorumlog_client::rocketmq::{is_checkpoint, is_internal};
use quorumlog_client::{Pull, admin};
use quorumlog_protocol::names::{TIMER_TOPIC, TOOLS_GROUP};

use super::backlog::{Backlog, Decisions};
use super::broker::Broker;
use super::error::MoveError;
use super::pending::{self, Observation, Unrevived, queue_counts};
use super::timers::TimerScan;

/// The pending messages of a broker group.
pub(super) struct PendingBacklog {
    pub rows: Vec<Backlog>,
    /// See [`Observation::activity`].
    pub activity: Vec<i64>,
}

/// Reads the offsets before the ends of the queues, so that a race can only overstate the backlog.
pub(super) async fn pending(
    broker: &Broker,
    decisions: &Decisions,
    timers: &mut TimerScan,
) -> Result<PendingBacklog, MoveError> {
    if broker.is_quorumlog() {
        return Ok(PendingBacklog {
            rows: pending::of_quorumlog(&broker.runtime().await?),
            activity: Vec::new(),
        });
    }
    let tables = Tables {
        topics: broker.topics().await?,
        offsets: broker.offsets(&BTreeSet::new()).await?,
        delay_offsets: broker.ask(&admin::delay_offsets()).await?,
        ..Tables::default()
    };
    let runtime = broker.runtime().await?;
    let mut queues = BTreeMap::new();
    for (topic, count) in queue_counts(&tables, &broker.conf) {
        if is_internal(&topic) {
            queues.insert(topic.clone(), broker.ranges(&topic, count).await?);
        }
    }
    let mut observation = Observation {
        tables,
        queues,
        conf: broker.conf.clone(),
        runtime,
        ..Observation::default()
    };
    for part in observation.unrevived() {
        let count = count_checkpoints(broker, &part).await?;
        *observation.checkpoints.entry(part.topic).or_default() += count;
    }
    if observation.timers().is_none() && !decisions.abandons_topic(TIMER_TOPIC) {
        observation.scanned_timers = match timers
            .count(broker, &observation.queues[TIMER_TOPIC][0])
            .await
        {
            // The row then shows an unknown number, which the operator can abandon.
            Err(error) if error.code().is_some() => None,
            count => count?,
        };
    }
    Ok(PendingBacklog {
        rows: observation.backlog(),
        activity: observation.activity(decisions),
    })
}

/// Counts the POP checkpoints in `part`. A record that cannot be read counts as a checkpoint.
async fn count_checkpoints(broker: &Broker, part: &Unrevived) -> Result<i64, MoveError> {
    let mut pull = Pull {
        group: TOOLS_GROUP.to_string(),
        topic: part.topic.clone(),
        queue_id: part.queue,
        offset: part.offsets.start,
    };
    let mut count = 0;
    while pull.offset < part.offsets.end {
        let pulled = broker.execute(async |node| node.pull(&pull).await).await?;
        if pulled.next_offset <= pull.offset {
            return Ok(count + part.offsets.end - pull.offset);
        }
        let records = pulled.messages.iter().map(|message| message.record());
        count += records.filter(is_checkpoint).count() as i64;
        pull.offset = pulled.next_offset;
    }
    Ok(count)
}
