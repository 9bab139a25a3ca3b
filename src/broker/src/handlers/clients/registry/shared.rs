//! The consumers of all nodes that use gRPC or a group address. This module performs no I/O.
//!
//! Such a client is connected to one node only. If that node fails, the load balancer connects the
//! client to another node, and Java 4.9 and Go clients send no heartbeat there for up to 30 s.
//!
//! Each node therefore keeps a record for each member of each consumer group, and the nodes
//! exchange changed records. The record with the highest version wins, so the nodes converge in any
//! order of delivery. Every record of a member is also registered in [`Registry`], without a
//! connection.
//!
//! A member whose connection closes stays for a few seconds, because the load balancer may have
//! closed it. A member whose node fails stays until its heartbeat is overdue. A new connection that
//! consumes without a heartbeat is matched to the records of its group that have its address, user
//! and client library, and have no connection. The next heartbeat of the connection ends a wrong
//! match like a closed connection. If several records match, they stay until they are overdue.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{
    Caller, Listener, MemberCursor, MemberRecord, MembersResponse, Presence, Process,
};
use quorumlog_limits::Permit;
use quorumlog_protocol::body::Heartbeat;
use quorumlog_raft::NodeId;
use tokio::time::Instant;

use super::group::Channel;
use super::group::Location::{self, Local, Remote};
use super::{EXPIRE_AFTER, Registry};

/// The age of the last heartbeat at which a member without a known connection is removed. Clients
/// send a heartbeat every 30 s, and one may fail during a failover.
const ORPHAN_AGE_MAX: Duration = Duration::from_secs(65);
/// The time for which a member stays after its connection has closed. Clients reconnect within 5 s,
/// for their next offset commit.
const RECONNECT_GRACE: Duration = Duration::from_secs(8);
/// The same for a gRPC client, which reconnects for its next poll.
const GRPC_RECONNECT_GRACE: Duration = Duration::from_secs(3);
/// The size in bytes above which a response takes no further record.
const RESPONSE_BYTES: u64 = 256 * 1024;
/// The approximate memory of a record in bytes, beyond its encoded size.
const ENTRY_BYTES: u64 = 512;

/// The most members to which one connection is matched. One match gives it the notifications of its
/// group. Without a limit, the members at one address would need a match for each pair of them.
const MATCHES_MAX: usize = 8;

/// A consumer group and a client id.
type Key = (String, String);

struct Entry {
    /// The record. Its `age` is that at the time `received`.
    record: MemberRecord,
    received: Instant,
    /// The number of the record's last change at this node.
    change: u64,
    /// The location of the record's registration in [`Registry`].
    location: Location,
    /// The local connections that were matched to the record without a heartbeat.
    matched: Vec<Location>,
    /// The end of the [`RECONNECT_GRACE`], if the record's connection to this node has closed.
    grace_end: Option<Instant>,
    /// Whether this node has written the record's version for a connection that may be the member's.
    is_renewed: bool,
    permit: Permit,
}

impl Entry {
    fn current(&self) -> MemberRecord {
        MemberRecord {
            age: self.age(),
            ..self.record.clone()
        }
    }

    fn age(&self) -> Duration {
        self.record.age.saturating_add(self.received.elapsed())
    }
}

/// This node's copy of the member records.
pub(crate) struct SharedMembers {
    own: Process,
    clients: Arc<Registry>,
    entries: BTreeMap<Key, Entry>,
    /// The key of each entry, by the number of its last change.
    changes: BTreeMap<u64, Key>,
    last_change: u64,
    /// The position up to which the records of each responding peer are merged.
    cursors: BTreeMap<NodeId, MemberCursor>,
    /// The groups whose members or topics have changed since the last [`Self::take_changed`].
    changed: Vec<String>,
}

impl SharedMembers {
    pub fn new(own: Process, clients: Arc<Registry>) -> SharedMembers {
        SharedMembers {
            own,
            clients,
            entries: BTreeMap::new(),
            changes: BTreeMap::new(),
            last_change: 0,
            cursors: BTreeMap::new(),
            changed: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Records a heartbeat on a local connection, and returns the new records. `now_ms` is log
    /// time, which orders heartbeats at nodes that have not heard of each other's.
    pub fn heartbeat(
        &mut self,
        connection: u64,
        caller: &Caller,
        heartbeat: &Heartbeat,
        now_ms: i64,
    ) -> Vec<MemberRecord> {
        // The heartbeat identifies the connection, so a match to another client was wrong. That
        // client may be alive, and the others would skip the messages that only it wants.
        for key in self.clients.consumers_on(connection) {
            let is_matched = |entry: &Entry| {
                entry.matched.contains(&Local(connection))
                    && entry.record.presence == Presence::Connected(self.own, connection)
            };
            if key.1 != heartbeat.client_id && self.entries.get(&key).is_some_and(is_matched) {
                self.detach(key);
            }
        }
        // A heartbeat may name a group many times, and each would copy the known subscriptions.
        let consumers =
            BTreeMap::from_iter(heartbeat.consumers.iter().map(|data| (&data.group, data)));
        let mut records = Vec::new();
        for consumer in consumers.into_values() {
            let known = self
                .entries
                .get(&(consumer.group.clone(), heartbeat.client_id.clone()));
            let known = known.map(|entry| &entry.record);
            let consumer = match known {
                Some(known) if heartbeat.without_subscriptions => &known.consumer,
                _ => consumer,
            };
            let next = known.map_or(0, |known| known.counter.saturating_add(1));
            records.push(MemberRecord {
                client_id: heartbeat.client_id.clone(),
                consumer: consumer.clone(),
                caller: *caller,
                age: Duration::ZERO,
                counter: next.max(now_ms.try_into().unwrap_or(0)),
                presence: Presence::Connected(self.own, connection),
            });
        }
        self.merge(records.clone());
        records
    }

    /// Records that a consumer has unregistered, and returns its record.
    pub fn leave(&mut self, group: &str, client_id: &str) -> Option<MemberRecord> {
        self.advance(&(group.to_string(), client_id.to_string()), Presence::Left)
    }

    /// Records that a local connection has closed, given the client ids and groups that it had.
    pub fn closed(&mut self, connection: u64, registrations: Vec<Key>) {
        for key in registrations {
            let Some(entry) = self.entries.get_mut(&key) else {
                continue;
            };
            entry.matched.retain(|id| *id != Local(connection));
            if entry.record.presence == Presence::Connected(self.own, connection) {
                self.detach(key);
            }
        }
    }

    /// Removes a member unless it reconnects in time.
    fn detach(&mut self, key: Key) {
        self.demote(&key, Presence::Detached);
        self.entries.entry(key).and_modify(|entry| {
            let grace = match entry.record.caller.listener {
                Listener::Grpc => GRPC_RECONNECT_GRACE,
                _ => RECONNECT_GRACE,
            };
            entry.grace_end = Some(Instant::now() + grace);
        });
    }

    /// Matches a connection that consumes in `group` without a heartbeat to the members that it may
    /// belong to. `client_id` is set if the request contains it.
    pub fn reconnected(
        &mut self,
        channel: &Channel,
        caller: &Caller,
        group: &str,
        client_id: Option<&str>,
    ) {
        let is_candidate = |entry: &Entry| {
            let (known, presence) = (&entry.record.caller, &entry.record.presence);
            let is_same_client = match client_id {
                Some(id) => id == entry.record.client_id,
                None => known.address.ip() == caller.address.ip() && known.sdk == caller.sdk,
            };
            is_same_client
                && known.login == caller.login
                && *presence != Presence::Left
                && !self.has_connection(*presence)
                && entry.age() < ORPHAN_AGE_MAX
        };
        let of_group = self.entries.range((group.to_string(), String::new())..);
        let of_group = of_group.take_while(|(key, _)| key.0 == group);
        let candidates = of_group.filter(|(_, entry)| is_candidate(entry));
        let candidates: Vec<_> = candidates.collect();
        let presence = match candidates.len() {
            1 => Presence::Connected(self.own, channel.id()),
            _ => Presence::Detached,
        };
        let keys = candidates.iter().map(|(key, _)| *key);
        let matches: Vec<_> = keys.take(MATCHES_MAX).cloned().collect();
        let outdated = candidates
            .into_iter()
            .filter(|(_, entry)| !entry.is_renewed || entry.record.presence != presence);
        for key in Vec::from_iter(outdated.map(|(key, _)| key.clone())) {
            self.advance(&key, presence);
            self.entries
                .entry(key)
                .and_modify(|entry| entry.is_renewed = true);
        }
        for key in matches {
            if let Some(entry) = self.entries.get_mut(&key)
                && self
                    .clients
                    .heartbeat(channel, caller, &heartbeat_of(&entry.record))
                    .is_ok()
            {
                entry.matched.push(Local(channel.id()));
                self.clients.mark_guessed(channel.id(), &key.0, &key.1);
            }
        }
    }

    /// Returns the position up to which a peer's records are merged.
    pub fn cursor(&self, peer: NodeId) -> Option<MemberCursor> {
        self.cursors.get(&peer).copied()
    }

    /// Merges the response to a poll, or records that the peer has not responded.
    pub fn polled(&mut self, peer: NodeId, response: Option<MembersResponse>) {
        match response {
            Some(response) => {
                self.cursors.insert(peer, response.cursor);
                self.merge(response.records);
            }
            // The next poll fetches all records, because this node may expire some of them
            // meanwhile.
            None => _ = self.cursors.remove(&peer),
        }
    }

    /// Returns the next records that have changed after `cursor`.
    pub fn changes_after(&self, cursor: Option<MemberCursor>) -> MembersResponse {
        let mut change = cursor
            .filter(|cursor| cursor.process == self.own)
            .map_or(0, |cursor| cursor.change);
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (number, key) in self.changes.range((Excluded(change), Unbounded)) {
            if bytes > RESPONSE_BYTES {
                break;
            }
            let entry = &self.entries[key];
            records.push(entry.current());
            bytes += entry.permit.amount();
            change = *number;
        }
        MembersResponse {
            records,
            cursor: MemberCursor {
                process: self.own,
                change,
            },
        }
    }

    /// Stores the records that are newer than this node's, unless they exceed their owner's share
    /// of `maxRegistrationBytes`.
    pub fn merge(&mut self, records: impl IntoIterator<Item = MemberRecord>) {
        for record in records {
            let key = (record.consumer.group.clone(), record.client_id.clone());
            let version = |record: &MemberRecord| (record.counter, record.presence);
            let is_newer = self
                .entries
                .get(&key)
                .is_none_or(|entry| version(&entry.record) < version(&record));
            if is_newer && !self.is_expired(record.presence, record.age) && self.store(&key, record)
            {
                self.register(&key);
            }
        }
    }

    /// Removes the members that have not reconnected, and the records whose heartbeat is overdue.
    pub fn expire(&mut self) {
        let is_over = |entry: &Entry| entry.grace_end.is_some_and(|end| end <= Instant::now());
        let gone = self.entries.iter().filter(|(_, entry)| is_over(entry));
        for key in Vec::from_iter(gone.map(|(key, _)| key.clone())) {
            self.demote(&key, Presence::Disconnected);
        }
        let all = self.entries.iter();
        let expired = all.filter(|(_, entry)| self.is_expired(entry.record.presence, entry.age()));
        for key in Vec::from_iter(expired.map(|(key, _)| key.clone())) {
            if let Some(entry) = self.entries.remove(&key) {
                self.changes.remove(&entry.change);
                self.unregister(&key, entry.matched.into_iter().chain([entry.location]));
            }
        }
    }

    /// Returns the groups whose members must rebalance, and clears that list.
    pub fn take_changed(&mut self) -> Vec<String> {
        let mut groups = std::mem::take(&mut self.changed);
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Returns whether a running process reports a connection of the consumer.
    fn has_connection(&self, presence: Presence) -> bool {
        let Presence::Connected(process, _) = presence else {
            return false;
        };
        process == self.own
            || self
                .cursor(process.node)
                .is_some_and(|cursor| cursor.process == process)
    }

    /// Returns whether a record is too old to keep. The record of a former member is kept longest,
    /// so that no older record can restore the member.
    fn is_expired(&self, presence: Presence, age: Duration) -> bool {
        let is_orphan = presence < Presence::Disconnected && !self.has_connection(presence);
        age >= if is_orphan {
            ORPHAN_AGE_MAX
        } else {
            EXPIRE_AFTER
        }
    }

    /// Replaces a record by its next version with another presence, and returns that version.
    fn advance(&mut self, key: &Key, presence: Presence) -> Option<MemberRecord> {
        let known = self.entries.get(key)?.current();
        let record = MemberRecord {
            counter: known.counter.saturating_add(1),
            presence,
            ..known
        };
        self.merge([record.clone()]);
        Some(record)
    }

    /// Like [`Self::advance`], but a concurrent reconnection at another node wins.
    fn demote(&mut self, key: &Key, presence: Presence) {
        let known = self.entries.get(key).map(Entry::current);
        self.merge(known.map(|known| MemberRecord { presence, ..known }));
    }

    /// Returns `false` if the record exceeds its owner's share.
    fn store(&mut self, key: &Key, record: MemberRecord) -> bool {
        let bytes = ENTRY_BYTES + 2 * bincode::serialized_size(&record).unwrap_or(0);
        let (received, change) = (Instant::now(), self.last_change + 1);
        match self.entries.entry(key.clone()) {
            Slot::Occupied(known) => {
                let known = known.into_mut();
                let owner = record.caller.owner();
                let charged = if owner == known.record.caller.owner() {
                    known.permit.resize(bytes)
                } else {
                    self.clients
                        .quota
                        .acquire(owner, bytes)
                        .map(|permit| known.permit = permit)
                };
                if charged.is_err() {
                    return false;
                }
                self.changes.remove(&known.change);
                (known.record, known.received, known.change) = (record, received, change);
                (known.grace_end, known.is_renewed) = (None, false);
            }
            Slot::Vacant(slot) => {
                let Ok(permit) = self.clients.quota.acquire(record.caller.owner(), bytes) else {
                    return false;
                };
                slot.insert(Entry {
                    record,
                    received,
                    change,
                    location: Remote(change),
                    matched: Vec::new(),
                    grace_end: None,
                    is_renewed: false,
                    permit,
                });
            }
        }
        self.last_change = change;
        self.changes.insert(change, key.clone());
        true
    }

    /// Makes [`Registry`] agree with a record that has just changed.
    fn register(&mut self, key: &Key) {
        let Some(entry) = self.entries.get_mut(key) else {
            return;
        };
        let (record, location) = (&entry.record, entry.location);
        let (presence, mut obsolete) = (record.presence, Vec::new());
        if presence != Presence::Detached {
            obsolete = std::mem::take(&mut entry.matched);
            let is_current = |id| presence == Presence::Connected(self.own, id);
            obsolete.retain(|matched| !matches!(matched, Local(id) if is_current(*id)));
        }
        if presence < Presence::Disconnected {
            let (caller, heartbeat) = (&record.caller, &heartbeat_of(record));
            let registered = self.clients.register(location, None, caller, heartbeat);
            self.changed.extend(registered.unwrap_or_default());
        } else {
            obsolete.push(location);
        }
        self.unregister(key, obsolete);
        // A client with two connections is still a member when one of them closes.
        if presence == Presence::Disconnected
            && let Some(other) = self.clients.member(&key.0, &key.1)
        {
            self.advance(key, Presence::Connected(self.own, other.channel.id()));
        }
    }

    fn unregister(&mut self, (group, client): &Key, from: impl IntoIterator<Item = Location>) {
        for location in from {
            if self.clients.unregister(location, client, group, true) {
                self.changed.push(group.clone());
            }
        }
    }
}

fn heartbeat_of(record: &MemberRecord) -> Heartbeat {
    Heartbeat {
        client_id: record.client_id.clone(),
        consumers: vec![record.consumer.clone()],
        ..Heartbeat::default()
    }
}

#[cfg(test)]
mod tests;
