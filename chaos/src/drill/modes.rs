//! The replication mode drill (`quorumlog drill modes`).
//!
//! The drill starts the brokers of one mode and injects each fault in turn while one producer
//! sends. After each recovery it reads the queue back and checks three guarantees: no acknowledged
//! message is missing (unless the mode allows that), no rejected message is stored, and the end of
//! the queue is above every offset that was returned to the producer.

mod brokers;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use self::brokers::{Brokers, REQUEST_TIMEOUT, RETRY_INTERVAL, TOPIC, leader_address};
pub use self::plan::{MODES, Mode};
use crate::cluster::ClusterError;
use crate::wire::{Connection, Message, Pull, SendOptions, SendOutcome, Topic, WireError, code};

/// The duration of each fault. It exceeds the 2.5 s after which a replica counts as unreachable.
const FAULT_DURATION: Duration = Duration::from_secs(4);

/// The behaviour of one mode under one fault, as text for the report.
pub struct FaultReport {
    /// The name of the injected fault.
    pub fault: &'static str,
    /// The longest interval in which no message was stored.
    pub outage: String,
    /// The number of sends with each result.
    pub send_results: String,
    /// The result of reading the queue back after the recovery.
    pub data: String,
    /// Whether the mode kept all of its guarantees.
    pub passed: bool,
}

/// One completed send.
struct Sent {
    key: String,
    result: SendResult,
    /// The queue offset in the response, if the message was stored.
    offset: Option<i64>,
    completed: Instant,
}

/// The result of a send. The variants before `Rejected` mean that the message was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SendResult {
    Ok,
    FlushSlaveTimeout,
    SlaveNotAvailable,
    Rejected,
    Unknown,
}

/// Runs the drill for one mode with the broker program `server`. Returns one report per fault.
///
/// # Errors
///
/// Fails if a process cannot be started, or if the brokers do not recover within a minute.
pub async fn run(server: &Path, mode: &Mode) -> Result<Vec<FaultReport>, ClusterError> {
    let dir = tempfile::TempDir::with_prefix("quorumlog-modes-")?;
    let mut brokers = Brokers::start(server, mode, dir.path()).await?;
    let leader = brokers.connect(brokers.leader().await?).await?;
    let created = leader.create_topic(&Topic::new(TOPIC, 1)).await;
    created.map_err(failed("creating the topic"))?;
    let (results, mut completed) = unbounded_channel();
    let producer = tokio::spawn(produce(brokers.name_server, results));
    let mut reports = Vec::new();
    for (fault, name) in mode.faults() {
        sleep(Duration::from_secs(1)).await;
        // Only the sends that complete during the fault are evaluated.
        while completed.try_recv().is_ok() {}
        let leader = brokers.leader().await?;
        let start = Instant::now();
        brokers.inject(fault, leader).await?;
        sleep(FAULT_DURATION).await;
        let sends = Vec::from_iter(std::iter::from_fn(|| completed.try_recv().ok()));
        let outage = outage(&sends, start, Instant::now());
        brokers.recover(fault, leader).await?;
        let leader = brokers.connect(brokers.leader().await?).await?;
        let checked = check_data(&leader, mode, &sends).await;
        let (data, passed) = checked.map_err(failed("reading the messages back"))?;
        reports.push(FaultReport {
            fault: name,
            outage,
            send_results: count_results(&sends),
            data,
            passed,
        });
    }
    producer.abort();
    Ok(reports)
}

fn failed(what: &str) -> impl FnOnce(WireError) -> ClusterError {
    let what = what.to_string();
    |source| ClusterError::Wire { what, source }
}

/// Compares the leader's queue with `sends`. Returns a description, and whether the check passed.
async fn check_data(
    leader: &Connection,
    mode: &Mode,
    sends: &[Sent],
) -> Result<(String, bool), WireError> {
    let end = leader.max_offset(TOPIC, 0).await?;
    let records = leader
        .pull_up_to(Pull::new("modes", TOPIC, 0, 0), end)
        .await?;
    let stored: BTreeSet<&str> = records.iter().filter_map(|record| record.key()).collect();
    let count = |result, is_stored| {
        let sends = sends.iter().filter(|sent| sent.result == result);
        sends
            .filter(|sent| stored.contains(sent.key.as_str()) == is_stored)
            .count()
    };
    let (lost, rejected) = (
        count(SendResult::Ok, false),
        count(SendResult::Rejected, true),
    );
    let regressed = sends.iter().any(|sent| sent.offset >= Some(end));
    let messages = match (lost, rejected) {
        (0, 0) => "nothing lost".to_string(),
        (_, 0) => format!("{lost} acknowledged lost"),
        _ => format!("{lost} acknowledged lost, {rejected} rejected but stored"),
    };
    let offsets = if regressed {
        "offsets regressed"
    } else {
        "no offset regression"
    };
    let passed = !regressed && rejected == 0 && (lost == 0 || mode.may_lose);
    Ok((format!("{messages}, {offsets}"), passed))
}

/// Formats the longest interval between `start` and `end` in which no message was stored.
fn outage(sends: &[Sent], start: Instant, end: Instant) -> String {
    let stored = sends
        .iter()
        .filter(|sent| sent.result < SendResult::Rejected);
    let (mut last, mut longest) = (start, Duration::ZERO);
    for moment in stored.map(|sent| sent.completed).chain([end]) {
        longest = longest.max(moment.saturating_duration_since(last));
        last = moment;
    }
    if longest * 10 > (end - start) * 9 {
        "until recovery".to_string()
    } else {
        format!("{:.1} s", longest.as_secs_f64())
    }
}

fn count_results(sends: &[Sent]) -> String {
    let mut counts: BTreeMap<SendResult, usize> = BTreeMap::new();
    for sent in sends {
        *counts.entry(sent.result).or_default() += 1;
    }
    let name = |result| match result {
        SendResult::Ok => "SEND_OK",
        SendResult::FlushSlaveTimeout => "FLUSH_SLAVE_TIMEOUT",
        SendResult::SlaveNotAvailable => "SLAVE_NOT_AVAILABLE",
        SendResult::Rejected => "REFUSED",
        SendResult::Unknown => "UNKNOWN",
    };
    let counts = counts.into_iter();
    Vec::from_iter(counts.map(|(result, count)| format!("{count} {}", name(result)))).join(", ")
}

/// Sends one message at a time to the current leader, until `results` is closed.
async fn produce(name_server: SocketAddr, results: UnboundedSender<Sent>) {
    let mut number = 0_u64;
    while !results.is_closed() {
        sleep(RETRY_INTERVAL).await;
        let Some(leader) = leader_address(name_server).await else {
            continue;
        };
        let Ok(leader) = Connection::open(leader, REQUEST_TIMEOUT).await else {
            continue;
        };
        loop {
            number += 1;
            let key = format!("m{number}");
            let message = Message::new(TOPIC, 0, &key, key.clone());
            let outcome = leader.send(&message, &SendOptions::default()).await;
            let result = match &outcome {
                SendOutcome::Ok(stored) => match stored.code {
                    code::SLAVE_NOT_AVAILABLE => SendResult::SlaveNotAvailable,
                    code::FLUSH_SLAVE_TIMEOUT => SendResult::FlushSlaveTimeout,
                    _ => SendResult::Ok,
                },
                SendOutcome::Fail { code: 1.., .. } => SendResult::Rejected,
                _ => SendResult::Unknown,
            };
            let sent = Sent {
                key,
                result,
                offset: outcome.stored().map(|stored| stored.offset),
                completed: Instant::now(),
            };
            if results.send(sent).is_err() || result >= SendResult::Rejected {
                break;
            }
            sleep(Duration::from_millis(2)).await;
        }
    }
}
