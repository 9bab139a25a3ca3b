//! The tables of the client registry: groups by name, and registrations by connection.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use quorumlog_limits::{Exceeded, Permit};
use quorumlog_protocol::body::{Heartbeat, MessageModel, Subscription};

use super::bounds::{ClientsError, REGISTRATION_BYTES, subscription_bytes, topic_list_bytes};
use super::filter_changes::FilterChanges;
use super::group::{Consumers, Hashed, Location, Member, MemberConnection, remove_connection};

#[derive(Default)]
pub(super) struct State {
    pub consumers: BTreeMap<String, Consumers>,
    pub producers: BTreeMap<String, BTreeMap<String, Member>>,
    /// The groups of each producer, by its client id.
    pub producer_groups: BTreeMap<String, BTreeSet<String>>,
    /// The registrations of each location, each with its memory in bytes.
    pub registrations: BTreeMap<Location, BTreeMap<Registration, usize>>,
    /// The share of `maxRegistrationBytes` of each connection that has a registration.
    pub permits: BTreeMap<Location, Permit>,
    pub filter_changes: FilterChanges,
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
    let consumers =
        consumers.map(|data| (registration(Kind::Consumer, &data.group), base(&data.group)));
    producers.chain(consumers).collect()
}

impl State {
    /// Records the registrations of a connection, unless they exceed its owner's share.
    pub fn register(
        &mut self,
        location: Location,
        wanted: BTreeMap<Registration, usize>,
        acquire: impl FnOnce(u64) -> Result<Permit, Exceeded>,
    ) -> Result<(), ClientsError> {
        if wanted.is_empty() {
            return Ok(());
        }
        let has = self.registrations.get(&location);
        let costs = wanted.iter().map(|(registration, cost)| {
            let before = has.and_then(|has| has.get(registration));
            (*cost, before.copied().unwrap_or(0))
        });
        let (cost, before) = costs.fold((0, 0), |sum, registration| {
            (sum.0 + registration.0, sum.1 + registration.1)
        });
        // A renewal that adds no cost succeeds even if the registry is full.
        match self.permits.entry(location) {
            Entry::Occupied(mut held) => {
                let permit = held.get_mut();
                permit.resize(permit.amount() - before as u64 + cost as u64)?;
            }
            Entry::Vacant(vacant) => _ = vacant.insert(acquire(cost as u64)?),
        }
        let registrations = self.registrations.entry(location).or_default();
        registrations.extend(wanted);
        Ok(())
    }

    /// Returns the bytes by which the subscriptions of a heartbeat would grow the registry.
    pub fn growth(&self, client: &str, consumers: &[Hashed<'_>]) -> u64 {
        let of_group = |consumer: &Hashed<'_>| {
            let data = consumer.data;
            let group = self.consumers.get(&data.group);
            let member = group.and_then(|group| group.members.get(client));
            let held = member
                .and_then(|member| member.topics_permit.as_ref())
                .map_or(0, Permit::amount);
            let of_topic = |&(new, hash): &(&Subscription, u64)| {
                let known = group.and_then(|group| group.topics.get(&new.topic));
                // A subscription replaces an entry that has its filter, or only its member.
                let replaced = known.and_then(|topic| {
                    let own = || topic.filters.get(member?.topics.get(&new.topic)?);
                    let same = topic.filters.get(&hash);
                    same.or_else(|| own().filter(|(_, members)| *members == 1))
                });
                let held =
                    replaced.map_or(0, |(old, _)| subscription_bytes(&old.subscription.data));
                subscription_bytes(new).saturating_sub(held)
            };
            let of_topics: u64 = consumer.subscriptions.iter().map(of_topic).sum();
            of_topics + topic_list_bytes(&data.subscriptions).saturating_sub(held)
        };
        consumers.iter().map(of_group).sum()
    }

    pub fn member(&self, registration: &Registration) -> Option<&Member> {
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
        consumer: &Hashed<'_>,
        heartbeat: &Heartbeat,
        location: Location,
        connection: Box<MemberConnection>,
        charge: impl Fn(u64) -> Permit,
    ) -> bool {
        let (data, client) = (consumer.data, &heartbeat.client_id);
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
        member.connections.insert(location, connection);
        member.is_broadcasting = data.message_model == MessageModel::Broadcasting;
        if heartbeat.without_subscriptions {
            return new_member;
        }
        member.fingerprint = Some(heartbeat.fingerprint);
        member.topics_permit = Some(charge(topic_list_bytes(&data.subscriptions)));
        let (before, count) = (std::mem::take(&mut member.topics), group.topics.len());
        let on_change = |topic: &str| self.filter_changes.announce(&data.group, topic);
        let filters = group.subscribe(&consumer.subscriptions, &before, charge, on_change);
        let with_both = group.topics.len();
        group
            .members
            .get_mut(client)
            .expect("inserted above")
            .topics = filters;
        group.unsubscribe(&before, on_change);
        new_member || with_both > count.min(group.topics.len())
    }

    /// Removes one registration; returns whether a consumer group changed.
    pub fn leave(&mut self, location: Location, registration: &Registration) -> bool {
        if let Some(registrations) = self.registrations.get_mut(&location) {
            let cost = registrations.remove(registration).unwrap_or(0);
            if let Some(permit) = self.permits.get_mut(&location) {
                permit.release(cost as u64);
            }
            if registrations.is_empty() {
                self.permits.remove(&location);
                self.registrations.remove(&location);
            }
        }
        match registration.kind {
            Kind::Producer => {
                if let Some(members) = self.producers.get_mut(&registration.group) {
                    if remove_connection(members, &registration.client, location).is_some()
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
                let gone = remove_connection(&mut group.members, &registration.client, location);
                if let Some(member) = &gone {
                    let changes = &self.filter_changes;
                    let on_change = |topic: &str| changes.announce(&registration.group, topic);
                    group.remove_filters(&member.topics, on_change);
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
        location: Location,
        registrations: impl IntoIterator<Item = Registration>,
    ) -> Vec<String> {
        let mut changed = Vec::new();
        for registration in registrations {
            if self.leave(location, &registration) {
                changed.push(registration.group);
            }
        }
        changed.sort_unstable();
        changed.dedup();
        changed
    }
}
