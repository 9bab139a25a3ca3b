//! Keys that decide what an acknowledgement means. A value that asks for more than this version gives is
//! an error; one that asks for less, or for the same, is a warning. Nothing is weakened in silence.

use super::ConfigError;
use super::read::Source;

/// Where the keys are read: alone, for a master or a slave, or for a voter or a learner of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Single,
    Pair,
    Group,
    Learner,
}

/// Weighs all of the keys; pushes warnings, or fails at the first that cannot be kept.
pub(super) fn check(
    source: &Source<'_>,
    shape: Shape,
    warnings: &mut Vec<String>,
) -> Result<(), ConfigError> {
    role(source, shape, warnings);
    if shape == Shape::Single {
        for key in OF_GROUPS {
            if source.value(key).is_some() {
                warnings.push(source.warn(key, "has no effect: a single broker has no replicas"));
            }
        }
    }
    for (key, why, fix) in REFUSED {
        if source.boolean(key)? == Some(true) {
            return Err(source.error(key, &format!("{key}=true: {why}"), fix));
        }
        if source.value(key).is_some() {
            warnings.push(source.warn(key, "is always so here"));
        }
    }
    if source.boolean("enableSlaveActingMaster")? == Some(true) && shape != Shape::Pair {
        let text = "has no effect: a majority elects a new leader, no slave acts for it";
        warnings.push(source.warn("enableSlaveActingMaster", text));
    }
    Ok(())
}

/// What an operator finds in the audit when it changes.
pub(super) fn values(source: &Source<'_>) -> Vec<(String, String)> {
    const AUDITED: [&str; 8] = [
        "flushDiskType",
        "brokerRole",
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

/// Keys that say something about replicas.
const OF_GROUPS: &[&str] = &[
    "allAckInSyncStateSet",
    "enableAutoInSyncReplicas",
    "haMaxGapNotInSync",
    "haMaxTimeSlaveNotCatchup",
    "slaveTimeout",
];

/// Keys that must not be `true`, why, and what to do.
const REFUSED: &[(&str, &str, &str)] = &[
    (
        "enableElectUncleanMaster",
        "a replica without all acknowledged messages never leads here",
        "Remove the key. Where the disks of a majority are lost for good, start the emptied nodes once with `quorumlog serve --accept-empty`",
    ),
    (
        "duplicationEnable",
        "copying a broker without acknowledgement is not built",
        "Remove the key",
    ),
    (
        "asyncLearner",
        "a replica that counts for nothing is not built",
        "Remove the key, or make the node a slave: brokerRole=SLAVE",
    ),
    (
        "aclEnable",
        "access control is not built yet, the port would be open to everyone",
        "Remove the key, and let only trusted clients reach the port",
    ),
    (
        "authenticationEnabled",
        "access control is not built yet, the port would be open to everyone",
        "Remove the key, and let only trusted clients reach the port",
    ),
    (
        "authorizationEnabled",
        "access control is not built yet, the port would be open to everyone",
        "Remove the key, and let only trusted clients reach the port",
    ),
    (
        "enableStoreEncryption",
        "encryption of the files is not built",
        "Remove the key, or keep storePathRootDir on an encrypted file system",
    ),
];

fn role(source: &Source<'_>, shape: Shape, warnings: &mut Vec<String>) {
    let (Shape::Group | Shape::Learner) = shape else {
        return;
    };
    for (key, text) in [
        (
            "brokerRole",
            "has no effect: the group elects its leader, and an acknowledged message is on a majority",
        ),
        (
            "brokerId",
            "has no effect: a node's id follows from dLegerSelfId; clients see 0 for the leader",
        ),
        (
            "haListenPort",
            "has no effect: replication runs between the addresses of dLegerPeers",
        ),
    ] {
        if source.value(key).is_some() && (shape, key) != (Shape::Learner, "haListenPort") {
            warnings.push(source.warn(key, text));
        }
    }
}
