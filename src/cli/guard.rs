//! `quorumlog guard`: a port that is open only while every voter of a group is in sync.
//!
//! A disruption budget of Kubernetes counts ready pods. A node's pod must stay ready without its
//! peers, so that clients get a refusal. The budget therefore also counts a pod with this command,
//! whose readiness probe connects to the port.

use std::net::{SocketAddr, TcpListener};
use std::thread::sleep;
use std::time::Duration;

use super::client::{Identity, group_report};
use super::error::{CliError, CliResult};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  quorumlog guard --broker 10.0.0.10:10911")]
pub(super) struct GuardArgs {
    /// The group address, or the address of a data node
    #[arg(long, value_name = "HOST:PORT")]
    broker: String,
    /// The address of the port
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:5558")]
    listen: SocketAddr,
}

/// Returns the reason why no voter of the group at `broker` may stop, if there is one.
fn obstacle(broker: &str) -> Option<String> {
    // A mounted Secret changes without a restart. An outdated login would hold every drain.
    let identity = match Identity::read(Identity::get().file.clone(), |_| ()) {
        Ok(identity) => identity,
        Err(error) => return Some(error.to_string()),
    };
    match group_report(&identity.connector(TIMEOUT), broker) {
        Ok(report) => (!report.can_spare_any_voter()).then_some(report.health.summary),
        Err(error) => Some(error.to_string()),
    }
}

/// Runs until the process is killed.
pub(super) fn run(args: &GuardArgs) -> CliResult {
    let open = || {
        let port = TcpListener::bind(args.listen)?;
        port.set_nonblocking(true).map(|()| port)
    };
    let failed = |error| CliError::new(format!("{}: {error}. Change --listen", args.listen));
    let mut port = None;
    let mut shown = String::new();
    loop {
        let line = match obstacle(&args.broker) {
            Some(why) => {
                port = None;
                format!("closed: {why}")
            }
            None => {
                let listener = port.take().map_or_else(open, Ok).map_err(failed)?;
                // The connections of the probes would fill the backlog.
                while listener.accept().is_ok() {}
                port = Some(listener);
                "open: every voter is in sync".to_string()
            }
        };
        if line != shown {
            println!("{line}");
            shown = line;
        }
        sleep(POLL_INTERVAL);
    }
}
