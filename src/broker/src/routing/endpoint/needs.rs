//! The rights that each request needs. `docs/guides/security.md` lists them by operation.
//!
//! A rule reads the same fields as its handler. A name that is absent counts as all names. A
//! request that names a message by its position is checked again by its handler, against the topic
//! of that message.

use quorumlog_api::{
    BatchAckRequest, ClientRequest, DeadLetterRequest, PopSource, RenewRequest, RouteRequest,
};
use quorumlog_protocol::access::{Actions, Denied, Grant, Kind};
use quorumlog_protocol::body::deletions::{GroupDeletions, TopicDeletions};
use quorumlog_protocol::body::{LockBatch, TopicSettings, from_json};
use quorumlog_protocol::names;
use serde::Deserialize;

use crate::routing::request::Request;

/// Checks that a user has the rights for a request.
pub(crate) type Rule = fn(&Request, &Grant<'_>) -> AccessResult;
type AccessResult = Result<(), Denied>;

/// The actions that permit reading the messages and the offsets of a topic.
pub(crate) const READ: Actions = Actions::SUB.or(Actions::GET);
const USE: Actions = READ.or(Actions::PUB);
const COMMIT: Actions = Actions::SUB.or(Actions::UPDATE);

fn both(grant: &Grant<'_>, group: &str, topic: &str, actions: Actions) -> AccessResult {
    grant.group(group, actions)?;
    grant.topic(topic, actions)
}

fn field<'a>(request: &'a Request, name: &str) -> &'a str {
    request.frame().header.ext.text(name).unwrap_or_default()
}

/// The rule of all requests of producers and consumers.
pub(crate) fn client(request: &Request, grant: &Grant<'_>) -> AccessResult {
    let consumes = |group, topic| both(grant, group, topic, Actions::SUB);
    let pops = |source: &PopSource| both(grant, &source.group, &source.topic, Actions::SUB);
    match &request.body {
        ClientRequest::Send(send) => grant.topic(&send.topic, Actions::PUB),
        ClientRequest::Reply(_) => grant.topic(&names::reply_topic(grant.cluster), Actions::PUB),
        ClientRequest::SendBack(back) => grant.group(&back.group, Actions::SUB),
        ClientRequest::EndTransaction(_) => grant.some_topic(Actions::PUB),
        ClientRequest::Recall(recall) => grant.topic(&recall.topic, Actions::PUB),
        ClientRequest::Pull(pull) => consumes(&pull.group, &pull.topic),
        ClientRequest::Pop(pop) => pops(&pop.source),
        ClientRequest::Peek(peek) => pops(&peek.source),
        ClientRequest::Notification(notification) => pops(&notification.0),
        ClientRequest::Ack(ack) | ClientRequest::DeadLetter(DeadLetterRequest(ack)) => {
            consumes(&ack.group, &ack.topic)
        }
        ClientRequest::BatchAck(BatchAckRequest(acks))
        | ClientRequest::Renew(RenewRequest { messages: acks, .. }) => {
            grant.some_topic(Actions::SUB)?;
            acks.iter()
                .try_for_each(|ack| consumes(&ack.group, &ack.topic))
        }
        ClientRequest::ChangeInvisible(asked) => {
            consumes(&asked.message.group, &asked.message.topic)
        }
        ClientRequest::CommitOffset(asked) => both(grant, &asked.group, &asked.topic, COMMIT),
        ClientRequest::QueryOffset(asked) => both(grant, &asked.group, &asked.topic, READ),
        ClientRequest::QueuePosition(asked) => grant.topic(&asked.topic, READ),
        ClientRequest::QueryRoute(route) => self::route(route, grant),
        ClientRequest::Layout(asked) => match &asked.consumer_group {
            Some(group) => consumes(group, &asked.topic),
            None => grant.topic(&asked.topic, USE),
        },
        ClientRequest::Release(release) => grant.group(&release.group, Actions::SUB),
        ClientRequest::QueryAssignment(asked) => consumes(&asked.consumer_group, &asked.topic),
        ClientRequest::Heartbeat(heartbeat) => heartbeat.consumers.iter().try_for_each(|data| {
            grant.group(&data.group, Actions::SUB)?;
            let mut subscriptions = data.subscriptions.iter();
            subscriptions.try_for_each(|wanted| grant.topic(&wanted.topic, Actions::SUB))
        }),
        ClientRequest::Unregister(leaving) => leaving
            .consumer_group
            .iter()
            .try_for_each(|group| grant.group(group, Actions::SUB)),
        ClientRequest::CheckSubscription(check) => match &check.subscription {
            Some(subscription) => grant.topic(&subscription.topic, Actions::SUB),
            None => grant.group(&check.group, Actions::SUB),
        },
        ClientRequest::ConsumerList(list) => grant.group(&list.group, READ),
        ClientRequest::Lock(lock) => locks(&lock.0, grant),
        ClientRequest::Unlock(unlock) => locks(&unlock.0, grant),
        // These requests have other rules. No policy allows the empty set of actions.
        ClientRequest::DeliveryRate(_)
        | ClientRequest::NodeReport(_)
        | ClientRequest::Propose(_)
        | ClientRequest::Members(_)
        | ClientRequest::Admin(_) => grant.cluster(Actions::default()),
    }
}

fn route(request: &RouteRequest, grant: &Grant<'_>) -> AccessResult {
    match request.topic.as_deref().unwrap_or_default() {
        // A producer needs the template's route to create its topic.
        names::AUTO_CREATE_TOPIC => grant.some_topic(USE),
        // Tools find the brokers through the topic with the cluster's name.
        topic if topic == grant.cluster && grant.cluster(Actions::GET).is_ok() => Ok(()),
        topic => grant.topic(topic, USE),
    }
}

fn locks(batch: &LockBatch, grant: &Grant<'_>) -> AccessResult {
    grant.group(&batch.consumer_group, Actions::SUB)?;
    batch
        .queues
        .iter()
        .try_for_each(|queue| grant.topic(&queue.topic, Actions::SUB))
}

/// The addresses of the brokers, which every user needs to send any other request.
pub(crate) fn login(_: &Request, _: &Grant<'_>) -> AccessResult {
    Ok(())
}

/// Defines rules of admin requests from their checks.
macro_rules! rules {
    ($request:ident, $grant:ident; $($name:ident => $check:expr;)*) => {
        $(pub(crate) fn $name($request: &Request, $grant: &Grant<'_>) -> AccessResult {
            let _may_be_unused = $request;
            $check
        })*
    };
}

rules! {
    request, grant;
    get_cluster => grant.cluster(Actions::GET);
    update_cluster => grant.cluster(Actions::UPDATE);
    list_topics => grant.all(Kind::Topic, Actions::LIST);
    list_groups => grant.all(Kind::Group, Actions::LIST);
    list_topics_and_groups => both(grant, "", "", Actions::LIST);
    create_topic => grant.topic(field(request, "topic"), Actions::CREATE);
    delete_topic => grant.topic(field(request, "topic"), Actions::DELETE);
    get_topic => grant.topic(field(request, "topic"), Actions::GET);
    use_topic => grant.topic(field(request, "topic"), USE);
    read_topic => grant.topic(field(request, "topic"), READ);
    read_message => grant.some_topic(READ);
    update_message => grant.some_topic(Actions::UPDATE);
    delete_group => grant.group(field(request, "groupName"), Actions::DELETE);
    read_group => grant.group(field(request, "group"), READ);
    get_consumers => grant.group(field(request, "consumerGroup"), Actions::GET);
    consume_directly => grant.group(field(request, "consumerGroup"), Actions::SUB);
    get_progress => both(grant, field(request, "group"), field(request, "topic"), Actions::GET);
    reset_offsets => both(grant, field(request, "group"), field(request, "topic"), Actions::UPDATE);
    resend_dead_letters => dead_letters(request, grant, Actions::UPDATE, READ);
    purge_dead_letters => dead_letters(request, grant, Actions::UPDATE, Actions::DELETE);
}

/// The dead letters of one group, or their numbers in all groups.
pub(crate) fn list_dead_letters(request: &Request, grant: &Grant<'_>) -> AccessResult {
    match request.frame().header.ext.text("group") {
        Some(_) => dead_letters(request, grant, Actions::GET, READ),
        None => list_topics_and_groups(request, grant),
    }
}

/// A dead-letter topic is an ordinary topic, which the right on its group does not cover.
fn dead_letters(
    request: &Request,
    grant: &Grant<'_>,
    group: Actions,
    topic: Actions,
) -> AccessResult {
    let name = field(request, "group");
    grant.group(name, group)?;
    grant.topic(&names::dlq_topic(name), topic)
}

/// The lag of a group, in the listed topics or in all topics that it consumes.
pub(crate) fn get_lag(request: &Request, grant: &Grant<'_>) -> AccessResult {
    get_consumers(request, grant)?;
    let lists = [field(request, "topicList"), field(request, "topic")];
    let lists = lists.into_iter().filter(|list| !list.trim().is_empty());
    let mut topics = lists
        .flat_map(|list| list.split(';'))
        .filter(|topic| !topic.is_empty());
    topics.try_for_each(|topic| grant.topic(topic, Actions::GET))
}

/// The index of a queue, optionally with a group's subscription.
pub(crate) fn get_queue_index(request: &Request, grant: &Grant<'_>) -> AccessResult {
    get_topic(request, grant)?;
    let group = request.frame().header.ext.text("consumerGroup");
    group.map_or(Ok(()), |group| grant.group(group, Actions::GET))
}

/// The names in the bodies of admin requests. A body that cannot be parsed has no names.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Names {
    topic: String,
    group_name: String,
    consumer_group: String,
    topic_config_list: Vec<TopicSettings>,
}

fn names(request: &Request) -> Names {
    from_json("a request", &request.frame().body).unwrap_or_default()
}

pub(crate) fn create_topics(request: &Request, grant: &Grant<'_>) -> AccessResult {
    let topics = names(request).topic_config_list;
    if topics.is_empty() {
        return grant.all(Kind::Topic, Actions::CREATE);
    }
    topics
        .iter()
        .try_for_each(|topic| grant.topic(&topic.topic_name, Actions::CREATE))
}

pub(crate) fn delete_topics(request: &Request, grant: &Grant<'_>) -> AccessResult {
    let asked: TopicDeletions = from_json("a request", &request.frame().body).unwrap_or_default();
    each_or_all(&asked.topic_list, |name| grant.topic(name, Actions::DELETE))
}

pub(crate) fn delete_groups(request: &Request, grant: &Grant<'_>) -> AccessResult {
    let asked: GroupDeletions = from_json("a request", &request.frame().body).unwrap_or_default();
    each_or_all(&asked.group_name_list, |name| {
        grant.group(name, Actions::DELETE)
    })
}

fn each_or_all(names: &[String], check: impl Fn(&str) -> AccessResult) -> AccessResult {
    match names {
        [] => check(""),
        names => names.iter().try_for_each(|name| check(name)),
    }
}

pub(crate) fn put_group(request: &Request, grant: &Grant<'_>) -> AccessResult {
    grant.group(
        &names(request).group_name,
        Actions::CREATE.or(Actions::UPDATE),
    )
}

pub(crate) fn set_request_mode(request: &Request, grant: &Grant<'_>) -> AccessResult {
    let names = names(request);
    grant.group(&names.consumer_group, Actions::UPDATE)?;
    grant.topic(&names.topic, READ.or(Actions::UPDATE))
}
