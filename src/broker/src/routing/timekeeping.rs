//! Background task that initializes and corrects the clocks of the `clock` module.
//!
//! A follower copies the leader's log time once a second. The leader has three duties:
//!
//! 1. If it has no estimate of log time, it adopts the estimate of another voter. If no voter has
//!    one, it resumes log time from the last entry, and sets group wall time from the system
//!    clocks. The group serves no write before that.
//! 2. It steps group wall time, in either direction, after that time has differed from the median
//!    system clock by more than 1 s for 10 s. With an even number of clocks, any time between the
//!    two middle clocks counts as the median. A minority of wrong clocks thus changes nothing.
//! 3. It writes an entry if the log has been idle, which bounds the log time that a restart of the
//!    whole group loses.

use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use quorumlog_api::REPLY_WITHIN;
use quorumlog_raft::thresholds::MISSING_AFTER;
use quorumlog_raft::{NodeId, Role, is_remote};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::Command;
use tokio::time::Instant;

use super::clock::{PeerTime, SKEW_WARNING_MS};
use super::{PEER_QUERY_TIMEOUT, Routing, wait_for_change};

/// The interval at which the clocks are compared.
const INTERVAL: Duration = Duration::from_secs(1);
/// The shorter interval that applies until this node knows log time.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The tolerated difference in ms between group wall time and the median system clock.
const TOLERANCE_MS: u64 = 1_000;
/// The time for which the difference must exceed [`TOLERANCE_MS`] before a step.
const STEP_AFTER: Duration = Duration::from_secs(10);
/// The longest log time in ms between two entries.
const IDLE_MAX_MS: i64 = 300_000;
/// The longest log time in ms between two entries while a message is pending or in flight.
const IDLE_WITH_PENDING_MAX_MS: i64 = 10_000;

/// Maintains the clocks. Never returns.
pub(crate) async fn run(routing: Routing) {
    let mut view = routing.group.view();
    let mut stepper = Stepper::default();
    let mut was_skewed = false;
    loop {
        let (leader, leads) = {
            let view = view.borrow_and_update();
            (view.leader, view.role == Role::Leader && view.ready)
        };
        if !leads {
            stepper = Stepper::default();
            if let Some(leader) = leader.filter(|leader| *leader != routing.node()) {
                follow(&routing, leader).await;
            }
        } else if routing.clock.skew_ms().is_none() {
            initialize(&routing).await;
        } else {
            correct_wall_time(&routing, &mut stepper).await;
            record_idle_time(&routing).await;
        }
        was_skewed = warn_of_skew(&routing, was_skewed);
        let is_known = routing.clock.is_known();
        wait_for_change(&mut view, if is_known { INTERVAL } else { RETRY_DELAY }).await;
    }
}

async fn follow(routing: &Routing, leader: NodeId) {
    let asked_ms = routing.group.env().clock.boot_ms();
    let response = routing.forwarding.ask_time(leader, PEER_QUERY_TIMEOUT);
    if let Some(log_time) = response.await.and_then(|time| time.log_time) {
        routing.clock.adopt(log_time, asked_ms);
    }
}

/// Makes one attempt to establish both clocks on a leader that has just started.
async fn initialize(routing: &Routing) {
    let asked_ms = routing.group.env().clock.boot_ms();
    let (mut survey, mut responses) = Survey::start(routing);
    while let Some(response) = responses.next().await {
        // A master always resumes, because it may have lost lock renewals with the end of its log.
        if let Some(log_time) = response.and_then(|time| time.log_time)
            && survey.voters > 1
            && routing.clock.adopt(log_time, asked_ms)
        {
            return;
        }
        survey.add(routing, response);
    }
    let Some(median) = Median::of(survey.offsets, survey.voters) else {
        return;
    };
    let wall_offset_ms = median.after_restart(routing.store.clock().wall_offset_ms);
    routing.clock.prepare_generation();
    if propose(routing, &Command::ResumeClock { wall_offset_ms }).await {
        routing.clock.set_known();
    }
}

/// Compares group wall time with the system clocks, and steps it if a step is due.
async fn correct_wall_time(routing: &Routing, stepper: &mut Stepper) {
    let (mut survey, mut responses) = Survey::start(routing);
    while let Some(response) = responses.next().await {
        survey.add(routing, response);
    }
    let current_ms = routing.store.clock().wall_offset_ms;
    if let Some(median) = Median::of(survey.offsets, survey.voters)
        && let Some(wall_offset_ms) = stepper.observe(current_ms, median, Instant::now())
        && propose(routing, &Command::StepClock { wall_offset_ms }).await
    {
        *stepper = Stepper::default();
        tracing::warn!(
            step_ms = wall_offset_ms.saturating_sub(current_ms),
            "stepped group wall time to the system clocks; store times and timers follow the step"
        );
    }
}

async fn record_idle_time(routing: &Routing) {
    let has_deadlines = routing.store.pending_bytes() > 0 || routing.store.has_in_flight();
    let idle_max_ms = if has_deadlines {
        IDLE_WITH_PENDING_MAX_MS
    } else {
        IDLE_MAX_MS
    };
    if routing.clock.log_time_ms() - routing.store.clock().log_time_ms >= idle_max_ms {
        propose(routing, &Command::Noop).await;
    }
}

/// Proposes a command on this node, and returns whether it was applied. The command is not
/// forwarded, because another leader has its own estimate.
async fn propose(routing: &Routing, command: &Command) -> bool {
    let deadline = Instant::now() + REPLY_WITHIN;
    routing.proposer.command(deadline, command).await.is_ok()
}

/// Logs a warning if this machine's clock has become skewed. Returns whether it is skewed.
fn warn_of_skew(routing: &Routing, was_skewed: bool) -> bool {
    let skew_ms = routing.clock.skew_ms().unwrap_or(0);
    let is_skewed = skew_ms.unsigned_abs() > SKEW_WARNING_MS;
    if is_skewed && !was_skewed {
        tracing::warn!(
            skew_ms,
            "this machine's system clock differs from group wall time; synchronize the system \
             clocks of all nodes (docs/reference/durability.md#clocks)"
        );
    }
    is_skewed
}

/// One round of readings of the system clocks. All voters take part, and so do the slaves of a
/// master.
struct Survey {
    voters: usize,
    /// Log time in ms at the start of the round.
    asked_ms: i64,
    /// System time minus log time in ms, for each node that has responded. This node is first.
    offsets: Vec<i64>,
}

impl Survey {
    /// Reads this node's clock. The returned stream queries the peers in parallel.
    fn start(routing: &Routing) -> (Survey, impl Stream<Item = Option<PeerTime>> + Unpin) {
        let voters = routing.group.view().borrow().voters.clone();
        let system_ms = routing.group.env().clock.wall_ms();
        let asked_ms = routing.clock.log_time_ms();
        // Skip unreachable peers, or a promotion would wait for the old master.
        let unreachable = routing.group.unreachable_peers(MISSING_AFTER);
        let peers = routing.group.others().into_iter();
        let responses: FuturesUnordered<_> = peers
            .filter(|node| !unreachable.contains(node) && !is_remote(*node))
            .filter(|node| voters.len() <= 1 || voters.contains(node))
            .map(|node| routing.forwarding.ask_time(node, PEER_QUERY_TIMEOUT))
            .collect();
        let survey = Survey {
            voters: voters.len(),
            asked_ms,
            offsets: vec![system_ms - asked_ms],
        };
        (survey, responses)
    }

    /// Adds a response that has just arrived. The peer read its clock at some time during the
    /// request. Of those times, the one closest to this node's clock counts, so that latency does
    /// not appear as skew.
    fn add(&mut self, routing: &Routing, response: Option<PeerTime>) {
        if let Some(PeerTime { system_ms, .. }) = response {
            let lowest = system_ms.saturating_sub(routing.clock.log_time_ms());
            let highest = system_ms.saturating_sub(self.asked_ms);
            self.offsets.push(self.offsets[0].min(highest).max(lowest));
        }
    }
}

/// The two middle system clocks, as offsets from log time in ms. They are equal for an odd number
/// of clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Median {
    low_ms: i64,
    high_ms: i64,
}

impl Median {
    /// Returns `None` if there are fewer `offsets` than a majority of `voters`.
    fn of(mut offsets: Vec<i64>, voters: usize) -> Option<Median> {
        offsets.sort_unstable();
        if sabotage::on(Sabotage::LatestClockWins)
            && let Some(&latest_ms) = offsets.last()
        {
            // Fault injection: one wrong clock makes timers due early.
            offsets.fill(latest_ms);
        }
        (offsets.len() > voters / 2).then(|| Median {
            low_ms: offsets[(offsets.len() - 1) / 2],
            high_ms: offsets[offsets.len() / 2],
        })
    }

    fn nearest(self, offset_ms: i64) -> i64 {
        offset_ms.clamp(self.low_ms, self.high_ms)
    }

    /// Returns the offset with which log time resumes. `last_ms` is the offset at the last entry,
    /// which lacks the downtime.
    ///
    /// A clock that is well before that entry cannot tell the length of the downtime. The other
    /// clock then decides, but only if it is the nearer one: the entry itself may have had a wrong
    /// time, and a far clock would make timers early.
    fn after_restart(self, last_ms: i64) -> i64 {
        let behind_ms = last_ms.saturating_sub(self.low_ms);
        if behind_ms > SKEW_WARNING_MS as i64 && self.high_ms.saturating_sub(last_ms) <= behind_ms {
            self.high_ms
        } else {
            self.nearest(last_ms)
        }
    }
}

/// Decides when group wall time is stepped.
#[derive(Default)]
struct Stepper {
    /// The start of the current run of observations outside the tolerance.
    skewed_since: Option<Instant>,
}

impl Stepper {
    /// Records one observation, and returns the new offset if a step is due.
    fn observe(&mut self, offset_ms: i64, median: Median, now: Instant) -> Option<i64> {
        let target_ms = median.nearest(offset_ms);
        if target_ms.abs_diff(offset_ms) <= TOLERANCE_MS {
            self.skewed_since = None;
            return None;
        }
        (now - *self.skewed_since.get_or_insert(now) >= STEP_AFTER).then_some(target_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn wall_time_steps_only_if_most_clocks_disagree_with_it() {
        // Columns: voters, offsets of the system clocks, expected step. The current offset is 0.
        let table: [(usize, &[i64], Option<i64>); 13] = [
            (1, &[1_000], None),
            (1, &[1_001], Some(1_001)),
            (1, &[-HOUR], Some(-HOUR)),
            // A master and its slave.
            (1, &[HOUR, 0], None),
            (1, &[-HOUR, HOUR], None),
            (1, &[2 * HOUR, HOUR], Some(HOUR)),
            (1, &[-2 * HOUR, -HOUR], Some(-HOUR)),
            (3, &[HOUR], None),
            (3, &[-HOUR, 0], None),
            (3, &[HOUR, 0, 5], None),
            (3, &[HOUR, 0, HOUR + 5], Some(HOUR)),
            (3, &[i64::MIN, i64::MAX, 0], None),
            (5, &[HOUR, HOUR, 0, 0, 0], None),
        ];
        for (voters, offsets, expected) in table {
            let mut stepper = Stepper::default();
            let start = Instant::now();
            let steps = [start, start + STEP_AFTER].map(|now| {
                let median = Median::of(offsets.to_vec(), voters)?;
                stepper.observe(0, median, now)
            });
            assert_eq!(steps, [None, expected], "{offsets:?} of {voters}");
        }
    }

    #[test]
    fn a_step_needs_ten_seconds_of_uninterrupted_skew() {
        let mut stepper = Stepper::default();
        let start = Instant::now();
        for (second, offset_ms, expected) in [
            (0, HOUR, None),
            (9, HOUR, None),
            (10, 0, None),
            (11, HOUR, None),
            (20, HOUR, None),
            (21, HOUR + 7, Some(HOUR + 7)),
        ] {
            let median = Median::of(vec![offset_ms], 1).unwrap();
            let step = stepper.observe(0, median, start + Duration::from_secs(second));
            assert_eq!(step, expected, "at {second} s");
        }
    }

    #[test]
    fn a_restart_takes_the_downtime_from_the_system_clocks() {
        // Columns: offsets of the system clocks, expected offset. The last entry had the offset 0.
        let table: [(&[i64], i64); 8] = [
            (&[300], 300),
            (&[-HOUR, -HOUR - 5], -HOUR),
            (&[60_000, HOUR], 60_000),
            (&[60_000, -HOUR], 60_000),
            (&[-900, HOUR], 0),
            (&[-120_000, 8 * HOUR], 0),
            (&[60_000, -HOUR, 60_005], 60_000),
            (&[60_000, HOUR, 60_005], 60_005),
        ];
        for (offsets, expected) in table {
            let median = Median::of(offsets.to_vec(), 1).unwrap();
            assert_eq!(median.after_restart(0), expected, "{offsets:?}");
        }
    }
}
