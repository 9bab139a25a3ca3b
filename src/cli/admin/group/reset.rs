//! `quorumlog group reset`, with its preview and its undo command.
//!
//! The undo returns each queue to its first unacknowledged message. The committed offset of a POP
//! group would not suffice: it is beyond the messages in flight, whose deliveries a reset can
//! cancel. A reset does not change the retry topics, so they need no undo.

use std::collections::BTreeSet;

use quorumlog_client::{Call, admin};
use quorumlog_protocol::body::MessageQueue;
use quorumlog_protocol::body::stats::QueueEnds;
use serde::Serialize;
use serde_json::json;

use super::manage;
use crate::CliError;
use crate::admin::broker::{Broker, lag};
use crate::admin::cluster::{Cluster, InGroup};
use crate::admin::output::counted;
use crate::args::Confirm;
use crate::client::ServerArgs;

/// The position to which a group is reset.
pub(super) enum Target {
    /// The first message that was stored at or after this time, in Unix ms.
    Time(i64),
    /// One offset for each readable queue, in the order of the queue ids.
    Offsets(Vec<i64>),
}

/// The group and the topics to reset, and the options that have selected the servers.
pub(super) struct Scope<'a> {
    pub group: &'a str,
    pub topics: BTreeSet<String>,
    pub servers: &'a ServerArgs,
}

pub(super) fn run(
    cluster: &Cluster,
    scope: &Scope<'_>,
    target: &Target,
    confirm: Confirm,
) -> Result<(), CliError> {
    if matches!(target, Target::Offsets(_)) {
        cluster.require_one("--to-offsets")?;
    }
    let Scope { group, topics, .. } = scope;
    // A script with `--yes` needs neither the preview nor the rights for it.
    if confirm.dry_run || !confirm.yes {
        let mut rows = Vec::new();
        for topic in topics {
            let preview = |broker: &Broker| {
                Reset {
                    broker,
                    group,
                    topic,
                }
                .preview(target)
            };
            for (broker, moves) in cluster.ask(preview)? {
                rows.extend(moves.into_iter().map(|row| cluster.row(broker, row)));
            }
        }
        if !confirm_moves(cluster, confirm, group, &rows)? {
            return Ok(());
        }
    }
    topics
        .iter()
        .try_for_each(|topic| reset_topic(cluster, scope, topic, target))
}

/// The planned change in one queue.
#[derive(Serialize)]
struct QueueMove {
    topic: String,
    queue: usize,
    group_offset: i64,
    new_offset: i64,
}

fn confirm_moves(
    cluster: &Cluster,
    confirm: Confirm,
    group: &str,
    rows: &[InGroup<QueueMove>],
) -> Result<bool, CliError> {
    let plan = json!({"group": group, "queues": rows});
    if !cluster.json {
        let columns = ["topic", "broker", "queue", "group_offset", "new_offset"];
        cluster.print(&plan, &cluster.table(&columns, rows, "no queues"))?;
    }
    let queues = counted(rows.len() as i64, "queue");
    confirm.ask(
        cluster.json,
        &plan,
        &format!("reset group {group} in {queues}"),
    )
}

/// The output for one topic in one broker group.
#[derive(Serialize)]
struct ResetOutput<'a> {
    group: &'a str,
    topic: &'a str,
    lag: i64,
    lag_before: i64,
    offsets_before: Vec<i64>,
}

/// Resets the group in every broker group that has `topic`, and prints the results.
fn reset_topic(
    cluster: &Cluster,
    scope: &Scope<'_>,
    topic: &str,
    target: &Target,
) -> Result<(), CliError> {
    let group = scope.group;
    let names_groups = cluster.names_groups;
    manage::extend_to_topic(cluster, group, topic)?;
    let done = cluster.apply(|broker| {
        let name = names_groups.then_some(broker.group.name.as_str());
        Reset {
            broker,
            group,
            topic,
        }
        .execute(target, &scope.servers.options(name))
    })?;
    for (broker, done) in done {
        let Some(Done { before, lag, undo }) = done else {
            continue;
        };
        let on = names_groups.then(|| format!(" on {}", broker.group.name));
        let text = format!(
            "reset group {group} in {topic}{}: lag changed from {} to {lag}\nto undo: {undo}",
            on.unwrap_or_default(),
            before.lag
        );
        let json = ResetOutput {
            group,
            topic,
            lag,
            lag_before: before.lag,
            offsets_before: before.offsets,
        };
        cluster.print(&cluster.row(broker, json), &text)?;
    }
    Ok(())
}

/// The reset of one topic in one broker group.
struct Reset<'a> {
    broker: &'a Broker,
    group: &'a str,
    topic: &'a str,
}

/// The position of a group in a topic.
struct Position {
    /// For each readable queue, an offset that no unacknowledged message precedes.
    offsets: Vec<i64>,
    lag: i64,
}

/// The result of a reset.
struct Done {
    before: Position,
    lag: i64,
    /// The shell command that returns to `before`.
    undo: String,
}

impl Reset<'_> {
    /// Returns one row for each queue that the reset would move.
    fn preview(&self, target: &Target) -> Result<Vec<QueueMove>, CliError> {
        let Some(before) = self.position()? else {
            return Ok(Vec::new());
        };
        let after = match target {
            Target::Time(ms) => (0..before.offsets.len() as i32)
                .map(|queue| self.broker.offset_at(self.topic, queue, *ms))
                .collect::<Result<_, _>>()?,
            Target::Offsets(offsets) => self.retained(offsets, before.offsets.len())?,
        };
        let moves = before.offsets.iter().zip(after).enumerate();
        let rows = moves.map(|(queue, (old, new))| QueueMove {
            topic: self.topic.to_string(),
            queue,
            group_offset: *old,
            new_offset: new,
        });
        Ok(rows.collect())
    }

    /// Resets the offsets. `options` select the broker group in the undo command. Returns `None` if
    /// the broker group does not have the topic.
    fn execute(&self, target: &Target, options: &[String]) -> Result<Option<Done>, CliError> {
        let Some(before) = self.position()? else {
            return Ok(None);
        };
        let undo = self.command_for(&before.offsets, options)?;
        // A repeated command could not print this undo, because it would read the new offsets.
        let with_undo = |error: CliError| {
            error.reworded(|why| format!("{why}\nif any offset has changed, to undo: {undo}"))
        };
        for request in self.requests(target, before.offsets.len())? {
            self.broker.submit(&request).map_err(with_undo)?;
        }
        let after = self.broker.progress(self.group, Some(self.topic));
        // The offsets have changed, so a refusal of this read must not look like a refused reset.
        let lag = lag(&after.map_err(CliError::into_unknown).map_err(with_undo)?);
        Ok(Some(Done { before, lag, undo }))
    }

    fn requests(&self, target: &Target, queues: usize) -> Result<Vec<Call<()>>, CliError> {
        let to_offset =
            |(queue, offset)| admin::reset_to_offset(self.group, self.topic, queue, offset);
        Ok(match target {
            Target::Time(ms) => vec![admin::reset_to_time(self.group, self.topic, *ms)],
            Target::Offsets(offsets) => {
                let offsets = self.retained(offsets, queues)?;
                offsets.into_iter().enumerate().map(to_offset).collect()
            }
        })
    }

    /// Returns the shell command that resets the group to `offsets`.
    fn command_for(&self, offsets: &[i64], options: &[String]) -> Result<String, CliError> {
        let words = [self.group, "--topic", self.topic].into_iter();
        let words = words.chain(options.iter().map(String::as_str));
        let words = shlex::try_join(words).map_err(CliError::of)?;
        let offsets: Vec<_> = offsets.iter().map(i64::to_string).collect();
        Ok(format!(
            "quorumlog group reset {words} --to-offsets {}",
            offsets.join(",")
        ))
    }

    /// Returns the group's position, or `None` if the broker group does not have the topic.
    fn position(&self) -> Result<Option<Position>, CliError> {
        let Some(settings) = self.broker.find_topic(self.topic)? else {
            return Ok(None);
        };
        let rows = self.broker.progress(self.group, Some(self.topic))?;
        let lag = lag(&rows);
        let rows = self.by_queue_id(rows, settings.read_queue_nums as usize)?;
        let offsets = rows
            .iter()
            .map(|(_, progress)| progress.unacked_offset.unwrap_or(progress.consumer_offset))
            .collect();
        Ok(Some(Position { offsets, lag }))
    }

    /// Raises each offset to the first retained message of its queue, so that retention does not
    /// invalidate an undo. Fails if an offset has no queue, or is beyond the end of its queue.
    fn retained(&self, offsets: &[i64], queues: usize) -> Result<Vec<i64>, CliError> {
        let rows = self.by_queue_id(self.broker.queues(self.topic)?, queues)?;
        let mut pairs = rows.iter().zip(offsets);
        if offsets.len() > queues || pairs.any(|((_, ends), offset)| *offset > ends.max_offset) {
            return Err(CliError::new(format!(
                "--to-offsets takes {}, none beyond the end of its queue. See `quorumlog topic \
                 show {}`",
                counted(queues as i64, "offset"),
                self.topic
            )));
        }
        // An undo must still work after the topic has gained queues.
        if offsets.len() < queues {
            let first = offsets.len();
            self.warn(&format!("the queues from {first} on keep their offsets"));
        }
        let mut retained = Vec::new();
        for ((queue, QueueEnds { min_offset, .. }), &offset) in rows.into_iter().zip(offsets) {
            if offset < min_offset {
                self.warn(&format!(
                    "queue {} starts at {min_offset}, not {offset}. Earlier messages are deleted",
                    queue.queue_id
                ));
            }
            retained.push(offset.max(min_offset));
        }
        Ok(retained)
    }

    /// Returns the rows of the topic's first `count` queues. Statistics also have rows for the POP
    /// retry topic and for unreadable queues.
    fn by_queue_id<T>(
        &self,
        mut rows: Vec<(MessageQueue, T)>,
        count: usize,
    ) -> Result<Vec<(MessageQueue, T)>, CliError> {
        let ids = 0..count as i32;
        rows.retain(|(queue, _)| queue.topic == self.topic && ids.contains(&queue.queue_id));
        rows.sort_by_key(|(queue, _)| queue.queue_id);
        if rows.iter().map(|(queue, _)| queue.queue_id).eq(ids) {
            return Ok(rows);
        }
        let text = format!(
            "the queues of {} have changed. Repeat the command",
            self.topic
        );
        Err(CliError::new(text))
    }

    fn warn(&self, text: &str) {
        note!("warning: {}: {text}", self.broker.group.label(self.topic));
    }
}
