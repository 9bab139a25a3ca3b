//! Translation of a replayed log into the operations of a new log.

use std::collections::BTreeMap;

use quorumlog_protocol::access::{Change, UserFields};
use quorumlog_protocol::message::NewRecord;
use quorumlog_protocol::names::{QUEUES_MAX, is_pending_topic};
use quorumlog_raft::offline::DamagedLog;
use quorumlog_runtime::env::Env;

use super::replay::{Message, Replay, Visit};
use super::report::{Report, SalvageError};
use crate::format::command::{Command, SubscriptionGroupConfig, TopicConfig};
use crate::state::settings::READER_BEGINNINGS;
use crate::state::{State, epoch};

/// One step in writing the new log.
pub enum RewriteStep<'a> {
    /// Advances log time to this value in milliseconds.
    Time(i64),
    /// Starts a segment at the current log time.
    Segment,
    /// Applies a command.
    Command(&'a Command),
    /// Stores a message, which must get the queue offset.
    Message(&'a NewRecord<'a>, i64),
}

type Output<'a> = &'a mut dyn FnMut(RewriteStep<'_>) -> Result<(), SalvageError>;
/// Receives the bytes that a pass over the log has read, and the length of the pass.
type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// A damaged log whose final state is known.
pub struct Plan {
    log: DamagedLog,
    env: Env,
    old: Replay,
}

fn replay(
    log: &DamagedLog,
    env: &Env,
    progress: Progress<'_>,
    visit: Visit<'_>,
) -> Result<Replay, SalvageError> {
    let all = log.positions();
    progress(0, all.end - all.start);
    Replay::run(log, &*env.files, &mut |message| {
        progress(
            message.position.saturating_sub(all.start),
            all.end - all.start,
        );
        visit(message)
    })
}

impl Plan {
    /// Replays the log. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the old log cannot be read or replayed.
    pub fn new(log: DamagedLog, env: &Env, progress: Progress<'_>) -> Result<Plan, SalvageError> {
        let old = replay(&log, env, progress, &mut |_| Ok(()))?;
        Ok(Plan {
            log,
            env: env.clone(),
            old,
        })
    }

    /// Returns the findings from the replay of the old log.
    pub fn report(&self) -> &Report {
        &self.old.report
    }

    /// Passes the new log to `output`, with `record` as its audit text. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the old log cannot be read or replayed, or if `output` fails.
    pub fn write(
        &self,
        record: &str,
        progress: Progress<'_>,
        output: Output<'_>,
    ) -> Result<(), SalvageError> {
        let (old, now_ms) = (&self.old, self.env.clock.wall_ms());
        let mut writer = Writer {
            old,
            output,
            record,
            now_ms,
            log_time_ms: 0,
            epoch: 0,
            new_epoch: old.state.next_epoch(now_ms),
            queues: BTreeMap::new(),
        };
        writer.commands(
            topics(&old.state)
                .chain(catalog(&old.state))
                .chain(users(&old.state)),
        )?;
        let mut has_pending = false;
        replay(&self.log, &self.env, progress, &mut |message| {
            match (
                old.is_live(message),
                is_pending_topic(message.record.topic()),
            ) {
                (true, false) => writer.copy(message)?,
                (is_live, _) => has_pending |= is_live,
            }
            Ok(())
        })?;
        writer.advance(old.state.metadata.clock.log_time_ms)?;
        writer.begin_epoch(writer.new_epoch)?;
        writer.restore_consumers()?;
        if has_pending {
            replay(
                &self.log,
                &self.env,
                progress,
                &mut |message| match is_pending_topic(message.record.topic())
                    && old.is_live(message)
                {
                    true => writer.copy(message),
                    false => Ok(()),
                },
            )?;
        }
        // This undoes the widening of topics whose removed queues have messages.
        writer.commands(topics(&old.state))
    }
}

/// A queue of the new log.
struct NewQueue<'a> {
    next: i64,
    /// The groups that have consumed all messages so far, by descending old offset.
    ahead: Vec<(i64, &'a str)>,
    /// The new offsets of the other groups.
    resumes: BTreeMap<&'a str, i64>,
}

struct Writer<'a> {
    old: &'a Replay,
    output: Output<'a>,
    record: &'a str,
    now_ms: i64,
    log_time_ms: i64,
    /// First offset of the new log's current epoch.
    epoch: i64,
    /// First offset of the epoch that is above all old offsets.
    new_epoch: i64,
    queues: BTreeMap<(&'a str, i32), NewQueue<'a>>,
}

impl<'a> Writer<'a> {
    fn commands(
        &mut self,
        commands: impl IntoIterator<Item = Command>,
    ) -> Result<(), SalvageError> {
        commands
            .into_iter()
            .try_for_each(|command| (self.output)(RewriteStep::Command(&command)))
    }

    fn advance(&mut self, log_time_ms: i64) -> Result<(), SalvageError> {
        self.log_time_ms = self.log_time_ms.max(log_time_ms);
        (self.output)(RewriteStep::Time(self.log_time_ms))
    }

    /// Continues all queues at the offset `first`, unless that epoch or a later one has begun.
    fn begin_epoch(&mut self, first: i64) -> Result<(), SalvageError> {
        if first <= self.epoch {
            return Ok(());
        }
        self.epoch = first;
        self.queues
            .values_mut()
            .for_each(|queue| queue.next = first);
        let record = match first == self.new_epoch {
            true => self.record,
            false => "an earlier offset epoch, which a salvage has kept",
        };
        (self.output)(RewriteStep::Segment)?;
        self.commands(epoch::commands_for(
            first,
            self.log_time_ms,
            self.now_ms,
            record,
        ))?;
        let wall_offset_ms = self.old.state.metadata.clock.wall_offset_ms;
        self.commands([Command::StepClock { wall_offset_ms }])
    }

    /// Copies a live message, with its old offset if possible.
    fn copy(&mut self, message: &Message<'_>) -> Result<(), SalvageError> {
        let (old, record) = (self.old, &message.record);
        let topic = old.state.topics.by_name(record.topic());
        let topic = topic.expect("a live message has a topic");
        let key = (&*topic.name, record.queue_id());
        self.advance(message.log_time_ms)?;
        self.begin_epoch(message.offset.map_or(self.new_epoch, |_| message.epoch))?;
        if !self.queues.contains_key(&key) {
            if !topic.has_queue(key.1) {
                let read_queues = QUEUES_MAX as u32;
                self.commands([Command::PutTopic(TopicConfig {
                    read_queues,
                    ..topic.config.clone()
                })])?;
            }
            self.begin_queue(key.0, key.1, message.offset.unwrap_or(0).max(self.epoch))?;
        }
        if message.offset != Some(self.queues[&key].next) {
            self.begin_epoch(self.new_epoch)?;
        }
        let queue = self.queues.get_mut(&key).expect("the queue has begun");
        let after = old.offset_after(message);
        let is_unconsumed = |group: &mut (i64, &str)| after.is_none_or(|after| group.0 < after);
        while let Some((_, group)) = queue.ahead.pop_if(is_unconsumed) {
            queue.resumes.insert(group, queue.next);
        }
        let copy = NewRecord {
            topic: key.0,
            body: record.body(),
            properties: record.properties().0,
            ..record.fixed_fields()
        };
        let offset = queue.next;
        queue.next += 1;
        (self.output)(RewriteStep::Message(&copy, offset))?;
        let purge = |group: &str| Command::PurgeDeadLetters {
            group: group.to_string(),
            offsets: vec![offset],
        };
        self.commands(old.settled_by(message).map(purge))
    }

    fn begin_queue(&mut self, topic: &'a str, id: i32, next: i64) -> Result<(), SalvageError> {
        let groups = self.old.state.metadata.offsets.iter();
        let mut ahead: Vec<_> = groups
            .filter(|(_, topics)| topics.contains_key(topic))
            .map(|(group, _)| (self.old.consumed_before(group, topic, id), group.as_str()))
            .collect();
        ahead.sort_unstable_by(|a, b| b.cmp(a));
        self.queues.insert(
            (topic, id),
            NewQueue {
                next,
                ahead,
                resumes: BTreeMap::new(),
            },
        );
        let (topic, firsts) = (topic.to_string(), vec![(id, next)]);
        self.commands((next > self.epoch).then_some(Command::BeginQueues { topic, firsts }))
    }

    fn restore_consumers(&mut self) -> Result<(), SalvageError> {
        let metadata = &self.old.state.metadata;
        for (name, topics) in &metadata.offsets {
            // Offsets can outlive their group, but only a group can commit them.
            self.commands([Command::EnsureGroup(SubscriptionGroupConfig::new(name))])?;
            for (topic, queues) in topics {
                self.commands(self.consumer_offsets(name, topic, queues))?;
            }
            if !metadata.groups.contains_key(name) {
                self.commands([Command::DeleteGroup {
                    name: name.clone(),
                    with_offsets: false,
                }])?;
            }
        }
        Ok(())
    }

    /// Returns the command that gives a group an offset in each queue that has messages, or in
    /// which the group had an offset.
    fn consumer_offsets(
        &self,
        group: &str,
        topic: &'a str,
        old: &BTreeMap<i32, i64>,
    ) -> Option<Command> {
        let stored = self.old.state.topics.by_name(topic)?;
        let known = old.keys().filter(|id| stored.has_queue(**id));
        let mut offsets: BTreeMap<_, _> = known.map(|id| (*id, 0)).collect();
        for ((_, id), queue) in self.queues.range((topic, 0)..=(topic, i32::MAX)) {
            offsets.insert(*id, queue.resumes.get(group).copied().unwrap_or(queue.next));
        }
        let pop_groups = &self.old.state.metadata.pop_groups;
        let pops = pop_groups.consumption(group, topic).is_some();
        let (group, topic, offsets) = (group.into(), topic.into(), offsets.into_iter().collect());
        Some(match pops {
            true => Command::EnsureOffsets {
                group,
                topic,
                offsets,
            },
            false => Command::ResetOffsets {
                group,
                topic,
                offsets,
                by_pull: false,
            },
        })
    }
}

fn topics(state: &State) -> impl Iterator<Item = Command> {
    let topics = state.topics.sorted().into_iter();
    topics.map(|topic| Command::PutTopic(topic.config.clone()))
}

/// Returns the commands that create the groups, request modes and settings of `state`.
fn catalog(state: &State) -> Vec<Command> {
    let metadata = &state.metadata;
    let groups = metadata.groups.values().cloned();
    let mut commands: Vec<_> = groups.map(Command::PutGroup).collect();
    for (topic, groups) in metadata.request_modes.clone() {
        let set = |(group, mode)| Command::SetRequestMode {
            group,
            topic: topic.clone(),
            mode,
        };
        commands.extend(groups.into_iter().map(set));
    }
    let mut key_values = metadata.settings.key_values.clone();
    // The new log has other positions.
    key_values.remove(READER_BEGINNINGS);
    for (namespace, table) in key_values {
        let set = |(key, value)| Command::SetKeyValue {
            namespace: namespace.clone(),
            key,
            value: Some(value),
        };
        commands.extend(table.into_iter().map(set));
    }
    commands.push(Command::SetConfig {
        changes: metadata.settings.config.clone(),
        caller: "a salvage".into(),
    });
    commands
}

fn users(state: &State) -> impl Iterator<Item = Command> {
    let users = &state.metadata.users;
    let initialized = users.initialized().iter().map(|name| Command::ChangeUser {
        name: name.clone(),
        change: Change::Initialize(None),
        by_super: true,
    });
    let existing = users.iter().flat_map(|user| {
        let fields = UserFields {
            password: Some(user.password.clone()),
            is_super: Some(user.is_super),
            is_enabled: Some(user.login.is_some()),
        };
        let changes = [Change::Create(fields), Change::Allow(user.policies.clone())];
        changes.map(|change| Command::ChangeUser {
            name: user.name.clone(),
            change,
            by_super: true,
        })
    });
    existing.chain(initialized)
}
