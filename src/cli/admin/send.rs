//! `quorumlog send`: sends messages from the command line, or the lines of standard input.

use std::io::{BufRead, IsTerminal, stdin};
use std::net::{Ipv4Addr, SocketAddrV4};

use quorumlog_raft::env::Env;
use serde_json::json;

use super::broker::{Broker, Common};
use crate::cli::CliError;
use quorumlog::client::{NewMessage, SendError};
use quorumlog::protocol::message::{new_unique_key, property};

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct SendArgs {
    /// The topic to send to
    topic: String,
    /// Each is one message [default: each line of standard input]
    #[arg(value_name = "MESSAGE")]
    messages: Vec<String>,
    /// A key to find them by, with `quorumlog query`
    #[arg(short, long)]
    key: Option<String>,
    /// A tag that consumers can filter by
    #[arg(long)]
    tag: Option<String>,
    /// To this queue [default: any, and all to the same, so that their order holds]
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
        eprintln!("each line is one message; end with Ctrl-D");
    }
    let mut last_used = std::time::Instant::now();
    for line in stdin().lock().split(b'\n') {
        let line = line.map_err(|error| CliError::new(format!("standard input: {error}")))?;
        if line.is_empty() {
            continue;
        }
        // A node closes a connection that is idle for two minutes.
        if last_used.elapsed().as_secs() > 60 {
            broker = args.common.connect()?;
        }
        send(&broker, args, &mut queue, line)?;
        last_used = std::time::Instant::now();
    }
    Ok(())
}

/// A negative `queue` becomes the one that the broker has chosen.
fn send(broker: &Broker, args: &SendArgs, queue: &mut i32, body: Vec<u8>) -> Result<(), CliError> {
    // Port 0 tells `query` that it is no broker's id.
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
    let stored = match broker.ask(async |node| Ok(node.send(&message).await))? {
        Ok(stored) => stored,
        Err(SendError::NotStored(remark)) => {
            return Err(CliError::new(format!("not stored: {remark}")));
        }
        Err(SendError::Unknown(why)) => {
            return Err(CliError::new(format!(
                "{why}. `quorumlog query {id}` says whether it is stored"
            )));
        }
    };
    if stored.under_replicated {
        eprintln!("warning: stored, but on fewer replicas than inSyncReplicas asks for");
    }
    *queue = stored.queue_id;
    let (topic, queue, offset) = (&args.topic, stored.queue_id, stored.queue_offset);
    let text = format!("sent to {topic}: queue {queue}, offset {offset}, id {id}");
    broker.print(
        &json!({"topic": topic, "queue": queue, "offset": offset, "id": id}),
        &text,
    )
}
