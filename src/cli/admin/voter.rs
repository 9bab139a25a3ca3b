//! `quorumlog voter`: adds a voter to a running Raft group, or removes a voter.
//!
//! The request is idempotent. The command repeats it until the membership change is complete.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::args::{Confirm, Format, positive_duration};
use crate::client::{ServerArgs, call_first};
use crate::{CliError, CliResult};
use quorumlog::client::Request;
use quorumlog::protocol::codes::{request, response};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Change {
    /// Replicate the log to the node, then make it a voter. It must be in dLegerPeers on all nodes
    Add,
    /// Remove the node from the group. At least three voters must remain
    Remove,
}

#[derive(clap::Args, Debug)]
pub(crate) struct VoterArgs {
    change: Change,
    /// The node's dLegerSelfId, such as n3
    node: String,
    /// The time limit. Run the same command again to resume an unfinished change
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = positive_duration)]
    timeout: Duration,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    servers: ServerArgs,
}

pub(crate) fn run(args: &VoterArgs) -> CliResult {
    let mut nodes = args.servers.nodes_of_one_group(REQUEST_TIMEOUT)?;
    let (name, votes) = (&args.node, args.change == Change::Add);
    let action = match args.change {
        Change::Add => format!("make {name} a voter, if it is in dLegerPeers"),
        Change::Remove => format!("remove {name} from the group, if at least three voters remain"),
    };
    let mut json = json!({"node": name, "votes": votes});
    let confirm = args.confirm.only_if(!votes);
    if !confirm.ask(args.format.json, &json, &action)? {
        return Ok(ExitCode::SUCCESS);
    }
    let (started, mut printed) = (Instant::now(), Vec::new());
    let request = Request::new(request::SET_VOTER)
        .with("node", name)
        .with("votes", votes);
    while started.elapsed() <= args.timeout {
        let answer = call_first(&nodes[0], REQUEST_TIMEOUT, async |node| {
            node.call(&request).await
        });
        let error = match answer {
            Ok(reply) => {
                let voters = reply.remark.trim_start_matches("voters: ");
                json["voters"] = voters.split(' ').collect();
                args.format.print(&json, &reply.remark)?;
                return Ok(ExitCode::SUCCESS);
            }
            Err(error) => error,
        };
        match error.code() {
            // Try the next node even after SYSTEM_BUSY: a removed node never finds a leader again.
            Some(..=response::SYSTEM_BUSY) | None => nodes.rotate_left(1),
            // Without `adminWhitelist`, only a node on this machine accepts the request.
            Some(response::NO_PERMISSION) if nodes.len() > 1 => drop(nodes.remove(0)),
            Some(_) => return Err(CliError::new(error.to_string())),
        }
        if !printed.contains(&error.to_string()) {
            eprintln!("{error}");
            printed.push(error.to_string());
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Err(CliError::new(
        "the membership change did not finish in time. Run the same command again to resume it",
    ))
}
