//! Accounting of the time during which the group accepted no sends.
//!
//! No single process observes every outage, because a restart is often part of the outage. The
//! nodes therefore share a ledger: the total of the past outages, and the last time at which
//! the group is known to have accepted sends.
//!
//! 1. The leader advances that time while it accepts sends, even if no producer is sending.
//! 2. The other nodes copy the leader's ledger, and every node saves its copy in a file.
//! 3. When a leader starts to accept sends, it takes the most recent ledger among its own and its
//!    peers', and adds the time since then to the total.
//!
//! Only a leader changes the total, so a partitioned or stopped follower adds nothing. A stale
//! ledger makes an outage appear longer, never shorter. Nodes exchange ages, so clock skew between
//! them has no effect. Only the file uses the system clock. No decision depends on these values.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_client::status::Outages;
use quorumlog_runtime::env::{Clock, Files};
use quorumlog_store::read_file;
use serde::{Deserialize, Serialize};

/// The age in ms from which a ledger indicates an outage, and not just the sampling interval.
const STALE_AFTER_MS: u64 = 1000;

/// The record of the group's outages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The total duration of all outages that have ended, in ms.
    total_ms: u64,
    /// The duration of the latest outage that has ended, in ms.
    last_ms: u64,
    /// The last time at which the group accepted sends, in ms. The origin is the machine's boot in
    /// memory, the time of the response between nodes, and the Unix epoch in the file.
    writable_ms: i64,
}

impl Ledger {
    /// Returns the same ledger with `by_ms` added to its time, which changes the time's origin.
    fn shifted(self, by_ms: i64) -> Ledger {
        Ledger {
            writable_ms: self.writable_ms.saturating_add(by_ms),
            ..self
        }
    }

    fn age_ms(self, now_ms: i64) -> u64 {
        now_ms.saturating_sub(self.writable_ms).max(0) as u64
    }
}

/// This node's copy of the ledger.
pub(crate) struct Downtime {
    clock: Arc<dyn Clock>,
    /// `None` until the group has accepted sends for the first time, as far as this node knows.
    ledger: Mutex<Option<Ledger>>,
}

impl Downtime {
    pub(in crate::routing) fn new(clock: Arc<dyn Clock>) -> Downtime {
        Downtime {
            clock,
            ledger: Mutex::default(),
        }
    }

    /// Returns the group's outages, or `None` if this node has no record yet.
    pub fn outages(&self) -> Option<Outages> {
        let ledger = (*self.ledger.lock())?;
        let age_ms = ledger.age_ms(self.clock.boot_ms());
        Some(Outages {
            total_ms: ledger.total_ms,
            last_ms: ledger.last_ms,
            current_ms: if age_ms < STALE_AFTER_MS { 0 } else { age_ms },
        })
    }

    /// Returns the ledger with its time relative to the present.
    pub(in crate::routing) fn export(&self) -> Option<Ledger> {
        let ledger = (*self.ledger.lock())?;
        Some(ledger.shifted(-self.clock.boot_ms()))
    }

    /// Adopts a ledger if it is more recent than this node's. Its time is relative to `asked_ms`,
    /// the time since boot at which this node requested it.
    pub(in crate::routing) fn merge(&self, mut other: Ledger, asked_ms: i64) {
        other.writable_ms = other.writable_ms.min(0);
        let other = other.shifted(asked_ms);
        let mut own = self.ledger.lock();
        if own.is_none_or(|own| own.writable_ms < other.writable_ms) {
            *own = Some(other);
        }
    }

    /// Records that the group has accepted sends from the ledger's time until `now_ms`. Returns
    /// `false` and records nothing if that span is too long to assume this, as after a pause of
    /// the process.
    pub(in crate::routing) fn extend(&self, now_ms: i64) -> bool {
        let mut own = self.ledger.lock();
        let recent = own
            .as_mut()
            .filter(|own| own.age_ms(now_ms) < STALE_AFTER_MS);
        recent.map(|own| own.writable_ms = now_ms).is_some()
    }

    /// Records that the group accepted no sends from the ledger's time until `now_ms`. Returns the
    /// duration of that outage in ms.
    pub(in crate::routing) fn end_outage(&self, now_ms: i64) -> u64 {
        let mut own = self.ledger.lock();
        let last_ms = own.map_or(0, |own| own.age_ms(now_ms));
        *own = Some(Ledger {
            total_ms: own.map_or(0, |own| own.total_ms).saturating_add(last_ms),
            last_ms,
            writable_ms: now_ms,
        });
        last_ms
    }

    /// Adopts the ledger in the file at `path`, unless the file is missing or damaged. Blocks.
    pub(in crate::routing) fn load(&self, files: &dyn Files, path: &Path) {
        let bytes = read_file(files, path).unwrap_or_default();
        if let Ok(saved) = serde_json::from_slice::<Ledger>(&bytes) {
            self.merge(saved.shifted(-self.clock.wall_ms()), self.clock.boot_ms());
        }
    }

    /// Overwrites the file at `path` with the ledger, without fsync. Blocks.
    pub(in crate::routing) fn save(&self, files: &dyn Files, path: &Path) -> io::Result<()> {
        let Some(ledger) = self.export() else {
            return Ok(());
        };
        let json = serde_json::to_string(&ledger.shifted(self.clock.wall_ms()))?;
        // The padding gives every version the same length, so one write replaces all of it.
        let line = format!("{json:127}\n");
        files.open(path, true)?.write_all_at(&[line.as_bytes()], 0)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use quorumlog_runtime::env::faulty::FaultyFiles;

    use super::*;

    /// The clocks of a machine, each at a fixed distance from the time of the test.
    struct Machine {
        time_ms: Arc<AtomicI64>,
        boot_ahead_ms: i64,
        wall_ahead_ms: i64,
    }

    impl Clock for Machine {
        fn wall_ms(&self) -> i64 {
            self.time_ms.load(Ordering::Relaxed) + self.wall_ahead_ms
        }

        fn boot_ms(&self) -> i64 {
            self.time_ms.load(Ordering::Relaxed) + self.boot_ahead_ms
        }

        fn now(&self) -> tokio::time::Instant {
            tokio::time::Instant::now()
        }
    }

    #[derive(Default)]
    struct World(Arc<AtomicI64>);

    impl World {
        fn node(&self, boot_ahead_ms: i64, wall_ahead_ms: i64) -> Downtime {
            Downtime::new(Arc::new(Machine {
                time_ms: self.0.clone(),
                boot_ahead_ms,
                wall_ahead_ms,
            }))
        }

        fn pass(&self, ms: i64) {
            self.0.fetch_add(ms, Ordering::Relaxed);
        }
    }

    fn resume(leader: &Downtime) -> u64 {
        leader.end_outage(leader.clock.boot_ms())
    }

    fn copy(from: &Downtime, to: &Downtime) {
        to.merge(from.export().unwrap(), to.clock.boot_ms());
    }

    #[test]
    fn an_outage_includes_a_reboot_of_the_promoted_slave() {
        let world = World::default();
        let disk = FaultyFiles::new(1);
        let path = Path::new("/n/file");
        disk.create_dir_all(Path::new("/n")).unwrap();
        let master = world.node(5, 0);
        let slave = world.node(90_000, 3_600_000);
        assert_eq!((master.outages(), resume(&master)), (None, 0));
        copy(&master, &slave);
        world.pass(5000);
        slave.save(&disk, path).unwrap();
        assert_eq!(slave.outages().unwrap().current_ms, 5000);

        world.pass(2000);
        let promoted = world.node(-6000, 3_600_000);
        promoted.load(&disk, path);
        assert_eq!(resume(&promoted), 7000);
        let expected = Outages {
            total_ms: 7000,
            last_ms: 7000,
            current_ms: 0,
        };
        assert_eq!(promoted.outages(), Some(expected));
    }

    #[test]
    fn the_absence_of_a_follower_is_no_outage() {
        let world = World::default();
        let [leader, absent, present] = [0, 1, 2].map(|at| world.node(at * 1000, 0));
        resume(&leader);
        copy(&leader, &absent);
        for _ in 0..100 {
            world.pass(600);
            assert!(leader.extend(leader.clock.boot_ms()));
        }
        copy(&leader, &present);
        copy(&absent, &present);
        // The leader fails, and the follower that was absent is elected.
        world.pass(400);
        copy(&present, &absent);
        assert_eq!(resume(&absent), 400);
    }

    #[test]
    fn a_pause_of_the_leader_is_an_outage() {
        let world = World::default();
        let leader = world.node(0, 0);
        resume(&leader);
        world.pass(3000);
        assert!(!leader.extend(leader.clock.boot_ms()));
        assert_eq!(resume(&leader), 3000);
    }

    #[test]
    fn a_damaged_file_or_a_backward_clock_step_adds_no_outage() {
        let world = World::default();
        let disk = FaultyFiles::new(1);
        let path = Path::new("/n/file");
        disk.create_dir_all(Path::new("/n")).unwrap();
        let before = world.node(0, 0);
        resume(&before);
        before.save(&disk, path).unwrap();
        let stepped = world.node(0, -3_600_000);
        stepped.load(&disk, path);
        assert_eq!(stepped.outages(), Some(Outages::default()));
        world.pass(2000);
        assert_eq!(resume(&stepped), 2000);

        let file = disk.open(path, false).unwrap();
        file.write_all_at(&[b"\0"], 3).unwrap();
        let damaged = world.node(0, 0);
        damaged.load(&disk, path);
        assert_eq!(damaged.outages(), None);
    }
}
