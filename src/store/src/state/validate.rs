//! The preconditions of commands. Apply rejects a command that violates one, and changes nothing.
//!
//! A committed entry is applied on every replica and again at every restart, so a panic in apply
//! would stop the whole group permanently. Handlers never propose a command that is rejected here.
//!
//! Every replica must reject the same commands. Most checks read only replicated state. The checks
//! of `Trim`, `Free` and `BeginEpoch` also read the start of the active segment, which can differ
//! between replicas. They agree because every log starts a segment at a trim that reaches into its active
//! segment, and at the membership entry that precedes `BeginEpoch` (`raft/src/log/boundary.rs`).

use quorumlog_protocol::names::{QUEUES_MAX, is_pending_topic};
use quorumlog_raft::Position;

use super::State;
use super::apply_pop::min_of;
use crate::format::command::{Command, TopicConfig};
use crate::format::pop::{Pop, PopSelection};
use crate::format::rejection::Rejection;
use crate::index::queue_item::QueueKey;

/// The bound on the absolute value of a time or a duration, in ms. It is about 285,000 years, and
/// a sum of a few such values cannot overflow.
pub(super) const TIME_MAX_MS: i64 = 1 << 53;
/// The longest name of a stored topic, in bytes. A POP retry topic has the names of a group and a
/// topic.
const TOPIC_BYTES_MAX: usize = 512;
/// The highest offset at which a command can start a queue. It leaves space for all later epochs.
const FIRST_OFFSET_MAX: i64 = 1 << 61;

fn require(condition: bool, rejection: Rejection) -> Result<(), Rejection> {
    if condition { Ok(()) } else { Err(rejection) }
}

fn check_time(ms: i64) -> Result<(), Rejection> {
    require((-TIME_MAX_MS..=TIME_MAX_MS).contains(&ms), Rejection::Time)
}

fn check_topic(topic: &TopicConfig) -> Result<(), Rejection> {
    let has_name = (1..=TOPIC_BYTES_MAX).contains(&topic.name.len());
    let queues = topic.read_queues.max(topic.write_queues);
    require(has_name && queues <= QUEUES_MAX as u32, Rejection::Topic)
}

fn check_pop(pop: &Pop, selections: &[PopSelection]) -> Result<(), Rejection> {
    [pop.pop_ms, pop.now_ms, pop.invisible_ms]
        .into_iter()
        .try_for_each(check_time)?;
    let ascends = |selection: &PopSelection| selection.offsets.is_sorted_by(|a, b| a < b);
    require(selections.iter().all(ascends), Rejection::Offset)
}

impl State {
    /// Checks that `command` can be applied to this state.
    pub(super) fn validate(&self, command: &Command) -> Result<(), Rejection> {
        require(command.level() <= self.level, Rejection::Level)?;
        match command {
            Command::PutTopic(topic) | Command::EnsureTopic(topic) => check_topic(topic),
            #[cfg(feature = "testing")]
            Command::PutLabeledTopic(topic, _) => check_topic(topic),
            Command::PutTopics(topics) => topics.iter().try_for_each(check_topic),
            Command::DeleteTopic { name } => {
                require(!is_pending_topic(name), Rejection::PendingTopic)
            }
            Command::BeginEpoch { .. } => {
                let mut queues = self.topics.iter().flat_map(|topic| topic.queues.values());
                let is_first = queues.all(|queue| queue.active.is_empty());
                require(is_first, Rejection::EpochAfterMessages)
            }
            Command::Trim { position, mins } => {
                require(self.is_sealed(*position, mins), Rejection::Trim)
            }
            Command::Free { position } => require(*position <= self.segment, Rejection::Trim),
            Command::ResumeClock { wall_offset_ms } | Command::StepClock { wall_offset_ms } => {
                check_time(*wall_offset_ms)
            }
            Command::ChangeInvisibleTime { until_ms, .. }
            | Command::Renew { until_ms, .. }
            | Command::Release { until_ms, .. } => check_time(*until_ms),
            Command::Pop(pop, selections) | Command::ForwardedPop(_, pop, selections) => {
                check_pop(pop, selections)
            }
            Command::BeginQueues { topic, firsts } => {
                require(!is_pending_topic(topic), Rejection::Topic)?;
                let is_valid = |(_, first): &(i32, i64)| (0..=FIRST_OFFSET_MAX).contains(first);
                require(firsts.iter().all(is_valid), Rejection::Offset)
            }
            Command::CommitOffset { offset, .. } | Command::CommitPulled { offset, .. } => {
                require(*offset >= 0, Rejection::Offset)
            }
            Command::EnsureOffsets { offsets, .. } | Command::ResetOffsets { offsets, .. } => {
                require(offsets.iter().all(|(_, at)| *at >= 0), Rejection::Offset)
            }
            Command::PutGroup(_)
            | Command::EnsureGroup(_)
            | Command::DeleteGroup { .. }
            | Command::Lock { .. }
            | Command::Unlock { .. }
            | Command::UnlockAll { .. }
            | Command::AnnounceNode(_)
            | Command::OpenSession { .. }
            | Command::Recall { .. }
            | Command::RollBack { .. }
            | Command::Undecided(_)
            | Command::Place(..)
            | Command::PurgeDeadLetters { .. }
            | Command::CheckHalves { .. }
            | Command::Acknowledge(_)
            | Command::SetRequestMode { .. }
            | Command::FollowReset { .. }
            | Command::SetConfig { .. }
            | Command::SetKeyValue { .. }
            | Command::SwitchToPull { .. }
            | Command::ChangeUser { .. }
            | Command::Expire(_)
            | Command::DeleteOffsets { .. }
            | Command::Noop => Ok(()),
        }
    }

    /// Returns whether a trim deletes nothing from the active segment.
    fn is_sealed(&self, position: Position, mins: &[(QueueKey, i64)]) -> bool {
        let keeps_active = self.topics.iter().all(|topic| {
            topic.queues.iter().all(|(id, queue)| {
                min_of(mins, (topic.incarnation, *id)).is_none_or(|min| min <= queue.active_first())
            })
        });
        position <= self.segment && mins.is_sorted_by(|a, b| a.0 < b.0) && keeps_active
    }
}
