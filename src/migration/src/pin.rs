//! Decides the fixed list of write queues during an ordered move. This module does no I/O.
//!
//! A Java producer chooses a key's queue from the write queues of all groups, sorted by name. When
//! one of several groups closes, the list shrinks, and keys move between the others. RocketMQ's
//! name server can instead return a fixed list: the topic's entry in `ORDER_TOPIC_CONFIG`, if it
//! has `orderMessageEnable`.
//!
//! The entry starts as the present list, so a producer need not have fetched it before the source
//! closes. The destination takes the source's place as soon as the source has closed. Both reject
//! sends then, so producers can refresh their routes while the source drains. Both names must sort
//! at the same place. Outside the pause, the entry thus equals the route, and may be deleted.

use std::fmt;

use quorumlog_client::TopicRoute;
use quorumlog_protocol::permission::PERM_WRITE;

/// Broker groups with their numbers of write queues, such as `broker-a:4;broker-b:4`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct QueueList(pub Vec<(String, i32)>);

impl QueueList {
    /// Parses an entry. A malformed part gets no queues, and so differs from every route.
    pub fn parse(text: &str) -> QueueList {
        let parts = text.split_terminator(';').map(|part| {
            let (name, count) = part.split_once(':').unwrap_or((part, ""));
            (name.to_string(), count.parse().unwrap_or(0))
        });
        QueueList(parts.collect())
    }

    /// Returns the groups that have registered write queues, also through write fronts.
    pub fn live(route: &TopicRoute) -> QueueList {
        let mut list: Vec<_> = route
            .queue_datas
            .iter()
            .filter(|data| data.perm & PERM_WRITE != 0 && data.write_queue_nums > 0)
            .map(|data| (data.group().to_string(), data.write_queue_nums))
            .collect();
        list.sort();
        list.dedup();
        QueueList(list)
    }

    /// Returns the fixed list of a route, if it has one.
    pub fn pinned(route: &TopicRoute) -> Option<QueueList> {
        route
            .order_topic_conf
            .as_deref()
            .map(QueueList::parse)
            .filter(|list| !list.is_empty())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, broker: &str) -> bool {
        self.0.iter().any(|(name, _)| name == broker)
    }

    pub fn without(&self, brokers: &[&str]) -> QueueList {
        QueueList(
            self.0
                .iter()
                .filter(|(name, _)| !brokers.contains(&name.as_str()))
                .cloned()
                .collect(),
        )
    }

    fn with(mut self, broker: &str, queues: i32) -> QueueList {
        self.0.push((broker.to_string(), queues));
        self.0.sort();
        self
    }

    fn renamed(mut self, old: &str, new: &str) -> QueueList {
        for (name, _) in self.0.iter_mut().filter(|(name, _)| name == old) {
            *name = new.to_string();
        }
        self
    }
}

impl fmt::Display for QueueList {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self
            .0
            .iter()
            .map(|(name, count)| format!("{name}:{count}"))
            .collect();
        out.write_str(&parts.join(";"))
    }
}

/// One topic at one name server.
#[derive(Clone, Debug, Default)]
pub(super) struct Listing {
    pub live: QueueList,
    pub entry: Option<QueueList>,
    /// `orderMessageEnable`, or `None` if the name server lacks the feature.
    pub is_enabled: Option<bool>,
}

impl Listing {
    pub fn pinned(&self) -> Option<&QueueList> {
        self.entry
            .as_ref()
            .filter(|_| self.is_enabled == Some(true))
    }
}

/// The place in the list that changes hands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    pub source: &'a str,
    pub destination: &'a str,
    /// The number of write queues in the RocketMQ group.
    pub queues: i32,
    pub is_source_open: bool,
    pub is_destination_open: bool,
    /// Whether the source takes a topic's `order` flag only from the entry, as RocketMQ 4 does.
    pub needs_entry: bool,
}

/// The state that all name servers must have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pin {
    pub entry: QueueList,
    /// Whether other groups take sends, so that the entry must be in effect.
    pub is_shared: bool,
    /// Whether a name server must be changed.
    pub is_due: bool,
    /// Whether a name server returns a shortened list during the pause.
    pub is_lost: bool,
}

/// A reason why the list cannot be kept.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PinError {
    #[error(
        "that needs ORDER_TOPIC_CONFIG, which only RocketMQ's name servers apply. Use those, or \
         stop the topic's producers and pass --producers-stopped instead"
    )]
    Unsupported,
    #[error(
        "a name server has the write queues '{found}' instead of '{expected}'. Start all groups of \
         the topic, and finish any other move. Change its entry in ORDER_TOPIC_CONFIG only while \
         its producers are stopped and it has no lag"
    )]
    Differs { found: String, expected: String },
    #[error(
        "{destination} does not sort at the place of {from} among the topic's groups, so keys \
         would move. Use a brokerName such as {from}-q"
    )]
    OtherPlace { from: String, destination: String },
}

/// Returns the wanted state, given the topic at each name server. Once the source has closed, a
/// refusal would only prolong the pause.
pub(super) fn decide(listings: &[Listing], place: Place<'_>) -> Result<Pin, PinError> {
    let Place {
        source,
        destination,
        queues,
        ..
    } = place;
    let both = [source, destination];
    let lists = listings.iter().map(|listing| listing.live.without(&both));
    let others = lists.max_by_key(|list| list.0.len()).unwrap_or_default();
    let before = others.clone().with(source, queues);
    let after = others.with(destination, queues);
    let entry = match listings.iter().find_map(Listing::pinned) {
        _ if place.is_source_open => before,
        Some(pinned) => pinned.clone().renamed(source, destination),
        None => after.clone(),
    };
    let is_over = place.is_destination_open && !place.is_source_open;
    let is_shared = !entry.without(&both).is_empty() && !is_over;
    if (is_shared || place.needs_entry)
        && listings.iter().any(|listing| listing.is_enabled.is_none())
    {
        return Err(PinError::Unsupported);
    }
    if place.is_source_open {
        if entry.clone().renamed(source, destination) != after {
            return Err(PinError::OtherPlace {
                from: source.to_string(),
                destination: destination.to_string(),
            });
        }
        for listing in listings {
            // An interrupted command may have left either name in the entry.
            let pinned = listing
                .pinned()
                .map(|list| list.clone().renamed(destination, source));
            let offered = pinned.or(is_shared.then(|| listing.live.without(&[destination])));
            if let Some(found) = offered.filter(|found| *found != entry) {
                return Err(PinError::Differs {
                    found: found.to_string(),
                    expected: entry.to_string(),
                });
            }
        }
    }
    let is_unpinned = is_shared && listings.iter().any(|listing| listing.pinned().is_none());
    // An entry that is not in effect stays current too, because another move may activate it.
    let is_outdated = |listing: &Listing| {
        listing
            .entry
            .as_ref()
            .map_or(place.needs_entry, |found| *found != entry)
    };
    Ok(Pin {
        is_shared,
        is_due: is_unpinned || listings.iter().any(is_outdated),
        is_lost: is_unpinned && !place.is_source_open,
        entry,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_keeps_its_place_in_the_list() {
        // Each case: the state, the route, the entry, and a part of the result.
        for (state, live, entry, expected) in [
            ("open", "a:4", "", "keep"),
            ("open quorumlog", "a:4", "", "keep"),
            ("open v4", "a:4", "", "put a:4"),
            ("open v4 quorumlog", "a:4", "", "only RocketMQ's"),
            ("v4", "", "a:4", "put a2:4"),
            ("open", "a:4;b:8", "a:4", "put a:4;b:8"),
            ("open", "a:4;b:8", "a:4;b:8", "put a:4;b:8"),
            ("open enabled", "a:4;b:8", "a:4;b:8", "keep"),
            ("open enabled", "a:4;b:8", "a2:4;b:8", "put a:4;b:8"),
            ("open quorumlog", "a:4;b:8", "", "only RocketMQ's"),
            ("open", "a:4;a1:8", "", "does not sort"),
            ("open", "b:8", "", "instead of"),
            ("open enabled", "a:4", "a:4;b:8", "instead of"),
            ("open enabled", "a:4;b:8", "b:8;a:4", "instead of"),
            ("enabled", "", "a:4;b:8", "put a2:4;b:8"),
            ("", "b:8", "a:4;b:8", "lost"),
            ("over", "a2:4;b:8", "", "keep"),
        ] {
            let listing = Listing {
                live: QueueList::parse(live),
                entry: Some(QueueList::parse(entry)).filter(|list| !list.is_empty()),
                is_enabled: (!state.contains("quorumlog")).then(|| state.contains("enabled")),
            };
            let place = Place {
                source: "a",
                destination: "a2",
                queues: 4,
                is_source_open: state.contains("open"),
                is_destination_open: state.contains("over"),
                needs_entry: state.contains("v4"),
            };
            let result = match decide(&[listing], place) {
                Ok(pin) if pin.is_lost => "lost".to_string(),
                Ok(pin) if pin.is_due => format!("put {}", pin.entry),
                Ok(_) => "keep".to_string(),
                Err(error) => error.to_string(),
            };
            assert!(
                result.contains(expected),
                "{state} {live} {entry}: {result}"
            );
        }
    }
}
