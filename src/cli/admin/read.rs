//! `quorumlog read`: prints a topic's messages in commit log order, optionally as a consumer group.
//!
//! The messages of several broker groups are merged by their store time.
//!
//! `--follow` reads in sessions. Each session finds the brokers and the queues again, and continues
//! at the saved offsets. It therefore survives a failover, and includes new queues and groups.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use quorumlog_client::{Pull, StoredMessage, admin};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::message::{Record, record_json};
use quorumlog_protocol::names;
use quorumlog_protocol::names::TOOLS_GROUP;

use super::broker::{Broker, lag, no_such_topic};
use super::cluster::{Cluster, Common, PerGroup};
use super::group::protection;
use super::output::{cell, counted, to_json};
use crate::CliError;
use crate::args::when;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SESSION_LENGTH: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
pub(crate) struct ReadArgs {
    /// The topic to read
    topic: String,
    /// Consume as this group: start at its offsets and commit new offsets. A group that does not
    /// exist is created and starts at the first message
    #[arg(short, long, conflicts_with = "since")]
    group: Option<String>,
    #[arg(long, value_name = "WHEN", value_parser = when::parse_start)]
    #[arg(help = format!("The position to start at: {} [default: earliest]", when::HELP))]
    since: Option<i64>,
    /// Stop after this number of messages
    #[arg(long)]
    count: Option<u64>,
    /// Keep waiting for new messages until Ctrl-C, also during a failover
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

/// The state that outlasts a session.
#[derive(Default)]
struct Reading {
    printed: u64,
    /// The next offset to print, by broker group and queue.
    offsets: BTreeMap<String, BTreeMap<i32, i64>>,
    /// The value of `--since` for a broker group that has not been read yet.
    since: Option<i64>,
    /// The broker groups that had failed at the last check.
    failed: Vec<String>,
}

impl Reading {
    fn offsets_in(&mut self, broker: &Broker) -> &mut BTreeMap<i32, i64> {
        self.offsets.entry(broker.group.name.clone()).or_default()
    }

    fn save(&mut self, readers: &PerGroup<'_, Cursors>) {
        for (broker, cursors) in readers {
            let offsets = cursors
                .iter()
                .map(|(id, cursor)| (*id, cursor.next_offset()));
            self.offsets_in(broker).extend(offsets);
        }
    }

    fn is_finished(&self, args: &ReadArgs) -> bool {
        !args.follow || Some(self.printed) == args.count
    }
}

pub(crate) fn run(args: &ReadArgs) -> Result<(), CliError> {
    let (topic, group) = (&args.topic, args.group.as_deref().unwrap_or(TOOLS_GROUP));
    names::check_group(group).map_err(CliError::of)?;
    let with_remedy = |text: &str| {
        format!(
            "{text}. This command needs Sub and Get on Topic:{topic} and on Group:{group}. Name \
             another group with --group, or grant the rights with `quorumlog acl allow`"
        )
    };
    read_in_sessions(args).map_err(|error| match error.is_denied() {
        true => error.reworded(with_remedy),
        false => error,
    })
}

fn read_in_sessions(args: &ReadArgs) -> Result<(), CliError> {
    let (started_ms, mut warning) = (jiff::Timestamp::now().as_millisecond(), String::new());
    let mut reading = Reading {
        since: args.since,
        ..Reading::default()
    };
    loop {
        let mut has_connected = false;
        let result = args.common.run(|cluster| {
            has_connected = true;
            if let Some(group) = &args.group
                && names::dlq_owner(&args.topic).is_some()
                && reading.offsets.is_empty()
            {
                protection::warn_of_reader(group, &args.topic);
            }
            read(cluster, args, &mut reading)
        });
        if reading.is_finished(args) || reading.offsets.is_empty() {
            return result;
        }
        match result {
            Ok(()) => warning.clear(),
            Err(error) if has_connected && !error.is_temporary() => return Err(error),
            Err(error) if warning == error.to_string() => {}
            Err(error) => {
                warning = error.to_string();
                note!("retrying: {warning}");
            }
        }
        reading.since = args.since.map(|ms| ms.min(started_ms));
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Runs one session. With `--follow`, it ends early if another broker group fails.
fn read(cluster: &Cluster, args: &ReadArgs, reading: &mut Reading) -> Result<(), CliError> {
    if args.queue.is_some() {
        cluster.require_one("--queue")?;
    }
    let absent = no_such_topic(&args.topic);
    let mut readers = cluster.find(|broker| begin(broker, args, reading), absent)?;
    let started = Instant::now();
    reading.save(&readers);
    loop {
        advance(cluster, &mut readers, |broker, cursors| {
            find_ends(broker, cursors, &args.topic)
        });
        while Some(reading.printed) != args.count {
            advance(cluster, &mut readers, fill);
            let Some((broker, message)) = oldest(&mut readers) else {
                break;
            };
            let record = message.record();
            print(cluster, broker, &record, reading.printed == 0)?;
            reading.printed += 1;
            let offsets = reading.offsets_in(broker);
            offsets.insert(record.queue_id(), record.queue_offset() + 1);
        }
        reading.save(&readers);
        if args.group.is_some() {
            advance(cluster, &mut readers, |broker, cursors| {
                cursors
                    .values_mut()
                    .try_for_each(|cursor| cursor.commit(broker))
            });
        }
        if reading.is_finished(args) {
            return print_total(cluster, args, reading.printed);
        }
        let has_changed =
            std::mem::replace(&mut reading.failed, cluster.failed()) != reading.failed;
        if has_changed || readers.is_empty() || started.elapsed() > SESSION_LENGTH {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn print_total(cluster: &Cluster, args: &ReadArgs, printed: u64) -> Result<(), CliError> {
    let read = counted(printed as i64, "message");
    match &args.group {
        _ if cluster.json => {}
        Some(group) => {
            let lags =
                cluster.ask(|broker| Ok(lag(&broker.progress(group, Some(&args.topic))?)))?;
            let total = cluster.total(lags.iter().map(|(_, lag)| lag).sum());
            let lag = cell(&to_json(&total));
            note!("{read} read; the lag of group {group} is {lag}");
        }
        None => note!("{read} read"),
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
fn begin(broker: &Broker, args: &ReadArgs, reading: &Reading) -> Result<Option<Cursors>, CliError> {
    let (topic, group) = (&args.topic, args.group.as_deref().unwrap_or(TOOLS_GROUP));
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
        let offset = match (reading.offsets.get(&broker.group.name), reading.since) {
            (Some(saved), _) => saved.get(&queue_id).copied().unwrap_or(offset),
            (None, Some(ms)) => broker.offset_at(topic, queue_id, ms)?,
            (None, None) => offset,
        };
        let pull = Pull {
            group: group.to_string(),
            topic: topic.clone(),
            queue_id,
            offset,
        };
        let mut cursor = Cursor {
            pull,
            records: VecDeque::new(),
            end: 0,
            committed: None,
        };
        // The first pull creates the group and picks up a pending offset reset. The broker ignores
        // commits until then. A plain read skips it, because an empty pull needs a majority.
        if args.group.is_some() || args.follow {
            while cursor.pull(broker)? == response::PULL_OFFSET_MOVED {}
        }
        cursors.insert(queue_id, cursor);
    }
    Ok(Some(cursors))
}

/// Returns the group's offset in each queue or, without a group, the first offset.
fn start_offsets(broker: &Broker, args: &ReadArgs) -> Result<BTreeMap<i32, i64>, CliError> {
    Ok(match &args.group {
        Some(group) => (broker.progress(group, Some(&args.topic))?.iter())
            .filter(|(queue, _)| queue.topic == args.topic)
            .map(|(queue, progress)| {
                let offset = broker.committed_offset(group, queue, progress)?;
                Ok((queue.queue_id, offset))
            })
            .collect::<Result<_, CliError>>()?,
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

    /// Returns the offset of the first message that has not been printed.
    fn next_offset(&self) -> i64 {
        let unprinted = self.records.front().map(StoredMessage::record);
        unprinted.map_or(self.pull.offset, |record| record.queue_offset())
    }

    fn commit(&mut self, broker: &Broker) -> Result<(), CliError> {
        let next = self.next_offset();
        if self.committed.replace(next) == Some(next) {
            return Ok(());
        }
        let Pull {
            group,
            topic,
            queue_id,
            ..
        } = &self.pull;
        broker.submit(&admin::commit_offset(group, topic, *queue_id, next))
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
    let json = to_json(&cluster.row(broker, json));
    let line = |[stored, name, queue, offset, tag, key]: [String; 6], body: &str| {
        let name = cluster.names_groups.then(|| format!("{name:12}  "));
        let name = name.unwrap_or_default();
        let (tag, key) = (
            crate::table::padded(&tag, 8),
            crate::table::padded(&key, 12),
        );
        format!("{stored:24}  {name}{queue:5}  {offset:8}  {tag}  {key}  {body}\n")
    };
    let columns = ["stored", "broker", "queue", "offset", "tag", "key"];
    let heading = is_first.then(|| line(columns.map(str::to_uppercase), "BODY"));
    cluster.print(
        &json,
        &(heading.unwrap_or_default() + &line(columns.map(|name| cell(&json[name])), &body)),
    )
}
