//! Decides whether consumers have drained one broker group, and read another. No I/O.
//!
//! A stored offset alone is no evidence at the destination: a procedure may have stored it, or it
//! may be older than the consumer's present assignment. The consumer must be seen at the queues,
//! and must advance in each queue that has messages for it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorumlog_protocol::names;
use serde::Deserialize;

use super::backlog::Backlog;

/// The offsets of the stored messages, by queue id.
pub(super) type Queues = BTreeMap<i32, Range<i64>>;
/// The next offset to consume, by queue id.
pub(super) type Offsets = BTreeMap<i32, i64>;
/// The offsets that a client reports, by topic and broker group. Retry topics are omitted.
pub(super) type Report = BTreeMap<String, BTreeMap<String, Offsets>>;

const NO_QUEUES: &str = "lacks queues";
pub(super) const NOT_CONNECTED: &str = "not connected";
const NO_PROGRESS: &str = "no progress";
pub(super) const UNREPORTED: &str = "unknown queues";

/// The owner of a set of offsets. The default stands for a consumer group that may start later.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reader {
    pub group: String,
    /// The client id, in a broadcasting group.
    pub client: Option<String>,
}

impl Reader {
    pub fn group(name: &str) -> Reader {
        Reader {
            group: name.to_string(),
            client: None,
        }
    }

    pub fn row(&self, what: &'static str, topic: &str, messages: Option<i64>) -> Backlog {
        Backlog {
            group: Some(self.group.clone()).filter(|name| !name.is_empty()),
            client: self.client.clone(),
            ..Backlog::new(what, Some(topic), messages)
        }
    }
}

/// The filter in RocketMQ's `SubscriptionData`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Filter {
    pub expression_type: String,
    pub sub_string: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Client {
    /// The broker groups to which the client sends heartbeats.
    pub brokers: BTreeSet<String>,
    /// The client's queues, if it reports them. An offset is negative until the client has one.
    pub queues: Option<Report>,
}

impl Client {
    fn reported(&self, topic: &str) -> Option<&BTreeMap<String, Offsets>> {
        self.queues.as_ref()?.get(topic)
    }

    /// Returns the reported offsets in a topic of one broker group.
    pub fn offsets(&self, broker: &str, topic: &str) -> Offsets {
        self.reported(topic)
            .and_then(|brokers| brokers.get(broker))
            .cloned()
            .unwrap_or_default()
    }
}

/// The clients of one consumer group.
#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    pub is_broadcasting: bool,
    /// Whether the application polls, and so may choose its queues itself.
    pub polls: bool,
    /// The subscriptions by topic, without retry topics.
    pub subscriptions: BTreeMap<String, Filter>,
    pub clients: BTreeMap<String, Client>,
}

/// The relation of a reader to the read queues of a topic in one broker group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Found,
    /// The reader runs, but there is this doubt that it reads the queues.
    Missing(&'static str),
    /// No visible client consumes the topic. It is stopped, or behind RocketMQ's proxy.
    Absent,
}

impl Members {
    /// Keeps the last reports of broadcasting clients that have left or do not respond. No broker
    /// has a trace of them, so their lag would otherwise vanish.
    pub fn remember(&mut self, earlier: Members) {
        if !earlier.is_broadcasting || !(self.is_broadcasting || self.clients.is_empty()) {
            return;
        }
        if self.clients.is_empty() {
            self.is_broadcasting = true;
            self.polls = earlier.polls;
            self.subscriptions = earlier.subscriptions;
        }
        for (id, before) in earlier.clients {
            let client = self.clients.entry(id).or_default();
            client.queues = client.queues.take().or(before.queues);
        }
    }

    /// Returns the ids of the remembered clients that no broker lists.
    pub fn departed(&self) -> impl Iterator<Item = &String> {
        let unlisted = self
            .clients
            .iter()
            .filter(|(_, client)| client.brokers.is_empty());
        unlisted.map(|(id, _)| id)
    }

    /// Returns the topics that any client subscribes to, or reports, with repetitions.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        let reports = self.clients.values().flat_map(|client| &client.queues);
        self.subscriptions
            .keys()
            .chain(reports.flat_map(Report::keys))
    }

    /// Returns whether the clients may read any queues of any topic, as after `assign()` in 4.x.
    pub fn is_opaque(&self) -> bool {
        self.polls && self.topics().next().is_none()
    }

    /// Returns the filter if the clients commit no offset beyond their last matching message, as
    /// `DefaultLitePullConsumer` does.
    pub fn uncommitted_filter(&self, topic: &str) -> Option<&Filter> {
        let filter = self.subscriptions.get(topic)?;
        (self.polls && !matches!(filter.sub_string.trim(), "" | "*")).then_some(filter)
    }

    /// Judges a reader of this group at the first `count` queues of a topic in `broker`.
    pub fn presence(&self, reader: &Reader, broker: &str, topic: &str, count: i32) -> Presence {
        let selected = self
            .clients
            .iter()
            .filter(|(id, _)| reader.client.as_ref().is_none_or(|own| own == *id));
        let clients: Vec<_> = selected.map(|(_, client)| client).collect();
        let is_reported = clients
            .iter()
            .any(|client| client.reported(topic).is_some());
        let has_reports = is_reported && clients.iter().all(|client| client.queues.is_some());
        let found_if = |holds, doubt| {
            if holds {
                Presence::Found
            } else {
                Presence::Missing(doubt)
            }
        };
        if has_reports {
            // A broadcasting push consumer without an offset would restart at the queue's end.
            let needs_offset = self.is_broadcasting && !self.polls;
            let held: Offsets = clients
                .iter()
                .flat_map(|client| client.offsets(broker, topic))
                .collect();
            let is_held = |id| {
                held.get(&id)
                    .is_some_and(|offset| *offset >= 0 || !needs_offset)
            };
            found_if((0..count).all(is_held), NO_QUEUES)
        } else if self.is_broadcasting || self.is_opaque() {
            Presence::Missing(UNREPORTED)
        } else if is_reported || self.subscriptions.contains_key(topic) {
            found_if(
                clients.iter().all(|client| client.brokers.contains(broker)),
                NOT_CONNECTED,
            )
        } else {
            Presence::Absent
        }
    }
}

/// The queues of a topic in one broker group, and the progress of its readers.
#[derive(Clone, Debug, Default)]
pub(super) struct Consumption {
    /// The number of queues that routes offer to consumers.
    pub read_queues: i32,
    pub queues: Queues,
    /// The offsets of the first messages that each reader still needs.
    pub offsets: BTreeMap<Reader, Offsets>,
    /// The readers' own offsets, where they precede messages that their filters exclude.
    pub unskipped: BTreeMap<Reader, Offsets>,
}

/// Returns the next offset to consume in a queue. Retention may have passed the stored offset.
pub(super) fn next_offset(offsets: &Offsets, id: i32, queue: &Range<i64>) -> i64 {
    offsets.get(&id).copied().unwrap_or(0).max(queue.start)
}

impl Consumption {
    /// Counts the messages in `queues` that each reader has not consumed, and omits the zeros.
    /// The messages of a topic without a reader count as lag, because a group may start later.
    pub fn lag(&self, queues: &Queues) -> BTreeMap<Reader, i64> {
        let remaining = |offsets: &Offsets| {
            let counts = queues.iter().map(|(id, queue)| {
                queue
                    .end
                    .saturating_sub(next_offset(offsets, *id, queue))
                    .max(0)
            });
            counts.fold(0, i64::saturating_add)
        };
        let mut lag = BTreeMap::new();
        for (reader, offsets) in &self.offsets {
            lag.insert(reader.clone(), remaining(offsets));
        }
        if lag.is_empty() {
            lag.insert(Reader::default(), remaining(&Offsets::new()));
        }
        lag.retain(|_, messages| *messages > 0);
        lag
    }

    /// Returns [`Consumption::lag`] as rows.
    pub fn backlog(&self, topic: &str, queues: &Queues) -> Vec<Backlog> {
        let what = match (self.offsets.is_empty(), names::is_dlq_topic(topic)) {
            (false, _) => "lag",
            (true, true) => "dead letters",
            (true, false) => "no consumer group",
        };
        let lag = self.lag(queues).into_iter();
        lag.map(|(reader, messages)| reader.row(what, topic, Some(messages)))
            .collect()
    }

    /// Returns the offsets that a reader itself has committed or reported.
    pub fn own_offsets(&self, reader: &Reader) -> &Offsets {
        self.unskipped.get(reader).unwrap_or(&self.offsets[reader])
    }

    /// Returns the doubt that `reader` consumes these queues, if there is one. `first` has its own
    /// offsets at the first observation. `due` has the messages for which it has had time.
    pub fn doubt(
        &self,
        reader: &Reader,
        presence: Presence,
        first: &Offsets,
        due: &Queues,
    ) -> Option<&'static str> {
        let offsets = self.own_offsets(reader);
        let mut has_consumed = false;
        let mut advances_everywhere = true;
        let mut is_stuck = false;
        for (id, queue) in self.queues.range(..self.read_queues) {
            let next = next_offset(offsets, *id, queue);
            let has_advanced = next > next_offset(first, *id, queue);
            has_consumed |= next > queue.start;
            advances_everywhere &= has_advanced;
            let needed = next_offset(&self.offsets[reader], *id, queue);
            is_stuck |= needed < due.get(id).unwrap_or(queue).end && !has_advanced;
        }
        match presence {
            Presence::Missing(doubt) if !advances_everywhere => Some(doubt),
            Presence::Absent if is_stuck || !has_consumed => Some(NOT_CONNECTED),
            _ => is_stuck.then_some(NO_PROGRESS),
        }
    }
}

#[cfg(test)]
mod tests;
