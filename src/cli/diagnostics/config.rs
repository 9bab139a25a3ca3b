//! `quorumlog config check`: what a configuration file means, before a node is started with it.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorumlog_raft::log::identity_of;

use crate::cli::{CliError, CliResult};
use quorumlog::config::{BrokerRole, Config, Copies};

#[derive(clap::Subcommand, Debug)]
pub(in crate::cli) enum ConfigCommand {
    /// Say what an acknowledgement and a failure will mean with this file, and what is wrong with it
    Check {
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

pub(in crate::cli) fn run(command: &ConfigCommand) -> CliResult {
    let ConfigCommand::Check { file } = command;
    // Which node it is does not matter here, and the file may be for another machine.
    let owner_of = |dir: &Path| identity_of(dir).map_or(Some(1), |identity| Some(identity.node));
    let config = Config::load(file, "", &owner_of).map_err(|e| CliError::new(e.to_string()))?;
    for (what, meaning) in explain(&config) {
        println!("{what:<24}{meaning}");
    }
    for warning in &config.warnings {
        println!("warning: {warning}");
    }
    Ok(ExitCode::SUCCESS)
}

/// What happens, and what it means.
fn explain(config: &Config) -> Vec<(String, String)> {
    let nodes = config.group.peers.len();
    let row = |what: &str, meaning: String| (what.to_string(), meaning);
    let (here, place) = if config.sync_flush {
        ("on this node's disk", "on the disks of")
    } else {
        ("in this node's memory", "in the memory of")
    };
    if config.role == Some(BrokerRole::Learner) {
        let fails = "writing goes on; it counts for inSyncReplicas, and for no majority";
        return vec![
            row(
                "mode",
                "a learner of the group in controllerAddr: it never leads".to_string(),
            ),
            row(
                "acknowledged",
                "by the leader; writes that come here are passed on".to_string(),
            ),
            row("the node fails", fails.to_string()),
        ];
    }
    if let Some(part) = config.role {
        return explain_pair(config, part, here);
    }
    if nodes == 1 {
        let reads = if config.sync_flush {
            "nobody serves until it is back; messages are lost with its disk"
        } else {
            "nobody serves until it is back; a power cut loses the newest messages"
        };
        return vec![
            row("mode", "a single broker".to_string()),
            row("acknowledged", format!("when the message is {here}")),
            row("the node fails", reads.to_string()),
        ];
    }
    let majority = nodes / 2 + 1;
    let policy = config.acks;
    let at_least = |copies: usize| copies.max(majority);
    let copies = match policy.copies {
        Copies::Exactly(copies) => format!("{place} {} of {nodes} nodes", at_least(copies)),
        Copies::AtMost(copies) => format!(
            "{place} {} of {nodes} nodes, or of as many as are in sync, at least {}",
            at_least(copies),
            at_least(policy.in_sync_min)
        ),
        Copies::AllInSync => format!("{place} all nodes that are in sync, at least {majority}"),
    };
    let after = |failed: usize| {
        let left = nodes - failed;
        if left < majority && !config.sync_flush {
            return "writes are refused until more nodes are back; a power cut of both loses the newest messages";
        }
        if left < majority {
            return "writes are refused until more nodes are back; nothing acknowledged is lost while one of its disks lives";
        }
        if left < policy.in_sync_min {
            "writes are refused until it is back (inSyncReplicas, minInSyncReplicas); nothing is lost"
        } else {
            "no acknowledged message is lost; writing goes on within about half a second"
        }
    };
    vec![
        row("mode", format!("a group of {nodes} that elects its leader")),
        row("acknowledged", format!("when the message is {copies}")),
        row("one node fails", after(1).to_string()),
        row("two nodes fail", after(2).to_string()),
    ]
}

/// A master is alone with its vote: what the keys ask for beyond its own copy is all that there is.
fn explain_pair(config: &Config, part: BrokerRole, here: &str) -> Vec<(String, String)> {
    let row = |what: &str, meaning: String| (what.to_string(), meaning);
    let policy = config.acks;
    if let BrokerRole::Slave { broker_id } = part {
        let reads = if config.slave_read {
            "serves reads, also while its master is gone"
        } else {
            "serves no reads (slaveReadEnable)"
        };
        return vec![
            row("mode", format!("a slave (brokerId {broker_id}): it {reads}")),
            row("acknowledged", "by its master; writes that come here are passed on".to_string()),
            row(
                "the master fails",
                "writes fail until this file, or another slave's, says brokerId=0 and brokerRole=SYNC_MASTER, and that broker is \
                 started again"
                    .to_string(),
            ),
        ];
    }
    let slaves = |copies: usize| match copies {
        0 | 1 => String::new(),
        2 => ", and a slave has it, too".to_string(),
        copies => format!(", and {} slaves have it, too", copies - 1),
    };
    let fewer = match policy.in_sync_min {
        0 | 1 => "fewer suffice, in the end the master alone",
        _ => "fewer suffice, down to minInSyncReplicas; with fewer in sync writes are refused",
    };
    let (copies, fewer) = match policy.copies {
        Copies::Exactly(copies) if policy.in_sync_min > 1 => {
            (slaves(copies), "writes are refused while fewer are in sync")
        }
        Copies::Exactly(1) => (String::new(), "nothing changes for senders"),
        Copies::Exactly(copies) => (
            slaves(copies),
            "messages are stored on the master, and their senders are told SLAVE_NOT_AVAILABLE",
        ),
        Copies::AtMost(copies) => (slaves(copies.max(policy.in_sync_min)), fewer),
        Copies::AllInSync => (
            ", and all slaves that are in sync have it, too".to_string(),
            fewer,
        ),
    };
    let loss = match (copies.is_empty(), policy.in_sync_min) {
        (true, _) => "what no slave has yet is lost with its disk",
        (false, 0 | 1) => "what was acknowledged is on a slave, unless it was alone then",
        (false, _) => "what was acknowledged is on a slave",
    };
    vec![
        row("mode", "a master; slaves may follow it".to_string()),
        row(
            "acknowledged",
            format!("when the message is {here}{copies}"),
        ),
        row("slaves fail", fewer.to_string()),
        row(
            "the master fails",
            format!("nobody writes until it is back or a slave is made the master; {loss}"),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_told_by_what_it_means() {
        const THREE: &str = "enableDLegerCommitLog=true\ndLegerGroup=G\ndLegerSelfId=n0\n\
            dLegerPeers=n0-h:1;n1-h:2;n2-h:3\n";
        let goes_on = "no acknowledged message is lost; writing goes on";
        for (text, acknowledged, one, two) in [
            (
                "",
                "when the message is on this node's disk",
                "nobody serves",
                "",
            ),
            (
                THREE,
                "when the message is on the disks of 2 of 3 nodes",
                goes_on,
                "writes are refused until more nodes",
            ),
            (
                &format!("{THREE}inSyncReplicas=3\n"),
                "when the message is on the disks of 3 of 3 nodes",
                "writes are refused until it is back",
                "writes are refused until more nodes",
            ),
            (
                &format!("{THREE}inSyncReplicas=3\nenableAutoInSyncReplicas=true\n"),
                "when the message is on the disks of 3 of 3 nodes, or of as many as are in sync, at least 2",
                goes_on,
                "writes are refused until more nodes",
            ),
            (
                &format!("{THREE}allAckInSyncStateSet=true\nflushDiskType=ASYNC_FLUSH\n"),
                "when the message is in the memory of all nodes that are in sync, at least 2",
                goes_on,
                "writes are refused until more nodes",
            ),
            (
                "brokerRole=SYNC_MASTER\n",
                "when the message is on this node's disk, and a slave has it, too",
                "messages are stored on the master",
                "nobody writes until",
            ),
            (
                "totalReplicas=3\ninSyncReplicas=3\n",
                "when the message is on this node's disk, and 2 slaves have it, too",
                "writes are refused while",
                "nobody writes until",
            ),
            (
                "brokerRole=SLAVE\nbrokerId=2\n",
                "by its master; writes that come here are passed on",
                "writes fail until this file",
                "",
            ),
        ] {
            let told = explain(&Config::parse(text, "b.conf").unwrap());
            let meaning = |at: usize| told.get(at).map_or("", |(_, meaning)| meaning.as_str());
            assert_eq!(meaning(1), acknowledged);
            assert!(meaning(2).starts_with(one), "{}", meaning(2));
            assert!(meaning(3).starts_with(two), "{}", meaning(3));
        }
    }
}
