//! The tables of the client registry: groups by name, and registrations by connection.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::bounds::{ClientsError, REGISTRATION_BYTES, subscription_bytes, topic_list_bytes};
use super::group::{Channel, Consumers, Member, MemberConnection, remove_connection};
use crate::limits::{Exceeded, Permit};
use crate::protocol::body::{ConsumerData, Heartbeat, Subscription};

pub(super) struct State<C> {
    pub consumers: BTreeMap<String, Consumers<C>>,
    pub producers: BTreeMap<String, BTreeMap<String, Member<C>>>,
    /// The groups of each producer, by its client id.
    pub producer_groups: BTreeMap<String, BTreeSet<String>>,
    /// The registrations of each connection id, each with its memory in bytes.
    pub registrations: BTreeMap<u64, BTreeMap<Registration, usize>>,
    /// The share of `maxRegistrationBytes` of each connection that has a registration.
    pub permits: BTreeMap<u64, Permit>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Registration {
    pub kind: Kind,
    pub group: String,
    pub client: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Producer,
    Consumer,
}

/// Returns the registrations of a heartbeat, each with its memory in bytes.
pub(super) fn registrations_of(heartbeat: &Heartbeat) -> BTreeMap<Registration, usize> {
    let registration = |kind, group: &String| Registration {
        kind,
        group: group.clone(),
        client: heartbeat.client_id.clone(),
    };
    // Each name is stored in three tables.
    let base = |group: &String| REGISTRATION_BYTES + 3 * (group.len() + heartbeat.client_id.len());
    let producers = heartbeat.producer_groups.iter();
    let producers = producers.map(|group| (registration(Kind::Producer, group), base(group)));
    let consumers = heartbeat.consumers.iter();
    let consumers = consumers.map(|it| (registration(Kind::Consumer, &it.group), base(&it.group)));
    producers.chain(consumers).collect()
}

impl<C: Channel> State<C> {
    /// Records the registrations of a connection, unless they exceed its owner's share.
    pub fn register(
        &mut self,
        connection_id: u64,
        wanted: BTreeMap<Registration, usize>,
        acquire: impl FnOnce(u64) -> Result<Permit, Exceeded>,
    ) -> Result<(), ClientsError> {
        if wanted.is_empty() {
            return Ok(());
        }
        let has = self.registrations.get(&connection_id);
        let costs = wanted.iter().map(|(registration, cost)| {
            let before = has.and_then(|has| has.get(registration));
            (*cost, before.copied().unwrap_or(0))
        });
        let (cost, before) = costs.fold((0, 0), |sum, registration| {
            (sum.0 + registration.0, sum.1 + registration.1)
        });
        // A renewal that adds no cost succeeds even if the registry is full.
        match self.permits.entry(connection_id) {
            Entry::Occupied(mut held) => {
                let permit = held.get_mut();
                permit.resize(permit.amount() - before as u64 + cost as u64)?;
            }
            Entry::Vacant(vacant) => _ = vacant.insert(acquire(cost as u64)?),
        }
        let registrations = self.registrations.entry(connection_id).or_default();
        registrations.extend(wanted);
        Ok(())
    }

    /// Returns the bytes by which the subscriptions of a heartbeat would grow the registry.
    pub fn growth(&self, heartbeat: &Heartbeat) -> u64 {
        let of_group = |data: &ConsumerData| {
            let group = self.consumers.get(&data.group);
            let member = group.and_then(|it| it.members.get(&heartbeat.client_id));
            let held = member
                .and_then(|it| it.topics_permit.as_ref())
                .map_or(0, Permit::amount);
            let of_topic = |new: &Subscription| {
                let known = group.and_then(|it| it.topics.get(&new.topic));
                let held = known.map_or(0, |it| subscription_bytes(&it.subscription.data));
                subscription_bytes(new).saturating_sub(held)
            };
            let of_topics: u64 = data.subscriptions.iter().map(of_topic).sum();
            of_topics + topic_list_bytes(&data.subscriptions).saturating_sub(held)
        };
        heartbeat.consumers.iter().map(of_group).sum()
    }

    pub fn member(&self, registration: &Registration) -> Option<&Member<C>> {
        let members = match registration.kind {
            Kind::Producer => self.producers.get(&registration.group)?,
            Kind::Consumer => &self.consumers.get(&registration.group)?.members,
        };
        members.get(&registration.client)
    }

    /// Applies one consumer entry of a heartbeat. Returns whether the group's members or topics
    /// changed.
    pub fn consume(
        &mut self,
        data: &ConsumerData,
        heartbeat: &Heartbeat,
        connection: Box<MemberConnection<C>>,
        charge: impl Fn(u64) -> Permit,
    ) -> bool {
        let client = &heartbeat.client_id;
        let group = self
            .consumers
            .entry(data.group.clone())
            .or_insert_with(|| Consumers {
                consume_type: data.consume_type,
                message_model: data.message_model,
                consume_from_where: data.consume_from_where,
                topics: BTreeMap::new(),
                members: BTreeMap::new(),
                notified: connection.renewed,
            });
        group.consume_type = data.consume_type;
        group.message_model = data.message_model;
        group.consume_from_where = data.consume_from_where;
        let new_member = !group.members.contains_key(client);
        let member = group.members.entry(client.to_string()).or_default();
        member
            .connections
            .insert(connection.channel.id(), connection);
        if heartbeat.without_subscriptions {
            return new_member;
        }
        member.fingerprint = Some(heartbeat.fingerprint);
        let topics = data.subscriptions.iter().map(|s| s.topic.clone()).collect();
        let before = std::mem::replace(&mut member.topics, topics);
        let dropped = before.difference(&member.topics).cloned().collect();
        member.topics_permit = Some(charge(topic_list_bytes(&data.subscriptions)));
        let new_topics = group.subscribe(&data.subscriptions, &before, charge);
        group.unsubscribe(&dropped) || new_topics || new_member
    }

    /// Removes one registration; returns whether a consumer group changed.
    pub fn leave(&mut self, connection_id: u64, registration: &Registration) -> bool {
        if let Some(registrations) = self.registrations.get_mut(&connection_id) {
            let cost = registrations.remove(registration).unwrap_or(0);
            if let Some(permit) = self.permits.get_mut(&connection_id) {
                permit.release(cost as u64);
            }
            if registrations.is_empty() {
                self.permits.remove(&connection_id);
                self.registrations.remove(&connection_id);
            }
        }
        match registration.kind {
            Kind::Producer => {
                if let Some(members) = self.producers.get_mut(&registration.group) {
                    if remove_connection(members, &registration.client, connection_id).is_some()
                        && let Some(groups) = self.producer_groups.get_mut(&registration.client)
                        && groups.remove(&registration.group)
                        && groups.is_empty()
                    {
                        self.producer_groups.remove(&registration.client);
                    }
                    if members.is_empty() {
                        self.producers.remove(&registration.group);
                    }
                }
                false
            }
            Kind::Consumer => {
                let Some(group) = self.consumers.get_mut(&registration.group) else {
                    return false;
                };
                let gone =
                    remove_connection(&mut group.members, &registration.client, connection_id);
                if let Some(member) = &gone {
                    group.unsubscribe(&member.topics);
                }
                if group.members.is_empty() {
                    self.consumers.remove(&registration.group);
                }
                gone.is_some()
            }
        }
    }

    pub fn leave_all(
        &mut self,
        connection_id: u64,
        registrations: impl IntoIterator<Item = Registration>,
    ) -> Vec<String> {
        let mut changed = Vec::new();
        for registration in registrations {
            if self.leave(connection_id, &registration) {
                changed.push(registration.group);
            }
        }
        changed.sort_unstable();
        changed.dedup();
        changed
    }
}
