//! `quorumlog query`: finds a message by key or id, and reports whether and where it is stored.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use quorumlog_client::{ClientError, Connection, QueryResult, StoredMessage, resolves_to};
use quorumlog_protocol::message::{Record, parse_offset_message_id, property};
use quorumlog_protocol::names::{TRANSACTION_GROUP, is_pending_topic};
use quorumlog_store::abandoned_destination;
use serde::Serialize;

use super::output;
use crate::args::Format;
use crate::client::{self, BrokerGroup, RequestError, ServerArgs, concurrently};
use crate::error::{CliResult, UNKNOWN};
use crate::table::printable;

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Exit status: 0 stored, 1 not stored, 3 unknown (not found, and a broker group \
                  did not respond; retry later).\nIf the producer has already received an \
                  [UNKNOWN] response, \"not stored\" is final. If the producer received no \
                  response, the send may still be in progress.\nA line that starts with \
                  \"incomplete\" means that further messages may match."
)]
pub(crate) struct QueryArgs {
    /// A message key, a unique id (UNIQ_KEY), or the offset message id that the broker returned
    key: String,
    /// Search only this topic
    #[arg(short, long)]
    topic: Option<String>,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    servers: ServerArgs,
}

const NOT_STORED: u8 = 1;
const INCOMPLETE: &str = "incomplete: further messages may match, because the query has reached a \
                          limit or the node may be behind. Query a unique id, or use --topic";

const TRIMMED: &str = "retention has deleted the position of this id. A pending message or a dead \
                       letter may have moved: query its key or its unique id";

/// The request timeout. It exceeds the 15 s for which a node waits for a quorum.
const TIMEOUT: Duration = Duration::from_secs(17);
/// The timeout of the request that finds a responsive node. That request needs no quorum.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which the command retries while no node responds, as during a failover.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which the command says what it waits for.
const EXPLAINED_AFTER: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The output of `query`.
#[derive(Serialize)]
struct QueryOutput<'a> {
    result: &'static str,
    messages: &'a [Location],
    unknown: &'a [String],
    complete: bool,
}

pub(crate) fn run(args: &QueryArgs) -> CliResult {
    let (searching, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        if ended.recv_timeout(EXPLAINED_AFTER) == Err(RecvTimeoutError::Timeout) {
            note!("waiting up to 15 s: only a group with a majority can say \"not stored\"");
        }
    });
    let started = Instant::now();
    let mut search = search(args);
    while search.found.is_empty() && search.can_retry && started.elapsed() <= FIND_TIMEOUT {
        std::thread::sleep(RETRY_INTERVAL);
        search = self::search(args);
    }
    drop(searching);
    let (result, status) = match (search.found.is_empty(), search.unknown.is_empty()) {
        (false, _) => ("stored", 0),
        (true, true) => ("not stored", NOT_STORED),
        (true, false) => ("unknown", UNKNOWN),
    };
    let json = QueryOutput {
        result,
        messages: &search.locations,
        unknown: &search.unknown,
        complete: !search.is_partial && search.unknown.is_empty(),
    };
    let mut lines = search.found;
    lines.extend(search.is_partial.then(|| INCOMPLETE.to_string()));
    lines.extend(search.unknown.iter().map(|why| format!("unknown: {why}")));
    lines.extend((status == NOT_STORED).then(|| result.to_string()));
    args.format.print(&json, &lines.join("\n"))?;
    Ok(ExitCode::from(status))
}

/// The result of one search in all selected groups.
#[derive(Default)]
struct Search {
    /// One line for each matching message.
    found: Vec<String>,
    /// One object for each matching message.
    locations: Vec<Location>,
    /// Whether a group may have more matches than it has returned.
    is_partial: bool,
    /// The reasons why a message may exist although it was not found.
    unknown: Vec<String>,
    /// Whether a server did not respond at all. A node that responds with an error has already
    /// waited for a quorum, so a retry would not help.
    can_retry: bool,
}

/// The response of one group.
enum Answer {
    /// The matching messages, which may be none.
    Messages(QueryResult),
    /// No message matches, and the key is a message id that this other host has issued.
    ForeignId(SocketAddr),
    /// The group cannot be searched, for this reason.
    Unknown(String),
}

fn search(args: &QueryArgs) -> Search {
    let mut search = Search::default();
    let groups = match args.servers.groups(NAME_SERVER_TIMEOUT) {
        Ok(groups) => groups,
        Err(error) => {
            search.unknown.push(error.to_string());
            search.can_retry = true;
            return search;
        }
    };
    let ask = |group: &BrokerGroup| match group.reachable_at() {
        Ok(nodes) => search_group(nodes, args),
        Err(lost) => Ok(Answer::Unknown(lost.to_string())),
    };
    let mut issuers = Vec::new();
    for (group, answer) in groups.iter().zip(concurrently(&groups, ask)) {
        match answer {
            Ok(Answer::Messages(found)) => {
                search.is_partial |= found.is_partial;
                let name = (groups.len() > 1).then(|| format!(", broker group {}", group.name));
                let name = name.unwrap_or_default();
                for record in found.messages.iter().map(StoredMessage::record) {
                    let abandoned = abandoned_for(&record, args);
                    search.found.push(describe(&record, abandoned) + &name);
                    search.locations.push(location(group, &record, abandoned));
                }
            }
            Ok(Answer::ForeignId(host)) => issuers.push(host),
            Ok(Answer::Unknown(why)) => search.unknown.push(group.label(why)),
            Err(error) => {
                search.can_retry |= error.code().is_none();
                search.unknown.push(group.label(error));
            }
        }
    }
    if issuers.len() == groups.len() {
        search.unknown.push(format!(
            "the message id was issued by {}, which is not a node of a selected broker group",
            issuers[0]
        ));
    }
    search
}

/// Searches one group, starting at the first responsive node. Without the probe, each paused or
/// powered-off node would delay the search by [`TIMEOUT`]. Blocks.
fn search_group(nodes: &[String], args: &QueryArgs) -> Result<Answer, RequestError> {
    let responsive = client::call_first(&nodes.join(";"), PROBE_TIMEOUT, async |node| {
        node.runtime_info()
            .await
            .map(|_| node.address().to_string())
    })?;
    let mut nodes = nodes.to_vec();
    nodes.sort_by_key(|address| *address != responsive);
    client::call_first(&nodes.join(";"), TIMEOUT, async |node| {
        look_up(node, args).await
    })
}

async fn look_up(node: &Connection, args: &QueryArgs) -> Result<Answer, ClientError> {
    let info = node.runtime_info().await?;
    let Some(nodes) = info.get("raftAddresses") else {
        let what = match info.contains_key("witness") {
            true => "a witness. Name only data nodes",
            false => "not a quorumlog node. Use mqadmin to query it",
        };
        return Ok(Answer::Unknown(format!("{} is {what}", node.address())));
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
        return current_location(node, message).await.map(Answer::Messages);
    }
    let topic = args.topic.as_deref().unwrap_or_default();
    let found = node.query_messages(topic, &args.key).await?;
    let first = info
        .get("commitLogMinOffset")
        .and_then(|it| it.parse().ok());
    Ok(match id {
        Some((_, position)) if found.messages.is_empty() && is_ours && Some(position) < first => {
            Answer::Unknown(TRIMMED.into())
        }
        Some((host, _)) if found.messages.is_empty() && !is_ours => Answer::ForeignId(host.into()),
        _ => Answer::Messages(found),
    })
}

/// Returns the current location of a message that was found by its offset message id.
///
/// The id of a delayed, timer or transactional message keeps pointing into a system topic after
/// delivery, so such a message is looked up again by its unique id.
async fn current_location(
    node: &Connection,
    message: StoredMessage,
) -> Result<QueryResult, ClientError> {
    let record = message.record();
    if !is_pending_topic(record.topic()) {
        return Ok(message.into());
    }
    let id = record.properties().hot().unique_key.unwrap_or_default();
    let now = node.query_messages(record.real_topic(), id).await?;
    Ok(if now.messages.is_empty() {
        message.into()
    } else {
        now
    })
}

/// Returns the destination of an abandoned transaction that waits. A copy that the query has named
/// by its own topic or position may no longer wait, and counts as a message of that topic.
fn abandoned_for<'a>(message: &Record<'a>, args: &QueryArgs) -> Option<&'a str> {
    let position = parse_offset_message_id(&args.key).map(|(_, position)| position as i64);
    let is_named = args.topic.as_deref() == Some(message.topic())
        || position == Some(message.physical_offset());
    abandoned_destination(message).filter(|_| !is_named)
}

/// The place of a stored message.
#[derive(Serialize)]
struct Location {
    state: &'static str,
    broker: Option<String>,
    topic: String,
    queue: i32,
    /// `None` unless the message is in a queue.
    offset: Option<i64>,
    position: i64,
    stored: Option<String>,
    unique_id: Option<String>,
}

fn location(group: &BrokerGroup, message: &Record<'_>, abandoned: Option<&str>) -> Location {
    let (state, offset) = match message.queue_offset() {
        _ if is_pending_topic(message.topic()) => ("cancelled", None),
        _ if abandoned.is_some() => ("abandoned", None),
        i64::MAX => ("pending", None),
        offset => ("queued", Some(offset)),
    };
    Location {
        state,
        broker: (!group.name.is_empty()).then(|| group.name.clone()),
        topic: abandoned.unwrap_or(message.topic()).to_string(),
        queue: abandoned
            .and_then(|_| message.properties().number(property::REAL_QID))
            .unwrap_or(message.queue_id()),
        offset,
        position: message.physical_offset(),
        stored: output::time(message.store_ms()),
        unique_id: message
            .properties()
            .value(property::UNIQ_KEY)
            .map(String::from),
    }
}

fn describe(message: &Record<'_>, abandoned: Option<&str>) -> String {
    let (topic, queue, offset) = (message.topic(), message.queue_id(), message.queue_offset());
    let (position, store_ms) = (message.physical_offset(), message.store_ms());
    let properties = message.properties();
    let time = Timestamp::from_millisecond(store_ms);
    let time = time.map_or_else(|_| format!("{store_ms} ms"), |time| format!("{time:.3}"));
    let id = printable(properties.value(property::UNIQ_KEY).unwrap_or("none"), &[]);
    if is_pending_topic(topic) {
        return format!(
            "stored at {time}, then recalled, rolled back or discarded: position {position}, \
             unique id {id}"
        );
    }
    if let Some(topic) = abandoned {
        return format!(
            "stored, and its transaction was abandoned at {time}: topic {topic}, position \
             {position}, unique id {id}. See `quorumlog dead-letter list {TRANSACTION_GROUP}`"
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
            "stored, waiting for {what}: topic {topic}, queue {queue}, position {position}, \
             stored at {time}, unique id {id}"
        )
    } else {
        format!(
            "stored: topic {topic}, queue {queue}, offset {offset}, position {position}, stored \
             at {time}, unique id {id}"
        )
    }
}
