//! `quorumlog namesrv`: runs a standalone name server, with which brokers register.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use quorumlog_broker::server::listener;
use quorumlog_broker::server::name_server::Service;
use quorumlog_config::NameServerConfig;
use quorumlog_runtime::env::Env;
use tokio::runtime::Builder;
use tokio::signal::unix::SignalKind;

use super::{CliError, CliResult, runtime, serve};

#[derive(clap::Args, Debug)]
pub(super) struct NamesrvArgs {
    /// A RocketMQ namesrv.conf. The supported keys include listenPort (default 9876), bindAddress,
    /// clientWhitelist, adminWhitelist, peerWhitelist, clusterSecretFile and the tls.* keys.
    /// Without a file, the name server serves only this machine
    #[arg(
        short = 'c',
        long = "config",
        alias = "configFile",
        value_name = "FILE"
    )]
    config: Option<PathBuf>,
    /// Stop when standard input is closed, so that the server does not outlive its parent process
    #[arg(long, hide = true)]
    with_parent: bool,
}

pub(super) fn run(args: &NamesrvArgs) -> CliResult {
    super::logging::start(&Default::default(), false)?;
    let config = NameServerConfig::load(args.config.as_deref());
    let mut config = config.map_err(CliError::of)?;
    if let Some(notice) = config.reach.notice() {
        tracing::info!("{notice}");
    }
    serve::raise_descriptor_limit();
    listener::fit_to_machine(&mut config.limits);
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let service = Service::new(&config).map_err(CliError::of)?;
    let service = Arc::new(service);
    let runtime = runtime(&mut Builder::new_current_thread())?;
    runtime.block_on(async {
        let mut stop = serve::StopSignals::new(args.with_parent)?;
        let mut reload = serve::handle(SignalKind::hangup())?;
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(async move {
            while reload.recv().await.is_some() {
                tracing::warn!(
                    "SIGHUP is ignored: restart the name server to apply a changed file"
                );
            }
        });
        let port = config.address.port();
        let bound = listener::bind(&*Env::real().ports, config.address, "listenPort");
        let socket = bound
            .and_then(listener::BoundPort::listen)
            .map_err(CliError::of)?;
        serve::print_line(
            std::io::stdout(),
            &format!("name server listening on port {port}"),
        );
        tokio::select! {
            () = service.serve(socket) => Err(CliError::new(
                "the name server can no longer accept connections. Restart it"
            )),
            reason = stop.recv() => {
                tracing::info!("the name server was asked to stop, and is exiting: {reason}");
                Ok(ExitCode::SUCCESS)
            }
        }
    })
}
