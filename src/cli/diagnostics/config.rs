//! `quorumlog config check`: validates a configuration file and explains its guarantees.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorumlog_client::tls::Acceptor;
use quorumlog_config::{BrokerRole, Config, ConfigErrors, Copies, Inspection, Variables};
use quorumlog_raft::log::identity_of;
use serde::Serialize;
use serde_json::json;

use super::routes::RouteCost;
use crate::admin::broker_group::settings::SettingsCommand;
use crate::args::Format;
use crate::{CliError, CliResult};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum ConfigCommand {
    /// Validate a file, and explain when it acknowledges a message and how it handles failures
    Check {
        /// The broker configuration file
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        format: Format,
    },
    #[command(flatten)]
    Running(SettingsCommand),
}

pub(crate) fn run(command: &ConfigCommand) -> CliResult {
    match command {
        ConfigCommand::Check { file, format } => check(file, *format)?,
        ConfigCommand::Running(command) => command.run()?,
    }
    Ok(ExitCode::SUCCESS)
}

/// The output for a valid file.
#[derive(Serialize)]
struct CheckOutput {
    valid: bool,
    warnings: Vec<String>,
    explanation: BTreeMap<&'static str, String>,
}

fn check(file: &Path, format: Format) -> Result<(), CliError> {
    // The node's identity is irrelevant here, and the file may be intended for another machine.
    let owner_of = |dir: &Path| identity_of(dir).map_or(Some(1), |identity| Some(identity.node));
    let loaded = Config::load(file, "", &Inspection(owner_of)).and_then(|config| {
        let checked = config.reach.check();
        checked
            .map(|()| config)
            .map_err(|error| ConfigErrors(vec![error]))
    });
    if let (Err(errors), true) = (&loaded, format.json) {
        let errors: Vec<_> = errors.0.iter().map(ToString::to_string).collect();
        format.print(&json!({"valid": false, "errors": errors}), "")?;
    }
    let config = loaded.map_err(CliError::of)?;
    let mut rows = explain(&config);
    rows.extend(
        config
            .reach
            .notice()
            .map(|notice| row("other machines", notice)),
    );
    if let Some(cost) = RouteCost::of(&config) {
        rows.extend([
            row("routes", cost.kind),
            row("the leader fails", cost.leader_fails),
            row("a follower fails", cost.follower_fails),
        ]);
    }
    rows.extend(
        Variables::of_process()
            .names()
            .map(|names| row("environment", names)),
    );
    let exposures = config.exposures();
    let warnings = config.warnings.iter().chain(&exposures);
    let mut warnings: Vec<_> = warnings.map(ToString::to_string).collect();
    // The file may be intended for another machine, so a missing file is not an error.
    warnings.extend(
        Acceptor::new(&config.security)
            .err()
            .map(|error| error.to_string()),
    );
    let mut text = String::new();
    for (what, meaning) in &rows {
        text += &format!("{what:<24}{meaning}\n");
    }
    text.extend(
        warnings
            .iter()
            .map(|warning| format!("warning: {warning}\n")),
    );
    let json = CheckOutput {
        valid: true,
        warnings,
        explanation: rows.into_iter().collect(),
    };
    format.print(&json, &text)
}

/// A subject and its explanation.
type Row = (&'static str, String);

fn row(subject: &'static str, meaning: impl Into<String>) -> Row {
    (subject, meaning.into())
}

/// Returns the rows of the explanation: the mode, the acknowledgement rule, and each failure case.
fn explain(config: &Config) -> Vec<Row> {
    let nodes = config.group.peers.len();
    let (here, place) = if config.sync_flush {
        ("on this node's disk", "on the disks of")
    } else {
        ("in this node's memory", "in the memory of")
    };
    if config.role == Some(BrokerRole::Learner) {
        let (mode, fails) = match config.is_remote() {
            true => (
                "a remote replica; it becomes a voter only through `quorumlog recover`",
                "writes continue; no acknowledgement waits for a remote replica",
            ),
            false => (
                "a learner of the group in controllerAddr; it never becomes the leader",
                "writes continue; a learner counts towards inSyncReplicas, but not towards the \
                 majority",
            ),
        };
        return vec![
            row("mode", mode),
            row("acknowledged", "by the leader; this node forwards writes"),
            row("the node fails", fails),
        ];
    }
    if config.is_witness {
        let mode = "a witness; it votes, keeps only the tail of the log, and serves no client";
        let grows = "the tail grows until that node has caught up, or this disk is full";
        return vec![
            row("mode", mode),
            row("confirmed", format!("when an entry is {here}")),
            row("a data node fails", grows),
        ];
    }
    match config.role {
        Some(BrokerRole::Slave { broker_id }) => return explain_slave(config, broker_id),
        Some(_) => return explain_master(config, here),
        None => {}
    }
    if nodes == 1 {
        let reads = if config.sync_flush {
            "unavailable until the node returns; a disk failure loses all messages"
        } else {
            "unavailable until the node returns; a power failure loses the newest messages"
        };
        return vec![
            row("mode", "a single broker"),
            row("acknowledged", format!("when the message is {here}")),
            row("the node fails", reads),
        ];
    }
    explain_group(config, place)
}

/// Explains a group that elects its leader.
fn explain_group(config: &Config, place: &str) -> Vec<Row> {
    let nodes = config.group.peers.len();
    let majority = quorumlog_raft::majority(nodes);
    let policy = config.acks;
    let at_least = |copies: usize| copies.max(majority);
    let copies = match policy.copies {
        Copies::Exactly(copies) => format!("{place} {} of {nodes} nodes", at_least(copies)),
        Copies::AtMost(copies) => format!(
            "{place} {} of {nodes} nodes, or of all in-sync nodes if fewer, at least {}",
            at_least(copies),
            at_least(policy.in_sync_min)
        ),
        Copies::AllInSync => format!("{place} all in-sync nodes, at least {majority}"),
    };
    let after = |failed: usize| {
        let left = nodes - failed;
        if left < majority && !config.sync_flush {
            return "writes are rejected until more nodes return; a power failure on both \
                    nodes loses the newest messages";
        }
        if left < majority {
            return "writes are rejected until more nodes return; an acknowledged message \
                    survives if one of the disks that store it survives";
        }
        if left < policy.in_sync_min {
            "writes are rejected until enough nodes are in sync (inSyncReplicas, \
             minInSyncReplicas); nothing is lost"
        } else {
            "no acknowledged message is lost; the group accepts writes within about half a second"
        }
    };
    vec![
        row("mode", format!("a group of {nodes} that elects its leader")),
        row("acknowledged", format!("when the message is {copies}")),
        row("one node fails", after(1)),
        row("two nodes fail", after(2)),
    ]
}

fn explain_slave(config: &Config, broker_id: u64) -> Vec<Row> {
    let reads = if config.slave_read {
        "serves reads, even while its master is down"
    } else {
        "serves reads only while its master is down (slaveReadEnable)"
    };
    vec![
        row(
            "mode",
            format!("a slave (brokerId {broker_id}): it {reads}"),
        ),
        row("acknowledged", "by its master; this node forwards writes"),
        row(
            "the master fails",
            "writes fail until a slave is promoted: run `quorumlog promote`, or set \
             brokerId=0 and brokerRole=SYNC_MASTER and restart the slave",
        ),
    ]
}

/// Explains a master. The master is the only Raft voter, so any further copy of a
/// message is guaranteed only by the acknowledgement settings.
fn explain_master(config: &Config, here: &str) -> Vec<Row> {
    let policy = config.acks;
    let slaves = |copies: usize| match copies {
        0 | 1 => String::new(),
        2 => " and on a slave".to_string(),
        copies => format!(" and on {} slaves", copies - 1),
    };
    let fewer = match policy.in_sync_min {
        0 | 1 => "fewer copies are required, down to the master alone",
        _ => {
            "fewer copies are required, down to minInSyncReplicas; below that, writes are rejected"
        }
    };
    let (copies, fewer) = match policy.copies {
        Copies::Exactly(copies) if policy.in_sync_min > 1 => (
            slaves(copies),
            "writes are rejected while fewer than inSyncReplicas are in sync",
        ),
        Copies::Exactly(1) => (String::new(), "producers are not affected"),
        Copies::Exactly(copies) => (
            slaves(copies),
            "messages are stored on the master, and producers receive SLAVE_NOT_AVAILABLE",
        ),
        Copies::AtMost(copies) => (slaves(copies.max(policy.in_sync_min)), fewer),
        Copies::AllInSync => (" and on all in-sync slaves".to_string(), fewer),
    };
    let loss = match (copies.is_empty(), policy.in_sync_min) {
        (true, _) => "if the master's disk is lost, unreplicated messages are lost",
        (false, 0 | 1) if !matches!(policy.copies, Copies::Exactly(_)) => {
            "acknowledged messages are on a slave, unless no slave was in sync at the time"
        }
        (false, _) => "every message acknowledged with SEND_OK is on a slave",
    };
    vec![
        row("mode", "a master; slaves may follow it"),
        row(
            "acknowledged",
            format!("when the message is {here}{copies}"),
        ),
        row("slaves fail", fewer),
        row(
            "the master fails",
            format!("writes fail until the master returns or a slave is promoted; {loss}"),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guarantees_of_each_mode_are_explained() {
        const THREE: &str = "enableDLegerCommitLog=true\ndLegerGroup=G\ndLegerSelfId=n0\n\
            dLegerPeers=n0-h:1;n1-h:2;n2-h:3\n";
        let continues = "no acknowledged message is lost; the group accepts writes";
        for (text, acknowledged, one, two) in [
            (
                "",
                "when the message is on this node's disk",
                "unavailable until",
                "",
            ),
            (
                THREE,
                "when the message is on the disks of 2 of 3 nodes",
                continues,
                "writes are rejected until more nodes",
            ),
            (
                &format!("{THREE}inSyncReplicas=3\n"),
                "when the message is on the disks of 3 of 3 nodes",
                "writes are rejected until enough nodes are in sync",
                "writes are rejected until more nodes",
            ),
            (
                &format!("{THREE}inSyncReplicas=3\nenableAutoInSyncReplicas=true\n"),
                "when the message is on the disks of 3 of 3 nodes, or of all in-sync nodes if \
                 fewer, at least 2",
                continues,
                "writes are rejected until more nodes",
            ),
            (
                &format!("{THREE}allAckInSyncStateSet=true\nflushDiskType=ASYNC_FLUSH\n"),
                "when the message is in the memory of all in-sync nodes, at least 2",
                continues,
                "writes are rejected until more nodes",
            ),
            (
                "brokerRole=SYNC_MASTER\n",
                "when the message is on this node's disk and on a slave",
                "messages are stored on the master",
                "writes fail until the master returns",
            ),
            (
                "totalReplicas=3\ninSyncReplicas=3\n",
                "when the message is on this node's disk and on 2 slaves",
                "writes are rejected while",
                "writes fail until the master returns",
            ),
            (
                "brokerRole=ASYNC_MASTER\ntotalReplicas=2\ninSyncReplicas=2\n",
                "when the message is on this node's disk",
                "producers are not affected",
                "writes fail until the master returns",
            ),
            (
                "brokerRole=SLAVE\nbrokerId=2\n",
                "by its master; this node forwards writes",
                "writes fail until a slave is promoted",
                "",
            ),
        ] {
            let rows = explain(&Config::parse(text, "b.conf").unwrap());
            let meaning = |at: usize| rows.get(at).map_or("", |(_, meaning)| meaning.as_str());
            assert_eq!(meaning(1), acknowledged);
            assert!(meaning(2).starts_with(one), "{}", meaning(2));
            assert!(meaning(3).starts_with(two), "{}", meaning(3));
        }
    }
}
