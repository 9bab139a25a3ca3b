//! `quorumlog voter`: adds a voter to a running group, or removes one.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::cli::client::{Place, ask};
use crate::cli::{CliError, CliResult};
use quorumlog::client::Request;
use quorumlog::protocol::codes::{request, response};

const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const ASK_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Change {
    /// Send it the log, then give it a vote. It must be in dLegerPeers of all nodes
    Add,
    /// Take it out of the group; at least three voters stay
    Remove,
}

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct VoterArgs {
    change: Change,
    /// Its dLegerSelfId, as n3
    node: String,
    /// Seconds to wait; the same command goes on with a change that was left unfinished
    #[arg(long, default_value_t = 600)]
    wait: u64,
    #[command(flatten)]
    place: Place,
}

pub(in crate::cli) fn run(args: &VoterArgs) -> CliResult {
    let mut nodes = args.place.nodes_of_one_group(ANSWER_WITHIN)?;
    let (begun, mut said) = (Instant::now(), Vec::new());
    let request = Request::new(request::SET_VOTER)
        .with("node", &args.node)
        .with("votes", args.change == Change::Add);
    while begun.elapsed().as_secs() <= args.wait {
        let answer = ask(&nodes[0], ANSWER_WITHIN, async |node| {
            node.call(&request).await
        });
        let error = match answer {
            Ok(reply) => {
                println!("{}", reply.remark);
                return Ok(ExitCode::SUCCESS);
            }
            Err(error) => error,
        };
        match error.code() {
            // Also after "busy": a node that was removed finds no leader, ever.
            Some(..=response::SYSTEM_BUSY) | None => nodes.rotate_left(1),
            // The node on this machine may be the only one that takes it.
            Some(response::NO_PERMISSION) if nodes.len() > 1 => drop(nodes.remove(0)),
            Some(_) => return Err(CliError::new(error.to_string())),
        }
        if !said.contains(&error.to_string()) {
            eprintln!("{error}");
            said.push(error.to_string());
        }
        std::thread::sleep(ASK_EVERY);
    }
    Err(CliError::new(
        "the change is not finished: run this command again",
    ))
}
