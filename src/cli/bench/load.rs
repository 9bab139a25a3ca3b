//! One producer connection of the benchmark. It keeps a fixed number of sends in flight.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorumlog_raft::env::PeerStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::target::{Finder, Target};
use super::template::{Keys, OPAQUE_BASE, OPAQUE_RANGE, Shape, Template};
use crate::cli::client::Identity;
use quorumlog::protocol::codes::response;

/// The maximum accepted size of a response, in bytes. A send response has no body.
const REPLY_BYTES_MAX: usize = 1024 * 1024;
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
    pub measure_from: Instant,
    pub measure_until: Instant,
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
    let templates: Vec<Template> = (0..plan.topics_each.unwrap_or(target.queues.max(1)))
        .map(|at| {
            let (topic, queue) = match plan.topics_each {
                Some(each) => (format!("{}-{}", plan.topic, number as u32 * each + at), 0),
                None => (plan.topic.clone(), at),
            };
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

/// A receive buffer that splits the stream into responses without fully decoding them.
struct Replies {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Replies {
    fn new() -> Replies {
        Replies {
            buffer: vec![0; 64 * 1024],
            start: 0,
            end: 0,
        }
    }

    /// Compacts or grows the buffer, and returns its free part, which is never empty.
    fn space(&mut self) -> &mut [u8] {
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        if self.end == self.buffer.len() {
            self.buffer.resize(self.buffer.len() * 2, 0);
        }
        &mut self.buffer[self.end..]
    }

    fn filled(&mut self, count: usize) -> usize {
        self.end += count;
        count
    }

    /// Returns the `opaque`, code and raw remark of the next complete response, or `None` if more
    /// bytes are needed. Fails if the bytes are not a valid response.
    fn next(&mut self) -> std::io::Result<Option<(i32, i32, &[u8])>> {
        let invalid =
            |what: &str| std::io::Error::new(std::io::ErrorKind::InvalidData, what.to_string());
        let bytes = &self.buffer[self.start..self.end];
        let Some((length, rest)) = bytes.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if !(4..=REPLY_BYTES_MAX).contains(&length) {
            return Err(invalid("the reply's length is out of bounds"));
        }
        let Some(frame) = rest.get(..length) else {
            return Ok(None);
        };
        self.start += 4 + length;
        match opaque_and_code(frame) {
            Some((opaque, response::SUCCESS)) => Ok(Some((opaque, response::SUCCESS, b""))),
            Some((opaque, code)) => Ok(Some((opaque, code, remark(frame)))),
            None => Err(invalid("the reply has no opaque or code")),
        }
    }
}

/// Extracts `opaque` and the code from a JSON or binary header. `frame` excludes the length field.
fn opaque_and_code(frame: &[u8]) -> Option<(i32, i32)> {
    let (word, rest) = frame.split_first_chunk::<4>()?;
    let header_len = usize::from(word[1]) << 16 | usize::from(word[2]) << 8 | usize::from(word[3]);
    let header = rest.get(..header_len)?;
    if word[0] == 1 {
        let code = i16::from_be_bytes(header.get(..2)?.try_into().ok()?);
        let opaque = i32::from_be_bytes(header.get(5..9)?.try_into().ok()?);
        return Some((opaque, i32::from(code)));
    }
    Some((
        number_after(header, b"\"opaque\":")?,
        number_after(header, b"\"code\":")?,
    ))
}

/// Returns up to 200 bytes of a JSON header's remark, without unescaping. Empty if there is none.
fn remark(frame: &[u8]) -> &[u8] {
    let name = b"\"remark\":\"";
    let Some(at) = memchr::memmem::find(frame, name) else {
        return b"";
    };
    let rest = &frame[at + name.len()..];
    let end = memchr::memchr(b'"', rest).unwrap_or(rest.len());
    &rest[..end.min(200)]
}

fn number_after(header: &[u8], name: &[u8]) -> Option<i32> {
    let at = memchr::memmem::find(header, name)? + name.len();
    let rest = &header[at..];
    let end = rest
        .iter()
        .position(|b| !b.is_ascii_digit() && *b != b'-')
        .unwrap_or(rest.len());
    std::str::from_utf8(&rest[..end]).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use quorumlog::protocol::frame::Reply;

    fn feed(replies: &mut Replies, bytes: &[u8]) {
        for part in bytes.chunks(50_000) {
            let space = replies.space();
            let count = part.len().min(space.len());
            space[..count].copy_from_slice(&part[..count]);
            replies.filled(count);
        }
    }

    #[test]
    fn responses_are_scanned_one_at_a_time() {
        let mut bytes = BytesMut::new();
        Reply::new(0)
            .answering(1_000_000_007)
            .with("msgId", "7F")
            .encode(&mut bytes);
        Reply::new(14)
            .answering(1_000_000_008)
            .with_remark("disk full")
            .with("note", "say \"opaque\":5, \"code\":6")
            .encode(&mut bytes);
        let mut replies = Replies::new();
        let (first, last) = bytes.split_at(bytes.len() - 1);
        feed(&mut replies, first);
        assert_eq!(replies.next().unwrap(), Some((1_000_000_007, 0, &b""[..])));
        assert_eq!(replies.next().unwrap(), None);
        feed(&mut replies, last);
        assert_eq!(
            replies.next().unwrap(),
            Some((1_000_000_008, 14, &b"disk full"[..]))
        );
        assert_eq!(replies.next().unwrap(), None);
    }

    #[test]
    fn a_binary_header_is_scanned_too() {
        let mut frame = vec![1, 0, 0, 21, 0, 2, 0, 1, 223];
        frame.extend_from_slice(&77i32.to_be_bytes());
        frame.extend_from_slice(&[0; 12]);
        assert_eq!(opaque_and_code(&frame), Some((77, 2)));
        assert_eq!(opaque_and_code(&frame[..10]), None);
    }

    #[test]
    fn an_invalid_response_is_an_error() {
        for bytes in [
            &b"HTTP/1.1 400"[..],
            &[0, 0, 0, 0],
            &[0, 0, 0, 5, 0, 0, 0, 1, b'{'],
        ] {
            let mut replies = Replies::new();
            feed(&mut replies, bytes);
            assert!(replies.next().is_err(), "{bytes:?}");
        }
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
