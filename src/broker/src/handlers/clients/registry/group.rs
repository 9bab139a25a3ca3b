//! One group in the client registry: its members, their connections and their subscriptions.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::limits::Permit;
use quorumlog_api::{Caller, ClientChannel};
use quorumlog_protocol::body::{ConsumeType, MessageModel, Subscription};
use tokio::time::Instant;

use super::bounds::subscription_bytes;
use crate::handlers::clients::subscription::SubscriptionData;

/// The number of members of the largest consumer group that is notified of every change
/// immediately. A larger group is notified at most once per [`NOTIFY_INTERVAL`].
const SMALL_GROUP: usize = 4;
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type Channel = Arc<dyn ClientChannel>;

/// The source of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Location {
    /// A connection to this node, by its id.
    Local(u64),
    /// A record that the nodes behind a group address share, by its number at this node.
    Remote(u64),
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
    pub subscription: Arc<SubscriptionData>,
    /// The number of members that subscribe to the topic. With this count, a heartbeat need not
    /// scan the other members.
    members: usize,
    _permit: Permit,
}

/// A client in a group. The client may have several connections, for example to the broker port and
/// to the write front. It leaves the group when its last connection is removed.
#[derive(Default)]
pub(super) struct Member {
    /// The values are boxed, because a map reserves space for eleven of them.
    pub connections: BTreeMap<Location, Box<MemberConnection>>,
    pub topics: BTreeSet<String>,
    pub topics_permit: Option<Permit>,
    /// The fingerprint of the heartbeat that supplied the member's subscriptions.
    pub fingerprint: Option<i64>,
}

pub(super) struct MemberConnection {
    /// `None` at a remote location.
    pub channel: Option<Channel>,
    /// The sender of the latest heartbeat.
    pub caller: Caller,
    pub renewed: Instant,
}

/// A topic stays subscribed while at least one member subscribes to it. RocketMQ instead applies
/// the last heartbeat's topics to the whole group, so members with different topics overwrite each
/// other.
impl Consumers {
    /// Adds the subscriptions of a member whose previous topics were `before`. Returns whether the
    /// group gained a topic.
    pub fn subscribe(
        &mut self,
        subscriptions: &[Subscription],
        before: &BTreeSet<String>,
        charge: impl Fn(u64) -> Permit,
    ) -> bool {
        let announced = |data: &Subscription| Arc::new(SubscriptionData::new(data.clone()));
        let count = self.topics.len();
        let mut counted = BTreeSet::new();
        for data in subscriptions {
            let known = self.topics.entry(data.topic.clone());
            let known = known.or_insert_with(|| Topic {
                subscription: announced(data),
                members: 0,
                _permit: charge(subscription_bytes(data)),
            });
            if data.version > known.subscription.data.version {
                known.subscription = announced(data);
                known._permit = charge(subscription_bytes(data));
            }
            // A heartbeat may name a topic twice.
            if !before.contains(&data.topic) && counted.insert(&data.topic) {
                known.members += 1;
            }
        }
        self.topics.len() > count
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

    /// Removes one member's subscriptions to `topics`. Returns whether the group lost a topic.
    pub fn unsubscribe(&mut self, topics: &BTreeSet<String>) -> bool {
        let count = self.topics.len();
        for topic in topics {
            if let Entry::Occupied(mut known) = self.topics.entry(topic.clone()) {
                known.get_mut().members -= 1;
                if known.get().members == 0 {
                    known.remove();
                }
            }
        }
        self.topics.len() < count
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
