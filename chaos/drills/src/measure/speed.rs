//! Measures how slow the machine is, so that its delays are not blamed on the group under test.
//!
//! Two measurements are independent of the injected fault: the latency of sends before the fault,
//! and the stalls of a thread that only sleeps and fsyncs. They stretch time limits, and never
//! affect a safety check.

use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Sample, percentile};
use crate::history::nanos;

/// The time in milliseconds within which a machine of normal speed completes any send.
const NORMAL_MS: f64 = 50.0;
/// The longest time in milliseconds to which a slow machine stretches a limit.
const ALLOWANCE_MAX_MS: f64 = 180_000.0;
/// The share of stalled time above which no delay says anything about the group.
const STARVED_SHARE: f64 = 0.25;
const TICK: Duration = Duration::from_millis(20);
const TICKS_PER_FSYNC: u32 = 5;

/// The speed of the machine during some interval. The default is a machine without delays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Speed {
    /// The 95th percentile of the latency of acknowledged sends without a fault, in milliseconds.
    pub latency_ms: f64,
    /// The longest delay of a timer or an fsync outside the group, in milliseconds.
    pub stall_ms: f64,
    /// The share of the time, from 0 to 1, that was spent in such delays of more than 50 ms.
    pub stalled_share: f64,
}

impl Speed {
    /// Returns the speed that the acknowledged sends among the fault-free `samples` show.
    pub fn of_sends<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> Speed {
        let good = samples.into_iter().filter(|sent| sent.is_acknowledged());
        let latencies = Vec::from_iter(good.map(|sent| nanos(sent.took())));
        Speed {
            latency_ms: percentile(&latencies, 95.0).unwrap_or(0) as f64 / 1e6,
            ..Speed::default()
        }
    }

    /// Returns the worse value of each measurement.
    #[must_use]
    pub fn slowest(self, other: Speed) -> Speed {
        Speed {
            latency_ms: self.latency_ms.max(other.latency_ms),
            stall_ms: self.stall_ms.max(other.stall_ms),
            stalled_share: self.stalled_share.max(other.stalled_share),
        }
    }

    /// Returns a timeout that a send to a healthy group rarely exceeds on this machine.
    pub fn send_timeout(self) -> Duration {
        Duration::from_secs_f64(NORMAL_MS * self.slowdown() / 1000.0)
    }

    /// Returns the factor by which the machine is slower than normal. It is at least 1.
    pub fn slowdown(self) -> f64 {
        let slowest_send_ms = (4.0 * self.latency_ms).max(2.0 * self.stall_ms);
        (slowest_send_ms / NORMAL_MS).max(1.0)
    }

    /// Returns the longest time in milliseconds that the machine's speed can explain for something
    /// that normally takes at most `limit_ms`.
    pub fn allowance_ms(self, limit_ms: f64) -> f64 {
        (limit_ms * self.slowdown()).min(ALLOWANCE_MAX_MS)
    }

    /// Returns whether the machine stalled for so much of the time that it can explain any delay.
    pub fn is_starved(self) -> bool {
        self.stalled_share > STARVED_SHARE
    }

    /// Describes the speed for operators, or returns `None` if it is close to normal.
    pub fn warning(self) -> Option<String> {
        (self.slowdown() >= 2.0).then(|| {
            format!(
                "slow machine: sends took {:.0} ms without a fault (p95), and timers or fsyncs \
                 stalled for up to {:.0} ms",
                self.latency_ms, self.stall_ms
            )
        })
    }
}

/// A thread that measures stalls of this machine. It ends when the value is dropped.
pub struct StallMonitor(Arc<Mutex<Stalls>>);

struct Stalls {
    since: Instant,
    /// End of the latest tick.
    ticked: Instant,
    longest: Duration,
    total: Duration,
}

impl Stalls {
    fn new() -> Stalls {
        Stalls {
            since: Instant::now(),
            ticked: Instant::now(),
            longest: Duration::ZERO,
            total: Duration::ZERO,
        }
    }

    /// Returns the longest stall and the total, including a stall that is still in progress.
    fn now(&self) -> (Duration, Duration) {
        let stall = self.ticked.elapsed().saturating_sub(TICK);
        let counts = stall.as_secs_f64() * 1000.0 > NORMAL_MS;
        let added = if counts { stall } else { Duration::ZERO };
        (self.longest.max(stall), self.total + added)
    }
}

impl StallMonitor {
    /// Starts the thread. With `local_disk`, it also measures fsyncs in the temporary directory,
    /// which holds the files of a temporary group.
    pub fn start(local_disk: bool) -> StallMonitor {
        let stalls = Arc::new(Mutex::new(Stalls::new()));
        let weak = Arc::downgrade(&stalls);
        std::thread::spawn(move || monitor(&weak, local_disk));
        StallMonitor(stalls)
    }

    /// Starts a new interval.
    pub fn reset(&self) {
        *self.0.lock() = Stalls::new();
    }

    /// Returns the stalls of the current interval.
    pub fn speed(&self) -> Speed {
        let stalls = self.0.lock();
        let (longest, total) = stalls.now();
        Speed {
            latency_ms: 0.0,
            stall_ms: longest.as_secs_f64() * 1000.0,
            stalled_share: total.div_duration_f64(stalls.since.elapsed().max(TICK)),
        }
    }
}

fn monitor(stalls: &Weak<Mutex<Stalls>>, local_disk: bool) {
    let file = local_disk.then(tempfile::tempfile).and_then(Result::ok);
    for tick in (0..TICKS_PER_FSYNC).cycle() {
        std::thread::sleep(TICK);
        if let Some(file) = file.as_ref().filter(|_| tick == 0) {
            // A failed write only leaves the disk unmeasured.
            let _measured = file.write_all_at(&[0], 0).and_then(|()| file.sync_data());
        }
        let Some(stalls) = stalls.upgrade() else {
            return;
        };
        let mut stalls = stalls.lock();
        (stalls.longest, stalls.total) = stalls.now();
        stalls.ticked = Instant::now();
    }
}
