//! `quorumlog maintenance`: takes a node out of service, and checks that it is safe to stop.

use std::mem::discriminant;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorumlog_client::admin;
use quorumlog_client::status::Member;
use quorumlog_client::status::placement::{StopError, copies_without, may_stop};
use serde::Serialize;
use serde_json::json;

use super::nodes::{Nodes, member};
use crate::admin::cluster::Common;
use crate::admin::output;
use crate::error::exit_status;
use crate::{CliError, CliResult, args};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which a missing leader is an expected effect of the transfer.
const TRANSFER_TIME: Duration = Duration::from_secs(3);
const EXIT_STATUS: &str =
    "Exit status: 0 if the node is safe to stop, 1 if it is not, 3 if the result is unknown.";

#[derive(clap::Subcommand, Debug)]
pub(crate) enum MaintenanceCommand {
    /// Move the leadership and the clients off a node, and wait until it is safe to stop
    #[command(after_help = EXIT_STATUS)]
    Begin {
        /// Time limit of the wait. The node stays in maintenance afterwards
        #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = args::duration)]
        timeout: Duration,
        #[command(flatten)]
        check: CheckArgs,
    },
    /// Report whether a node is safe to stop now
    #[command(after_help = EXIT_STATUS)]
    Check(CheckArgs),
    /// Return a node to service
    End(Target),
}

#[derive(clap::Args, Debug)]
pub(crate) struct Target {
    /// The node's id, such as n1, or its address
    node: String,
    #[command(flatten)]
    common: Common,
}

#[derive(clap::Args, Debug)]
pub(crate) struct CheckArgs {
    /// Do not wait for clients to leave the node. They lose their connections when it stops
    #[arg(long)]
    ignore_clients: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(command: &MaintenanceCommand) -> CliResult {
    use MaintenanceCommand::{Begin, Check, End};
    let target = match command {
        Begin { check, .. } | Check(check) => &check.target,
        End(target) => target,
    };
    let nodes = Nodes::find(&target.common.servers)?;
    let node = member(&nodes.report()?, &target.node)?.clone();

    match command {
        Begin { timeout, check } => {
            nodes.change(&admin::set_maintenance(&node.name, true))?;
            wait(&nodes, check, &node.name, *timeout)
        }
        Check(check) => wait(&nodes, check, &node.name, Duration::ZERO),
        End(_) => {
            nodes.change(&admin::set_maintenance(&node.name, false))?;
            let json = json!({"node": node.name, "in_maintenance": false});
            let text = format!("{} is out of maintenance\n", node.label);
            output::print(target.common.json, &json, &text)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Polls until the node is safe to stop or the time is over, and prints the verdict.
fn wait(nodes: &Nodes, check: &CheckArgs, name: &str, timeout: Duration) -> CliResult {
    let (started, mut shown) = (Instant::now(), None);
    let mut has_warned = false;
    let rule = if check.ignore_clients {
        copies_without
    } else {
        may_stop
    };
    loop {
        let group = match nodes.report() {
            // The only known address can be the group address, which is now leaving the node.
            Err(error) if error.is_temporary() && started.elapsed() < timeout => {
                if !std::mem::replace(&mut has_warned, true) {
                    note!("waiting for the group's report: {error}");
                }
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            report => report?,
        };
        let node = member(&group, name)?;
        match rule(node, &group.members) {
            Err(StopError::NoLeader) if started.elapsed() < TRANSFER_TIME.min(timeout) => {}
            Err(why) if started.elapsed() < timeout => {
                if shown.replace(discriminant(&why)) != Some(discriminant(&why)) {
                    note!("waiting for {}: {why}", node.label);
                }
            }
            verdict => {
                print(&check.target, node, &verdict)?;
                return Ok(exit_status(verdict.is_ok()));
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The answer to whether a node may stop.
#[derive(Serialize)]
struct StopOutput<'a> {
    node: &'a str,
    in_maintenance: bool,
    safe_to_stop: bool,
    reason: Option<String>,
    remaining_copies: Option<usize>,
}

fn print(
    target: &Target,
    node: &Member,
    verdict: &Result<usize, StopError>,
) -> Result<(), CliError> {
    let label = &node.label;
    let mut text = match verdict {
        Ok(1) => format!("{label} is safe to stop, but new messages will have only one copy\n"),
        Ok(copies) => format!("{label} is safe to stop: {copies} replicas remain in sync\n"),
        Err(why) => format!("{label} must keep running: {why}\n"),
    };
    if node.in_maintenance {
        let name = &target.node;
        text += &format!("To return it to service, run `quorumlog maintenance end {name}`.\n");
    }
    let json = StopOutput {
        node: &node.name,
        in_maintenance: node.in_maintenance,
        safe_to_stop: verdict.is_ok(),
        reason: verdict.as_ref().err().map(ToString::to_string),
        remaining_copies: verdict.as_ref().ok().copied(),
    };
    output::print(target.common.json, &json, &text)
}
