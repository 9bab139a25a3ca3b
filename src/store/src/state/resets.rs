//! Offset resets by an operator. A reset stays pending until the group's consumer has reached the
//! new offset. Commits are ignored meanwhile, because they refer to the consumer's old offset.

use quorumlog_raft::Position;
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::State;
use super::sessions::replacements::RecentReplacements;
use crate::format::command::{Command, CommandOutcome, QueueId};

impl State {
    /// Applies a command of the payload at `position`. The offset in a pull has no response that
    /// could order it, so it is dropped if a reset or deletion of that offset may have followed the
    /// pull.
    pub(crate) fn command_at(&mut self, command: Command, position: Position) -> CommandOutcome {
        let replacements = &self.metadata.replacements;
        match &command {
            Command::ResetOffsets { group, topic, .. }
            | Command::DeleteOffsets { group, topic } => {
                self.record_replacement(group, Some(topic), position)
            }
            Command::DeleteGroup { name, .. } | Command::DeleteTopic { name } => {
                self.record_replacement(name, None, position)
            }
            Command::CommitPulled {
                since,
                group,
                queue,
                ..
            } if replacements.may_follow(*since, group, &queue.topic)
                && !sabotage::on(Sabotage::LatePullOffset) =>
            {
                return CommandOutcome::Gone;
            }
            _ => {}
        }
        self.command(command)
    }

    fn record_replacement(&mut self, name: &str, topic: Option<&str>, position: Position) {
        let replacements = &mut self.metadata.replacements;
        self.recent_replacements
            .get_or_insert_with(|| RecentReplacements::after(replacements))
            .record(name, topic, position);
        replacements.record(name, position);
    }

    pub(crate) fn reset_offsets(
        &mut self,
        group: &str,
        topic: &str,
        offsets: Vec<(i32, i64)>,
        by_pull: bool,
    ) -> CommandOutcome {
        for (queue, offset) in offsets {
            let id = QueueId {
                topic: topic.to_string(),
                queue,
            };
            self.end_reset(group, topic, queue);
            self.unblocked.push((topic.to_string(), queue));
            match self.commit_offset(group.to_string(), topic.to_string(), queue, offset) {
                CommandOutcome::Done if by_pull => {
                    let resets = self.metadata.resets.entry(group.to_string()).or_default();
                    resets.insert(id, false);
                }
                CommandOutcome::Done => {}
                gone => return gone,
            }
        }
        CommandOutcome::Done
    }

    /// Records that a consumer was notified of a reset, or has `arrived` at its offset. Has no
    /// effect if another reset has replaced the reset to `offset`.
    pub(crate) fn follow_reset(
        &mut self,
        group: &str,
        queue: QueueId,
        offset: i64,
        arrived: bool,
    ) -> CommandOutcome {
        match self.pending_reset(group, &queue.topic, queue.queue) {
            Some((to, true)) if to == offset && arrived => {
                self.end_reset(group, &queue.topic, queue.queue)
            }
            Some((to, false)) if to == offset && !arrived => {
                let resets = self.metadata.resets.entry(group.to_string()).or_default();
                resets.insert(queue, true);
            }
            _ => {}
        }
        CommandOutcome::Done
    }

    pub(crate) fn pending_reset(
        &self,
        group: &str,
        topic: &str,
        queue: i32,
    ) -> Option<(i64, bool)> {
        let resets = self.metadata.resets.get(group)?;
        let told = resets.get(&QueueId {
            topic: topic.to_string(),
            queue,
        })?;
        let offset = self.metadata.offsets.get(group)?.get(topic)?.get(&queue)?;
        Some((*offset, *told))
    }

    pub(crate) fn end_reset(&mut self, group: &str, topic: &str, queue: i32) {
        if let Some(resets) = self.metadata.resets.get_mut(group) {
            resets.remove(&QueueId {
                topic: topic.to_string(),
                queue,
            });
            if resets.is_empty() {
                self.metadata.resets.remove(group);
            }
        }
    }
}
