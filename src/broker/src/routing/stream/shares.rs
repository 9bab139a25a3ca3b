//! The share of each connection in the window of the write stream and in the way to the leader.
//!
//! A numbered write delays all later writes, so a write gets its number only when it can proceed.
//! Until then it waits in the *lane* of its connection. The lanes take turns.
//!
//! The bytes in flight follow the measured rate, as in TCP Vegas. Small senders have an additional
//! share, so that they pass beside a greedy one. It is bounded, because together they are a flood
//! too.
//!
//! A write that expires in flight shows an *overload*, like a retransmission timeout of TCP:
//!
//! 1. The bytes in flight fall to a minimum. The expired bytes still occupy the links, so the next
//!    write is slow until they have left.
//! 2. The bytes in flight at most double with each result, and a write without room is refused
//!    earlier.
//! 3. The overload ends when no write has failed for 15 s.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use quorumlog_api::REPLY_WITHIN;
use quorumlog_raft::CALLS_PER_LINK;
use quorumlog_raft::thresholds::{SUPPORTED_RATE, WAIT_MAX};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

/// The writes and the bytes that the sender handles in one round, before other tasks can run.
pub(super) const ROUND_WRITES: usize = 256;
const ROUND_BYTES: usize = 256 << 10;
/// The part of the window that sends cannot use, so that offsets, locks and admin requests pass.
const RESERVED_FRACTION: usize = 16;
/// A connection may hold this many times the slots that are still free, as in `limits::quota`.
const SLOTS_PER_FREE: usize = 4;
/// The maximum total size in bytes of the window's large outcomes. A connection may hold half.
pub(super) const OUTCOME_BYTES_MAX: usize = 4 << 20;
/// A connection with at most this many bytes in flight has an additional share.
const LIGHT_BYTES: usize = 16 << 10;
/// Commands cost more time per byte than sends. A connection with this many bytes of commands in
/// flight adds another only when it has waited for [`COMMAND_WAIT`].
const COMMAND_BYTES: usize = 16 << 10;
const COMMAND_WAIT: Duration = Duration::from_millis(500);
/// A connection's commands keep their turn, and do not wait, until they exceed this many bytes
/// without a pause. A consumer that leaves a queue sends such a burst before its successor commits.
const BURST_BYTES: usize = 1 << 20;
/// The usual bounds of the bytes in flight, and their value while the link's rate is unknown.
const IN_FLIGHT_MIN: usize = 1 << 20;
const IN_FLIGHT_MAX: usize = 8 << 20;
const IN_FLIGHT_INITIAL: usize = 2 << 20;
/// The time in which the leader should be able to receive and commit the bytes in flight.
const QUEUE_TIME: Duration = Duration::from_millis(300);
/// A path that needs longer than this for [`IN_FLIGHT_MIN`] gets fewer bytes, down to the second
/// limit. Its writes would otherwise expire in the log, and so would all writes behind them.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(600);
const NARROW_IN_FLIGHT_MIN: usize = 128 << 10;
/// A write without room is refused some time before its deadline, so that it cannot expire in
/// flight. During an overload, the time rises to a multiple of the latency, because a broken pass
/// sends its writes again.
pub(super) const TRANSIT_TIME: Duration = Duration::from_millis(800);
const TRANSIT_TIME_MAX: Duration = Duration::from_millis(2200);
const TRANSIT_FACTOR: f64 = 2.0;
/// Replaces [`QUEUE_TIME_MAX`] while disks are slow. Their latency would pass for a queue, and fewer
/// bytes would only make each fsync carry less.
const SLOW_DISK_QUEUE_TIME: Duration = Duration::from_millis(2000);
/// An overload ends when no write has expired or lacked room for this long.
const OVERLOAD_TIME: Duration = Duration::from_secs(15);
// A replica could otherwise set the pace without ever being late.
const _: () = assert!(WAIT_MAX.as_millis() < QUEUE_TIME.as_millis());
/// The number of open calls from which a connection waits that already has writes in flight. Sends
/// can wait for replicas, so they count separately from commands, as their bytes do.
const SHARED_CALLS_MAX: usize = CALLS_PER_LINK / 4;
/// The number of open calls with sends from which all sends wait.
const SEND_CALLS_MAX: usize = CALLS_PER_LINK * 3 / 8;
/// The number of open calls from which sends linger while none of them ends. They then share calls.
const LINGER_FROM_CALLS: usize = 64;
const LINGER: Duration = Duration::from_millis(20);

/// The resources that one write needs, or that several writes hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// Slots of the window. A write holds its slot until all earlier writes have ended too.
    pub slots: usize,
    /// Upper bound on the size of the large outcomes in those slots.
    pub outcome_bytes: usize,
    /// Size of the numbered requests that have no response yet.
    pub bytes: usize,
    /// The part of `bytes` that belongs to other writes than sends.
    pub command_bytes: usize,
    /// The part of `bytes` whose connections had little else in flight.
    pub light_bytes: usize,
    /// Of a connection, the bytes of its commands since it last had none in flight and no write
    /// waiting.
    pub burst_bytes: usize,
}

impl Usage {
    /// Returns the bytes of the sends, or else of the commands.
    pub fn bytes_of(&self, sends: bool) -> usize {
        if sends {
            self.bytes - self.command_bytes
        } else {
            self.command_bytes
        }
    }

    fn update(&mut self, other: Usage, operation: fn(usize, usize) -> usize) {
        self.slots = operation(self.slots, other.slots);
        self.outcome_bytes = operation(self.outcome_bytes, other.outcome_bytes);
        self.bytes = operation(self.bytes, other.bytes);
        self.command_bytes = operation(self.command_bytes, other.command_bytes);
        self.light_bytes = operation(self.light_bytes, other.light_bytes);
    }
}

/// A write that asks for its number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub is_send: bool,
    /// Whether the write acknowledges one popped message. It costs no more than a send, and a
    /// consumer sends such writes without a pause, so it is exempt from [`COMMAND_WAIT`].
    pub is_ack: bool,
    pub arrived: Instant,
    pub needs: Usage,
    /// The holdings of the write's connection, and of all connections.
    pub own: Usage,
    pub total: Usage,
}

impl Demand {
    pub fn is_light(&self) -> bool {
        self.own.bytes_of(self.is_send) + self.needs.bytes <= LIGHT_BYTES
    }

    /// Returns the bytes whose rate the time of this write will show, or 0.
    pub fn bytes_ahead(&self) -> usize {
        let total = self.total.bytes_of(self.is_send);
        // A small write can arrive when a large one has almost passed.
        match self.is_light() && total > 2 * self.total.light_bytes {
            true => 0,
            false => total + self.needs.bytes,
        }
    }

    /// Returns whether the connection's share of a window with `slots_max` slots has room.
    pub fn fits_window(&self, slots_max: usize) -> bool {
        let Demand {
            needs, own, total, ..
        } = self;
        let free = slots_max.saturating_sub(total.slots);
        let reserved = if self.is_send {
            slots_max / RESERVED_FRACTION
        } else {
            0
        };
        free > reserved
            && own.slots < SLOTS_PER_FREE * free
            && (needs.outcome_bytes == 0
                || own.outcome_bytes + needs.outcome_bytes + total.outcome_bytes
                    <= OUTCOME_BYTES_MAX)
    }
}

/// The capacity of the way into the log: the link to the leader, and the replication.
#[derive(Default)]
pub(super) struct Path {
    /// Whether this node is the leader.
    pub is_local: bool,
    /// The numbers of open calls that carry commands, and that carry sends.
    pub calls: [usize; 2],
    /// The term of the current leader, and the time of the first pass in that term.
    leader: Option<(u64, Instant)>,
    sample: Option<Sample>,
    pub delays: Delays,
    /// The last time at which a write expired in flight, until the end of that overload.
    expired: Option<Instant>,
    /// The last time at which a write expired, or was refused for lack of room.
    shed: Option<Instant>,
    /// The term and the last such time at which the rate was below that of a supported link.
    shed_narrow: Option<(u64, Instant)>,
    /// The time at which a send got its number, unless a send has ended since.
    pub last_send: Option<Instant>,
}

/// The parts of a write's latency that fewer bytes in flight cannot shorten.
#[derive(Clone, Copy, Default)]
pub(crate) struct Delays {
    /// Whether the leader reports that its commits wait for slow disks.
    pub has_slow_disks: bool,
    /// The round trip to a majority. A forwarded write needs two of them.
    pub round_trip: Duration,
}

/// One measurement of the path.
#[derive(Clone, Copy)]
struct Sample {
    /// The number of bytes that were delivered, and their time.
    bytes: usize,
    latency: Duration,
    /// The end of the validity.
    until: Instant,
}

impl Sample {
    fn bytes_within(self, time: Duration) -> usize {
        (self.bytes as f64 * time.div_duration_f64(self.latency)) as usize
    }
}

impl Path {
    /// Records that a pass begins at the leader of `term`.
    pub fn follow(&mut self, term: u64, now: Instant) {
        self.leader.take_if(|(known, _)| *known != term);
        self.leader.get_or_insert((term, now));
    }

    /// Records that `bytes` bytes were in flight at `sent`, and that the last of them has its
    /// result `now`.
    pub fn measure(&mut self, bytes: usize, sent: Instant, now: Instant) {
        // The time of a few bytes shows only the latency. Bytes from before an expiry include those
        // that were not delivered.
        if bytes >= self.budget(now).min(IN_FLIGHT_MIN) / 2 && Some(sent) >= self.expired {
            self.sample = Some(Sample {
                latency: now - sent,
                bytes,
                until: now + REPLY_WITHIN,
            });
        }
    }

    /// Records that a write, which got its number at `sent`, has missed its deadline.
    pub fn record_expiry(&mut self, sent: Instant, now: Instant) {
        // An election or a client's short deadline is no measure of the capacity.
        let has_same_leader = self.leader.is_some_and(|(_, since)| since <= sent);
        if !has_same_leader
            || now - sent < TRANSIT_TIME / 2
            || sabotage::on(Sabotage::ExpiryIgnored)
        {
            return;
        }
        (self.expired, self.shed) = (Some(now), Some(now));
        self.shed_narrow = self.leader.map(|(term, _)| (term, now));
        self.sample = Some(Sample {
            latency: now - sent,
            bytes: 0,
            until: now + REPLY_WITHIN,
        });
    }

    /// Records that a write is refused for lack of room.
    pub fn record_refusal(&mut self, now: Instant) {
        self.expired = self.expired.filter(|_| self.is_overloaded(now));
        self.shed = Some(now);
        let rate = |sample: Sample| sample.bytes_within(Duration::from_secs(1)) as u64;
        let sample = self.valid_sample(now);
        if sample.is_some_and(|sample| rate(sample) < SUPPORTED_RATE) {
            self.shed_narrow = self.leader.map(|(term, _)| (term, now));
        }
    }

    fn is_overloaded(&self, now: Instant) -> bool {
        self.expired.is_some() && self.shed.is_some_and(|at| now < at + OVERLOAD_TIME)
    }

    fn valid_sample(&self, now: Instant) -> Option<Sample> {
        self.sample.filter(|sample| now < sample.until)
    }

    /// Returns whether writes to the leader of `term` have recently failed, at a rate below that of
    /// a supported link. A lossy link fails in bursts, so a few good seconds show no repair.
    pub fn sheds(&self, term: u64, now: Instant) -> bool {
        let is_recent = |(then, at)| then == term && now < at + OVERLOAD_TIME;
        self.shed_narrow.is_some_and(is_recent)
    }

    /// Returns the time before its deadline at which a write without room is refused.
    pub fn transit_time(&self, now: Instant) -> Duration {
        // Outside an overload, one long pause would refuse the whole backlog behind it. So would an
        // expiry, whose time shows only the deadline.
        let shows_queue = |sample: &Sample| sample.bytes > 0 && self.is_overloaded(now);
        let sample = self.valid_sample(now).filter(shows_queue);
        // The bytes in flight grow until they need `QUEUE_TIME_MAX`, however fast the sample was.
        let latency = sample.map(|sample| sample.latency.max(QUEUE_TIME_MAX));
        let time = latency.unwrap_or_default().mul_f64(TRANSIT_FACTOR);
        time.clamp(TRANSIT_TIME, TRANSIT_TIME_MAX)
    }

    /// Returns the bytes in flight from which further writes wait.
    fn budget(&self, now: Instant) -> usize {
        if self.is_local && sabotage::on(Sabotage::LocalRateUnknown) {
            return IN_FLIGHT_MAX;
        }
        let Some(sample) = self.sample else {
            return IN_FLIGHT_INITIAL;
        };
        let usual = sample.bytes_within(QUEUE_TIME);
        let time = match self.delays.has_slow_disks {
            true => SLOW_DISK_QUEUE_TIME,
            false => SLOW_DISK_QUEUE_TIME.min(QUEUE_TIME_MAX + 2 * self.delays.round_trip),
        };
        let (least, most) = match self.is_overloaded(now) {
            _ if sabotage::on(Sabotage::NarrowPathOverfilled) => (IN_FLIGHT_MIN, IN_FLIGHT_MAX),
            false => (NARROW_IN_FLIGHT_MIN, IN_FLIGHT_MAX),
            true => (
                LIGHT_BYTES,
                (2 * sample.bytes).clamp(LIGHT_BYTES, IN_FLIGHT_MAX),
            ),
        };
        let floor = sample.bytes_within(time).clamp(least, IN_FLIGHT_MIN);
        let budget = usual.max(floor).min(most);
        // Without samples, the budget doubles every second. A jump would repeat the overload.
        match now.checked_duration_since(sample.until) {
            Some(stale) => IN_FLIGHT_INITIAL.min(budget << (stale.as_secs() + 1).min(7)),
            None => budget,
        }
    }

    pub fn has_room_for(&self, demand: &Demand, now: Instant) -> bool {
        let budget = self.budget(now);
        let calls = self.calls[usize::from(demand.is_send)];
        let own = demand.own;
        let total = demand.total.bytes_of(demand.is_send);
        let passes = demand.total.light_bytes < budget / 4 + LIGHT_BYTES;
        let has_bytes = total < budget || (demand.is_light() && passes);
        let has_call = calls < SHARED_CALLS_MAX || own.bytes_of(demand.is_send) == 0;
        let waits = if demand.is_send {
            let lingers = self
                .last_send
                .is_some_and(|last| last < now && now < last + LINGER);
            calls >= SEND_CALLS_MAX || (calls >= LINGER_FROM_CALLS && lingers)
        } else {
            !demand.is_ack
                && own.burst_bytes >= BURST_BYTES
                && own.command_bytes >= COMMAND_BYTES
                && now < demand.arrived + COMMAND_WAIT
        };
        (has_bytes && has_call && !waits) || sabotage::on(Sabotage::LinkUnbounded)
    }

    /// Returns whether a large write would need more than the time that is `left` to reach the log.
    pub fn is_too_slow_for(&self, demand: &Demand, left: Duration, now: Instant) -> bool {
        // The time of a smaller transfer may have been a pause.
        self.valid_sample(now).is_some_and(|sample| {
            (IN_FLIGHT_MIN / 2..sample.bytes / 4 * 5).contains(&demand.needs.bytes)
                && sample.bytes_within(left) < demand.total.bytes + demand.needs.bytes
                && !sabotage::on(Sabotage::LinkUnbounded)
        })
    }
}

struct WriteLane<W> {
    waiting: VecDeque<W>,
    holds: Usage,
}

/// The decision about the first write of a lane.
pub(super) enum LaneDecision<W> {
    /// The write has left the lane, and holds these resources.
    Left(Usage),
    Waits(W),
}

/// The writes that have no number yet, and the holdings of the numbered writes, by client address.
pub(super) struct WriteLanes<W> {
    by_client: HashMap<SocketAddr, WriteLane<W>, FixedState>,
    /// The lanes with waiting writes, least recently served first.
    turns: VecDeque<SocketAddr>,
    total: Usage,
}

impl<W> Default for WriteLanes<W> {
    fn default() -> Self {
        WriteLanes {
            by_client: HashMap::default(),
            turns: VecDeque::new(),
            total: Usage::default(),
        }
    }
}

impl<W> WriteLanes<W> {
    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Returns the number of slots that all lanes hold.
    pub fn slots(&self) -> usize {
        self.total.slots
    }

    /// Adds a write to the lane of `client`. `push` selects the end.
    pub fn add(&mut self, client: SocketAddr, write: W, push: fn(&mut VecDeque<W>, W)) {
        let lane = self.by_client.entry(client).or_insert_with(|| WriteLane {
            waiting: VecDeque::new(),
            holds: Usage::default(),
        });
        if lane.waiting.is_empty() {
            self.turns.push_back(client);
        }
        push(&mut lane.waiting, write);
    }

    /// Passes the first write of each lane in turn to `decide`, with the holdings of that lane and
    /// of all lanes, until every lane is empty or waits. Stops early and returns true when the
    /// writes have taken the slots or the bytes of one round.
    pub fn serve(&mut self, mut decide: impl FnMut(W, Usage, Usage) -> LaneDecision<W>) -> bool {
        let before = self.total;
        let mut blocked = Vec::new();
        while self.total.slots - before.slots < ROUND_WRITES
            && self.total.bytes - before.bytes < ROUND_BYTES
            && let Some(client) = self.turns.pop_front()
        {
            let lane = self.by_client.get_mut(&client).expect("a turn has a lane");
            let write = lane.waiting.pop_front().expect("a turn has a write");
            match decide(write, lane.holds, self.total) {
                LaneDecision::Waits(write) => {
                    lane.waiting.push_front(write);
                    blocked.push(client);
                }
                LaneDecision::Left(takes) => {
                    lane.holds.update(takes, |held, more| held + more);
                    self.total.update(takes, |held, more| held + more);
                    lane.holds.burst_bytes += takes.command_bytes;
                    let is_burst = takes.command_bytes > 0 && lane.holds.burst_bytes < BURST_BYTES;
                    if !lane.waiting.is_empty() && is_burst {
                        self.turns.push_front(client);
                    } else if !lane.waiting.is_empty() {
                        self.turns.push_back(client);
                    } else if lane.holds.slots == 0 {
                        self.by_client.remove(&client);
                    }
                }
            }
        }
        let has_more = !self.turns.is_empty();
        blocked
            .into_iter()
            .rev()
            .for_each(|client| self.turns.push_front(client));
        has_more
    }

    /// Passes all waiting writes to `keep`, which returns those that continue to wait.
    pub fn retain(&mut self, mut keep: impl FnMut(W) -> Option<W>) {
        self.turns.retain(|client| {
            let lane = self.by_client.get_mut(client).expect("a turn has a lane");
            lane.waiting = lane.waiting.drain(..).filter_map(&mut keep).collect();
            !lane.waiting.is_empty()
        });
        self.by_client
            .retain(|_, lane| lane.holds.slots > 0 || !lane.waiting.is_empty());
        if cfg!(debug_assertions) {
            let mut sum = Usage::default();
            for lane in self.by_client.values() {
                sum.update(lane.holds, |held, more| held + more);
            }
            assert_eq!(sum, self.total, "the lanes add up to the total");
        }
    }

    /// Returns resources of `client`. The slot of a write must be returned last.
    pub fn release(&mut self, client: SocketAddr, usage: Usage) {
        let lane = self.by_client.get_mut(&client).expect("a slot has a lane");
        let subtract = |held: usize, less| held.checked_sub(less).expect("the amount is held");
        lane.holds.update(usage, subtract);
        self.total.update(usage, subtract);
        if lane.holds.command_bytes == 0 && lane.waiting.is_empty() {
            lane.holds.burst_bytes = 0;
        }
        if lane.holds.slots == 0 && lane.waiting.is_empty() {
            assert_eq!(lane.holds, Usage::default(), "only a slot holds resources");
            self.by_client.remove(&client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrow_path_sheds_between_its_bursts_of_failures() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (ms_per_mib, is_narrow) in [(2000, true), (10, false)] {
            let mut path = Path::default();
            path.follow(1, start);
            path.measure(1 << 20, start, at(ms_per_mib));
            assert!(!path.sheds(1, at(2000)));
            path.record_refusal(at(2000));
            path.measure(1 << 20, at(2090), at(2100));
            let found = [2100, 8000, 17_000].map(|ms| path.sheds(1, at(ms)));
            assert_eq!(found, [is_narrow, is_narrow, false], "{ms_per_mib} ms");
            assert!(!path.sheds(2, at(2100)), "the next leader has another link");
        }
    }
}
