//! The task that measures the speed of the replicas, and the round trips of the links.
//!
//! It samples the ends of the logs, so it adds no work to a write. `slowness` judges the samples.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::pauses::Pauses;
use super::peer::PeerHealth;
use super::slowness::{Second, Speed, Trend};
use crate::log::Log;
use crate::peer::{Link, Links};
use crate::thresholds::{BUSY_AFTER, STARVED_AFTER, SUPPORTED_RATE};
use crate::types::{NodeId, Position, Role, View};

/// The intervals between the samples of a leader, and of other nodes.
const LEADER_TICK: Duration = Duration::from_millis(50);
const TICK: Duration = Duration::from_millis(250);
const SECOND: Duration = Duration::from_secs(1);
/// The number of samples of the log's end that are kept. They cover at least ten seconds.
const ENDS_MAX: usize = 200;
/// The number of consecutive seconds without a queue after which a round trip may rise.
const CALM_SECONDS: u32 = 3;
/// An output below this part of the highest output leaves no queue, even above the supported rate.
const PEAK_DIVISOR: u64 = 4;

/// The results of the last second.
#[derive(Clone, Debug, Default)]
pub struct Speeds {
    /// On a leader: the replicas that respond and accept entries.
    pub replicas: BTreeMap<NodeId, Speed>,
    /// On a leader: whether its own disk is slow, by the same rule as a replica.
    pub has_slow_disk: bool,
    /// The bytes per second that this node has sent to its peers and consumers.
    pub output: u64,
}

impl Speeds {
    /// Returns whether this node leads, and its disk or that of a replica is slow.
    pub fn has_slow_disks(&self) -> bool {
        let mut replicas = self.replicas.values();
        self.has_slow_disk || replicas.any(|speed| speed.is_slow && !speed.has_slow_link)
    }
}

/// Returns the number of bytes that this node has sent to consumers since its start.
pub type ServedBytes = Box<dyn Fn() -> u64 + Send + Sync>;

pub(crate) struct Monitor {
    log: Log,
    links: Links,
    view: watch::Receiver<View>,
    pub served_bytes: OnceLock<ServedBytes>,
    pub speeds: watch::Sender<Speeds>,
    pub pauses: Arc<Pauses>,
}

/// The end of the leader's log, and the time at which a sample first showed it.
struct End {
    at: Instant,
    index: u64,
    position: Position,
}

/// The measurements of a replica, or of the leader's own disk.
#[derive(Default)]
struct Measurements {
    current: Second,
    trend: Trend,
}

impl Measurements {
    fn observe(&mut self, wait: Option<Duration>, elapsed: Duration) {
        if let Some(wait) = wait {
            self.current.wait = self.current.wait.max(wait);
            // On a distant link, small writes alone keep some entry in flight at all times.
            if wait >= BUSY_AFTER {
                self.current.busy += elapsed;
            }
        }
    }
}

/// The measurements of one term of a leader.
#[derive(Default)]
struct Leading {
    term: u64,
    ends: VecDeque<End>,
    replicas: BTreeMap<NodeId, Measurements>,
    own: Measurements,
}

/// The counters at the start of the current second.
#[derive(Default)]
struct Totals {
    written: BTreeMap<NodeId, u64>,
    served: u64,
    stored: Position,
    peak_output: u64,
    calm_seconds: BTreeMap<NodeId, u32>,
}

impl Monitor {
    pub fn new(log: Log, links: Links, view: watch::Receiver<View>) -> Arc<Monitor> {
        Arc::new(Monitor {
            log,
            links,
            view,
            served_bytes: OnceLock::new(),
            speeds: watch::Sender::default(),
            pauses: Arc::default(),
        })
    }

    /// Takes samples, and publishes the speeds every second. Never returns.
    pub async fn run(self: Arc<Self>) {
        let (mut leading, mut totals) = (None::<Leading>, Totals::default());
        let mut begun = Instant::now();
        let mut sampled = begun;
        loop {
            let tick = leading.as_ref().map_or(TICK, |_| LEADER_TICK);
            sleep(tick).await;
            let now = Instant::now();
            let elapsed = now - std::mem::replace(&mut sampled, now);
            let term = {
                let view = self.view.borrow();
                (view.role == Role::Leader).then_some(view.term)
            };
            if leading.as_ref().map(|leading| leading.term) != term {
                leading = term.map(|term| Leading {
                    term,
                    ..Leading::default()
                });
                let output = self.speeds.borrow().output;
                self.speeds.send_replace(Speeds {
                    output,
                    ..Speeds::default()
                });
            }
            if let Some(leading) = &mut leading {
                if elapsed > tick + STARVED_AFTER {
                    leading.replicas.clear();
                    leading.own = Measurements::default();
                }
                self.sample(leading, now, elapsed);
            }
            if now - begun >= SECOND {
                let speeds = self.end_second(leading.as_mut(), &mut totals, begun);
                self.renew_round_trips(&speeds, &mut totals);
                self.speeds.send_replace(speeds);
                begun = now;
            }
        }
    }

    fn sample(&self, leading: &mut Leading, now: Instant, elapsed: Duration) {
        let (term, ends) = (leading.term, &mut leading.ends);
        let log = self.log.ends();
        let index = log.appended.map_or(0, |id| id.index);
        if ends.back().is_none_or(|end| end.index < index) {
            if ends.len() == ENDS_MAX {
                ends.pop_front();
            }
            ends.push_back(End {
                at: now,
                index,
                position: log.position,
            });
        }
        let age_of = |place: usize| ends.get(place).map(|end| now - end.at);
        let stored = self.log.stored_end();
        let own_wait = age_of(ends.partition_point(|end| end.position <= stored));
        leading.own.observe(own_wait, elapsed);
        let links = self.links.all();
        let health = |link: &Link| PeerHealth::of(link, &self.log, term, Duration::ZERO);
        let counts = |link: &Link| health(link).is_measurable();
        let is_measured = |node: &NodeId| links.get(node).is_some_and(|link| counts(link));
        leading.replicas.retain(|node, _| is_measured(node));
        for link in links.values().filter(|link| counts(link)) {
            let matched = link.matched(term).unwrap_or_default();
            let wait = age_of(ends.partition_point(|end| end.index <= matched.index));
            let replica = leading.replicas.entry(link.target).or_default();
            replica.observe(wait, elapsed);
            let heartbeat = link.activity.lock().heartbeat.map(|beat| beat.took);
            let shortest = &mut replica.current.heartbeat;
            *shortest = heartbeat.into_iter().chain(*shortest).min();
            replica.current.lag = wait.map_or(0, |_| log.position.saturating_sub(matched.end));
        }
    }

    fn end_second(
        &self,
        leading: Option<&mut Leading>,
        totals: &mut Totals,
        begun: Instant,
    ) -> Speeds {
        let links = self.links.all();
        let written = links
            .iter()
            .map(|(node, link)| (*node, link.written_bytes()));
        let before = std::mem::replace(&mut totals.written, written.collect());
        // The counter of a new connection starts at zero.
        let sent_to = |node: &NodeId| {
            let total = totals.written.get(node).copied().unwrap_or(0);
            let earlier = before.get(node).filter(|earlier| **earlier <= total);
            total - earlier.unwrap_or(&0)
        };
        let served = self.served_bytes.get().map_or(0, |total| total());
        let to_consumers = served.saturating_sub(std::mem::replace(&mut totals.served, served));
        let output = links.keys().map(sent_to).sum::<u64>() + to_consumers;
        let end = self.log.stored_end();
        let stored = end.saturating_sub(std::mem::replace(&mut totals.stored, end));
        let rate_of = |bytes: u64| (bytes as f64 / begun.elapsed().as_secs_f64()) as u64;
        let mut speeds = Speeds {
            output: rate_of(output),
            ..Speeds::default()
        };
        let Some(leading) = leading else {
            return speeds;
        };
        let own = std::mem::take(&mut leading.own.current);
        let disk = leading.own.trend.add(Second {
            output: stored,
            ..own
        });
        speeds.has_slow_disk = disk.is_slow;
        let replicas = leading.replicas.len() as u64;
        for (node, replica) in &mut leading.replicas {
            let link = links.get(node);
            let second = Second {
                leader_wait: own.wait,
                round_trip: link.and_then(|link| link.round_trip()).unwrap_or_default(),
                output,
                request_bytes: link
                    .map_or(0, |link| link.activity.lock().largest_bytes(Instant::now())),
                replicas,
                rate: rate_of(sent_to(node)),
                is_congested: link.is_some_and(|link| link.was_congested(begun.elapsed())),
                ..std::mem::take(&mut replica.current)
            };
            speeds.replicas.insert(*node, replica.trend.add(second));
        }
        speeds
    }

    /// Lets the round trips rise, unless this node's own traffic may have caused a queue. The window
    /// of a replica would otherwise grow with the queue that it causes, until the leases expire.
    fn renew_round_trips(&self, speeds: &Speeds, totals: &mut Totals) {
        totals.peak_output = totals.peak_output.max(speeds.output);
        let has_room = speeds.output < SUPPORTED_RATE.max(totals.peak_output / PEAK_DIVISOR);
        let before = std::mem::take(&mut totals.calm_seconds);
        for (node, link) in self.links.all().iter() {
            let is_late = speeds.replicas.get(node).is_some_and(|speed| speed.is_late);
            if !has_room || is_late || sabotage::on(Sabotage::RoundTripFixed) {
                continue;
            }
            let seconds = before.get(node).unwrap_or(&0) + 1;
            if seconds == CALM_SECONDS {
                link.renew_round_trip();
            }
            totals.calm_seconds.insert(*node, seconds % CALM_SECONDS);
        }
    }
}
