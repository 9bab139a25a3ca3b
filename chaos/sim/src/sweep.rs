//! Runs a range of seeds. Each seed gets its own process, so no state carries over between seeds.

pub mod report;

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use self::report::{FLOORS, SeedResult, Totals};
use crate::worlds::{
    backlogs, catch_up, delivery, forks, groups, links, master_slave, retention, sites, witness,
    writes, zones,
};

/// The kind of group that a run simulates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum World {
    /// A group that elects its leader
    Raft,
    /// A master and its slaves, with name servers and an operator
    MasterSlave,
    /// A group with timers, transactions, retries and POP, under retention and clock steps
    Delivery,
    /// A group whose clients pipeline writes, under lost responses and delayed packets
    Writes,
    /// A group whose volumes are wiped or rolled back, and then return
    Forks,
    /// A group with one-way links, slow name lookups and leadership transfers
    Links,
    /// A follower that stays behind while topics and users change
    CatchUp,
    /// Two groups with built-in and standalone name servers, and a group address
    Groups,
    /// Two data nodes, a witness and a remote replica
    Witness,
    /// The nodes of `witness` during a rolling upgrade
    Upgrades,
    /// Running nodes take new peers, and replaced machines return
    Members,
    /// A rehearsal, a site failover, and the return of the old site
    Sites,
    /// Voters whose files have different retention limits
    Retention,
    /// Small disks that a stopped consumer group or a snapshot fills
    Backlogs,
    /// Distant nodes with narrow links, under load
    Zones,
}

/// Settings that determine a run together with its seed.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Settings {
    /// Kind of group to simulate
    #[arg(long, value_enum, default_value_t = World::Raft)]
    pub world: World,
    /// Minimum length of a run in simulated seconds [default: 20 for raft, 40 for master-slave, 30
    /// for delivery, 8 for writes, 6 for forks, 30 for links, 20 for groups, 20 for witness, 10
    /// for upgrades and members, 20 for catch-up, 6 for sites, 30 for retention, 20 for
    /// backlogs, 5 for zones]
    #[arg(long)]
    seconds: Option<u64>,
}

impl Settings {
    /// Returns the minimum length of a run in simulated seconds.
    pub fn seconds(self) -> u64 {
        self.seconds.unwrap_or(match self.world {
            World::Raft | World::Backlogs => 20,
            World::MasterSlave => 40,
            World::Delivery => 30,
            World::Writes => 8,
            World::Zones => 5,
            World::Forks | World::Sites => 6,
            World::Links | World::Retention => 30,
            World::CatchUp | World::Groups | World::Witness => 20,
            World::Upgrades | World::Members => 10,
        })
    }

    /// Returns the arguments of the command that runs `seed`.
    fn arguments(self, seed: u64) -> String {
        let world = match clap::ValueEnum::to_possible_value(&self.world) {
            Some(name) if self.world != World::Raft => format!(" --world {}", name.get_name()),
            _ => String::new(),
        };
        format!("seed {seed}{world} --seconds {}", self.seconds())
    }

    /// Returns the command line that reproduces a seed and writes its trace.
    pub fn repeat(self, seed: u64) -> String {
        let arguments = self.arguments(seed);
        format!("quorumlog-sim {arguments} --trace seed-{seed}.trace")
    }

    /// Describes each coverage counter of a sweep that is outside its limits.
    pub fn missing_coverage(self, totals: &Totals) -> Vec<String> {
        use master_slave::counts;
        match self.world {
            World::Raft => totals.missing(FLOORS, &[]),
            World::MasterSlave => totals.missing(counts::FLOORS, counts::CEILINGS),
            World::Delivery => totals.missing(delivery::FLOORS, &[]),
            World::Writes => totals.missing(writes::FLOORS, &[]),
            World::Forks => totals.missing(forks::FLOORS, &[]),
            World::Retention => totals.missing(retention::FLOORS, &[]),
            World::Backlogs => totals.missing(backlogs::FLOORS, &[]),
            World::Sites => totals.missing(sites::FLOORS, &[]),
            World::Zones => totals.missing(zones::FLOORS, &[]),
            World::Groups => totals.missing(groups::FLOORS, &[]),
            World::CatchUp => totals.missing(catch_up::FLOORS, &[]),
            World::Links => totals.missing(links::FLOORS, &[]),
            World::Witness => totals.missing(witness::FLOORS, &[]),
            World::Members => totals.missing(witness::MEMBER_FLOORS, &[]),
            World::Upgrades => totals.missing(witness::UPGRADE_FLOORS, &[]),
        }
    }
}

/// Seed range and parallelism of a sweep.
#[derive(Clone, Debug, clap::Args)]
pub struct Sweep {
    /// First seed
    #[arg(long)]
    pub from: u64,
    /// Number of seeds
    #[arg(long)]
    pub count: u64,
    /// Settings of each run
    #[command(flatten)]
    pub settings: Settings,
    /// Number of processes to run in parallel
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    pub jobs: usize,
}

/// Result of a sweep.
#[derive(Debug, Default)]
pub struct SweepResult {
    /// Number of seeds without a violation.
    pub passed: u64,
    /// Seeds that had a violation or produced no result, in ascending order.
    pub failed: Vec<u64>,
    /// Coverage summed over all seeds that produced a result.
    pub totals: Totals,
}

/// Runs each seed in a child process of `program`, the simulation executable. Prints every failing
/// seed to standard output.
pub fn sweep(program: &Path, sweep: &Sweep) -> SweepResult {
    let next = AtomicU64::new(sweep.from);
    let swept = Mutex::new(SweepResult::default());
    let work = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= sweep.from + sweep.count {
            return;
        }
        let line = run(program, seed, sweep.settings);
        let mut swept = swept.lock().unwrap_or_else(PoisonError::into_inner);
        swept.ended(seed, sweep.settings, line);
    };
    std::thread::scope(|scope| {
        for _ in 0..sweep.jobs.max(1) {
            scope.spawn(work);
        }
    });
    let mut swept = swept.into_inner().unwrap_or_else(PoisonError::into_inner);
    swept.failed.sort_unstable();
    swept
}

/// Runs one seed in a child process of `program` and returns its result.
///
/// # Errors
///
/// Returns an error if the process cannot be started or exits without printing a result.
pub fn run(program: &Path, seed: u64, settings: Settings) -> io::Result<SeedResult> {
    let run = Command::new(program)
        .args(settings.arguments(seed).split(' '))
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()?;
    serde_json::from_slice(&run.stdout)
        .map_err(|_| io::Error::other(format!("no verdict, {}", run.status)))
}

impl SweepResult {
    fn ended(&mut self, seed: u64, settings: Settings, line: io::Result<SeedResult>) {
        let why = match line {
            Ok(line) => {
                self.totals.add(&line.counts);
                let Some(violation) = line.violation else {
                    self.passed += 1;
                    return;
                };
                format!("{violation}\n{}", line.evidence.unwrap_or_default())
            }
            Err(why) => why.to_string(),
        };
        println!("seed {seed} FAILED: {why}");
        println!("  repeat: {}", settings.repeat(seed));
        self.failed.push(seed);
    }
}
