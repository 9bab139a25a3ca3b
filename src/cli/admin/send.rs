//! `quorumlog send`: sends each argument, or each line of standard input, as a message.
//!
//! All messages go to one queue of one broker group, which preserves their order. The first message
//! selects the group: if a group rejects it, the command tries the next group, as a producer does.
//! After that, the command stops and fails at the first result other than `SEND_OK`.

use std::io::{BufRead, IsTerminal, stdin};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Instant;

use quorumlog_raft::env::Env;
use serde_json::json;

use super::broker::{Broker, CONNECT_TIMEOUT, no_such_topic};
use super::cluster::Common;
use super::output;
use crate::cli::CliError;
use crate::cli::client::{BrokerGroup, call_first, only_group};
use quorumlog::api::AckStatus;
use quorumlog::client::{Connection, NewMessage, SendError};
use quorumlog::protocol::message::{new_unique_key, property};
use quorumlog::protocol::permission::PERM_WRITE;

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct SendArgs {
    /// The topic to send to
    topic: String,
    /// The message bodies [default: one message per line of standard input]
    #[arg(value_name = "MESSAGE")]
    messages: Vec<String>,
    /// A message key, which `quorumlog query` can search for
    #[arg(short, long)]
    key: Option<String>,
    /// A tag that consumers can filter by
    #[arg(long)]
    tag: Option<String>,
    /// Send to this queue [default: one queue chosen by the broker, which preserves the order]
    #[arg(short, long)]
    queue: Option<u16>,
    #[command(flatten)]
    common: Common,
}

/// The queue that has stored the previous message.
struct Destination {
    broker: Broker,
    /// The queue id, or -1 until the broker has chosen a queue.
    queue: i32,
    names_group: bool,
}

pub(in crate::cli) fn run(args: &SendArgs) -> Result<(), CliError> {
    let groups = args.common.servers.groups(CONNECT_TIMEOUT)?;
    let mut bodies = bodies(args);
    let Some(first) = bodies.next().transpose()? else {
        return open(args, groups, None).map(drop);
    };
    let mut to = open(args, groups, Some(&first))?;
    let mut last_used = Instant::now();
    for body in bodies {
        let body = body?;
        // A node closes a connection after two idle minutes, so reconnect before that happens.
        if last_used.elapsed().as_secs() > 60 {
            let groups = args.common.servers.groups(CONNECT_TIMEOUT)?;
            let current = groups.iter().find(|it| it.name == to.broker.group.name);
            to.broker = Broker::connect(current.unwrap_or(&to.broker.group))?;
        }
        send(&mut to, args, body)?.map_err(not_stored)?;
        last_used = Instant::now();
    }
    Ok(())
}

fn bodies(args: &SendArgs) -> Box<dyn Iterator<Item = Result<Vec<u8>, CliError>> + '_> {
    if !args.messages.is_empty() {
        return Box::new(args.messages.iter().map(|body| Ok(body.clone().into())));
    }
    if stdin().is_terminal() {
        eprintln!("enter one message per line; press Ctrl-D to finish");
    }
    let unreadable = |error| CliError::new(format!("cannot read standard input: {error}"));
    let lines = stdin().lock().split(b'\n');
    let lines = lines.filter(|line| !line.as_ref().is_ok_and(Vec::is_empty));
    Box::new(lines.map(move |line| line.map_err(unreadable)))
}

/// Returns the first group that has the topic and stores the message `first`, if there is one.
fn open(
    args: &SendArgs,
    mut groups: Vec<BrokerGroup>,
    first: Option<&[u8]>,
) -> Result<Destination, CliError> {
    let names_group = args.common.names_groups(&groups);
    if args.queue.is_some() {
        only_group(&groups, "--queue")?;
    }
    let mut errors = Vec::new();
    if groups.len() > 1 {
        errors.extend(order_by_route(args, &mut groups));
    }
    for group in &groups {
        let has_topic = |broker: Broker| Ok(broker.find_topic(&args.topic)?.map(|_| broker));
        let error = match Broker::connect(group).and_then(has_topic) {
            Ok(None) => continue,
            Ok(Some(broker)) => {
                let queue = args.queue.map_or(-1, i32::from);
                let mut to = Destination {
                    broker,
                    queue,
                    names_group,
                };
                let sent = first.map(|body| send(&mut to, args, body.to_vec()));
                match sent.transpose()? {
                    Some(Err(remark)) => not_stored(remark),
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
    Err(CliError::join(errors).unwrap_or_else(|| CliError::new(no_such_topic(&args.topic))))
}

/// Removes the groups that the topic's route lists as not writable, and returns an error for each.
/// Moves the other groups of the route to the front, starting with a random group that has a leader.
fn order_by_route(args: &SendArgs, groups: &mut Vec<BrokerGroup>) -> Vec<CliError> {
    let route = async |server: &Connection| server.route(&args.topic).await;
    // A new topic may have no route yet. The groups themselves know whether they have it.
    let route = call_first(&args.common.servers.namesrv, CONNECT_TIMEOUT, route);
    let listed = route.map(|route| route.queue_datas).unwrap_or_default();
    let is_writable = |group: &BrokerGroup| {
        let queues = listed.iter().find(|it| it.broker_name == group.name)?;
        Some(queues.perm & PERM_WRITE != 0 && queues.write_queue_nums > 0)
    };
    let start = std::process::id() as usize % groups.len();
    groups.rotate_left(start);
    groups.sort_by_key(|group| (!group.has_leader, is_writable(group).is_none()));
    let closed = groups.extract_if(.., |it| it.has_leader && is_writable(it) == Some(false));
    let why = "the route has no writable queue. Check the permissions of the topic and of the broker group";
    closed
        .map(|group| CliError::new(group.label(why)))
        .collect()
}

fn not_stored(remark: String) -> CliError {
    CliError::new(format!("not stored: {remark}"))
}

/// Sends one message, and sets the queue of `to`. The inner error is the remark of a broker that
/// has definitely not stored the message.
fn send(
    to: &mut Destination,
    args: &SendArgs,
    body: Vec<u8>,
) -> Result<Result<(), String>, CliError> {
    // With port 0, `quorumlog query` does not mistake this unique id for an offset message id.
    let born_ms = Env::real().clock.wall_ms();
    let id = new_unique_key(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0), born_ms);
    let mut properties = vec![(property::UNIQ_KEY, id.as_str())];
    properties.extend(args.key.as_deref().map(|key| (property::KEYS, key)));
    properties.extend(args.tag.as_deref().map(|tag| (property::TAGS, tag)));
    let message = NewMessage {
        group: "quorumlog_send",
        topic: &args.topic,
        queue_id: to.queue,
        born_ms,
        properties,
        body: body.into(),
    };
    let stored = match to
        .broker
        .execute(async |node| Ok(node.send(&message).await))?
    {
        Ok(stored) => stored,
        Err(SendError::NotStored(remark)) => return Ok(Err(remark)),
        Err(SendError::Unknown(why)) => {
            return Err(CliError::new(format!(
                "{why}. Run `quorumlog query {id}` to check whether the message was stored"
            )));
        }
    };
    let status = match stored.status {
        AckStatus::Replicated => None,
        AckStatus::NoSlave => Some("SLAVE_NOT_AVAILABLE"),
        AckStatus::SlaveTimeout => Some("FLUSH_SLAVE_TIMEOUT"),
    };
    if let Some(status) = status {
        return Err(CliError::new(format!(
            "{status}: message {id} is stored on fewer replicas than the replication mode \
             requires, so a failover can lose it. Run `quorumlog status` to find the missing \
             replica, and `quorumlog query {id}` before you send the message again"
        )));
    }
    to.queue = stored.queue_id;
    let (topic, queue, offset) = (&args.topic, stored.queue_id, stored.queue_offset);
    let mut json = json!({"topic": topic, "queue": queue, "offset": offset, "id": id});
    let mut on = String::new();
    if to.names_group {
        json["broker"] = json!(to.broker.group.name);
        on = format!(" on {}", to.broker.group.name);
    }
    let text = format!("sent to {topic}{on}: queue {queue}, offset {offset}, id {id}");
    output::print(args.common.json, &json, &text).map(Ok)
}
