//! The program's commands: their options here, one file or folder per command.
//!
//! A command returns its exit code, or one sentence for the operator that says what is wrong and what helps.

mod admin;
mod bench;
mod client;
mod cluster;
mod diagnostics;
mod drill;
mod error;
mod logging;
mod manual;
mod namesrv;
mod node;
mod promote;
mod serve;
mod slave;
mod table;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

pub use self::error::CliError;
use self::error::{CliResult, runtime};

#[cfg(not(feature = "sabotage"))]
const VERSION: &str = env!("CARGO_PKG_VERSION");
#[cfg(feature = "sabotage")]
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (sabotage build: never for use)"
);

/// The command line.
#[derive(Parser, Debug)]
#[command(
    name = "quorumlog",
    version = VERSION,
    about = "A message broker whose commit log is a Raft log; speaks the RocketMQ protocol",
    after_help = "Start with `quorumlog cluster`: three nodes on this machine that check themselves. Then, in another terminal:\n  \
                  quorumlog topic create orders\n  \
                  quorumlog send orders one two three\n  \
                  quorumlog read orders --group billing --count 1\n  \
                  quorumlog group lag billing\n  \
                  quorumlog group reset billing --to earliest\n\n\
                  RUST_LOG=debug,openraft=warn shows more of what a node does."
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run one node from a RocketMQ configuration file
    Serve(serve::ServeArgs),
    /// Run a name server alone, for brokers that register with one (serve -n); each node has its own otherwise
    Namesrv(namesrv::NamesrvArgs),
    /// Make a slave the master, after the master is gone
    Promote(promote::PromoteArgs),
    /// Add a voter to a running cluster, or remove one
    Voter(admin::voter::VoterArgs),
    /// Not needed: brokers with enableControllerMode=true elect their leader themselves
    #[command(hide = true, disable_help_flag = true)]
    Controller {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        _options: Vec<String>,
    },
    /// Look at a configuration file without starting anything
    #[command(subcommand)]
    Config(diagnostics::config::ConfigCommand),
    /// Run a cluster of nodes on this machine, check it with 1,000 messages, and keep it running
    Cluster(cluster::ClusterArgs),
    /// Show who leads a running cluster, and how far each node is
    Status(admin::status::StatusArgs),
    /// List, create, show and delete topics
    #[command(subcommand)]
    Topic(admin::topic::TopicCommand),
    /// Send messages to a topic
    Send(admin::send::SendArgs),
    /// Print the messages of a topic; with --group, as a consumer group
    Read(admin::read::ReadArgs),
    /// List consumer groups, show their lag, reset them
    #[command(subcommand)]
    Group(admin::group::GroupCommand),
    /// Say whether a message is stored, and where
    Query(admin::query::QueryArgs),
    /// Measure a broker, or the disk
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Inject a fault under load; report downtime and lost messages
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// Look into a node's files; only reads
    #[command(subcommand)]
    Log(LogCommand),
    /// Check a node's configuration, disk, clock, limits, ports and peers, before its start or while it runs
    Doctor(diagnostics::doctor::DoctorArgs),
    /// Put a node's configuration (without secrets), logs, metrics and status into one archive, for whoever helps
    Bundle(diagnostics::bundle::BundleArgs),
    /// Print the manual page
    Man {
        /// Write a page for each command there instead, such as /usr/local/share/man/man1
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Print the script with which a shell completes commands and options
    Completions { shell: clap_complete::Shell },
}

#[derive(Subcommand, Debug)]
enum LogCommand {
    /// Print one line per entry
    Dump {
        #[command(flatten)]
        place: LogPlace,
        /// Also print one line per message
        #[arg(long)]
        messages: bool,
    },
    /// Check every entry and record; exit 1 if something is damaged
    Verify {
        #[command(flatten)]
        place: LogPlace,
    },
}

#[derive(clap::Args, Debug)]
struct LogPlace {
    /// The node's directory (storePathRootDir)
    dir: PathBuf,
    /// Read although a node is running there: the last entries may be incomplete
    #[arg(long)]
    force: bool,
}

impl Cli {
    /// Runs the command.
    pub fn run(self) -> CliResult {
        match self.command {
            Command::Serve(args) => serve::run(&args),
            Command::Namesrv(args) => namesrv::run(&args),
            Command::Promote(args) => promote::run(&args),
            Command::Voter(args) => admin::voter::run(&args),
            Command::Controller { .. } => {
                println!(
                    "no controller is needed: brokers with enableControllerMode=true elect their leader themselves (docs/modes.md)"
                );
                Ok(ExitCode::SUCCESS)
            }
            Command::Cluster(args) => cluster::run(&args),
            Command::Config(command) => diagnostics::config::run(&command),
            Command::Status(args) => admin::status::run(&args),
            Command::Topic(command) => admin::topic::run(command).map(|()| ExitCode::SUCCESS),
            Command::Send(args) => admin::send::run(&args).map(|()| ExitCode::SUCCESS),
            Command::Read(args) => admin::read::run(&args).map(|()| ExitCode::SUCCESS),
            Command::Group(command) => admin::group::run(command).map(|()| ExitCode::SUCCESS),
            Command::Query(args) => Ok(admin::query::run(&args)),
            Command::Bench(command) => bench::run(command),
            Command::Drill(command) => drill::run(command),
            Command::Doctor(args) => Ok(diagnostics::doctor::run(&args)),
            Command::Bundle(args) => diagnostics::bundle::run(&args),
            Command::Man { dir } => manual::man(Cli::command(), dir.as_deref()),
            Command::Completions { shell } => manual::completions(Cli::command(), shell),
            Command::Log(LogCommand::Dump { place, messages }) => {
                diagnostics::log::dump(&place.dir, place.force, messages)
            }
            Command::Log(LogCommand::Verify { place }) => {
                diagnostics::log::verify(&place.dir, place.force)
            }
        }
    }
}
