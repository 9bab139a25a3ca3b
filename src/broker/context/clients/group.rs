//! One group: its members, the connections that each has, and the topics that they want.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::{ClientChannel, Sdk};
use crate::broker::context::subscription::SubscriptionData;
use crate::protocol::body::{ConsumeType, MessageModel, Subscription};

/// A group of so many members is told of each change at once, a larger one once in [`NOTIFY_INTERVAL`] at most.
const SMALL_GROUP: usize = 4;
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);

/// A connection as this registry needs it.
pub trait Channel: Clone {
    fn id(&self) -> u64;
    fn is_closed(&self) -> bool;
}

impl Channel for Arc<dyn ClientChannel> {
    fn id(&self) -> u64 {
        ClientChannel::id(&**self)
    }

    fn is_closed(&self) -> bool {
        ClientChannel::is_closed(&**self)
    }
}

/// A consumer group with at least one member.
pub(super) struct Consumers<C> {
    pub consume_type: ConsumeType,
    pub message_model: MessageModel,
    pub consume_from_where: i32,
    /// The topics that at least one member subscribes to.
    pub topics: BTreeMap<String, Topic>,
    pub members: BTreeMap<String, Member<C>>,
    /// When its members were last told of a change, or will be.
    pub notified: Instant,
    /// A new member has left its subscriptions out, and nobody has told any since.
    pub awaits_subscriptions: bool,
}

pub(super) struct Topic {
    pub subscription: Arc<SubscriptionData>,
    /// Members that subscribe to it. Counted, so that what one member says costs no look at the others.
    members: usize,
}

/// A client in a group. It may be here through several connections (the broker's door and the write
/// front's): one member, gone with the last of them.
pub(super) struct Member<C> {
    pub connections: BTreeMap<u64, MemberConnection<C>>,
    pub topics: BTreeSet<String>,
    /// Of the heartbeat that told its topics.
    pub fingerprint: Option<i64>,
}

pub(super) struct MemberConnection<C> {
    pub channel: C,
    pub version: Sdk,
    pub renewed: Instant,
}

impl<C> Default for Member<C> {
    fn default() -> Self {
        Member {
            connections: BTreeMap::new(),
            topics: BTreeSet::new(),
            fingerprint: None,
        }
    }
}

/// RocketMQ takes the last heartbeat's topics for the whole group, so that members with different topics undo
/// each other's at every heartbeat; here a topic stays as long as one member wants it.
impl<C> Consumers<C> {
    /// Takes over what a member that subscribed to `before` says now; returns whether the group has a topic
    /// more.
    pub fn subscribe(&mut self, subscriptions: &[Subscription], before: &BTreeSet<String>) -> bool {
        let announced = |data: &Subscription| Arc::new(SubscriptionData::new(data.clone()));
        let count = self.topics.len();
        let mut counted = BTreeSet::new();
        for data in subscriptions {
            let known = self.topics.entry(data.topic.clone());
            let known = known.or_insert_with(|| Topic {
                subscription: announced(data),
                members: 0,
            });
            if data.version > known.subscription.data.version {
                known.subscription = announced(data);
            }
            // A heartbeat may name a topic twice.
            if !before.contains(&data.topic) && counted.insert(&data.topic) {
                known.members += 1;
            }
        }
        self.topics.len() > count
    }

    /// When the members are to be told of a change that happens now; `None` if they are about to be told anyway.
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

    /// A member wants these topics no more: drops those that nobody wants now; returns whether there were any.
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

impl<C: Channel> Member<C> {
    pub fn newest(&self) -> Option<&MemberConnection<C>> {
        let open = self
            .connections
            .values()
            .filter(|connection| !connection.channel.is_closed());
        open.max_by_key(|connection| connection.renewed)
    }

    pub fn connection(&self) -> Option<C> {
        self.newest().map(|connection| connection.channel.clone())
    }
}

/// Removes a member's connection on a connection; returns the member if it went with it.
pub(super) fn remove_connection<C>(
    members: &mut BTreeMap<String, Member<C>>,
    client: &str,
    connection_id: u64,
) -> Option<Member<C>> {
    let member = members.get_mut(client)?;
    member.connections.remove(&connection_id);
    if member.connections.is_empty() {
        members.remove(client)
    } else {
        None
    }
}
