//! Validation and auditing of the keys that affect durability.
//!
//! A value that requests an unsupported guarantee is an error. A value that has no effect causes a
//! warning.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::keys;
use super::read::{ConfigError, Source};

/// The kind of node that a file configures: a single broker, a master or slave, a voter, or a
/// controller-mode learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Single,
    Pair,
    Group,
    Learner,
}

/// Rejects unsupported features, and warns about keys that have no effect for this kind of node.
pub(super) fn check(
    source: &Source<'_>,
    shape: Shape,
    warnings: &mut Vec<String>,
) -> Result<(), ConfigError> {
    role(source, shape, warnings);
    if shape == Shape::Single {
        for key in REPLICATION_KEYS {
            if source.value(key).is_some() {
                warnings.push(source.warn(key, "has no effect: a single broker has no replicas"));
            }
        }
    }
    for (names, reason, fix) in keys::UNSUPPORTED {
        for key in *names {
            // `false` asks for what a node always does, so it needs no warning.
            if source.boolean(key)? == Some(true) {
                return Err(source.error(key, &format!("{key}=true: {reason}"), fix));
            }
        }
    }
    if source.text("flushDiskType") == "SYNC_FLUSH"
        && source.value("flushIntervalCommitLog").is_some()
    {
        let text = "has no effect without flushDiskType=ASYNC_FLUSH";
        warnings.push(source.warn("flushIntervalCommitLog", text));
    }
    write_fronts(source, shape, warnings)
}

/// Warns about the keys of write fronts on a node that has no write front.
fn write_fronts(
    source: &Source<'_>,
    shape: Shape,
    warnings: &mut Vec<String>,
) -> Result<(), ConfigError> {
    let has_vote = matches!(shape, Shape::Single | Shape::Group);
    if !has_vote && source.boolean("writeFronts")? == Some(true) {
        let text = "has no effect: masters, slaves and learners have no write front";
        warnings.push(source.warn("writeFronts", text));
    }
    if !(has_vote && source.flag("writeFronts")?) && source.value("writeFrontPort").is_some() {
        let text = "has no effect: this node has no write front";
        warnings.push(source.warn("writeFrontPort", text));
    }
    Ok(())
}

/// Returns the keys whose changes are audited, with their values in the file, or `-` if not set.
pub(super) fn values(source: &Source<'_>) -> Vec<(String, String)> {
    const AUDITED: [&str; 9] = [
        "flushDiskType",
        "brokerRole",
        "enableElectUncleanMaster",
        "totalReplicas",
        "inSyncReplicas",
        "minInSyncReplicas",
        "enableAutoInSyncReplicas",
        "allAckInSyncStateSet",
        "haMaxGapNotInSync",
    ];
    let value = |key| source.value(key).unwrap_or("-").to_string();
    AUDITED.map(|key| (key.to_string(), value(key))).to_vec()
}

/// Returns the part of an audit record that the operator provides, as one line of limited length.
pub(super) fn change_note(source: &Source<'_>) -> String {
    const CHARS_MAX: usize = 200;
    let part = |(prefix, key)| {
        let value = source.value(key).filter(|value| !value.is_empty())?;
        let printable = value.chars().map(|c| if c.is_control() { ' ' } else { c });
        Some(format!(
            "{prefix}{}",
            String::from_iter(printable.take(CHARS_MAX))
        ))
    };
    let parts = [("by ", "changedBy"), ("reason: ", "changeReason")];
    Vec::from_iter(parts.into_iter().filter_map(part)).join(", ")
}

/// Describes a configuration file for audit records. The file system does not record who edited a
/// file, so the description names its owner. Blocks.
pub(super) fn file_and_owner(path: &Path) -> String {
    let Ok(uid) = path.metadata().map(|file| file.uid().to_string()) else {
        return path.display().to_string();
    };
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let mut users = users.lines().map(|line| Vec::from_iter(line.split(':')));
    let user = users.find(|fields| fields.get(2) == Some(&uid.as_str()));
    let owner = user.map_or(uid.as_str(), |fields| fields[0]);
    format!("{} (owner {owner})", path.display())
}

/// Replication keys that have no effect on a single broker.
const REPLICATION_KEYS: &[&str] = &[
    "allAckInSyncStateSet",
    "enableAutoInSyncReplicas",
    "haMaxGapNotInSync",
    "haMaxTimeSlaveNotCatchup",
    "slaveReadEnable",
    "slaveTimeout",
];

fn role(source: &Source<'_>, shape: Shape, warnings: &mut Vec<String>) {
    let (Shape::Group | Shape::Learner) = shape else {
        return;
    };
    for (key, text) in [
        (
            "brokerRole",
            "has no effect: the group elects its leader, and a majority stores every acknowledged \
             message",
        ),
        (
            "brokerId",
            "has no effect: the group assigns broker ids, and the leader always has id 0",
        ),
        (
            "haListenPort",
            "has no effect: replication uses the addresses in dLegerPeers or controllerAddr",
        ),
    ] {
        if source.value(key).is_some() && (shape, key) != (Shape::Learner, "haListenPort") {
            warnings.push(source.warn(key, text));
        }
    }
}
