//! Observer of the replicated state. It reports each new message and each deletion to the ledger.
//!
//! The observer reads queues, consumer offsets and the extent of the log. It reads the store
//! directly, so that it sees every message before retention can delete the message.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use quorumlog_drills::wire::{Record, decode_records};
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::names::DELETED_BEFORE_DELIVERY;
use quorumlog_store::{Command, ReadLimits, ReadOutcome, Store};

use super::grpc_messages;
use super::ledger::{DROPPED, Ledger, id_of};
use super::obligation::Place;
use super::plan::{Group, QUEUES, TOPIC};

/// The meaning of a message in a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Arrival,
    GrpcArrival,
    Retry(Group),
    DeadLetter(Group),
}

impl Role {
    fn of(topic: &str) -> Option<Role> {
        let group = |prefix| {
            let name = topic.strip_prefix(prefix)?;
            (Group::ALL.into_iter()).find(|group| name.starts_with(group.name()))
        };
        match topic {
            TOPIC | DELETED_BEFORE_DELIVERY => Some(Role::Arrival),
            grpc_messages::TOPIC => Some(Role::GrpcArrival),
            _ => (group("%RETRY%").map(Role::Retry)).or(group("%DLQ%").map(Role::DeadLetter)),
        }
    }
}

/// The state of a queue at the previous observation.
#[derive(Default)]
struct Queue {
    end: i64,
    /// The offset of each group of [`Group::ALL`], or 0 if the group has none.
    offsets: [i64; 3],
}

#[derive(Default)]
pub(super) struct Observer {
    applied_index: u64,
    queues: BTreeMap<(String, i32), Queue>,
}

impl Observer {
    /// Reports the changes since the previous call, unless `store` has applied no later entry.
    pub fn observe(&mut self, store: &Store, ledger: &mut Ledger) {
        if store.applied_index() <= self.applied_index {
            return;
        }
        self.applied_index = store.applied_index();
        ledger.log.1 = store.segment_ends().1;
        let topics = store.topic_names();
        self.queues.retain(|(topic, _), _| topics.contains(topic));
        let mut stored = Vec::new();
        for topic in topics.iter().filter(|topic| Role::of(topic).is_some()) {
            for id in 0..QUEUES {
                if let Err(why) = self.read_new(store, topic, id, &mut stored) {
                    ledger.violate(DROPPED, format!("{topic}@{id} is unreadable: {why}"));
                }
            }
        }
        stored.sort_by_key(|record| record.position);
        for record in &stored {
            report(record, store, ledger);
        }
        ledger.check_dead_letters(store);
        self.follow_retention(store, ledger);
        self.follow_offsets(store, ledger);
        ledger.check_renewals(store);
        ledger.apply_action();
    }

    /// Appends the records that a queue has gained to `stored`.
    fn read_new(
        &mut self,
        store: &Store,
        topic: &str,
        id: i32,
        stored: &mut Vec<Record>,
    ) -> Result<(), String> {
        const LIMITS: ReadLimits = ReadLimits {
            messages_max: 64,
            bytes_max: 1 << 20,
        };
        let Some((min, end)) = store.queue_bounds(topic, id) else {
            return Ok(());
        };
        let queue = self.queues.entry((topic.to_string(), id)).or_default();
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1);
        queue.end = queue.end.clamp(min, end);
        while queue.end < end {
            let read = store.read(topic, id, queue.end, LIMITS, &Filter::All, host);
            let Ok(ReadOutcome::Found { records, next, .. }) = read else {
                return Err(format!("{read:?}"));
            };
            stored.extend(decode_records(records).map_err(|error| error.to_string())?);
            queue.end = next;
        }
        Ok(())
    }

    /// Reports the progress of retention. A trim that waits for popped messages already counts,
    /// because pops skip the messages that it covers.
    fn follow_retention(&self, store: &Store, ledger: &mut Ledger) {
        let expired = match store.deferred_trim() {
            Some(Command::Trim { position, .. }) => position.max(store.trimmed()),
            _ => store.trimmed(),
        };
        if expired > ledger.expired {
            ledger.expire(expired, |group, place| {
                let queue = self.queues.get(&(place.topic.clone(), place.queue));
                queue.map_or(0, |queue| queue.offsets[group as usize])
            });
        }
        if store.trimmed() > ledger.log.0 {
            ledger.trim(store.trimmed());
        }
    }

    fn follow_offsets(&mut self, store: &Store, ledger: &mut Ledger) {
        let mut backlog = Vec::new();
        for ((topic, id), queue) in &mut self.queues {
            let (min, end) = store.queue_bounds(topic, *id).unwrap_or_default();
            for (group, offset) in Group::ALL.into_iter().zip(&mut queue.offsets) {
                *offset = store.consumer_offset(group.name(), topic, *id).unwrap_or(0);
                if group == Group::Pull && topic == TOPIC {
                    backlog.push(((*offset).clamp(min, end), end));
                }
            }
        }
        if backlog != ledger.pull_backlog.offsets {
            ledger.pull_backlog.offsets = backlog;
            ledger.pull_backlog.changed_ms = ledger.now_ms;
        }
    }
}

fn report(record: &Record, store: &Store, ledger: &mut Ledger) {
    let place = Place {
        topic: record.topic.clone(),
        queue: record.queue,
        offset: record.offset,
        position: record.position,
    };
    match Role::of(&record.topic) {
        Some(Role::Arrival) => ledger.arrive(record, place),
        Some(Role::GrpcArrival) => ledger.arrive_grpc(id_of(record)),
        Some(Role::Retry(group)) => {
            ledger.check_resend(group, record, store);
            ledger.retry(group, record, place);
        }
        Some(Role::DeadLetter(group)) => ledger.dead_letter(group, record),
        None => ledger.violate(
            DROPPED,
            format!("a record names the wrong topic: {place:?}"),
        ),
    }
}
