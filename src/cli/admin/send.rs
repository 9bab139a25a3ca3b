//! `quorumlog send`: sends each argument, or each line of standard input, as a message.
//!
//! The command stops and fails at the first result other than `SEND_OK`.

use std::io::{BufRead, IsTerminal, stdin};
use std::net::{Ipv4Addr, SocketAddrV4};

use quorumlog_raft::env::Env;
use serde_json::json;

use super::broker::{Broker, Common};
use crate::cli::CliError;
use quorumlog::api::AckStatus;
use quorumlog::client::{NewMessage, SendError};
use quorumlog::protocol::message::{new_unique_key, property};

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

pub(in crate::cli) fn run(args: &SendArgs) -> Result<(), CliError> {
    let mut broker = args.common.connect()?;
    broker.topic(&args.topic)?;
    let mut queue = args.queue.map_or(-1, i32::from);
    if !args.messages.is_empty() {
        return args
            .messages
            .iter()
            .try_for_each(|body| send(&broker, args, &mut queue, body.clone().into()));
    }
    if stdin().is_terminal() {
        eprintln!("enter one message per line; press Ctrl-D to finish");
    }
    let mut last_used = std::time::Instant::now();
    for line in stdin().lock().split(b'\n') {
        let line =
            line.map_err(|error| CliError::new(format!("cannot read standard input: {error}")))?;
        if line.is_empty() {
            continue;
        }
        // A node closes a connection after two idle minutes, so reconnect before that happens.
        if last_used.elapsed().as_secs() > 60 {
            broker = args.common.connect()?;
        }
        send(&broker, args, &mut queue, line)?;
        last_used = std::time::Instant::now();
    }
    Ok(())
}

/// Sends one message. If `queue` is negative, it is set to the queue that the broker chose.
fn send(broker: &Broker, args: &SendArgs, queue: &mut i32, body: Vec<u8>) -> Result<(), CliError> {
    // With port 0, `quorumlog query` does not mistake this unique id for an offset message id.
    let born_ms = Env::real().clock.wall_ms();
    let id = new_unique_key(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0), born_ms);
    let mut properties = vec![(property::UNIQ_KEY, id.as_str())];
    properties.extend(args.key.as_deref().map(|key| (property::KEYS, key)));
    properties.extend(args.tag.as_deref().map(|tag| (property::TAGS, tag)));
    let message = NewMessage {
        group: "quorumlog_send",
        topic: &args.topic,
        queue_id: *queue,
        born_ms,
        properties,
        body: body.into(),
    };
    let stored = match broker.execute(async |node| Ok(node.send(&message).await))? {
        Ok(stored) => stored,
        Err(SendError::NotStored(remark)) => {
            return Err(CliError::new(format!("not stored: {remark}")));
        }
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
    *queue = stored.queue_id;
    let (topic, queue, offset) = (&args.topic, stored.queue_id, stored.queue_offset);
    let text = format!("sent to {topic}: queue {queue}, offset {offset}, id {id}");
    broker.print(
        &json!({"topic": topic, "queue": queue, "offset": offset, "id": id}),
        &text,
    )
}
