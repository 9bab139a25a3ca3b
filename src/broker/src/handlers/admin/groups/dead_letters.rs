//! Admin requests that list, resend and purge the dead letters of a consumer group.
//!
//! A resend or a purge names each dead letter by its queue offset. Offsets are never reused, so the
//! request cannot affect a dead letter that arrived after the listing. A resend is one requeue
//! operation for each dead letter: apply stores the copy and ends the wait in one step, and only if
//! the dead letter is still waiting. Both requests are therefore safe to repeat.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumlog_api::{Cause, Failure};
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::body::dead_letters::{BATCH_MAX, Letter, Page, Settled};
use quorumlog_protocol::body::{ConsumerData, json};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::message::{Record, offset_message_id};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_READ;
use quorumlog_store::format::pop::{Expected, Requeue};
use quorumlog_store::{Command, abandoned_destination};

use super::resend_rules::{self as rules, Obstacle, Readers};
use crate::handlers::admin::Admin;
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::unreadable;
use crate::handlers::pending::abandoned;
use crate::handlers::pending::delivery::{PIPELINE, deliver_by};
use crate::routing::endpoint::{Endpoint, admin};
use crate::routing::request::Request;
use crate::routing::write::{Change, Messages, Write};

pub(in crate::handlers::admin) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(LIST_DEAD_LETTERS => read async list, Observer(list_dead_letters), FreshOrLastKnown),
    admin!(RESEND_DEAD_LETTERS => action resend, Admin(resend_dead_letters)),
    admin!(PURGE_DEAD_LETTERS => action purge, Admin(purge_dead_letters)),
];

/// The consumer group of a request.
struct Group<'a> {
    node: &'a Admin,
    request: &'a Request,
    name: &'a str,
    /// Whether the group consumes in order, and the request does not waive that order.
    keeps_order: bool,
    /// The connected consumers, if any.
    consumers: Option<ConsumerData>,
}

/// Lists a group's dead letters from `firstOffset` on, or counts those of all groups.
async fn list(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let (ext, reply) = (&request.frame().header.ext, Reply::new(response::SUCCESS));
    if ext.text("group").is_none() {
        let counts = node.query(request, |store| {
            json(&BTreeMap::from_iter(store.dead_letter_counts()))
        });
        return Ok(reply.with_body(counts.await?));
    }
    let group = Group::of(node, request)?;
    let first = ext.i64("firstOffset")?.unwrap_or(0);
    let offsets = node.store.dead_letters(group.name, first, BATCH_MAX);
    let messages = group.read(offsets).await?;
    let bounds = node.store.queue_bounds(&names::dlq_topic(group.name), 0);
    Ok(reply.with_body(json(&Page {
        exists: node.store.has_group(group.name),
        waiting: node.store.dead_letter_count(group.name),
        end: bounds.map_or(0, |(_, end)| end),
        letters: messages
            .iter()
            .map(|message| group.describe(message))
            .collect(),
    })))
}

/// Resends the requested dead letters, as far as they fit into one batch.
async fn resend(node: &Proposing<Admin>, request: &Request) -> Result<Reply, Failure> {
    let group = Group::of(node, request)?;
    let offsets = group.requested()?;
    let messages = group.read(offsets.clone()).await?;
    let writes = messages.iter().map(|message| group.resend(message));
    let writes = writes.collect::<Result<_, _>>()?;
    let count = deliver_by(node, writes, request.deadline).await?;
    Ok(group.settled("resent", count, offsets))
}

async fn purge(node: &Proposing<Admin>, request: &Request) -> Result<Reply, Failure> {
    let group = Group::of(node, request)?;
    let offsets = group.requested()?;
    let command = Command::PurgeDeadLetters {
        group: group.name.to_string(),
        offsets: offsets.clone(),
    };
    let is_applied =
        !offsets.is_empty() && deliver_by(node, vec![command.into()], request.deadline).await? > 0;
    let count = if is_applied { offsets.len() } else { 0 };
    Ok(group.settled("purged", count, offsets))
}

impl<'a> Group<'a> {
    fn of(node: &'a Admin, request: &'a Request) -> Result<Group<'a>, Failure> {
        let ext = &request.frame().header.ext;
        let name = ext.required("group")?;
        let is_orderly = node.store.group(name).is_some_and(|group| group.orderly)
            || node.store.holds_locks(name, node.log_time_ms());
        let consumers = node.clients.registry().consumer(name);
        Ok(Group {
            node,
            request,
            name,
            keeps_order: is_orderly && ext.bool("outOfOrder")? != Some(true),
            consumers,
        })
    }

    /// Returns the waiting dead letters among those in the field `offsets`, in ascending order.
    fn requested(&self) -> Result<Vec<i64>, Failure> {
        let parts = self
            .request
            .frame()
            .header
            .ext
            .required("offsets")?
            .split(',');
        let parse = |(index, part): (usize, &str)| part.parse().ok().filter(|_| index < BATCH_MAX);
        let offsets: Option<BTreeSet<i64>> = parts.enumerate().map(parse).collect();
        offsets.map(|offsets| self.waiting(offsets)).ok_or_else(|| {
            let remark = format!("offsets must be 1 to {BATCH_MAX} numbers, separated by commas");
            Cause::InvalidParameter.refusal(remark)
        })
    }

    fn waiting(&self, offsets: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let is_waiting = |offset: &i64| self.node.store.is_dead_letter(self.name, *offset);
        offsets.into_iter().filter(is_waiting).collect()
    }

    /// Reads the dead letters at a prefix of `offsets`, which is empty only if `offsets` is.
    async fn read(&self, offsets: Vec<i64>) -> Result<Vec<Bytes>, Failure> {
        if offsets.is_empty() {
            return Ok(Vec::new());
        }
        let (store, host) = (self.node.store.clone(), self.node.address());
        let topic = names::dlq_topic(self.name);
        let read = move || store.messages_at_offsets(&topic, 0, &offsets, PIPELINE.bytes_max, host);
        let messages = self.node.disk_reads.query(self.request, read).await?;
        let messages = messages.map_err(unreadable)?;
        if messages.is_empty() {
            return Err(Failure::Busy(
                "dead letters were deleted concurrently: retry".into(),
            ));
        }
        Ok(messages)
    }

    fn describe(&self, message: &Bytes) -> Letter {
        let record = Record::stored(message);
        let (hot, position) = (record.properties().hot(), record.physical_offset() as u64);
        let offset_id = || offset_message_id(record.store_host(), position);
        let of_transaction = abandoned_destination(&record);
        let origin = of_transaction.map_or_else(|| self.origin_of(&record), Ok);
        Letter {
            offset: record.queue_offset(),
            position,
            id: hot.unique_key.map_or_else(offset_id, String::from),
            topic: origin.as_deref().ok().map(String::from),
            keys: hot.keys.map(String::from),
            tag: hot.tags.map(String::from),
            stored_ms: record.store_ms(),
            obstacle: match of_transaction {
                Some(topic) => self.check_topic(topic).err(),
                None => origin.and_then(|origin| self.destination(origin)).err(),
            }
            .map(|why| why.to_string()),
        }
    }

    /// Checks that the commit of a transaction could deliver its message.
    fn check_topic(&self, topic: &str) -> Result<(), Obstacle> {
        self.node.store.has_topic(topic).ok_or(Obstacle::NoTopic)
    }

    fn origin_of<'r>(&self, record: &Record<'r>) -> Result<&'r str, Obstacle> {
        rules::origin_of(self.name, record.properties()).ok_or(Obstacle::NoOrigin)
    }

    /// Returns the topic through which the group receives a message of `origin` again.
    fn destination(&self, origin: &str) -> Result<String, Obstacle> {
        let (store, name) = (&self.node.store, self.name);
        if !store.has_group(name) {
            return Err(Obstacle::NoGroup);
        }
        let consumers = self.consumers.as_ref();
        let retry_offset = store.consumer_offset(name, &names::retry_topic(name), 0);
        let readers = Readers {
            consumption: store.consumption(name, origin),
            subscribes: consumers.and_then(rules::subscribes_to_retries),
            has_retry_offset: retry_offset.is_some(),
        };
        let topic = rules::retry_topic(name, origin, readers).ok_or(Obstacle::NoReader)?;
        let is_pulled = names::pop_retry_origin(&topic).is_none();
        if is_pulled && consumers.is_some_and(|all| rules::lacks_subscription(all, origin)) {
            return Err(Obstacle::NotSubscribed);
        }
        match store.topic(&topic) {
            Some(config) if config.read_queues == 0 || config.perm & PERM_READ == 0 => {
                Err(Obstacle::Unreadable(topic))
            }
            _ if self.keeps_order => Err(Obstacle::Orderly),
            _ => Ok(topic),
        }
    }

    /// Builds the operation that resends a dead letter. An abandoned transaction is opened again.
    fn resend(&self, message: &Bytes) -> Result<Write, Failure> {
        let refusal = |why: Obstacle| Cause::Failed.refusal(format!("cannot resend: {why}"));
        let Some(topic) = abandoned_destination(&Record::stored(message)) else {
            return self.requeue(message).map_err(refusal);
        };
        self.node
            .check_message(&self.request.caller, topic, Actions::UPDATE)?;
        self.check_topic(topic).map_err(refusal)?;
        abandoned::reopen(&self.node.pending, self.request, message, true)
    }

    /// Builds the operation that replaces a dead letter with a copy that has not failed yet.
    fn requeue(&self, message: &Bytes) -> Result<Write, Obstacle> {
        let record = Record::stored(message);
        let origin = self.origin_of(&record)?;
        let topic = self.destination(origin)?;
        let properties = rules::fresh_properties(record.properties(), origin);
        let mut copy = Messages::copy_of(message, &topic, 0, properties, self.node.wall_time_ms());
        copy.common.reconsume_times = 0;
        copy.common.prepared_transaction_offset = 0;
        let from = Requeue {
            group: self.name.to_string(),
            topic: record.topic().to_string(),
            queue: 0,
            offset: record.queue_offset(),
            expected: Expected::DeadLetter,
        };
        Ok(Change::Requeue(Box::new(from), copy).into())
    }

    /// Logs that `count` of the dead letters at `offsets` have left, and builds the response.
    fn settled(&self, verb: &str, count: usize, offsets: Vec<i64>) -> Reply {
        if count > 0 {
            let (group, caller) = (self.name, self.request.caller.address);
            tracing::info!(group, count, %caller, "an admin request {verb} dead letters");
        }
        let remaining = self.waiting(offsets);
        Reply::new(response::SUCCESS).with_body(json(&Settled { count, remaining }))
    }
}
