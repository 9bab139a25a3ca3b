//! `quorumlog group`: lists consumer groups, shows their lag, and resets their offsets.

use std::collections::BTreeSet;

use serde_json::json;

use super::broker::{Broker, Common, lag};
use super::output::{counted, table};
use super::when;
use crate::cli::CliError;
use quorumlog::client::Request;
use quorumlog::protocol::body::MessageQueue;
use quorumlog::protocol::body::stats::Progress;
use quorumlog::protocol::codes::request as code;
use quorumlog::protocol::names::is_retry_topic;

const GROUP_CREATION_HINT: &str = "A group is created when its first consumer starts, for example with `quorumlog read TOPIC --group NAME`";

#[derive(clap::Subcommand, Debug)]
#[command(after_help = GROUP_CREATION_HINT)]
pub(in crate::cli) enum GroupCommand {
    /// List the consumer groups and their lag
    List(Common),
    /// Show a group's lag (the number of unconsumed messages) in each queue
    Lag(Which),
    /// Reset a group's offsets to replay or skip messages; its consumers can keep running
    Reset {
        #[arg(long, value_name = "WHEN", required_unless_present = "to_offsets", value_parser = when::parse, help = format!("The position to reset to: {}", when::HELP))]
        to: Option<i64>,
        /// Reset to these offsets instead, one per queue
        #[arg(long, value_name = "N,N", value_delimiter = ',', requires = "topic", conflicts_with = "to", value_parser = clap::value_parser!(i64).range(0..))]
        to_offsets: Vec<i64>,
        #[command(flatten)]
        which: Which,
    },
}

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Which {
    /// The consumer group
    group: String,
    /// Limit the command to this topic [default: all topics that the group consumes]
    #[arg(short, long)]
    topic: Option<String>,
    #[command(flatten)]
    common: Common,
}

pub(in crate::cli) fn run(command: GroupCommand) -> Result<(), CliError> {
    match command {
        GroupCommand::List(common) => list(&common.connect()?),
        GroupCommand::Lag(which) => show_lag(&which.common.connect()?, &which),
        GroupCommand::Reset {
            to,
            to_offsets,
            which,
        } => reset(&which.common.connect()?, &which, to, &to_offsets),
    }
}

fn topics(queues: &[(MessageQueue, Progress)]) -> BTreeSet<&str> {
    let all = queues.iter().map(|(queue, _)| queue.topic.as_str());
    all.filter(|topic| !is_retry_topic(topic)).collect()
}

fn list(broker: &Broker) -> Result<(), CliError> {
    let mut rows = Vec::new();
    for group in broker.groups()? {
        let (queues, (consumers, _)) = (broker.progress(&group, None)?, broker.consumers(&group)?);
        let lag = (!queues.is_empty()).then(|| lag(&queues));
        rows.push(
            json!({"group": group, "consumers": consumers, "lag": lag, "topics": topics(&queues)}),
        );
    }
    let empty = format!("no consumer groups yet. {GROUP_CREATION_HINT}");
    broker.print(
        &json!(rows),
        &table(&["group", "consumers", "lag", "topics"], &rows, &empty),
    )
}

/// Returns the group's offsets per queue. Fails if the group or topic does not exist, if the group
/// uses broadcasting mode, or if no topic is given and the group has not consumed any.
fn progress(
    broker: &Broker,
    Which { group, topic, .. }: &Which,
) -> Result<Vec<(MessageQueue, Progress)>, CliError> {
    if !broker.groups()?.contains(group) {
        return Err(CliError::new(format!(
            "group {group} does not exist. See `quorumlog group list`. {GROUP_CREATION_HINT}"
        )));
    }
    if let (_, true) = broker.consumers(group)? {
        return Err(CliError::new(format!(
            "group {group} uses broadcasting mode: each consumer stores its own offsets, so the broker cannot show or reset them"
        )));
    }
    topic
        .as_deref()
        .map(|topic| broker.topic(topic))
        .transpose()?;
    let queues = broker.progress(group, topic.as_deref())?;
    if topic.is_none() && topics(&queues).is_empty() {
        Err(CliError::new(format!(
            "group {group} has not consumed any topic yet. Specify a topic with --topic"
        )))
    } else {
        Ok(queues)
    }
}

fn show_lag(broker: &Broker, which: &Which) -> Result<(), CliError> {
    let (group, queues) = (&which.group, progress(broker, which)?);
    let (lag, (consumers, _)) = (lag(&queues), broker.consumers(group)?);
    let rows = Vec::from_iter(queues.iter().map(|(queue, at)| {
        json!({"topic": queue.topic, "queue": queue.queue_id, "group_offset": at.consumer_offset, "end_offset": at.broker_offset, "lag": at.lag()})
    }));
    let text = format!(
        "group {group} is {} behind, with {} connected\n\n{}",
        counted(lag, "message"),
        counted(consumers as i64, "consumer"),
        table(
            &["topic", "queue", "group_offset", "end_offset", "lag"],
            &rows,
            "no queues"
        ),
    );
    broker.print(
        &json!({"group": group, "lag": lag, "consumers": consumers, "queues": rows}),
        &text,
    )
}

fn reset(
    broker: &Broker,
    which: &Which,
    to_ms: Option<i64>,
    to_offsets: &[i64],
) -> Result<(), CliError> {
    let (group, queues) = (&which.group, progress(broker, which)?);
    for topic in which
        .topic
        .as_deref()
        .map_or_else(|| topics(&queues), |topic| [topic].into())
    {
        let (before, readable) = (
            broker.progress(group, Some(topic))?,
            broker.topic(topic)?.read_queue_nums as usize,
        );
        let request = Request::new(code::INVOKE_BROKER_TO_RESET_OFFSET)
            .with("group", group)
            .with("topic", topic)
            .with("timestamp", to_ms.unwrap_or(0))
            .with("isForce", true);
        let of_queue = |(queue, offset)| {
            request
                .clone()
                .with("queueId", queue)
                .with("offset", offset)
        };
        let requests = match to_ms {
            Some(_) => vec![request.clone()],
            None => {
                check_offsets(broker, topic, readable, to_offsets)?;
                to_offsets.iter().enumerate().map(of_queue).collect()
            }
        };
        for request in requests {
            broker.change(async |node| node.call(&request).await.map(drop))?;
        }
        let (was, now) = (lag(&before), lag(&broker.progress(group, Some(topic))?));
        let offsets = Vec::from_iter(
            before
                .iter()
                .take(readable)
                .map(|(_, at)| at.consumer_offset),
        );
        let list = Vec::from_iter(offsets.iter().map(i64::to_string)).join(",");
        let text = format!(
            "reset group {group} in {topic}: lag changed from {was} to {now}\n\
             to undo: quorumlog group reset {group} --topic {topic} --to-offsets {list}"
        );
        let json = json!({"group": group, "topic": topic, "lag": now, "lag_before": was, "offsets_before": offsets});
        broker.print(&json, &text)?;
    }
    Ok(())
}

/// Checks that there is one offset per queue and that each is in range, before any offset is reset.
fn check_offsets(
    broker: &Broker,
    topic: &str,
    queues: usize,
    offsets: &[i64],
) -> Result<(), CliError> {
    let mut ends = broker.queues(topic)?.into_iter().zip(offsets);
    if offsets.len() == queues
        && ends.all(|((_, ends), offset)| (ends.min_offset..=ends.max_offset).contains(offset))
    {
        Ok(())
    } else {
        Err(CliError::new(format!(
            "--to-offsets takes {}, each within the range of its queue. See `quorumlog topic show {topic}`",
            counted(queues as i64, "offset")
        )))
    }
}
