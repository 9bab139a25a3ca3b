//! `quorumlog query`: finds a message by key or id, and reports whether and where it is stored.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use chrono::{DateTime, SecondsFormat};

use crate::cli::client::{self, ServerArgs};
use quorumlog::client::{ClientError, Connection, StoredMessage, resolves_to};
use quorumlog::protocol::message::{Record, parse_offset_message_id, property};
use quorumlog::protocol::names::is_pending_topic;

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Exit status: 0 stored, 1 not stored, 3 unknown (retry later).\n\
    If the producer has already received an [UNKNOWN] response, \"not stored\" is final. If the producer received no response, the send may still be in progress."
)]
pub(in crate::cli) struct QueryArgs {
    /// A message key, a unique id (UNIQ_KEY), or the offset message id that the broker returned
    key: String,
    /// Search only this topic
    #[arg(long)]
    topic: Option<String>,
    #[command(flatten)]
    servers: ServerArgs,
}

const NOT_STORED: u8 = 1;
/// The exit status for an unknown result. Status 2 is taken: it indicates a usage error.
const UNKNOWN: u8 = 3;

/// The request timeout. It exceeds the 15 s for which a node waits for a quorum.
const TIMEOUT: Duration = Duration::from_secs(17);
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which the command retries while no node responds, as during a failover.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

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
            println!("unknown: {why}");
            ExitCode::from(UNKNOWN)
        }
    }
}

fn find(args: &QueryArgs) -> Answer {
    let started = Instant::now();
    loop {
        let answer = match args.servers.addresses(NAME_SERVER_TIMEOUT) {
            Err(error) => Err(error.to_string()),
            Ok(addresses) => {
                let question = async |node: &Connection| look_up(node, args).await;
                match client::call_first(&addresses.join(";"), TIMEOUT, question) {
                    Ok(answer) => return answer,
                    // The node has already waited for a quorum, so a retry would not help.
                    Err(error) if error.code().is_some() => return Err(error.to_string()),
                    Err(error) => Err(error.to_string()),
                }
            }
        };
        if started.elapsed() > FIND_TIMEOUT {
            return answer;
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// The matching messages (none means "not stored"), or the reason why the result is unknown.
type Answer = Result<Vec<StoredMessage>, String>;

async fn look_up(node: &Connection, args: &QueryArgs) -> Result<Answer, ClientError> {
    let info = node.runtime_info().await?;
    let Some(nodes) = info.get("raftAddresses") else {
        let why = format!(
            "{} is not a quorumlog node. Use mqadmin to query it",
            node.address()
        );
        return Ok(Err(why));
    };
    // Unique ids of the Go and C++ clients parse as offset message ids with port 0.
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
        return current_location(node, message).await.map(Ok);
    }
    let topic = args.topic.as_deref().unwrap_or_default();
    let found = node.query_messages(topic, &args.key).await?;
    Ok(match id {
        Some((host, _)) if found.is_empty() && !is_ours => Err(format!(
            "the message id was issued by {host}, which is not a node of this group ({nodes})"
        )),
        _ => Ok(found),
    })
}

/// Returns the current location of a message that was found by its offset message id.
///
/// The id of a delayed, timer or transactional message keeps pointing into a system topic after
/// delivery, so such a message is looked up again by its unique id.
async fn current_location(
    node: &Connection,
    message: StoredMessage,
) -> Result<Vec<StoredMessage>, ClientError> {
    let record = message.record();
    if !is_pending_topic(record.topic()) {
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
    if is_pending_topic(topic) {
        return format!(
            "stored at {time}, then recalled, rolled back or discarded: position {position}, unique id {id}"
        );
    }
    let what = if properties.value(property::TRAN_MSG).is_some()
        && properties.value(property::DELAY).is_none()
    {
        "its transaction to commit"
    } else {
        "its delivery time"
    };
    // A message that has not been delivered yet has the queue offset `i64::MAX`.
    if offset == i64::MAX {
        format!(
            "stored, waiting for {what}: topic {topic}, queue {queue}, position {position}, stored at {time}, unique id {id}"
        )
    } else {
        format!(
            "stored: topic {topic}, queue {queue}, offset {offset}, position {position}, stored at {time}, unique id {id}"
        )
    }
}
