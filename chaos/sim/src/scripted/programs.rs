//! `quorumlog serve` and `quorumlog namesrv` as simulated processes.

use std::error::Error;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;

use clap::Parser;
use quorumlog_broker::node::{self, StartOptions};
use quorumlog_broker::server::name_server::Service;
use quorumlog_config::{AddressClaim, Config, LocalMachine, NameServerConfig};
use quorumlog_raft::Level;
use quorumlog_raft::log::identity_of;
use quorumlog_runtime::env::Env;
use tokio::sync::Notify;

/// The way in which a program ends.
#[derive(Clone, Copy)]
pub(super) enum Exit {
    Status(ExitStatus),
    /// The program executes itself again.
    Restart,
}

impl Exit {
    fn code(code: i32) -> Exit {
        Exit::Status(ExitStatus::from_raw(code << 8))
    }
}

/// The services of the operating system for one program.
pub(super) struct Context {
    pub env: Env,
    /// The highest format level that the program reads.
    pub level_max: Level,
    /// Whether the process has executed the program before.
    pub is_restart: bool,
    /// Notified by SIGTERM.
    pub stop: Arc<Notify>,
    /// Reserves a peer address. Returns false if another process has it.
    pub claim: Box<dyn Fn(&str) -> bool>,
    /// Ends the process immediately.
    pub exit: Box<dyn Fn(Exit) + Send + Sync>,
}

impl LocalMachine for Context {
    fn owner_of(&self, dir: &Path) -> Option<u64> {
        identity_of(dir).map(|identity| identity.node)
    }

    fn claim(&self, address: &str) -> AddressClaim {
        if !address.starts_with("127.") {
            AddressClaim::Elsewhere
        } else if (self.claim)(address) {
            AddressClaim::Ours
        } else {
            AddressClaim::Taken
        }
    }
}

#[derive(Parser)]
#[command(no_binary_name = true)]
enum Program {
    Serve(Serve),
    Namesrv {
        #[arg(short)]
        config: PathBuf,
    },
}

#[derive(clap::Args)]
struct Serve {
    #[arg(short)]
    config: PathBuf,
    #[arg(short)]
    name_servers: Option<String>,
    #[arg(long)]
    bootstrap: bool,
    #[arg(long)]
    alone: bool,
    #[arg(long = "with-parent")]
    _with_parent: bool,
}

/// Runs the program that the command-line `arguments` name.
pub(super) async fn run(arguments: &[String], context: Context) -> Exit {
    let program = Program::try_parse_from(arguments);
    let ended = match program.unwrap_or_else(|error| panic!("not simulated: {error}")) {
        Program::Serve(arguments) => serve(arguments, context).await,
        Program::Namesrv { config } => name_server(&config, context).await,
    };
    ended.unwrap_or_else(|error| {
        tracing::error!("quorumlog: {error}");
        Exit::code(1)
    })
}

async fn serve(arguments: Serve, context: Context) -> Result<Exit, Box<dyn Error>> {
    let overrides = arguments
        .name_servers
        .map(|list| format!("namesrvAddr={list}"));
    let mut config = Config::load(&arguments.config, &overrides.unwrap_or_default(), &context)?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    // The HTTP port does not go through `Env`.
    config.web = None;
    let options = StartOptions {
        bootstrap: arguments.bootstrap && !context.is_restart,
        alone: arguments.alone && !context.is_restart,
        level_max: context.level_max,
        on_fatal: Box::new(move |why| {
            tracing::error!("{why}");
            (context.exit)(Exit::code(70));
        }),
        ..StartOptions::default()
    };
    let node = tokio::select! {
        node = node::start(config, context.env, options) => node?,
        () = context.stop.notified() => return Ok(Exit::code(0)),
    };
    let (reason, exit) = tokio::select! {
        () = context.stop.notified() => ("SIGTERM", Exit::code(0)),
        reason = node.must_restart() => (reason, Exit::Restart),
    };
    tracing::info!("stopping: {reason}");
    node.shutdown().await;
    Ok(exit)
}

async fn name_server(file: &Path, context: Context) -> Result<Exit, Box<dyn Error>> {
    let config = NameServerConfig::load(Some(file))?;
    let service = Arc::new(Service::new(&config)?);
    let socket = context.env.ports.bind(config.address)?.listen()?;
    tokio::select! {
        () = service.serve(socket) => Ok(Exit::code(1)),
        () = context.stop.notified() => Ok(Exit::code(0)),
    }
}
