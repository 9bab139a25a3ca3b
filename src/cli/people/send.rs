//! `quorumlog send`: sends messages from the command line, or the lines of standard input.

use std::io::{BufRead, IsTerminal, stdin};
use std::net::{Ipv4Addr, SocketAddrV4};

use quorumlog_chaos::wire::{Message, SendOptions, SendOutcome};
use quorumlog_raft::env::Env;
use serde_json::json;

use super::broker::{Broker, Common};
use crate::cli::CliError;
use crate::protocol::message::{new_unique_key, property};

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
    let id = new_unique_key(
        SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
        Env::real().clock.wall_ms(),
    );
    let mut message = Message::new(&args.topic, *queue, &id, body);
    for (name, value) in [(property::KEYS, &args.key), (property::TAGS, &args.tag)] {
        message
            .properties
            .extend(value.clone().map(|value| (name.to_string(), value)));
    }
    let options = SendOptions {
        group: "quorumlog_send".to_string(),
        ..SendOptions::default()
    };
    let stored = match broker.ask(async |node| Ok(node.send(&message, &options).await))? {
        SendOutcome::Ok(stored) => stored,
        SendOutcome::Fail { remark, .. } => {
            return Err(CliError::new(format!("not stored: {remark}")));
        }
        SendOutcome::Info { why, .. } => {
            return Err(CliError::new(format!(
                "{why}. `quorumlog query {id}` says whether it is stored"
            )));
        }
    };
    if stored.code != 0 {
        eprintln!("warning: stored, but on fewer replicas than inSyncReplicas asks for");
    }
    *queue = stored.queue;
    let (topic, queue, offset) = (&args.topic, stored.queue, stored.offset);
    let text = format!("sent to {topic}: queue {queue}, offset {offset}, id {id}");
    broker.print(
        &json!({"topic": topic, "queue": queue, "offset": offset, "id": id}),
        &text,
    )
}
