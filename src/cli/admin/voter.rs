//! `quorumlog voter`: adds a voter to a running Raft group, or removes a voter.
//!
//! The request is idempotent. The command repeats it until the membership change is complete.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorumlog_client::{ClientError, admin};
use quorumlog_protocol::codes::response;
use serde::Serialize;

use crate::args::{Confirm, Format, positive_duration};
use crate::client::{RequestError, ServerArgs, call_first};
use crate::{CliError, CliResult};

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

/// The output of a change that has not finished.
#[derive(Default)]
struct Progress {
    printed: BTreeSet<String>,
    /// The number of failed requests since a node last reported a step.
    failures: usize,
}

impl Progress {
    /// Returns the new line to print after a request to one of `nodes` nodes, if any.
    fn line(&mut self, error: &RequestError, nodes: usize) -> Option<String> {
        let line = match &error.source {
            // The leader responds with this code after each step, whichever node forwards it.
            ClientError::Code {
                code: response::SYSTEM_BUSY,
                remark,
            } => {
                self.failures = 0;
                remark.trim_start_matches("[REFUSED]").trim().to_string()
            }
            // A dead node is normal while it is being replaced.
            _ => {
                self.failures += 1;
                (self.failures >= nodes).then(|| error.to_string())?
            }
        };
        self.printed.insert(line.clone()).then_some(line)
    }
}

/// The plan and the result of a change.
#[derive(Serialize)]
struct VoterOutput<'a> {
    node: &'a str,
    votes: bool,
    /// The voters after the change. A plan has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    voters: Option<Vec<String>>,
}

pub(crate) fn run(args: &VoterArgs) -> CliResult {
    let mut nodes = args.servers.nodes_of_one_group(REQUEST_TIMEOUT)?;
    let (name, votes) = (&args.node, args.change == Change::Add);
    let action = match args.change {
        Change::Add => format!("make {name} a voter, if it is in dLegerPeers"),
        Change::Remove => format!("remove {name} from the group, if at least three voters remain"),
    };
    let mut json = VoterOutput {
        node: name,
        votes,
        voters: None,
    };
    let confirm = args.confirm.only_if(!votes);
    if !confirm.ask(args.format.json, &json, &action)? {
        return Ok(ExitCode::SUCCESS);
    }
    let started = Instant::now();
    let mut progress = Progress::default();
    let request = admin::set_voter(name, votes);
    while started.elapsed() <= args.timeout {
        let answer = call_first(&nodes[0], REQUEST_TIMEOUT, async |node| {
            node.ask(&request).await
        });
        let error = match answer {
            Ok(remark) => {
                let voters = remark.trim_start_matches("voters: ");
                json.voters = Some(voters.split(' ').map(String::from).collect());
                args.format.print(&json, &remark)?;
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
        if let Some(line) = progress.line(&error, nodes.len()) {
            note!("{line}");
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Err(CliError::new(
        "the membership change did not finish in time. Run the same command again to resume it",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_printed_once_and_a_failure_only_if_all_nodes_fail() {
        let step = || ClientError::Code {
            code: response::SYSTEM_BUSY,
            remark: "waiting".into(),
        };
        let failure = || ClientError::Timeout(REQUEST_TIMEOUT);
        let mut progress = Progress::default();
        for (node, source, expected) in [
            ("a", step(), Some("waiting")),
            ("b", failure(), None),
            ("a", step(), None),
            ("b", step(), None),
            ("a", failure(), None),
            ("b", failure(), Some("b: no response within 3s")),
        ] {
            let error = RequestError {
                servers: node.into(),
                source,
            };
            assert_eq!(progress.line(&error, 2).as_deref(), expected);
        }
    }
}
