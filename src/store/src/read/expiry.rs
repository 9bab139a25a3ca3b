//! Plans the deletions of format level 2, in which each queue has its own end of retention.
//!
//! A plan consists of *steps*. A step deletes the messages of a topic before one log position, as
//! far as no consumer group holds them. `state::apply_expiry` checks each step again.

mod cuts;

use std::collections::BTreeMap;

use quorumlog_protocol::attributes::TopicLimits;
use quorumlog_protocol::names::{is_dlq_topic, is_pending_topic, is_system_topic};
use quorumlog_raft::{Level, Position};

use self::cuts::{Cut, Queues};
use super::unread::{Due, ExpiryRule, Floors, Holds};
use crate::format::expiry::{ExpiryCause, QueueStart, TopicExpiry};
use crate::state::{State, Topic};
use crate::{Command, Store, StoreError};

/// The number of queues and released groups after which a command takes no further topic.
const COMMAND_ROWS_MAX: usize = 4096;
/// A topic may exceed its size limit by one part in this many. Each deletion reads index entries.
const SIZE_TOLERANCE: u64 = 100;
const HOUR_MS: i64 = 3_600_000;

/// The purpose of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryGoal {
    /// Deletes the messages that are due in each topic, whether or not that frees a segment.
    Topics {
        /// Whether the limits of a topic may evict POP messages in flight. Their copies need space.
        may_evict: bool,
    },
    /// Empties the segments before a position, which [`Store::plan_trim`], the pending messages and
    /// the dead letters permit.
    Segments(Position),
}

/// One deletion in a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step {
    cause: ExpiryCause,
    /// The position before which messages are deleted.
    before: Position,
    /// Whether the step only establishes that the topic has no message before that position.
    keeps_all: bool,
    may_evict: bool,
}

/// The facts about a topic that select its steps.
#[derive(Clone, Copy, Debug, Default)]
struct Facts {
    /// The position before which messages have reached the topic's own retention time.
    aged: Option<Position>,
    /// The position before which messages exceed the topic's size limit.
    excess: Option<Position>,
    deletes_unread: bool,
    /// Whether the topic can hold pending messages or dead letters, which must be copied first.
    is_internal: bool,
}

fn steps(goal: ExpiryGoal, due: Due, topic: Facts) -> Vec<Step> {
    let by_age = match topic.deletes_unread {
        true => ExpiryCause::AgeOfUnread,
        false => ExpiryCause::Age,
    };
    let step = |cause, before, may_evict| Step {
        cause,
        before,
        keeps_all: false,
        may_evict,
    };
    match goal {
        ExpiryGoal::Segments(before) => {
            let is_forced = before <= due.forced;
            let cause = if is_forced {
                ExpiryCause::LogSize
            } else {
                by_age
            };
            vec![Step {
                keeps_all: topic.aged.is_some_and(|aged| aged < before),
                ..step(cause, before, true)
            }]
        }
        ExpiryGoal::Topics { .. } if topic.is_internal => Vec::new(),
        ExpiryGoal::Topics { may_evict } => {
            let aged = topic.aged.unwrap_or(due.expired);
            let mut all = vec![step(by_age, aged, may_evict && topic.deletes_unread)];
            let by_size = |excess| step(ExpiryCause::TopicSize, excess, may_evict);
            all.extend(topic.excess.map(by_size));
            all
        }
    }
}

impl State {
    /// Returns the limits of a topic. They have no effect at level 1.
    pub(super) fn limits_of(&self, topic: &Topic) -> TopicLimits {
        match self.level >= Level::SECOND {
            true => TopicLimits::of(&topic.config.attributes),
            false => TopicLimits::default(),
        }
    }

    fn first_in_flight(&self) -> Floors {
        let mut floors = Floors::default();
        for (_, topic, id, popped) in self.metadata.popped.iter() {
            if let Some(((key, _), first)) = self.keyed_queue(topic, id).zip(popped.first()) {
                floors.lower(key, first);
            }
        }
        floors
    }
}

/// The results of [`Store::aged_before`] at one time, by hours.
type AgedPositions = BTreeMap<u32, Position>;

/// The state of one call of [`Store::plan_expiry`].
struct Planner<'a> {
    store: &'a Store,
    rule: &'a ExpiryRule,
    goal: ExpiryGoal,
    /// The holds of the groups, and the first messages in flight. Most rounds need neither.
    holds: Option<(Holds, Floors)>,
    aged: AgedPositions,
    /// The cut that all topics without their own limits share.
    common: Option<Cut>,
    planned: Vec<TopicExpiry>,
}

impl Planner<'_> {
    fn add_topic(&mut self, name: &str) -> Result<(), StoreError> {
        let (store, rule) = (self.store, self.rule);
        let Some(mut queues) = store.queues_of(name) else {
            return Ok(());
        };
        let limits = queues.limits;
        let aged = |hours| store.aged_before(hours, rule.now_ms, &mut self.aged);
        let is_exceeded = |limit: &u64| {
            matches!(self.goal, ExpiryGoal::Topics { .. })
                && queues.bytes() > limit.saturating_add(limit / SIZE_TOLERANCE)
        };
        let excess = |limit| store.excess_before(&queues, limit);
        let facts = Facts {
            aged: limits.hours.map(aged).transpose()?,
            excess: limits.bytes.filter(is_exceeded).map(excess).transpose()?,
            deletes_unread: limits.deletes_unread,
            is_internal: is_system_topic(name) || is_pending_topic(name) || is_dlq_topic(name),
        };
        let steps = steps(self.goal, rule.due, facts);
        // A step that evicts leaves its queue unchanged, so the part before the first message in
        // flight is a step of its own. A busy group could otherwise prevent every deletion.
        for evicts in [false, true] {
            for step in steps.iter().filter(|step| step.may_evict || !evicts) {
                self.add_step(&mut queues, *step, evicts)?;
            }
        }
        Ok(())
    }

    fn common_position(&self) -> Position {
        match self.goal {
            ExpiryGoal::Segments(before) => before,
            ExpiryGoal::Topics { .. } => self.rule.due.expired,
        }
    }

    fn add_step(
        &mut self,
        queues: &mut Queues,
        step: Step,
        evicts: bool,
    ) -> Result<(), StoreError> {
        let store = self.store;
        let is_due = |start: QueueStart| start.position < step.before;
        if !queues.rows.iter().any(|queue| is_due(queue.start)) {
            return Ok(());
        }
        let is_common = step.before == self.common_position();
        let (holds, in_flight) = self.holds.get_or_insert_with(|| {
            let holds = store.holds(&self.rule.disposable);
            (holds, store.shared.read().first_in_flight())
        });
        let floors = match step.cause {
            ExpiryCause::Age => &holds.all,
            _ => &holds.protected,
        };
        let mut own = None;
        let mut starts = Vec::new();
        for at in 0..queues.rows.len() {
            let queue = queues.rows[at];
            let mut end = floors.get(queue.key).min(queue.end);
            if !evicts {
                end = end.min(in_flight.get(queue.key));
            }
            if step.keeps_all || end < queue.start.offset {
                end = queue.start.offset;
            }
            // The search for the exact position of a held message would be repeated in each round.
            let is_held =
                end == queue.start.offset && matches!(self.goal, ExpiryGoal::Topics { .. });
            if !is_due(queue.start) || is_held {
                continue;
            }
            let cut = match if is_common {
                &mut self.common
            } else {
                &mut own
            } {
                Some(cut) => cut,
                none => none.insert(store.cut(step.before, (!is_common).then_some(&*queues))?),
            };
            let start = store.start_after(queues, queue, cut, end)?;
            if start != queue.start {
                starts.push((queue.key.1, start));
                queues.rows[at].start = start;
            }
        }
        if !starts.is_empty() {
            let released = holds.released.get(&queues.topic);
            let released = released.filter(|_| step.cause == ExpiryCause::Age);
            self.planned.push(TopicExpiry {
                released: released.cloned().unwrap_or_default(),
                queues: starts,
                ..queues.expiry(step.cause)
            });
        }
        Ok(())
    }
}

/// Divides a plan into commands of bounded size, which must be applied in their order.
pub fn expiry_commands(planned: Vec<TopicExpiry>) -> Vec<Command> {
    let (mut parts, mut rows) = (Vec::<Vec<TopicExpiry>>::new(), COMMAND_ROWS_MAX);
    for expiry in planned {
        let size = expiry.queues.len() + expiry.released.len();
        rows += size;
        match parts.last_mut() {
            Some(last) if rows <= COMMAND_ROWS_MAX => last.push(expiry),
            _ => {
                parts.push(vec![expiry]);
                rows = size;
            }
        }
    }
    parts.into_iter().map(Command::Expire).collect()
}

impl Store {
    /// Plans the deletion of messages at level 2. Apply does not know the protected groups, so the
    /// plan must not follow a later protection in the log. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn plan_expiry(
        &self,
        rule: &ExpiryRule,
        goal: ExpiryGoal,
    ) -> Result<Vec<TopicExpiry>, StoreError> {
        let mut planner = Planner {
            store: self,
            rule,
            goal,
            holds: None,
            aged: AgedPositions::new(),
            common: None,
            planned: Vec::new(),
        };
        for name in self.topic_names() {
            planner.add_topic(&name)?;
        }
        Ok(planner.planned)
    }

    /// Returns the command that deletes all present messages of a topic, if the topic exists.
    pub fn plan_purge(&self, topic: &str) -> Option<Command> {
        let queues = self.queues_of(topic)?;
        let ends = queues.rows.iter().map(|queue| {
            let start = QueueStart {
                offset: queue.end,
                bytes: queue.end_bytes,
                position: queues.applied_end,
            };
            (queue.key.1, start)
        });
        Some(Command::Expire(vec![TopicExpiry {
            queues: ends.collect(),
            ..queues.expiry(ExpiryCause::Purge)
        }]))
    }

    /// Returns the command that deletes the oldest segments, as far as they retain no message.
    pub fn plan_free(&self) -> Option<Command> {
        let state = self.shared.read();
        let first = state.first_needed().unwrap_or(Position::MAX);
        let count = state.sealed.partition_point(|sealed| sealed.end <= first);
        let position = state.sealed[..count].last()?.end;
        Some(Command::Free { position })
    }

    /// Returns the total record length in bytes of the messages that a topic has stored at level 2,
    /// and still retains.
    pub fn topic_bytes(&self, topic: &str) -> u64 {
        self.queues_of(topic).map_or(0, |queues| queues.bytes())
    }

    /// Returns a position before which all messages are at least `hours` old at log time `now_ms`.
    fn aged_before(
        &self,
        hours: u32,
        now_ms: i64,
        cache: &mut AgedPositions,
    ) -> Result<Position, StoreError> {
        let age_ms = i64::from(hours) * HOUR_MS;
        let known = cache.get(&hours).copied().or_else(|| {
            let state = self.shared.read();
            match state.metadata.clock.log_time_ms <= now_ms - age_ms {
                true => Some(state.applied_end()),
                false => state.metadata.timeline.position_at(now_ms - age_ms),
            }
        });
        // The timeline begins with level 2. The earlier segments cost a search of their indexes.
        let position = known.map_or_else(|| self.older_than(age_ms, now_ms), Ok)?;
        cache.insert(hours, position);
        Ok(position)
    }

    /// Returns the topics whose own retention time keeps messages before position `end`, each with
    /// the minimums of its queues. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn kept_longer(
        &self,
        end: Position,
        now_ms: i64,
    ) -> Result<BTreeMap<String, Floors>, StoreError> {
        let mut kept = BTreeMap::new();
        let mut aged = AgedPositions::new();
        let limited: Vec<_> = {
            let state = self.shared.read();
            let hours = |topic: &Topic| Some((state.limits_of(topic).hours?, topic.name.clone()));
            state.topics.iter().filter_map(hours).collect()
        };
        for (hours, name) in limited {
            if self.aged_before(hours, now_ms, &mut aged)? < end
                && let Some(queues) = self.queues_of(&name)
            {
                let mut floors = Floors::default();
                for queue in &queues.rows {
                    floors.lower(queue.key, queue.start.offset);
                }
                kept.insert(queues.topic, floors);
            }
        }
        Ok(kept)
    }
}
