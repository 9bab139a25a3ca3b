//! `quorumlog query`: says whether a message is stored, and where it is now.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use chrono::{DateTime, SecondsFormat};

use crate::cli::client::{self, Place};
use quorumlog::client::{ClientError, Connection, StoredMessage, resolves_to};
use quorumlog::protocol::message::{Record, parse_offset_message_id, property};
use quorumlog::protocol::names::is_waiting_topic;

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Exit status: 0 stored, 1 not stored, 3 not decidable now.\n\
    \"Not stored\" is final for a send that was answered with [UNKNOWN] before. A send without any answer may still be under way."
)]
pub(in crate::cli) struct QueryArgs {
    /// One of the message's keys, its unique id, or the message id that the broker gave
    key: String,
    /// Look in this topic only
    #[arg(long)]
    topic: Option<String>,
    #[command(flatten)]
    place: Place,
}

const NOT_STORED: u8 = 1;
/// 2 is a wrong command line.
const NOT_DECIDABLE: u8 = 3;

/// How long a node may take: it waits for a majority for 15 s by itself.
const TIMEOUT: Duration = Duration::from_secs(17);
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that answers is looked for: a leader may just have died.
const FIND_WITHIN: Duration = Duration::from_secs(5);
const TRY_AGAIN: Duration = Duration::from_millis(200);

pub(in crate::cli) fn run(args: &QueryArgs) -> ExitCode {
    match find(args) {
        Ok(found) if found.is_empty() => {
            println!("not stored");
            ExitCode::from(NOT_STORED)
        }
        Ok(found) => {
            for message in &found {
                println!("{}", describe(&message.record()));
            }
            ExitCode::SUCCESS
        }
        Err(why) => {
            println!("not decidable now: {why}");
            ExitCode::from(NOT_DECIDABLE)
        }
    }
}

fn find(args: &QueryArgs) -> Answer {
    let begun = Instant::now();
    loop {
        let answer = match args.place.addresses(NAME_SERVER_TIMEOUT) {
            Err(error) => Err(error.to_string()),
            Ok(addresses) => {
                let question = async |node: &Connection| look_up(node, args).await;
                match client::ask(&addresses.join(";"), TIMEOUT, question) {
                    Ok(answer) => return answer,
                    // The node has waited itself.
                    Err(error) if error.code().is_some() => return Err(error.to_string()),
                    Err(error) => Err(error.to_string()),
                }
            }
        };
        if begun.elapsed() > FIND_WITHIN {
            return answer;
        }
        std::thread::sleep(TRY_AGAIN);
    }
}

/// What a node knows, or why it cannot know it.
type Answer = Result<Vec<StoredMessage>, String>;

async fn look_up(node: &Connection, args: &QueryArgs) -> Result<Answer, ClientError> {
    let info = node.runtime_info().await?;
    let Some(nodes) = info.get("raftAddresses") else {
        let why = format!("{} is no quorumlog node: ask mqadmin", node.address());
        return Ok(Err(why));
    };
    // With port 0 it is a unique id of the Go or C++ client.
    let id = parse_offset_message_id(&args.key).filter(|(host, _)| host.port() != 0);
    let mut is_ours = false;
    if let Some((host, _)) = id {
        for (_, address) in nodes.split(';').filter_map(|node| node.split_once('=')) {
            is_ours = is_ours || resolves_to(address, host.into()).await;
        }
    }
    if let Some((_, position)) = id
        && is_ours
        && let Some(message) = node.view_message(position).await?
    {
        return where_now(node, message).await.map(Ok);
    }
    let topic = args.topic.as_deref().unwrap_or_default();
    let found = node.query_messages(topic, &args.key).await?;
    Ok(match id {
        Some((host, _)) if found.is_empty() && !is_ours => Err(format!(
            "the message id is of {host}, which is no node of this group ({nodes})"
        )),
        _ => Ok(found),
    })
}

/// The id of a message that had to wait stays that of its place in a system topic.
async fn where_now(
    node: &Connection,
    message: StoredMessage,
) -> Result<Vec<StoredMessage>, ClientError> {
    let record = message.record();
    if !is_waiting_topic(record.topic()) {
        return Ok(vec![message]);
    }
    let id = record.properties().hot().unique_key.unwrap_or_default();
    let now = node.query_messages(record.real_topic(), id).await?;
    Ok(if now.is_empty() { vec![message] } else { now })
}

fn describe(message: &Record<'_>) -> String {
    let (topic, queue, offset) = (message.topic(), message.queue_id(), message.queue_offset());
    let (position, store_ms) = (message.physical_offset(), message.store_ms());
    let properties = message.properties();
    let time = DateTime::from_timestamp_millis(store_ms);
    let time = time.map_or_else(
        || format!("{store_ms} ms"),
        |time| time.to_rfc3339_opts(SecondsFormat::Millis, true),
    );
    let id = properties.value(property::UNIQ_KEY).unwrap_or("none");
    if is_waiting_topic(topic) {
        return format!(
            "stored at {time}, and then recalled, rolled back or given up: position {position}, unique id {id}"
        );
    }
    let what = if properties.value(property::TRAN_MSG).is_some()
        && properties.value(property::DELAY).is_none()
    {
        "the outcome of its transaction"
    } else {
        "its time"
    };
    // The node gives no queue offset to what waits to be delivered.
    if offset == i64::MAX {
        format!(
            "stored, and waits for {what}: topic {topic}, queue {queue}, position {position}, stored at {time}, unique id {id}"
        )
    } else {
        format!(
            "stored: topic {topic}, queue {queue}, offset {offset}, position {position}, stored at {time}, unique id {id}"
        )
    }
}
