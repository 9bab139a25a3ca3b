//! `quorumlog bench consume`: reads the backlog of all queues and checks that no offset is missing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use hdrhistogram::Histogram;
use quorumlog_protocol::access::signature;
use quorumlog_protocol::codes::{request, response};
use quorumlog_protocol::frame::{Frame, encode_request};
use quorumlog_protocol::header::SentExt;
use quorumlog_protocol::message::Record;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::args::ConsumeArgs;
use super::procs;
use super::report::{Latency, Report, progress};
use super::target::{Finder, Target};
use super::window::Window;
use crate::client::Identity;
use crate::error::exit_status;
use crate::{CliError, CliResult};

const GROUP: &str = "BenchConsumer";
/// The delay before a pull that returned no messages is retried.
const PAUSE: Duration = Duration::from_millis(100);
/// The timeout of a pull.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The read position in one queue, and the time at which the pull in flight was sent.
struct Queue {
    id: i32,
    next: i64,
    sent_at: Instant,
}

/// The statistics of a run.
struct Tally {
    messages: u64,
    body_bytes: u64,
    /// Descriptions of the first eight gaps in queue offsets.
    gaps: Vec<String>,
    /// The number of all gaps in queue offsets.
    gap_count: u64,
    latency_us: Histogram<u64>,
    codes: BTreeMap<i32, u64>,
    errors: BTreeMap<String, u64>,
}

pub(super) fn run(args: &ConsumeArgs) -> CliResult {
    let common = &args.common;
    let finder = Finder::new(common)?;
    let targets = finder.find_some()?;
    let lanes = lanes(&targets, common.connections as usize);
    let tally = Rc::new(RefCell::new(Tally {
        messages: 0,
        body_bytes: 0,
        gaps: Vec::new(),
        gap_count: 0,
        latency_us: Histogram::new_with_bounds(1, 120_000_000, 3).map_err(CliError::of)?,
        codes: BTreeMap::new(),
        errors: BTreeMap::new(),
    }));
    let window = Window::around(&common.pids, || read_all(args, lanes, &tally))?;
    let (tally, seconds) = (tally.borrow(), window.seconds);
    let (usage, own) = window.usage(tally.messages);
    let mut errors = tally.errors.clone();
    errors.extend(tally.gaps.iter().map(|gap| (gap.clone(), 1)));
    let report = Report {
        what: "consume",
        profiles: super::target::profiles(&targets),
        topic: common.topic.clone(),
        brokers: targets.iter().map(|t| t.address.clone()).collect(),
        connections: common.connections,
        in_flight: 1,
        messages_a_request: args.batch,
        body_bytes: tally.body_bytes / tally.messages.max(1),
        seconds,
        messages: tally.messages,
        messages_per_s: tally.messages as f64 / seconds,
        mb_per_s: tally.body_bytes as f64 / seconds / 1e6,
        latency: Latency::of(&tally.latency_us),
        codes: tally.codes.clone(),
        remarks: BTreeMap::new(),
        errors,
        unanswered: 0,
        own_cpu_us_per_message: own,
        cpu_us_per_message: procs::total_cpu(&usage),
        processes: usage,
    };
    report.print(common.json);
    if tally.gap_count > 0 {
        return Err(CliError::new(format!(
            "{} gaps in queue offsets",
            tally.gap_count
        )));
    }
    finder.check_complete()?;
    // A connection error fails the run, because the connection's queues were not fully read.
    Ok(exit_status(report.messages > 0 && report.errors.is_empty()))
}

/// Distributes the queues of all brokers over the connections. Returns the broker address and the
/// queue ids of each connection.
fn lanes(targets: &[Target], connections: usize) -> Vec<(String, Vec<i32>)> {
    let mut lanes: Vec<(String, Vec<i32>)> = (0..connections)
        .map(|n| (targets[n % targets.len()].address.clone(), Vec::new()))
        .collect();
    for (number, target) in targets.iter().enumerate() {
        let own: Vec<usize> = (number..connections).step_by(targets.len()).collect();
        for queue in 0..target.queues {
            match own.get(queue as usize % own.len().max(1)) {
                Some(lane) => lanes[*lane].1.push(queue as i32),
                // There are fewer connections than brokers, so add a connection for this broker.
                None => {
                    let all = (0..target.queues as i32).collect();
                    lanes.push((target.address.clone(), all));
                    break;
                }
            }
        }
    }
    lanes.retain(|(_, queues)| !queues.is_empty());
    lanes
}

fn read_all(
    args: &ConsumeArgs,
    lanes: Vec<(String, Vec<i32>)>,
    tally: &Rc<RefCell<Tally>>,
) -> Result<(), CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| CliError::new(format!("cannot start the consumer: {e}")))?;
    let bar = if args.common.json {
        indicatif::ProgressBar::hidden()
    } else {
        progress(0, "{spinner} {pos} messages, {per_sec} {msg}")
    };
    let local = tokio::task::LocalSet::new();
    for (address, queues) in lanes {
        let (tally, bar) = (Rc::clone(tally), bar.clone());
        let (topic, count) = (args.common.topic.clone(), args.batch as usize);
        local.spawn_local(async move {
            if let Err(error) = read_queues(&address, &topic, queues, count, &tally, &bar).await {
                let text = format!("{address}: {error}");
                *tally.borrow_mut().errors.entry(text).or_default() += 1;
            }
        });
    }
    runtime.block_on(async {
        // A run that reaches its time limit reports the messages that it has read.
        let _ = tokio::time::timeout(Duration::from_secs_f64(args.duration), local).await;
    });
    bar.finish_and_clear();
    Ok(())
}

/// Reads `queues` to their ends over one connection, with one pull in flight per queue.
async fn read_queues(
    address: &str,
    topic: &str,
    queues: Vec<i32>,
    count: usize,
    tally: &Rc<RefCell<Tally>>,
    bar: &indicatif::ProgressBar,
) -> Result<(), String> {
    let net = Identity::get().net();
    let mut stream = net.connect(address).await.map_err(|e| e.to_string())?;
    let now = Instant::now();
    let mut queues: Vec<Queue> = queues
        .into_iter()
        .map(|id| Queue {
            id,
            next: 0,
            sent_at: now,
        })
        .collect();
    let mut open = queues.len();
    let (mut out, mut input) = (BytesMut::new(), BytesMut::with_capacity(512 * 1024));
    for (opaque, queue) in queues.iter_mut().enumerate() {
        encode_pull(topic, queue, opaque, count, &mut out);
    }
    while open > 0 {
        stream.write_all(&out).await.map_err(|e| e.to_string())?;
        stream.flush().await.map_err(|e| e.to_string())?;
        out.clear();
        input.reserve(256 * 1024);
        let read = tokio::time::timeout(REPLY_TIMEOUT, stream.read_buf(&mut input))
            .await
            .map_err(|_| format!("no response within {REPLY_TIMEOUT:?}"))?
            .map_err(|e| e.to_string())?;
        if read == 0 {
            return Err("the connection was closed".to_string());
        }
        while let Some(frame) = Frame::decode(&mut input).map_err(|e| e.to_string())? {
            let opaque = frame.header.opaque as usize;
            let Some(queue) = queues
                .get_mut(opaque)
                .filter(|_| frame.header.is_response())
            else {
                continue;
            };
            // This is a separate statement, so that the borrow is not held across the `await`
            // below.
            let outcome = handle_response(queue, &frame, &mut tally.borrow_mut())?;
            match outcome {
                PullOutcome::Messages(read) => bar.inc(read),
                PullOutcome::End => {
                    open -= 1;
                    continue;
                }
                PullOutcome::Again => tokio::time::sleep(PAUSE).await,
            }
            encode_pull(topic, queue, opaque, count, &mut out);
        }
    }
    Ok(())
}

fn encode_pull(topic: &str, queue: &mut Queue, opaque: usize, count: usize, out: &mut BytesMut) {
    let mut ext = pull_fields(GROUP, topic, queue.id, queue.next, count);
    // The request carries its subscription, commits no offset and is not suspended.
    ext.push("sysFlag", 4);
    ext.push("commitOffset", 0);
    ext.push("suspendTimeoutMillis", 0);
    queue.sent_at = Instant::now();
    encode_signed(request::PULL_MESSAGE, opaque as i32, ext, out);
}

/// Appends a request without a body to `out`, and signs it if this process has credentials.
pub(super) fn encode_signed(code: i32, opaque: i32, mut ext: SentExt, out: &mut BytesMut) {
    if let Some(credentials) = &Identity::get().credentials {
        signature::sign(&mut ext, &[], credentials);
    }
    encode_request(code, opaque, 0, &ext, &[], out);
}

/// Returns the header fields with which a consumer group addresses a queue.
pub(super) fn queue_fields(group: &str, topic: &str, queue: i32) -> SentExt {
    let mut ext = SentExt::new();
    ext.push("consumerGroup", group);
    ext.push("topic", topic);
    ext.push("queueId", queue);
    ext
}

/// Returns the header fields of a pull that matches all tags. The caller adds `sysFlag`,
/// `commitOffset` and `suspendTimeoutMillis`.
pub(super) fn pull_fields(
    group: &str,
    topic: &str,
    queue: i32,
    offset: i64,
    count: usize,
) -> SentExt {
    let mut ext = queue_fields(group, topic, queue);
    ext.push("queueOffset", offset);
    ext.push("maxMsgNums", count);
    ext.push("subscription", "*");
    ext.push("subVersion", 0);
    ext.push("expressionType", "TAG");
    ext
}

enum PullOutcome {
    Messages(u64),
    /// The end of the queue was reached.
    End,
    /// The response had no messages, and the pull must be retried.
    Again,
}

/// Records a pull response in `tally`, checks its offsets, and advances the read position.
fn handle_response(
    queue: &mut Queue,
    frame: &Frame,
    tally: &mut Tally,
) -> Result<PullOutcome, String> {
    let code = frame.header.code;
    *tally.codes.entry(code).or_default() += 1;
    let ext = &frame.header.ext;
    let next = ext.i64("nextBeginOffset").map_err(|e| e.to_string())?;
    match (code, next) {
        (response::SUCCESS, Some(next)) => {
            let micros = queue.sent_at.elapsed().as_micros() as u64;
            tally.latency_us.saturating_record(micros.max(1));
            let read = count_records(queue, &frame.body, tally)?;
            queue.next = next.max(queue.next);
            Ok(PullOutcome::Messages(read))
        }
        (response::PULL_NOT_FOUND, _) => Ok(PullOutcome::End),
        // Retention has deleted the oldest messages. Continue at the queue's first offset.
        (response::PULL_OFFSET_MOVED, Some(next)) if next > queue.next => {
            queue.next = next;
            Ok(PullOutcome::Again)
        }
        (response::PULL_OFFSET_MOVED, _) => Ok(PullOutcome::End),
        (response::PULL_RETRY_IMMEDIATELY, next) => {
            queue.next = next.unwrap_or(queue.next);
            Ok(PullOutcome::Again)
        }
        (response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE, _) => Ok(PullOutcome::Again),
        (code, _) => {
            let remark = frame.header.remark.as_ref().map_or("", |r| r.as_str());
            Err(format!(
                "a pull of queue {} failed with code {code}: {remark}",
                queue.id
            ))
        }
    }
}

/// Counts the messages in a response body, and records a gap wherever offsets are not consecutive.
fn count_records(queue: &mut Queue, body: &[u8], tally: &mut Tally) -> Result<u64, String> {
    let (mut rest, mut read) = (body, 0);
    while !rest.is_empty() {
        let record = Record::parse(rest).map_err(|e| format!("queue {}: {e}", queue.id))?;
        if record.queue_offset() != queue.next {
            tally.gap_count += 1;
            if tally.gaps.len() < 8 {
                tally.gaps.push(format!(
                    "queue {}: received offset {}, expected {}",
                    queue.id,
                    record.queue_offset(),
                    queue.next
                ));
            }
        }
        queue.next = record.queue_offset() + 1;
        tally.body_bytes += record.body().len() as u64;
        read += 1;
        rest = &rest[record.len()..];
    }
    tally.messages += read;
    Ok(read)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(address: &str, queues: u32) -> Target {
        Target {
            address: address.into(),
            broker: String::new(),
            queues,
        }
    }

    #[test]
    fn every_queue_is_assigned_to_one_connection_of_its_broker() {
        let assigned = lanes(&[target("a", 3)], 2);
        assert_eq!(assigned, [("a".into(), vec![0, 2]), ("a".into(), vec![1])]);
        let assigned = lanes(&[target("a", 2), target("b", 2)], 1);
        assert_eq!(
            assigned,
            [("a".into(), vec![0, 1]), ("b".into(), vec![0, 1])]
        );
        let assigned = lanes(&[target("a", 1)], 3);
        assert_eq!(assigned, [("a".into(), vec![0])]);
    }
}
