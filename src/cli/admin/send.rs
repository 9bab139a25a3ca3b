//! `quorumlog send`: sends each argument, or each line of standard input, as a message.
//!
//! All messages go to one queue of one broker group, which preserves their order. The first message
//! selects the group: if a group rejects it, the command tries the next group, as a producer does.
//! After that, the command stops and fails at the first result other than `SEND_OK`.

mod destination;
mod input;
mod records;

use std::net::{Ipv4Addr, SocketAddrV4};

use quorumlog_client::{Connection, NewMessage};
use quorumlog_protocol::message::{new_unique_key, property};
use quorumlog_protocol::permission::PERM_WRITE;
use quorumlog_runtime::env::Env;

use self::destination::{Destination, PRODUCER_GROUP};
pub(crate) use self::input::SendArgs;
use self::input::lines;
use super::broker::{Broker, CONNECT_TIMEOUT, no_such_topic};
use crate::CliError;
use crate::client::{BrokerGroup, call_first, only_group};

pub(crate) fn run(args: &SendArgs) -> Result<(), CliError> {
    let Some(topic) = args.topic.as_deref().filter(|_| !args.records) else {
        return records::run(args);
    };
    let groups = args.common.servers.groups(CONNECT_TIMEOUT)?;
    let mut bodies = bodies(args);
    let Some(first) = bodies.next().transpose()? else {
        return open(args, topic, groups, None).map(drop);
    };
    let mut to = open(args, topic, groups, Some(&first))?;
    for body in bodies {
        let body = body?;
        to.refresh(args)?;
        send(&mut to, args, topic, body)??;
    }
    Ok(())
}

fn bodies(args: &SendArgs) -> Box<dyn Iterator<Item = Result<Vec<u8>, CliError>> + '_> {
    if !args.messages.is_empty() {
        return Box::new(args.messages.iter().map(|body| Ok(body.clone().into())));
    }
    Box::new(lines())
}

/// Returns the first group that has the topic and stores the message `first`, if there is one.
fn open(
    args: &SendArgs,
    topic: &str,
    mut groups: Vec<BrokerGroup>,
    first: Option<&[u8]>,
) -> Result<Destination, CliError> {
    let names_group = args.common.names_groups(&groups);
    if args.queue.is_some() {
        only_group(&groups, "--queue")?;
    }
    let mut errors = Vec::new();
    if groups.len() > 1 {
        errors.extend(order_by_route(args, topic, &mut groups));
    }
    for group in &groups {
        let has_topic = |broker: Broker| Ok(broker.find_topic(topic)?.map(|_| broker));
        let error = match Broker::connect(group).and_then(has_topic) {
            Ok(None) => continue,
            Ok(Some(broker)) => {
                let mut to = Destination::new(broker, args, names_group);
                let sent = first.map(|body| send(&mut to, args, topic, body.to_vec()));
                match sent.transpose()? {
                    Some(Err(not_stored)) => not_stored,
                    _ => return Ok(to),
                }
            }
            Err(error) => error,
        };
        errors.push(if names_group {
            error.in_group(&group.name)
        } else {
            error
        });
    }
    Err(CliError::join(errors).unwrap_or_else(|| CliError::new(no_such_topic(topic))))
}

/// Removes the groups that the topic's route lists as not writable, and returns an error for each.
/// Moves the other groups of the route to the front, starting with a random group that has a
/// leader.
fn order_by_route(args: &SendArgs, topic: &str, groups: &mut Vec<BrokerGroup>) -> Vec<CliError> {
    let route = async |server: &Connection| server.route(topic).await;
    // A new topic may have no route yet. The groups themselves know whether they have it.
    let route = call_first(&args.common.servers.namesrv, CONNECT_TIMEOUT, route);
    let listed = route.map(|route| route.queue_datas).unwrap_or_default();
    let is_writable = |group: &BrokerGroup| {
        let queues = listed.iter().find(|data| data.broker_name == group.name)?;
        Some(queues.perm & PERM_WRITE != 0 && queues.write_queue_nums > 0)
    };
    let start = std::process::id() as usize % groups.len();
    groups.rotate_left(start);
    groups.sort_by_key(|group| (!group.has_leader, is_writable(group).is_none()));
    let closed = groups.extract_if(.., |group| {
        group.has_leader && is_writable(group) == Some(false)
    });
    let why = "the route has no writable queue. Check the permissions of the topic and of the \
               broker group";
    closed
        .map(|group| CliError::new(group.label(why)))
        .collect()
}

/// Sends `body` as a new message with [`Destination::send`].
fn send(
    to: &mut Destination,
    args: &SendArgs,
    topic: &str,
    body: Vec<u8>,
) -> Result<Result<(), CliError>, CliError> {
    // With port 0, `quorumlog query` does not mistake this unique id for an offset message id.
    let born_ms = Env::real().clock.wall_ms();
    let id = new_unique_key(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0), born_ms);
    let priority = args.priority.map(|priority| priority.to_string());
    let mut properties = vec![(property::UNIQ_KEY, id.as_str())];
    properties.extend(priority.as_deref().map(|text| (property::PRIORITY, text)));
    properties.extend(args.key.as_deref().map(|key| (property::KEYS, key)));
    properties.extend(args.tag.as_deref().map(|tag| (property::TAGS, tag)));
    let message = NewMessage {
        group: PRODUCER_GROUP,
        topic,
        queue_id: to.queue,
        born_ms,
        properties,
        body: body.into(),
        ..NewMessage::default()
    };
    to.send(args, &message)
}
