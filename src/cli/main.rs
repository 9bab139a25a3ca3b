//! The command line: argument parsing, dispatch and output. Each command has its own module.
//!
//! A command returns an exit code or a [`CliError`]. Commands contain no broker logic. Only the
//! `drill` and `cluster` commands import the drills (`quorumlog_drills`).

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

/// Prints a line to standard error. The text of users and servers in it cannot command a terminal.
macro_rules! note {
    ($($format:tt)*) => {
        eprintln!("{}", $crate::table::printable_text(&format!($($format)*)))
    };
}

mod admin;
mod args;
mod bench;
mod client;
mod cluster;
mod deployment;
mod diagnostics;
mod drill;
mod error;
mod fence;
mod guard;
mod import;
mod logging;
mod namespace;
mod namesrv;
mod promote;
mod recover;
mod secure;
mod serve;
mod table;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use self::args::manual;
use self::error::{CliError, CliResult, runtime};

fn main() -> ExitCode {
    quorumlog_limits::limit_malloc_arenas();
    match quorumlog_runtime::sabotage::warning() {
        Ok(None) => {}
        Ok(Some(warning)) => note!("quorumlog: {warning}"),
        Err(error) => {
            note!("quorumlog: {error}");
            return ExitCode::FAILURE;
        }
    }
    match Cli::of_process().run() {
        Ok(code) => code,
        Err(error) => {
            logging::journal::print_error(&table::printable_lines(&error.to_string()));
            error.exit_code()
        }
    }
}

/// The command line.
#[derive(Parser, Debug)]
#[command(
    name = "quorumlog",
    version = logging::VERSION.as_str(),
    about = "A RocketMQ-compatible message broker whose commit log is a Raft log",
    after_help = "To try it, run `quorumlog cluster`, which starts three nodes on this machine. \
                  Then, in another terminal:\n  \
                  quorumlog topic create orders\n  \
                  quorumlog send orders one two three\n  \
                  quorumlog read orders --group billing --count 1\n  \
                  quorumlog group lag billing\n  \
                  quorumlog group reset billing --to earliest\n\n\
                  RUST_LOG sets the log level: error, warn, info or debug."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// A file with accessKey, secretKey and tls.* keys; QUORUMLOG_CLIENT_CONFIG sets the default
    #[arg(long, global = true, value_name = "FILE")]
    client_config: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Write all files of a production group: nodes, secrets, group address, monitoring, drills
    Init(deployment::init::InitArgs),
    /// Make the machines match the description of a cluster, one safe step at a time
    Apply(deployment::apply::ApplyArgs),
    /// Replace the data on the described machines by a scheduled backup; loses later messages
    Restore(deployment::apply::RestoreArgs),
    /// Run a broker with a RocketMQ configuration file
    Serve(serve::ServeArgs),
    /// Run a standalone name server (optional: each broker has a built-in name server)
    Namesrv(namesrv::NamesrvArgs),
    /// Keep a port open while every voter is in sync, for a disruption budget of Kubernetes
    Guard(guard::GuardArgs),
    /// Promote a slave to master after the master has failed
    Promote(promote::PromoteArgs),
    /// Take a consistent, verified copy of a node's data directory (running or stopped)
    Backup(recover::BackupArgs),
    /// Take or manage the backups of cluster.yaml; `sh /etc/quorumlog/backup/run` passes the options
    #[command(hide = true)]
    ScheduledBackup(recover::ScheduleArgs),
    /// Make a new group from the last surviving node or from a backup; can lose messages
    Recover(recover::RecoverArgs),
    /// Show or change the old members that a recovered node fences
    Fence(fence::FenceArgs),
    /// Make a new node's data directory from the store of a stopped RocketMQ broker
    Import(import::ImportArgs),
    /// Move the traffic of a running RocketMQ broker group to a quorumlog group, without downtime
    Migrate(admin::broker_group::migrate::MigrateArgs),
    /// Move the leadership to another node
    #[command(subcommand)]
    Leader(admin::leader::LeaderCommand),
    /// Move the leadership and the clients off a node, and check that it can stop
    #[command(subcommand)]
    Maintenance(admin::maintenance::MaintenanceCommand),
    /// Add a voter to a running Raft group, or remove a voter
    Voter(admin::voter::VoterArgs),
    /// Show the progress of a rolling upgrade, or finalize the upgrade
    #[command(subcommand)]
    Upgrade(admin::upgrade::UpgradeCommand),
    /// Drain a broker group before its removal, or remove a lost group from the name servers
    #[command(subcommand)]
    BrokerGroup(admin::broker_group::BrokerGroupCommand),
    /// Create the secrets and certificates of a secure cluster, or renew the certificate
    #[command(subcommand)]
    Secure(secure::SecureCommand),
    /// Create the cluster secret, or rotate it
    Secret(secure::secret::SecretArgs),
    /// Not required: brokers with enableControllerMode=true elect a leader without a controller
    #[command(hide = true, disable_help_flag = true)]
    Controller {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        _options: Vec<String>,
    },
    /// Validate a configuration file, or read and change the settings of running brokers
    #[command(subcommand)]
    Config(diagnostics::config::ConfigCommand),
    /// Start a local cluster, test it with 1,000 messages, and keep it running
    Cluster(cluster::ClusterArgs),
    /// Show the health of a running cluster, and each node's role and replication progress
    Status(admin::status::StatusArgs),
    /// List, create, show, update and delete topics
    #[command(subcommand)]
    Topic(admin::topic::TopicCommand),
    /// Send messages to a topic
    Send(admin::send::SendArgs),
    /// Print the messages of a topic, follow it live, or consume it as a consumer group
    Read(admin::read::ReadArgs),
    /// Manage consumer groups: their lag, offsets and settings
    #[command(subcommand)]
    Group(admin::group::GroupCommand),
    /// List, show, resend and purge the messages that have used up their retries
    #[command(subcommand)]
    DeadLetter(admin::dead_letter::DeadLetterCommand),
    /// List the connected producers and consumers
    Clients(admin::group::clients::ClientsArgs),
    /// Delete expired messages now, to free disk space
    #[command(subcommand)]
    Retention(admin::broker_group::cleanup::RetentionCommand),
    /// Remove a lost slave or learner from its group
    #[command(subcommand)]
    Replica(admin::broker_group::cleanup::ReplicaCommand),
    /// List open transactions, and commit, roll back or abandon them
    #[command(subcommand)]
    Transaction(admin::transaction::TransactionCommand),
    /// List, create, change and delete users
    #[command(subcommand)]
    User(admin::acl::user::UserCommand),
    /// List and change the policies of users, and import a plain_acl.yml
    #[command(subcommand)]
    Acl(admin::acl::AclCommand),
    /// Find a message by key or id, and show whether and where it is stored
    Query(admin::query::QueryArgs),
    /// Benchmark a broker or a disk
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Inject a fault under load; report downtime and lost messages
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// Inspect the commit log in a data directory (read-only)
    #[command(subcommand)]
    Log(LogCommand),
    /// Check a node's configuration, disk, clock, limits, ports and peers (running or stopped)
    Doctor(diagnostics::doctor::DoctorArgs),
    /// Create a support archive with a node's configuration (no secrets), logs, metrics and status
    Bundle(diagnostics::bundle::BundleArgs),
    /// Print the manual page
    Man {
        /// Write one page per command to this directory instead, such as /usr/local/share/man/man1
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Print a shell completion script
    Completions { shell: clap_complete::Shell },
}

#[derive(Subcommand, Debug)]
enum LogCommand {
    /// Print one line per log entry
    Dump {
        #[command(flatten)]
        data: DataDirArgs,
        /// Print the messages instead, as JSON lines that `send --records` reads
        #[arg(long)]
        messages: bool,
        /// Start at the entry with this index
        #[arg(long, value_name = "INDEX", default_value_t = 0)]
        from_entry: u64,
    },
    /// Verify every log entry and message; exit with status 1 if any is damaged
    Verify {
        #[command(flatten)]
        data: DataDirArgs,
    },
}

#[derive(clap::Args, Debug)]
struct DataDirArgs {
    /// The node's data directory (storePathRootDir)
    dir: PathBuf,
    /// Read the log even if the node is running; the last entries may appear damaged
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    format: args::Format,
}

impl Cli {
    /// Parses the arguments of this process. Exits after a usage error or a help page.
    pub fn of_process() -> Cli {
        let matches = manual::grouped_by_task(Cli::command()).try_get_matches();
        let matches = matches.unwrap_or_else(|error| manual::with_synonym(error).exit());
        Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }

    /// Runs the command and returns the exit code of the process.
    ///
    /// # Errors
    ///
    /// Returns a message for the operator if the command cannot complete.
    pub fn run(mut self) -> CliResult {
        namespace::check()?;
        let needs_no_identity = matches!(
            self.command,
            Command::Serve(_)
                | Command::Namesrv(_)
                | Command::Cluster(_)
                | Command::Secure(_)
                | Command::Init(_)
                | Command::Apply(_)
                | Command::Restore(_)
                | Command::ScheduledBackup(_)
        );
        if !needs_no_identity {
            client::Identity::load(self.client_config)?;
            // The client file can change the default of `--namesrv`.
            self = Cli::of_process();
        }
        match self.command {
            Command::Apply(args) => deployment::apply::run(&args, self.client_config),
            Command::Restore(args) => deployment::apply::run_restore(&args, self.client_config),
            Command::Init(args) => deployment::init::run(&args).map(|()| ExitCode::SUCCESS),
            Command::Serve(args) => serve::run(&args),
            Command::Namesrv(args) => namesrv::run(&args),
            Command::Promote(args) => promote::run(&args),
            Command::Backup(args) => recover::backup(&args),
            Command::ScheduledBackup(args) => recover::scheduled_backup(&args),
            Command::Recover(args) => recover::recover(&args),
            Command::Guard(args) => guard::run(&args),
            Command::Fence(args) => fence::run(&args),
            Command::Import(args) => import::run(&args),
            Command::Migrate(args) => {
                admin::broker_group::migrate::run(&args).map(|()| ExitCode::SUCCESS)
            }
            Command::Leader(command) => admin::leader::run(&command),
            Command::Maintenance(command) => admin::maintenance::run(&command),
            Command::Voter(args) => admin::voter::run(&args),
            Command::Upgrade(command) => command.run().map(|()| ExitCode::SUCCESS),
            Command::BrokerGroup(command) => {
                admin::broker_group::run(command).map(|()| ExitCode::SUCCESS)
            }
            Command::Controller { .. } => {
                println!(
                    "no controller is required: brokers with enableControllerMode=true elect a \
                     leader without one (docs/reference/modes.md)"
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
            Command::DeadLetter(command) => {
                admin::dead_letter::run(command).map(|()| ExitCode::SUCCESS)
            }
            Command::Clients(args) => args.run().map(|()| ExitCode::SUCCESS),
            Command::Retention(command) => command.run().map(|()| ExitCode::SUCCESS),
            Command::Replica(command) => command.run().map(|()| ExitCode::SUCCESS),
            Command::Transaction(command) => {
                admin::transaction::run(command).map(|()| ExitCode::SUCCESS)
            }
            Command::User(command) => admin::acl::user::run(command).map(|()| ExitCode::SUCCESS),
            Command::Acl(command) => admin::acl::run(command).map(|()| ExitCode::SUCCESS),
            Command::Secret(args) => secure::secret::run(&args),
            Command::Secure(command) => secure::run(&command).map(|()| ExitCode::SUCCESS),
            Command::Query(args) => admin::query::run(&args),
            Command::Bench(command) => bench::run(command),
            Command::Drill(command) => drill::run(command),
            Command::Doctor(args) => Ok(diagnostics::doctor::run(&args)),
            Command::Bundle(args) => diagnostics::bundle::run(&args),
            Command::Man { dir } => manual::man(Cli::command(), dir.as_deref()),
            Command::Completions { shell } => manual::completions(Cli::command(), shell),
            Command::Log(LogCommand::Dump {
                data,
                messages,
                from_entry,
            }) => diagnostics::log::dump(&data.dir, data.force, messages, from_entry, data.format),
            Command::Log(LogCommand::Verify { data }) => {
                diagnostics::log::verify(&data.dir, data.force, data.format)
            }
        }
    }
}
