//! One producer connection of the benchmark. It keeps a fixed number of sends in flight.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::iter::StepBy;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorumlog_protocol::codes::response;
use quorumlog_runtime::env::PeerStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::replies::Replies;
use super::target::{Finder, Target};
use super::template::{Keys, OPAQUE_BASE, OPAQUE_RANGE, Shape, Template};
use crate::client::Identity;

/// The delay after a rejected send, which prevents a busy loop.
const PAUSE: Duration = Duration::from_millis(10);
/// The delay before a failed connection is reopened.
const RECONNECT: Duration = Duration::from_millis(100);

/// The workload of a run, and the interval in which it is measured.
pub(super) struct Plan {
    pub finder: Finder,
    pub topic: String,
    pub size: usize,
    pub batch: usize,
    pub in_flight: usize,
    pub born_ms: i64,
    pub timers: bool,
    pub topics_each: Option<u32>,
    pub topics: Option<u32>,
    pub connections: usize,
    /// The number of broker groups. Connection `n` sends to group `n % targets`.
    pub targets: usize,
    pub measure_from: Instant,
    pub measure_until: Instant,
}

impl Plan {
    /// Returns the topic and the queue id of each queue to which connection `number` sends.
    fn destinations(&self, number: usize, queues: u32) -> Vec<(String, u32)> {
        let numbered = |at: u32| format!("{}-{at}", self.topic);
        match (self.topics, self.topics_each) {
            (Some(topics), _) => share(topics * queues, number, self.connections, self.targets)
                .map(|at| (numbered(at / queues), at % queues))
                .collect(),
            (None, Some(each)) => (0..each)
                .map(|at| (numbered(number as u32 * each + at), 0))
                .collect(),
            (None, None) => (0..queues).map(|at| (self.topic.clone(), at)).collect(),
        }
    }
}

/// Divides the `queues` of a broker group among that group's connections, and returns the share of
/// connection `number`. The share is never empty.
fn share(queues: u32, number: usize, connections: usize, targets: usize) -> StepBy<Range<u32>> {
    let of_group = (connections - number % targets).div_ceil(targets);
    ((number / targets) as u32 % queues..queues).step_by(of_group)
}

/// The statistics of one thread's connections. Only responses in the measured interval count.
pub(super) struct Tally {
    /// The number of requests that were acknowledged with `SUCCESS`.
    pub acknowledged: u64,
    /// The latency of the acknowledged requests, in microseconds.
    pub latency_us: Histogram<u64>,
    /// The number of responses with each code.
    pub codes: BTreeMap<i32, u64>,
    /// The first remark that was received with each error code.
    pub remarks: BTreeMap<i32, String>,
    /// The number of connection failures, by error message.
    pub errors: BTreeMap<String, u64>,
    /// The number of requests that were in flight when their connection failed or the run ended.
    pub unanswered: u64,
}

impl Tally {
    pub fn new() -> Tally {
        Tally {
            acknowledged: 0,
            latency_us: Histogram::new_with_bounds(1, 120_000_000, 3)
                .expect("the bounds are valid constants"),
            codes: BTreeMap::new(),
            remarks: BTreeMap::new(),
            errors: BTreeMap::new(),
            unanswered: 0,
        }
    }

    pub fn merge(&mut self, other: &Tally) {
        self.acknowledged += other.acknowledged;
        self.unanswered += other.unanswered;
        // Both histograms have the same bounds, so the addition cannot fail.
        let _ = self.latency_us.add(&other.latency_us);
        for (code, count) in &other.codes {
            *self.codes.entry(*code).or_default() += count;
        }
        for (code, remark) in &other.remarks {
            self.remarks.entry(*code).or_insert_with(|| remark.clone());
        }
        for (error, count) in &other.errors {
            *self.errors.entry(error.clone()).or_default() += count;
        }
    }
}

/// Sends on connection `number` until the run ends. After a failure, finds the broker and
/// reconnects.
pub(super) async fn drive(
    plan: Arc<Plan>,
    first: Target,
    number: usize,
    run: u64,
    tally: Rc<RefCell<Tally>>,
) {
    let mut keys = Keys::new(run, number as u16);
    let mut target = first;
    while Instant::now() < plan.measure_until {
        match one_connection(&plan, &target, number, &mut keys, &tally).await {
            Ok(()) => return,
            Err(error) => {
                *tally
                    .borrow_mut()
                    .errors
                    .entry(format!("{}: {error}", target.address))
                    .or_default() += 1;
            }
        }
        tokio::time::sleep(RECONNECT).await;
        let finder = plan.finder.clone();
        let found = tokio::task::spawn_blocking(move || finder.find()).await;
        if let Ok(Ok(Some(found))) = found
            && !found.is_empty()
        {
            target = found[number % found.len()].clone();
        }
    }
}

async fn one_connection(
    plan: &Plan,
    target: &Target,
    number: usize,
    keys: &mut Keys,
    tally: &Rc<RefCell<Tally>>,
) -> std::io::Result<()> {
    let identity = Identity::get();
    let stream = identity.net().connect(&target.address).await?;
    let templates: Vec<Template> = plan
        .destinations(number, target.queues.max(1))
        .into_iter()
        .map(|(topic, queue)| {
            let shape = Shape {
                topic: &topic,
                queue,
                queues: target.queues,
                size: plan.size,
                batch: plan.batch,
                timers: plan.timers,
            };
            Template::new(&shape, plan.born_ms, identity.credentials.as_ref())
        })
        .collect();
    let mut flight = Flight {
        slots: Slots::new(plan.in_flight),
        tally: Rc::clone(tally),
    };
    exchange(plan, stream, &templates, number, keys, &mut flight).await
}

/// The requests in flight on one connection. On drop, the remaining requests count as unanswered.
struct Flight {
    slots: Slots,
    tally: Rc<RefCell<Tally>>,
}

impl Drop for Flight {
    fn drop(&mut self) {
        self.tally.borrow_mut().unanswered += self.slots.in_flight() as u64;
    }
}

async fn exchange(
    plan: &Plan,
    mut stream: Box<dyn PeerStream>,
    templates: &[Template],
    number: usize,
    keys: &mut Keys,
    flight: &mut Flight,
) -> std::io::Result<()> {
    let Flight { slots, tally } = flight;
    let mut next_queue = number;
    let mut out = Vec::with_capacity(templates[0].len() * plan.in_flight);
    let mut replies = Replies::new();
    loop {
        let now = Instant::now();
        if now < plan.measure_until {
            out.clear();
            while let Some(opaque) = slots.take(now) {
                templates[next_queue % templates.len()].append(opaque, keys, &mut out);
                next_queue = next_queue.wrapping_add(1);
            }
            stream.write_all(&out).await?;
            stream.flush().await?;
        } else if slots.in_flight() == 0 {
            return Ok(());
        }
        if stream
            .read(replies.space())
            .await
            .map(|n| replies.filled(n))?
            == 0
        {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        if count_replies(plan, &mut replies, slots, &mut tally.borrow_mut())? {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Processes all buffered responses, and returns whether any of them was an error response.
fn count_replies(
    plan: &Plan,
    replies: &mut Replies,
    slots: &mut Slots,
    tally: &mut Tally,
) -> std::io::Result<bool> {
    let now = Instant::now();
    let measured = now >= plan.measure_from && now < plan.measure_until;
    let mut refused = false;
    while let Some((opaque, code, remark)) = replies.next()? {
        let Some(started) = slots.release(opaque) else {
            continue;
        };
        refused |= code != response::SUCCESS;
        if !measured {
            continue;
        }
        *tally.codes.entry(code).or_default() += 1;
        if code == response::SUCCESS {
            tally.acknowledged += 1;
            let micros = now.saturating_duration_since(started).as_micros() as u64;
            tally.latency_us.saturating_record(micros.max(1));
        } else {
            let remark = || String::from_utf8_lossy(remark).into_owned();
            tally.remarks.entry(code).or_insert_with(remark);
        }
    }
    Ok(refused)
}

/// The id (`opaque`) and start time of each request in flight on a connection. An id encodes the
/// slot and a round number, so that a response to an earlier request in the same slot is ignored.
struct Slots {
    started: Vec<Option<(i32, Instant)>>,
    free: Vec<usize>,
    round: i32,
}

impl Slots {
    fn new(count: usize) -> Slots {
        Slots {
            started: vec![None; count],
            free: (0..count).rev().collect(),
            round: 0,
        }
    }

    fn in_flight(&self) -> usize {
        self.started.len() - self.free.len()
    }

    fn take(&mut self, now: Instant) -> Option<i32> {
        let slot = self.free.pop()?;
        let count = self.started.len() as i32;
        self.round = (self.round + 1) % (OPAQUE_RANGE / count);
        let opaque = OPAQUE_BASE + self.round * count + slot as i32;
        self.started[slot] = Some((opaque, now));
        Some(opaque)
    }

    fn release(&mut self, opaque: i32) -> Option<Instant> {
        let distance = usize::try_from(opaque.checked_sub(OPAQUE_BASE)?).ok()?;
        let slot = distance % self.started.len();
        let (expected, started) = self.started[slot]?;
        if expected != opaque {
            return None;
        }
        self.started[slot] = None;
        self.free.push(slot);
        Some(started)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connections_of_each_broker_group_share_all_queues() {
        let shares = |queues, connections, targets| {
            let of = |number| Vec::from_iter(share(queues, number, connections, targets));
            Vec::from_iter((0..connections).map(of))
        };
        assert_eq!(shares(5, 2, 1), [vec![0, 2, 4], vec![1, 3]]);
        assert_eq!(shares(3, 3, 2), [vec![0, 2], vec![0, 1, 2], vec![1]]);
        assert_eq!(shares(2, 3, 1), [[0], [1], [0]]);
    }

    #[test]
    fn a_reused_slot_gets_a_new_request_id() {
        let now = Instant::now();
        let mut slots = Slots::new(2);
        let (a, b) = (slots.take(now).unwrap(), slots.take(now).unwrap());
        assert_eq!((slots.take(now), slots.in_flight()), (None, 2));
        assert!(slots.release(a).is_some());
        assert!(slots.release(a).is_none());
        let c = slots.take(now).unwrap();
        assert!(c != a && c != b);
        assert!(slots.release(a).is_none());
        assert!(slots.release(5).is_none());
        assert_eq!(slots.in_flight(), 2);
    }
}
