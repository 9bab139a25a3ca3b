//! Command line of the simulation: runs one seed, a range of seeds, or one seed twice.
//!
//! Exit status: 0 if all checks pass; 1 on a violation or a nondeterministic run; 2 if coverage is
//! too low or the run could not start.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Parser, Subcommand};
use quorumlog_sim::driver::Outcome;
use quorumlog_sim::host::scheduler::elapsed;
use quorumlog_sim::plan::Plan;
use quorumlog_sim::sweep::report::SeedResult;
use quorumlog_sim::sweep::{self, Settings, Sweep, World};
use quorumlog_sim::trace::Trace;
use quorumlog_sim::worlds::{
    backlogs, catch_up, delivery, forks, groups, links, master_slave, retention, sites, witness,
    writes, zones,
};
use tracing_subscriber::fmt::format::Writer;

/// Path of the running executable. It stays valid after the file is replaced by a new build.
const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// CPU time limit for the simulation of one seed, in seconds.
const CPU_SECONDS_LIMIT: u64 = 120;

#[derive(Parser)]
#[command(about = "Deterministic simulation of quorumlog", version)]
struct Args {
    #[command(subcommand)]
    command: What,
}

#[derive(Subcommand)]
enum What {
    /// Run one seed and print its verdict as one line of JSON
    Seed(Seed),
    /// Run a range of seeds, each in its own process
    Sweep(Sweep),
    /// Run one seed in two separate processes and compare the hashes of their traces
    Determinism {
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        settings: Settings,
    },
}

#[derive(clap::Args)]
struct Seed {
    seed: u64,
    #[command(flatten)]
    settings: Settings,
    /// Write the trace of all events to this file
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Print the plan (sizes, timers and faults) before the run
    #[arg(long)]
    plan: bool,
}

impl Seed {
    /// Derives the plan of one world from the seed and the length of the run, and runs the plan.
    fn run<P: std::fmt::Debug, C: serde::Serialize>(
        &self,
        derive: fn(u64, u64) -> P,
        run: fn(P, Arc<Trace>) -> Outcome<C>,
        trace: &Arc<Trace>,
    ) -> SeedResult {
        let plan = derive(self.seed, self.settings.seconds());
        if self.plan {
            eprintln!("{plan:#?}");
        }
        let outcome = run(plan, trace.clone());
        SeedResult::new(self.seed, &outcome, trace.digest())
    }
}

fn main() -> ExitCode {
    let outcome = match Args::parse().command {
        What::Seed(seed) => run_seed(seed),
        What::Sweep(plan) => run_sweep(plan),
        What::Determinism { seed, settings } => run_twice(seed, settings),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("quorumlog-sim: {error}");
        ExitCode::from(2)
    })
}

fn run_seed(args: Seed) -> std::io::Result<ExitCode> {
    start_logging();
    quorumlog_sim::host::limits::install(CPU_SECONDS_LIMIT)?;
    quorumlog_sim::host::panics::install_hook();
    let Seed { seed, settings, .. } = args;
    let trace = Arc::new(Trace::new(args.trace.as_deref())?);
    let line = match settings.world {
        World::Raft => args.run(Plan::new, quorumlog_sim::worlds::raft::run, &trace),
        World::Delivery => args.run(delivery::plan::Plan::new, delivery::run, &trace),
        World::Writes => args.run(writes::plan::Plan::new, writes::run, &trace),
        World::Backlogs => args.run(backlogs::Plan::new, backlogs::run, &trace),
        World::Retention => args.run(retention::Plan::new, retention::run, &trace),
        World::Sites => args.run(sites::Plan::new, sites::run, &trace),
        World::Zones => args.run(zones::Plan::new, zones::run, &trace),
        World::Forks => args.run(forks::Plan::new, forks::run, &trace),
        World::Groups => args.run(groups::Plan::new, groups::run, &trace),
        World::CatchUp => args.run(catch_up::Plan::new, catch_up::run, &trace),
        World::Links => args.run(links::Plan::new, links::run, &trace),
        World::Witness => args.run(witness::Plan::new, witness::run, &trace),
        World::Members => args.run(witness::Plan::with_member_changes, witness::run, &trace),
        World::Upgrades => args.run(witness::Plan::with_upgrade, witness::run, &trace),
        World::MasterSlave => args.run(master_slave::plan::Plan::new, master_slave::run, &trace),
    };
    trace.finish()?;
    println!("{}", serde_json::to_string(&line)?);
    let Some((invariant, evidence)) = line.violation.zip(line.evidence) else {
        return Ok(ExitCode::SUCCESS);
    };
    eprintln!("seed {seed}: {invariant}\n{evidence}");
    eprintln!("repeat: {}", settings.repeat(seed));
    Ok(ExitCode::FAILURE)
}

/// Enables the nodes' log output if `RUST_LOG` is set.
fn start_logging() {
    if std::env::var_os("RUST_LOG").is_some() {
        let started = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_writer(std::io::stderr)
            .with_timer(simulated_time as fn(&mut Writer<'_>) -> std::fmt::Result)
            .try_init();
        // This fails only if a subscriber is already installed.
        drop(started);
    }
}

/// Writes the timestamp of a log line: simulated nanoseconds, as in the trace.
fn simulated_time(line: &mut Writer<'_>) -> std::fmt::Result {
    write!(line, "{}", elapsed().as_nanos())
}

fn run_sweep(plan: Sweep) -> std::io::Result<ExitCode> {
    let swept = sweep::sweep(Path::new(OWN_EXECUTABLE), &plan);
    let (from, to) = (plan.from, plan.from + plan.count - 1);
    println!("coverage: {}", serde_json::to_string(&swept.totals)?);
    let missing = plan.settings.missing_coverage(&swept.totals);
    for what in &missing {
        println!("insufficient coverage of {what}");
    }
    let (passed, failed) = (swept.passed, swept.failed.len());
    let word = match (failed, missing.is_empty()) {
        (0, true) => "ok",
        (0, false) => "INVALID",
        _ => "FAILED",
    };
    println!(
        "seeds {from}..={to}: {passed} passed, {failed} failed {:?}: {word}",
        swept.failed
    );
    Ok(match word {
        "ok" => ExitCode::SUCCESS,
        "INVALID" => ExitCode::from(2),
        _ => ExitCode::FAILURE,
    })
}

/// Runs a seed in two processes and compares the hash and length of their traces.
fn run_twice(seed: u64, settings: Settings) -> std::io::Result<ExitCode> {
    let run = || {
        let line = sweep::run(Path::new(OWN_EXECUTABLE), seed, settings);
        line.map(|line| (line.trace_hash, line.trace_lines))
    };
    let (first, second) = (run()?, run()?);
    if first == second {
        println!(
            "seed {seed}: both runs have the same trace of {} lines",
            first.1
        );
        return Ok(ExitCode::SUCCESS);
    }
    println!("seed {seed}: the runs differ, {first:?} and {second:?}");
    println!("  to find the difference, run the seed twice with --trace and compare the files");
    Ok(ExitCode::FAILURE)
}
