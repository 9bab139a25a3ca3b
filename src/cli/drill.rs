//! `quorumlog drill`: injects faults into a cluster under load, and reports the downtime and any
//! violated guarantee.
//!
//! The drills are implemented in `quorumlog_drills`. This module parses the options, sets up the
//! cluster and prints the results.

mod modes;
mod plan;
mod report;
mod stage;
mod terminal;
mod watching;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum as _};
use quorumlog_drills::drill::report::{Target, Verdict};
use quorumlog_drills::drill::{Created, Kind, Named, Outage, PROBE_TIMEOUT, Procedure, Settings};
use quorumlog_drills::{simulator, wire};
use quorumlog_protocol::access::Credentials;

use self::report::{Clock, create_output_dir, finish, places};
use super::args::Format;
use super::client::Identity;
use super::{CliError, CliResult};

#[derive(Subcommand, Debug)]
pub(super) enum DrillCommand {
    /// Kill the leader (SIGKILL) and measure the downtime and the client pause
    LeaderKill(DrillArgs),
    /// Pause the leader (SIGSTOP), then resume it
    LeaderPause(DrillArgs),
    /// Partition the leader from the other nodes (requires root)
    LeaderIsolate(DrillArgs),
    /// Drop all packets of one machine, as after a crash of its host (requires root)
    SilentMachine(DrillArgs),
    /// Kill two of three nodes; every write must be rejected with IN_SYNC_REPLICAS_NOT_ENOUGH
    MajorityLoss(DrillArgs),
    /// Simulate a simultaneous power failure on all nodes (requires root)
    PowerCut(DrillArgs),
    /// Restart the nodes one at a time, as in an upgrade
    RollingRestart(DrillArgs),
    /// Fill the leader's disk (requires root)
    DiskFull(DrillArgs),
    /// Stall the leader's disk (requires root)
    SlowDisk(DrillArgs),
    /// Let a follower fall behind, then measure how long it takes to catch up
    FollowerLag(DrillArgs),
    /// Stop the leader gracefully; it must transfer leadership
    Transfer(DrillArgs),
    /// Kill the master of a pair, promote its slave, and measure RPO and RTO
    ManualSwitch(DrillArgs),
    /// Promote the slave of a pair while its master is running
    Handover(DrillArgs),
    /// Destroy two of three nodes, recover from the third, and measure RPO and RTO
    LastSurvivor(DrillArgs),
    /// Kill the leader of two data nodes and a witness, also while the other data node lags
    WitnessFailover(DrillArgs),
    /// Kill all voters, recover from the remote replica, and fence the old site when it returns
    SiteLoss(DrillArgs),
    /// Run all of the drills above and write one report
    All(DrillArgs),
    /// Measure the pauses of Java producers and consumers (up to 35 s per repetition)
    Applications(ApplicationArgs),
    /// Compare the replication modes under replica and leader failures (about five minutes)
    Modes(Format),
    /// Measure any RocketMQ-compatible cluster while you inject the faults
    Watch(watching::WatchArgs),
}

#[derive(Args, Debug)]
pub(super) struct ApplicationArgs {
    /// The drills to run [default: all three]
    #[arg(value_name = "DRILL")]
    outages: Vec<Outage>,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Args, Debug, Clone)]
struct RunArgs {
    /// Number of repetitions of each drill
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    repeat: u32,
    /// Output directory for report.json, report.html and the histories of failed drills
    #[arg(long, value_name = "DIR", default_value = "drill-report")]
    out: PathBuf,
    /// Random seed for the timing of the faults and the message contents
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Also keep the operation histories and logs of drills that passed
    #[arg(long)]
    keep_histories: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Args, Debug, Clone)]
pub(super) struct DrillArgs {
    #[command(flatten)]
    run: RunArgs,
    /// Probe messages per second, in total across all nodes
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(200..=5000))]
    rate: u32,
    /// Omit the client pause, which takes 30 s to measure without a group address
    #[arg(long)]
    downtime_only: bool,
    /// Drill an existing cluster instead of a temporary one. The file lists the nodes and the
    /// commands that inject and undo faults (see conf/drill-group.conf)
    #[arg(long, value_name = "FILE")]
    on: Option<PathBuf>,
    /// Confirm that the printed commands may be run on the cluster given with --on
    #[arg(long, requires = "on")]
    yes_damage_this_group: bool,
    /// Use loopback and the regular file system even as root; skips the drills that require root
    #[arg(long, conflicts_with = "on")]
    loopback: bool,
}

impl RunArgs {
    fn settings(&self, rate: u32) -> Settings {
        Settings {
            repeat: self.repeat,
            rate,
            probe_timeout: PROBE_TIMEOUT,
            seed: self.seed,
            out: self.out.clone(),
            keep_histories: self.keep_histories,
            downtime_only: false,
            created: Created::default(),
        }
    }
}

/// Runs a drill command. Exit status 1 is reserved for a violated guarantee, so an error that
/// aborts the drill exits with status 2.
pub(super) fn run(command: DrillCommand) -> CliResult {
    if quorumlog_config::PROFILE == "dev" {
        let _ = writeln!(
            std::io::stderr(),
            "quorumlog: this development build is not optimized for speed, so a drill may report \
             a slow machine. To measure times, use `cargo build --release`"
        );
    }
    perform(command).or_else(|error| {
        // `note!` would panic if the reader of the output was interrupted as well.
        let _ = writeln!(std::io::stderr(), "quorumlog: {error}");
        Ok(ExitCode::from(Verdict::Unjudged.exit_code()))
    })
}

/// Makes the drills connect with the operator's credentials and TLS settings. A temporary cluster
/// needs neither.
fn configure_connections() {
    // A send that reached a silent node after the drill would create the drill's topic again.
    simulator::discard_on_close();
    let Identity {
        credentials, tls, ..
    } = Identity::get();
    let signer = |user: &Credentials| wire::Signer::new(&user.username, user.password.expose());
    wire::Identity::set_default(wire::Identity {
        signer: credentials.as_ref().map(signer),
        tls: tls.clone(),
    });
}

fn perform(command: DrillCommand) -> CliResult {
    let (kinds, procedures, args): (&[Kind], &[Procedure], _) = match command {
        DrillCommand::LeaderKill(args) => (&[Kind::LeaderKill], &[], args),
        DrillCommand::LeaderPause(args) => (&[Kind::LeaderPause], &[], args),
        DrillCommand::LeaderIsolate(args) => (&[Kind::LeaderIsolate], &[], args),
        DrillCommand::SilentMachine(args) => (&[Kind::SilentMachine], &[], args),
        DrillCommand::MajorityLoss(args) => (&[Kind::MajorityLoss], &[], args),
        DrillCommand::PowerCut(args) => (&[Kind::PowerCut], &[], args),
        DrillCommand::RollingRestart(args) => (&[Kind::RollingRestart], &[], args),
        DrillCommand::DiskFull(args) => (&[Kind::DiskFull], &[], args),
        DrillCommand::SlowDisk(args) => (&[Kind::SlowDisk], &[], args),
        DrillCommand::FollowerLag(args) => (&[Kind::FollowerLag], &[], args),
        DrillCommand::Transfer(args) => (&[Kind::Transfer], &[], args),
        DrillCommand::ManualSwitch(args) => (&[], &[Procedure::ManualSwitch], args),
        DrillCommand::Handover(args) => (&[], &[Procedure::Handover], args),
        DrillCommand::LastSurvivor(args) => (&[], &[Procedure::LastSurvivor], args),
        DrillCommand::WitnessFailover(args) => (&[], &[Procedure::WitnessFailover], args),
        DrillCommand::SiteLoss(args) => (&[], &[Procedure::SiteLoss], args),
        DrillCommand::All(args) => (Kind::value_variants(), Procedure::value_variants(), args),
        DrillCommand::Applications(args) => return applications(&args),
        DrillCommand::Modes(format) => return modes::run(format),
        DrillCommand::Watch(args) => {
            configure_connections();
            return watching::run(&args);
        }
    };
    perform_all(kinds, procedures, &args)
}

fn perform_all(kinds: &[Kind], procedures: &[Procedure], args: &DrillArgs) -> CliResult {
    if args.on.is_some() && kinds.is_empty() {
        return Err(CliError::new(
            "this drill runs only on a temporary cluster. To measure the procedure on your own \
             cluster, follow docs/guides/runbooks.md while `quorumlog drill watch` is running",
        ));
    }
    terminal::set_format(args.run.format);
    let clock = Clock::start();
    let settings = Settings {
        downtime_only: args.downtime_only,
        ..args.run.settings(args.rate)
    };
    create_output_dir(&settings.out)?;
    let mut target = Target {
        what: "temporary brokers on loopback".to_owned(),
        nodes: Vec::new(),
        rate: args.rate,
        seed: settings.seed,
    };
    let mut drills = Vec::new();
    if let Some(file) = &args.on {
        let Some(given) = plan::confirm(file, kinds, args.yes_damage_this_group)? else {
            return Ok(ExitCode::from(Verdict::Unjudged.exit_code()));
        };
        configure_connections();
        target.what = format!("the cluster in {}", file.display());
        target.nodes = places(&given.nodes);
        drills = stage::on_external_cluster(given, kinds, &settings)?;
        for procedure in procedures {
            drills.push(procedure.not_run(Verdict::Skipped, "runs only on a temporary cluster"));
        }
    } else {
        if !kinds.is_empty() {
            drills = stage::on_temporary_cluster(kinds, &settings, args.loopback, &mut target)?;
        }
        let performed = stage::on_own_brokers(procedures, Procedure::drill, &settings)?;
        drills.extend(performed);
    }
    finish(&clock, target, drills, &settings.out)
}

fn applications(args: &ApplicationArgs) -> CliResult {
    /// The producer's sends per second without latency.
    const RATE: u32 = 100;
    terminal::set_format(args.run.format);
    let (clock, settings) = (Clock::start(), args.run.settings(RATE));
    create_output_dir(&settings.out)?;
    let outages = match args.outages.as_slice() {
        [] => Outage::value_variants(),
        chosen => chosen,
    };
    let drills = stage::on_own_brokers(outages, Outage::drill, &settings)?;
    let target = Target {
        what: "temporary brokers on loopback, with models of RocketMQ's Java client".to_owned(),
        nodes: Vec::new(),
        rate: RATE,
        seed: settings.seed,
    };
    finish(&clock, target, drills, &settings.out)
}
