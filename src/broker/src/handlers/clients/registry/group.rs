//! One group in the client registry: its members, their connections and their subscriptions.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{Caller, ClientChannel};
use quorumlog_limits::Permit;
use quorumlog_protocol::body::{ConsumeType, ConsumerData, MessageModel, Subscription};
use tokio::time::Instant;

use super::bounds::subscription_bytes;
use crate::handlers::clients::subscription::{SubscriptionData, filter_hash};

/// The number of members of the largest consumer group that is notified of every change
/// immediately. A larger group is notified at most once per [`NOTIFY_INTERVAL`].
const SMALL_GROUP: usize = 4;
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type Channel = Arc<dyn ClientChannel>;
/// The [`filter_hash`] of each topic that a member subscribes to.
pub(crate) type Filters = BTreeMap<String, u64>;

/// The source of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Location {
    /// A connection to this node, by its id.
    Local(u64),
    /// A record that the nodes behind a group address share, by its number at this node.
    Remote(u64),
}

/// A consumer entry of a heartbeat. Its filters are hashed before the registry is locked.
pub(super) struct Hashed<'a> {
    pub data: &'a ConsumerData,
    /// Each subscription with its [`filter_hash`].
    pub subscriptions: Vec<(&'a Subscription, u64)>,
}

impl Hashed<'_> {
    pub fn new(data: &ConsumerData) -> Hashed<'_> {
        let subscriptions = data.subscriptions.iter();
        let subscriptions = subscriptions.map(|one| (one, filter_hash(one))).collect();
        Hashed {
            data,
            subscriptions,
        }
    }
}

/// A consumer group with at least one member.
pub(super) struct Consumers {
    pub consume_type: ConsumeType,
    pub message_model: MessageModel,
    pub consume_from_where: i32,
    /// The topics that at least one member subscribes to.
    pub topics: BTreeMap<String, Topic>,
    pub members: BTreeMap<String, Member>,
    /// The time of the last or the next scheduled rebalance notification.
    pub notified: Instant,
}

pub(super) struct Topic {
    /// The subscription with the newest version.
    pub newest: Announced,
    /// The members' subscriptions by [`filter_hash`], each with its number of members. With these
    /// counts, a heartbeat need not scan the other members.
    pub filters: BTreeMap<u64, (Announced, usize)>,
    /// The time of the first subscription, or at which the last member with some filter left it.
    pub changed: Instant,
}

/// A subscription from a heartbeat. Its clones share their memory.
#[derive(Clone)]
pub(super) struct Announced {
    pub subscription: Arc<SubscriptionData>,
    hash: u64,
    _permit: Arc<Permit>,
}

impl Announced {
    fn version(&self) -> i64 {
        self.subscription.data.version
    }
}

impl Topic {
    /// Returns whether all members that subscribe to the topic have the filter of `newest`.
    pub fn is_agreed(&self) -> bool {
        self.filters.keys().eq([&self.newest.hash])
    }

    /// Replaces `newest` if no member has its filter. The remaining members would otherwise skip
    /// messages by the filter of a member that has left.
    fn elect_newest(&mut self) {
        let all = self.filters.values().map(|(announced, _)| announced);
        if !self.filters.contains_key(&self.newest.hash)
            && let Some(newest) = all.max_by_key(|announced| announced.version())
        {
            self.newest = newest.clone();
        }
    }
}

/// A client in a group. The client may have several connections, for example to the broker port and
/// to the write front. It leaves the group when its last connection is removed.
#[derive(Default)]
pub(super) struct Member {
    /// The values are boxed, because a map reserves space for eleven of them.
    pub connections: BTreeMap<Location, Box<MemberConnection>>,
    pub topics: Filters,
    pub topics_permit: Option<Permit>,
    /// The fingerprint of the heartbeat that supplied the member's subscriptions.
    pub fingerprint: Option<i64>,
    pub is_broadcasting: bool,
}

pub(super) struct MemberConnection {
    /// `None` at a remote location.
    pub channel: Option<Channel>,
    /// The sender of the latest heartbeat.
    pub caller: Caller,
    pub renewed: Instant,
    /// Whether the connection was matched to the member without a heartbeat.
    pub is_guessed: bool,
}

/// A topic stays subscribed while at least one member subscribes to it. RocketMQ instead applies
/// the last heartbeat's topics to the whole group, so members with different topics overwrite each
/// other.
impl Consumers {
    pub fn only_broadcasts(&self) -> bool {
        self.members.values().all(|member| member.is_broadcasting)
    }

    /// Adds the subscriptions of a member whose filters were `before`, and returns their filters.
    /// Calls `on_change` with each topic whose waiting polls may now have an outdated filter.
    pub fn subscribe(
        &mut self,
        subscriptions: &[(&Subscription, u64)],
        before: &Filters,
        charge: impl Fn(u64) -> Permit,
        on_change: impl Fn(&str),
    ) -> Filters {
        let mut filters = Filters::new();
        for &(data, hash) in subscriptions {
            // A heartbeat may name a topic twice.
            let Entry::Vacant(first) = filters.entry(data.topic.clone()) else {
                continue;
            };
            first.insert(hash);
            let known = self.topics.get(&data.topic);
            let same = known.and_then(|known| known.filters.get(&hash));
            let is_new = same.is_none();
            let announced = match same {
                Some((same, _)) if same.version() >= data.version => same.clone(),
                _ => Announced {
                    subscription: Arc::new(SubscriptionData::new(data.clone())),
                    hash,
                    _permit: Arc::new(charge(subscription_bytes(data))),
                },
            };
            let known = self.topics.entry(data.topic.clone());
            let known = known.or_insert_with(|| Topic {
                newest: announced.clone(),
                filters: BTreeMap::new(),
                changed: Instant::now(),
            });
            let own = before.get(&data.topic);
            // A member that has just changed to an older version may only have sent a delayed
            // heartbeat. The next heartbeat shows that its filter has really changed.
            let is_orphaned = !known.filters.contains_key(&known.newest.hash) && own == Some(&hash);
            let replaces = data.version > known.newest.version() || is_orphaned;
            // Each member checks responses against its own filter, so each change counts.
            let has_changed = own.is_some_and(|own| *own != hash);
            if has_changed || is_new || (replaces && hash != known.newest.hash) {
                on_change(&data.topic);
            }
            if replaces {
                known.newest = announced.clone();
            }
            let count = known.filters.get(&hash).map_or(0, |(_, count)| *count);
            known.filters.insert(hash, (announced, count + 1));
        }
        filters
    }

    /// Schedules a rebalance notification and returns its due time, or `None` if a notification is
    /// already scheduled.
    pub fn plan_notification(&mut self, now: Instant) -> Option<Instant> {
        if self.notified > now {
            return None;
        }
        self.notified = if self.members.len() <= SMALL_GROUP {
            now
        } else {
            now.max(self.notified + NOTIFY_INTERVAL)
        };
        Some(self.notified)
    }

    /// Removes the subscriptions that [`Consumers::subscribe`] has added for one member. Calls
    /// `on_change` with each topic that has lost one of several filters.
    pub fn unsubscribe(&mut self, filters: &Filters, on_change: impl Fn(&str)) {
        for (name, hash) in filters {
            let topic = self.topics.get_mut(name).expect("a member has the topic");
            let (_, count) = topic.filters.get_mut(hash).expect("a member is counted");
            *count -= 1;
            if *count > 0 {
                continue;
            }
            topic.filters.remove(hash);
            topic.changed = Instant::now();
            if topic.filters.is_empty() {
                self.topics.remove(name);
            } else {
                on_change(name);
            }
        }
    }

    /// Like [`Consumers::unsubscribe`], for a member that has left the group.
    pub fn remove_filters(&mut self, filters: &Filters, on_change: impl Fn(&str)) {
        self.unsubscribe(filters, on_change);
        for name in filters.keys() {
            if let Some(topic) = self.topics.get_mut(name) {
                topic.elect_newest();
            }
        }
    }
}

/// A group member with one of its open connections to this node.
pub(crate) struct Connected {
    pub id: String,
    pub channel: Channel,
    pub caller: Caller,
    pub renewed: Instant,
}

impl MemberConnection {
    /// Returns whether the connection is open and ends at this node.
    pub fn is_open(&self) -> bool {
        matches!(&self.channel, Some(channel) if !channel.is_closed())
    }
}

impl Member {
    /// Returns the open connections of the member, whose client id is `id`.
    pub fn open(&self, id: &str) -> impl Iterator<Item = Connected> {
        let open = self.connections.values().filter(|known| known.is_open());
        open.filter_map(move |connection| {
            Some(Connected {
                channel: connection.channel.clone()?,
                id: id.to_string(),
                caller: connection.caller,
                renewed: connection.renewed,
            })
        })
    }

    /// Returns the open connection that carried the latest heartbeat.
    pub fn newest(&self, id: &str) -> Option<Connected> {
        self.open(id).max_by_key(|open| open.renewed)
    }
}

/// Removes one connection of a member. If it was the last, removes and returns the member.
pub(super) fn remove_connection(
    members: &mut BTreeMap<String, Member>,
    client: &str,
    location: Location,
) -> Option<Member> {
    let member = members.get_mut(client)?;
    member.connections.remove(&location);
    if member.connections.is_empty() {
        members.remove(client)
    } else {
        None
    }
}
