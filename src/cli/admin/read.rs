//! `quorumlog read`: prints a topic's messages in commit log order, optionally as a consumer group.
//!
//! The messages of several broker groups are merged by their store time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::broker::{Broker, lag, no_such_topic};
use super::cluster::{Cluster, Common, PerGroup};
use super::output::{cell, counted};
use super::when;
use crate::cli::CliError;
use quorumlog::client::{Pull, Request, StoredMessage};
use quorumlog::protocol::codes::{request as code, response};
use quorumlog::protocol::message::{Record, record_json};
use quorumlog::protocol::names;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// RocketMQ's consumer group for tools, used without `--group`. No offsets are committed for it.
pub(super) const NO_GROUP: &str = "TOOLS_CONSUMER";

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct ReadArgs {
    /// The topic to read
    topic: String,
    /// Consume as this group: start at its offsets and commit new offsets. A group that does not
    /// exist is created and starts at the first message
    #[arg(short, long, conflicts_with = "from")]
    group: Option<String>,
    #[arg(long, value_name = "WHEN", value_parser = when::parse)]
    #[arg(help = format!("The position to start at: {} [default: earliest]", when::HELP))]
    from: Option<i64>,
    /// Stop after this number of messages
    #[arg(short = 'n', long)]
    count: Option<u64>,
    /// Keep waiting for new messages until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Read only this queue of one broker group
    #[arg(short, long)]
    queue: Option<u16>,
    #[command(flatten)]
    common: Common,
}

/// The read position in one queue.
struct Cursor {
    pull: Pull,
    /// Messages that have been pulled but not printed yet.
    records: VecDeque<StoredMessage>,
    /// The queue's end offset when it was last fetched.
    end: i64,
    committed: Option<i64>,
}

type Cursors = BTreeMap<i32, Cursor>;

pub(in crate::cli) fn run(args: &ReadArgs) -> Result<(), CliError> {
    let (topic, group) = (&args.topic, args.group.as_deref().unwrap_or(NO_GROUP));
    names::check_group(group).map_err(CliError::of)?;
    let with_remedy = |text: &str| {
        if !text.contains("has no permission") {
            return text.to_string();
        }
        format!(
            "{text}. This command needs Sub and Get on Topic:{topic} and on Group:{group}. Name \
             another group with --group, or grant the rights with `quorumlog acl allow`"
        )
    };
    let result = args.common.run(|cluster| read(cluster, args));
    result.map_err(|error| error.reworded(with_remedy))
}

fn read(cluster: &Cluster, args: &ReadArgs) -> Result<(), CliError> {
    if args.queue.is_some() {
        cluster.require_one("--queue")?;
    }
    let mut readers = cluster.find(|broker| begin(broker, args), no_such_topic(&args.topic))?;
    let (mut printed, mut warned) = (0, Vec::new());
    loop {
        advance(cluster, &mut readers, |broker, cursors| {
            find_ends(broker, cursors, &args.topic)
        });
        while Some(printed) != args.count {
            advance(cluster, &mut readers, fill);
            let Some((broker, message)) = oldest(&mut readers) else {
                break;
            };
            print(cluster, broker, &message.record(), printed == 0)?;
            printed += 1;
        }
        if args.group.is_some() {
            advance(cluster, &mut readers, |broker, cursors| {
                cursors
                    .values_mut()
                    .try_for_each(|cursor| cursor.commit(broker))
            });
        }
        if !args.follow || Some(printed) == args.count || readers.is_empty() {
            break;
        }
        if warned != cluster.failed() {
            warned = cluster.failed();
            eprintln!("unknown: continuing without {}", warned.join(", "));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let read = counted(printed as i64, "message");
    match &args.group {
        _ if cluster.json => {}
        Some(group) => {
            let lags =
                cluster.ask(|broker| Ok(lag(&broker.progress(group, Some(&args.topic))?)))?;
            let lag = cell(&cluster.total(lags.iter().map(|(_, lag)| lag).sum()));
            eprintln!("{read} read; the lag of group {group} is {lag}");
        }
        None => eprintln!("{read} read"),
    }
    Ok(())
}

/// Runs `step` on the cursors of each broker group, and drops the groups that fail.
fn advance(
    cluster: &Cluster,
    readers: &mut PerGroup<'_, Cursors>,
    step: impl Fn(&Broker, &mut Cursors) -> Result<(), CliError>,
) {
    readers.retain_mut(|(broker, cursors)| {
        cluster
            .record(&broker.group, step(broker, cursors))
            .is_some()
    });
}

/// Returns the cursors in one broker group, or `None` if the group does not have the topic.
fn begin(broker: &Broker, args: &ReadArgs) -> Result<Option<Cursors>, CliError> {
    let (topic, group) = (&args.topic, args.group.as_deref().unwrap_or(NO_GROUP));
    let Some(settings) = broker.find_topic(topic)? else {
        return Ok(None);
    };
    let readable = settings.read_queue_nums as i32;
    let wanted = args
        .queue
        .map(i32::from)
        .map_or(0..readable, |queue| queue..queue + 1);
    if wanted.end > readable {
        return Err(CliError::new(format!(
            "topic {topic} has {}. Queue ids start at 0",
            counted(readable.into(), "queue")
        )));
    }
    if args.group.is_some() && broker.consumers(group)?.0 > 0 {
        return Err(CliError::new(format!(
            "group {group} has running consumers, which would miss the messages read here. Stop \
             them, or omit --group"
        )));
    }
    let mut cursors = Cursors::new();
    for (&queue_id, &offset) in start_offsets(broker, args)?.range(wanted) {
        let mut pull = Pull {
            group: group.to_string(),
            topic: topic.clone(),
            queue_id,
            offset,
        };
        if let Some(ms) = args.from {
            let search = Request::new(code::SEARCH_OFFSET_BY_TIMESTAMP).with("topic", topic);
            let found = broker.call(search.with("queueId", pull.queue_id).with("timestamp", ms))?;
            pull.offset = found.number("offset").unwrap_or(pull.offset);
        }
        let mut cursor = Cursor {
            pull,
            records: VecDeque::new(),
            end: 0,
            committed: None,
        };
        // The first pull creates the group and picks up a pending offset reset. The broker ignores
        // commits until then.
        while cursor.pull(broker)? == response::PULL_OFFSET_MOVED {}
        cursors.insert(queue_id, cursor);
    }
    Ok(Some(cursors))
}

/// Returns the group's offset in each queue or, without a group, the first offset.
fn start_offsets(broker: &Broker, args: &ReadArgs) -> Result<BTreeMap<i32, i64>, CliError> {
    Ok(match &args.group {
        Some(group) => (broker.progress(group, Some(&args.topic))?.iter())
            .map(|(queue, progress)| (queue.queue_id, progress.consumer_offset))
            .collect(),
        None => (broker.queues(&args.topic)?.iter())
            .map(|(queue, ends)| (queue.queue_id, ends.min_offset))
            .collect(),
    })
}

fn find_ends(broker: &Broker, cursors: &mut Cursors, topic: &str) -> Result<(), CliError> {
    for (queue, ends) in broker.queues(topic)? {
        let cursor = cursors.entry(queue.queue_id);
        cursor.and_modify(|cursor| cursor.end = ends.max_offset);
    }
    Ok(())
}

/// Pulls until each cursor has a buffered message or has reached the end of its queue.
fn fill(broker: &Broker, cursors: &mut Cursors) -> Result<(), CliError> {
    for cursor in cursors.values_mut() {
        while cursor.records.is_empty() && cursor.pull.offset < cursor.end {
            // A follower may not have replicated the message yet.
            if cursor.pull(broker)? == response::PULL_NOT_FOUND {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }
    Ok(())
}

/// Removes the oldest buffered message: by log position within a group, then by store time.
fn oldest<'a>(readers: &mut PerGroup<'a, Cursors>) -> Option<(&'a Broker, StoredMessage)> {
    let heads = readers.iter_mut().filter_map(|(broker, cursors)| {
        let waiting = cursors.values_mut().map(|cursor| &mut cursor.records);
        let waiting = waiting.filter(|records| !records.is_empty());
        Some((
            *broker,
            waiting.min_by_key(|queue| queue[0].record().physical_offset())?,
        ))
    });
    let (broker, records) = heads.min_by_key(|(_, records)| records[0].record().store_ms())?;
    Some((broker, records.pop_front()?))
}

impl Cursor {
    /// Pulls the next messages into the buffer, and returns the response code.
    fn pull(&mut self, broker: &Broker) -> Result<i32, CliError> {
        let pulled = broker.execute(async |node| node.pull(&self.pull).await)?;
        self.pull.offset = pulled.next_offset;
        self.records.extend(pulled.messages);
        Ok(pulled.code)
    }

    fn commit(&mut self, broker: &Broker) -> Result<(), CliError> {
        let unprinted = self.records.front().map(StoredMessage::record);
        let next = unprinted.map_or(self.pull.offset, |record| record.queue_offset());
        if self.committed.replace(next) == Some(next) {
            return Ok(());
        }
        broker.execute(async |node| node.commit_offset(&self.pull, next).await)
    }
}

fn print(
    cluster: &Cluster,
    broker: &Broker,
    record: &Record<'_>,
    is_first: bool,
) -> Result<(), CliError> {
    let mut json = record_json(record);
    json["offset"] = record.queue_offset().into();
    let bytes = record.body().len();
    let body = match (json.get("body"), json.get("body_base64")) {
        (Some(text), _) => cell(text),
        (_, Some(_)) => format!("({bytes} bytes, binary; use --json to print them)"),
        _ => format!("({bytes} bytes, unsupported compression; use --json to print them)"),
    };
    let json = cluster.row(broker, json);
    let line = |[stored, name, queue, offset, tag, key]: [String; 6], body: &str| {
        let name = cluster.names_groups.then(|| format!("{name:12}  "));
        let name = name.unwrap_or_default();
        format!("{stored:24}  {name}{queue:5}  {offset:8}  {tag:8}  {key:12}  {body}\n")
    };
    let columns = ["stored", "broker", "queue", "offset", "tag", "key"];
    let heading = is_first.then(|| line(columns.map(str::to_uppercase), "BODY"));
    cluster.print(
        &json,
        &(heading.unwrap_or_default() + &line(columns.map(|name| cell(&json[name])), &body)),
    )
}
