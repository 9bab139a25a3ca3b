//! Applies commands to the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumlog_protocol::pop::Mode;
use quorumlog_raft::Level;

use super::pending::transactions::endings::Ending;
use super::popped::Popped;
use super::queue::Queue;
use super::{Lock, SETTING_CHANGES_MAX, State, TOMBSTONES_MAX, Topic, TopicTombstone};
use crate::format::audit::{AuditEvent, AuditRecord};
use crate::format::command::{
    Command, CommandOutcome, LOCK_EXPIRY_MS, NodeInfo, QueueId, SubscriptionGroupConfig,
    TopicConfig, merge_topic_attributes,
};
use crate::format::pending::PendingMessage;
use crate::format::rejection::Rejection;

/// Minimum log time, in milliseconds, between two sweeps of expired locks. A `Lock` command
/// triggers the sweep, so all replicas sweep at the same entry.
const LOCK_SWEEP_MS: i64 = 10_000;
/// Maximum total size of a consumer group's attributes, in bytes.
const GROUP_ATTRIBUTES_BYTES_MAX: usize = 4 * 1024;

impl State {
    /// Applies a command, or rejects it if it violates a precondition. Never panics.
    pub(crate) fn command(&mut self, command: Command) -> CommandOutcome {
        match self.validate(&command) {
            Ok(()) => self.valid_command(command),
            Err(violation) => {
                tracing::warn!("a command in the log has no effect: {violation}");
                CommandOutcome::Rejected(violation)
            }
        }
    }

    fn valid_command(&mut self, command: Command) -> CommandOutcome {
        match command {
            Command::PutTopic(config) => self.put_topic(config),
            #[cfg(feature = "testing")]
            Command::PutLabeledTopic(config, label) => {
                self.metadata.labels.insert(config.name.clone(), label);
                self.put_topic(config)
            }
            Command::EnsureTopic(config) => {
                if self.topics.by_name(&config.name).is_none() {
                    self.put_topic(config);
                }
                CommandOutcome::Done
            }
            Command::PutTopics(topics) => self.put_topics(topics),
            Command::DeleteGroup { name, with_offsets } => self.delete_group(&name, with_offsets),
            Command::SetConfig { changes, caller } => self.set_config(changes, &caller),
            Command::SetKeyValue {
                namespace,
                key,
                value,
            } => {
                self.metadata.settings.set_key_value(namespace, key, value);
                CommandOutcome::Done
            }
            Command::Place(node, change) => {
                let now_ms = self.metadata.clock.log_time_ms;
                self.metadata.settings.placement.apply(node, change, now_ms)
            }
            Command::DeleteTopic { name } => self.delete_topic(&name),
            Command::PutGroup(config) => self.put_group(config),
            Command::EnsureGroup(config) => {
                if !self.metadata.groups.contains_key(&config.name) {
                    self.put_group(config);
                }
                CommandOutcome::Done
            }
            Command::CommitOffset {
                group,
                topic,
                queue,
                offset,
            } => self.commit_offset(group, topic, queue, offset),
            Command::ResetOffsets {
                group,
                topic,
                offsets,
                by_pull,
            } => self.reset_offsets(&group, &topic, offsets, by_pull),
            Command::FollowReset {
                group,
                queue,
                offset,
                arrived,
            } => self.follow_reset(&group, queue, offset, arrived),
            Command::Lock {
                group,
                client,
                queues,
            } => self.lock(group, client.into(), queues),
            Command::ChangeUser {
                name,
                change,
                by_super,
            } => match self.metadata.users.apply(&name, change, by_super) {
                Ok(()) => {
                    self.users_changed = true;
                    CommandOutcome::Done
                }
                Err(error) => CommandOutcome::Rejected(Rejection::User(error)),
            },
            Command::Noop => CommandOutcome::Done,
            Command::Unlock {
                group,
                client,
                queues,
            } => self.unlock(&group, &client, &queues),
            Command::UnlockAll {
                group,
                client,
                except,
            } => {
                let locked = self.metadata.locks.get(&group).into_iter().flatten();
                let own = locked.filter(|(queue, lock)| {
                    *lock.client == *client && !except.contains(&queue.topic)
                });
                let queues: Vec<_> = own.map(|(queue, _)| queue.clone()).collect();
                self.unlock(&group, &client, &queues)
            }
            Command::CommitPulled {
                group,
                queue,
                offset,
                ..
            } => self.commit_offset(group, queue.topic, queue.queue, offset),
            Command::AnnounceNode(info) => {
                self.changes.nodes.add(info.node);
                self.audit_settings(&info);
                self.metadata.nodes.insert(info.node, info);
                CommandOutcome::Done
            }
            Command::OpenSession { node, id, replaces } => {
                let now_ms = self.metadata.clock.log_time_ms;
                self.metadata.sessions.open(node, id, replaces, now_ms);
                CommandOutcome::Done
            }
            Command::BeginEpoch { wall_ms, record } => {
                self.audit_at(wall_ms, AuditEvent::Epoch(record));
                self.begin_epoch(wall_ms)
            }
            Command::Recall { offset, bytes } => self.discard(PendingMessage::Timer(offset), bytes),
            Command::RollBack { id, bytes } => self.discard(PendingMessage::Half(id), bytes),
            Command::CheckHalves { node, halves } => self.check_halves(node, &halves),
            Command::Undecided(id) => {
                let now_ms = self.metadata.clock.log_time_ms;
                self.metadata.halves.answer(id, now_ms);
                CommandOutcome::Done
            }
            Command::EnsureOffsets {
                group,
                topic,
                offsets,
            } => self.ensure_offsets(group, topic, offsets),
            Command::Pop(pop, takes) => self.pop(&pop, &takes),
            Command::ForwardedPop(id, pop, takes) => {
                match self.metadata.sessions.admit_pop(&id, &self.metadata.clock) {
                    true => self.pop(&pop, &takes),
                    false => CommandOutcome::Gone,
                }
            }
            Command::Acknowledge(receipts) => self.acknowledge(&receipts),
            Command::ChangeInvisibleTime {
                receipt,
                until_ms,
                suspend,
            } => self.change_each(&[receipt], |popped, offset, pop_ms| {
                popped.hide_until(offset, pop_ms, until_ms, suspend)
            }),
            Command::Renew { receipts, until_ms } => self
                .change_each(&receipts, |popped, offset, pop_ms| {
                    popped.renew(offset, pop_ms, until_ms)
                }),
            Command::Release {
                group,
                holder,
                until_ms,
                suspend,
            } => {
                self.note_orderly_queues(&group);
                let release = |popped: &mut Popped| popped.release(holder, until_ms, suspend);
                self.metadata
                    .popped
                    .update_where(|name, _| name == group, release);
                CommandOutcome::Done
            }
            Command::SwitchToPull { group, topic } => self.switch_to_pull(&group, &topic),
            Command::SetRequestMode { group, topic, mode } => {
                if mode.mode == Mode::Pull {
                    self.switch_to_pull(&group, &topic);
                }
                let modes = self.metadata.request_modes.entry(topic).or_default();
                modes.insert(group, mode);
                CommandOutcome::Done
            }
            Command::PurgeDeadLetters { group, offsets } => {
                match self.metadata.dead_letters.purge(&group, &offsets) {
                    true => CommandOutcome::Done,
                    false => CommandOutcome::Gone,
                }
            }
            Command::BeginQueues { topic, firsts } => self.begin_queues(&topic, &firsts),
            Command::Trim { position, mins } => self.trim(position, &mins),
            Command::Expire(topics) => self.expire(&topics),
            Command::Free { position } => self.free(position),
            Command::DeleteOffsets { group, topic } => self.delete_offsets(&group, &topic),
            Command::ResumeClock { wall_offset_ms } => self.resume_clock(wall_offset_ms),
            Command::StepClock { wall_offset_ms } => {
                self.metadata.clock.step(wall_offset_ms);
                CommandOutcome::Done
            }
        }
    }

    fn resume_clock(&mut self, wall_offset_ms: i64) -> CommandOutcome {
        let clock = &mut self.metadata.clock;
        clock.step(wall_offset_ms);
        clock.generation += 1;
        let locks = self.metadata.locks.values_mut();
        for lock in locks.flat_map(BTreeMap::values_mut) {
            lock.renewed_ms = clock.log_time_ms;
        }
        CommandOutcome::Done
    }

    fn discard(&mut self, pending: PendingMessage, bytes: u32) -> CommandOutcome {
        let pending = self.current(pending);
        if !self.is_pending(pending) {
            return CommandOutcome::Gone;
        }
        self.record_ending(pending, Ending::RolledBack);
        self.remove_pending(pending, bytes);
        CommandOutcome::Done
    }

    fn check_halves(&mut self, node: u64, halves: &[(i64, u32)]) -> CommandOutcome {
        for &(id, checks) in halves {
            self.metadata
                .halves
                .check(id, checks, node, self.metadata.clock.log_time_ms);
        }
        CommandOutcome::Done
    }

    /// Adds an audit record for each durability setting that differs from the node's last
    /// announcement.
    fn audit_settings(&mut self, info: &NodeInfo) {
        let Some(before) = self.metadata.nodes.get(&info.node) else {
            return;
        };
        let known: BTreeMap<_, _> = before.settings.iter().cloned().collect();
        let mut source = info.settings_source.clone();
        // A note that was already in the file describes an earlier change.
        if source.note == before.settings_source.note {
            source.note.clear();
        }
        for (key, now) in &info.settings {
            let Some(was) = known.get(key).filter(|was| *was != now) else {
                continue;
            };
            self.audit_change(AuditEvent::File {
                key: key.clone(),
                was: was.clone(),
                now: now.clone(),
                address: info.address.clone(),
                source: source.clone(),
            });
        }
    }

    pub(super) fn audit_change(&mut self, event: AuditEvent) {
        self.audit_at(self.metadata.clock.wall_time_ms(), event);
    }

    fn audit_at(&mut self, wall_ms: i64, event: AuditEvent) {
        let changes = &mut self.metadata.setting_changes;
        if changes.len() == SETTING_CHANGES_MAX {
            changes.pop_front();
        }
        changes.push_back(AuditRecord { wall_ms, event });
    }

    fn set_config(&mut self, changes: BTreeMap<String, String>, caller: &str) -> CommandOutcome {
        for (key, value) in changes {
            let now = Some(value).filter(|value| !value.is_empty());
            let config = &mut self.metadata.settings.config;
            let was = match &now {
                Some(now) => config.insert(key.clone(), now.clone()),
                None => config.remove(&key),
            };
            if was != now {
                self.audit_change(AuditEvent::Request {
                    key,
                    was,
                    now,
                    caller: caller.to_string(),
                });
            }
        }
        CommandOutcome::Done
    }

    fn put_topic(&mut self, mut config: TopicConfig) -> CommandOutcome {
        let before = self.topics.by_name(&config.name);
        let stored = before.map_or("", |topic| &topic.config.attributes);
        config.attributes = merge_topic_attributes(stored, &config.attributes);
        self.topics_version += 1;
        self.changes.topics.add(config.name.clone());
        match self.topics.by_name_mut(&config.name) {
            // Reducing the queue count keeps the removed queues, so their messages remain readable.
            Some(topic) => topic.config = config,
            None => self.create_topic(config),
        }
        CommandOutcome::Done
    }

    fn put_topics(&mut self, topics: Vec<TopicConfig>) -> CommandOutcome {
        for topic in topics {
            self.put_topic(topic);
        }
        CommandOutcome::Done
    }

    fn create_topic(&mut self, config: TopicConfig) {
        let incarnation = self.metadata.next_incarnation;
        self.metadata.next_incarnation += 1;
        let mut topic = Topic::new(config, incarnation);
        let tombstones = &mut self.metadata.tombstones;
        let ended = tombstones
            .iter()
            .position(|ended| ended.name == *topic.name);
        if let Some(ended) = ended.and_then(|ended| tombstones.remove(ended)) {
            for (id, end) in ended.ends {
                let queue = Queue::beginning_at(end.max(self.metadata.first_offset));
                topic.queues.insert(id, queue);
            }
        }
        self.topics.insert(topic);
    }

    fn begin_queues(&mut self, topic: &str, firsts: &[(i32, i64)]) -> CommandOutcome {
        let has_queues = |topic: &&mut Topic| firsts.iter().all(|(id, _)| topic.has_queue(*id));
        let Some(topic) = self.topics.by_name_mut(topic).filter(has_queues) else {
            return CommandOutcome::NoSuchTopic;
        };
        for &(id, first) in firsts {
            let mut queue = Queue::beginning_at(first.max(self.metadata.first_offset));
            // The queue counts as trimmed, so a new consumer group does not treat it as young.
            queue.begin = self.metadata.first_offset;
            topic.queues.entry(id).or_insert(queue);
        }
        CommandOutcome::Done
    }

    fn delete_topic(&mut self, name: &str) -> CommandOutcome {
        let Some(topic) = self.topics.remove(name) else {
            return CommandOutcome::Done;
        };
        self.add_tombstone(&topic);
        self.losses.remove_topic(name);
        self.metadata.losses.retain(|_, topics| {
            topics.remove(name);
            !topics.is_empty()
        });
        self.metadata.dead_letters.trim(name, 0, i64::MAX);
        #[cfg(feature = "testing")]
        self.metadata.labels.remove(name);
        self.metadata.halves.orphan_topic(name);
        for retry_topic in self.remove_pops(|_, topic| topic == name) {
            self.delete_topic(&retry_topic);
        }
        self.metadata.request_modes.remove(name);
        self.topics_version += 1;
        self.changes.topics.add(name.to_string());
        let offsets = &mut self.metadata.offsets;
        self.offset_groups.remove_topic(offsets, name);
        self.metadata.resets.retain(|_, resets| {
            resets.retain(|queue, _| queue.topic != name);
            !resets.is_empty()
        });
        for locks in self.metadata.locks.values_mut() {
            locks.retain(|queue, _| queue.topic != name);
        }
        self.metadata.locks.retain(|_, locks| !locks.is_empty());
        CommandOutcome::Done
    }

    fn add_tombstone(&mut self, topic: &Topic) {
        let ends = topic.queues.iter().map(|(&id, queue)| (id, queue.next()));
        let ends: Vec<_> = ends.filter(|(_, end)| *end > 0).collect();
        if ends.is_empty() {
            return;
        }
        if self.metadata.tombstones.len() == TOMBSTONES_MAX {
            self.metadata.tombstones.pop_front();
        }
        let name = topic.name.to_string();
        self.metadata
            .tombstones
            .push_back(TopicTombstone { name, ends });
    }

    fn put_group(&mut self, mut config: SubscriptionGroupConfig) -> CommandOutcome {
        let before = self.metadata.groups.get(&config.name);
        let stored = before.map(|group| group.attributes.clone());
        for (key, value) in std::mem::replace(&mut config.attributes, stored.unwrap_or_default()) {
            match key.split_at_checked(1) {
                Some(("-", key)) => config.attributes.remove(key),
                Some(("+", key)) => config.attributes.insert(key.to_string(), value),
                _ => config.attributes.insert(key, value),
            };
        }
        let sizes = config
            .attributes
            .iter()
            .map(|(key, value)| key.len() + value.len());
        if sizes.sum::<usize>() > GROUP_ATTRIBUTES_BYTES_MAX {
            return CommandOutcome::Rejected(Rejection::GroupAttributes);
        }
        self.metadata.groups.insert(config.name.clone(), config);
        CommandOutcome::Done
    }

    fn delete_group(&mut self, name: &str, with_offsets: bool) -> CommandOutcome {
        self.losses.by_group.remove(name);
        let metadata = &mut self.metadata;
        if metadata.groups.remove(name).is_some() {
            self.deleted_groups.record(name, metadata.clock.log_time_ms);
        }
        metadata.losses.remove(name);
        metadata.halves.orphan_group(name);
        metadata.locks.remove(name);
        metadata.resets.remove(name);
        for groups in metadata.request_modes.values_mut() {
            groups.remove(name);
        }
        if with_offsets {
            self.offset_groups.remove_group(&mut metadata.offsets, name);
            for retry_topic in self.remove_pops(|group, _| group == name) {
                self.delete_topic(&retry_topic);
            }
        }
        CommandOutcome::Done
    }

    fn delete_offsets(&mut self, group: &str, topic: &str) -> CommandOutcome {
        let metadata = &mut self.metadata;
        self.offset_groups
            .remove(&mut metadata.offsets, group, topic);
        retain_in(&mut self.losses.by_group, group, |name| **name != *topic);
        retain_in(&mut metadata.losses, group, |name| name != topic);
        retain_in(&mut metadata.resets, group, |queue| queue.topic != topic);
        retain_in(&mut metadata.locks, group, |queue| queue.topic != topic);
        for retry_topic in self.remove_pops(|owner, name| owner == group && name == topic) {
            self.delete_topic(&retry_topic);
        }
        CommandOutcome::Done
    }

    pub(crate) fn commit_offset(
        &mut self,
        group: String,
        topic: String,
        queue: i32,
        offset: i64,
    ) -> CommandOutcome {
        if !self.metadata.groups.contains_key(&group) {
            return CommandOutcome::NoSuchGroup;
        }
        let Some(known) = self.topics.by_name(&topic) else {
            return CommandOutcome::NoSuchTopic;
        };
        // A removed queue that has held messages still accepts commits.
        if !known.has_queue(queue) && !known.queues.contains_key(&queue) {
            return CommandOutcome::NoSuchTopic;
        }
        if self.pending_reset(&group, &topic, queue).is_some() {
            return CommandOutcome::Done;
        }
        let resumed = self.resume_offset(&group, &topic, queue, offset);
        let mut offset = resumed.unwrap_or(offset);
        // A trim can come between the leader's check of a commit and its entry.
        if let Some(stored) = known.queues.get(&queue)
            && stored.has_deleted(offset)
            && let Some(topics) = self.metadata.offsets.get(&group)
            && let Some(before) = topics.get(&topic).and_then(|offsets| offsets.get(&queue))
            && !stored.has_deleted(*before)
        {
            if self.level >= Level::SECOND {
                offset = stored.min;
            } else {
                let overtaken = self.losses.overtaken.entry(group.clone()).or_default();
                overtaken.insert(known.name.clone());
            }
        }
        let popped = &mut self.metadata.popped;
        if popped.get(&group, &topic, queue).is_some() {
            popped.update(&group, &topic, queue, |popped| popped.move_offset(offset));
        }
        self.offsets_mut(group, topic).insert(queue, offset);
        CommandOutcome::Done
    }

    /// Removes the expired locks of all groups. Otherwise the locks of an inactive group would stay
    /// forever.
    fn drop_expired_locks(&mut self) {
        let now_ms = self.metadata.clock.log_time_ms;
        if now_ms - self.metadata.locks_swept_ms < LOCK_SWEEP_MS {
            return;
        }
        self.metadata.locks_swept_ms = now_ms;
        self.metadata.locks.retain(|_, locks| {
            locks.retain(|_, lock| !expired(lock, now_ms));
            !locks.is_empty()
        });
    }

    fn lock(&mut self, group: String, client: Arc<str>, queues: Vec<QueueId>) -> CommandOutcome {
        self.drop_expired_locks();
        let now_ms = self.metadata.clock.log_time_ms;
        let locks = self.metadata.locks.entry(group.clone()).or_default();
        locks.retain(|_, lock| !expired(lock, now_ms));
        let granted = Lock {
            client,
            renewed_ms: now_ms,
        };
        let mut held = Vec::new();
        for queue in queues {
            let known = self.topics.by_name(&queue.topic);
            if !known.is_some_and(|topic| topic.has_queue(queue.queue)) {
                continue;
            }
            let holder = locks.get(&queue).map(|lock| &lock.client);
            if holder.is_some_and(|holder| *holder != granted.client) {
                continue;
            }
            locks.insert(queue.clone(), granted.clone());
            held.push(queue);
        }
        if locks.is_empty() {
            self.metadata.locks.remove(&group);
        }
        CommandOutcome::Locked(held)
    }

    fn unlock(&mut self, group: &str, client: &str, queues: &[QueueId]) -> CommandOutcome {
        if let Some(locks) = self.metadata.locks.get_mut(group) {
            for queue in queues {
                if locks.get(queue).is_some_and(|lock| *lock.client == *client) {
                    locks.remove(queue);
                }
            }
            if locks.is_empty() {
                self.metadata.locks.remove(group);
            }
        }
        CommandOutcome::Done
    }
}

/// Retains the rows of one group whose keys `keeps` accepts, and removes a group without rows.
fn retain_in<K: Ord, V>(
    table: &mut BTreeMap<String, BTreeMap<K, V>>,
    group: &str,
    keeps: impl Fn(&K) -> bool,
) {
    if let Some(rows) = table.get_mut(group) {
        rows.retain(|key, _| keeps(key));
        if rows.is_empty() {
            table.remove(group);
        }
    }
}

pub(crate) fn expired(lock: &Lock, now_ms: i64) -> bool {
    now_ms - lock.renewed_ms > LOCK_EXPIRY_MS
}
