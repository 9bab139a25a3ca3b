//! The acknowledgement policy: `inSyncReplicas` and the related keys.
//!
//! A policy can only add to the Raft majority, which every write needs.

use std::time::Duration;

use super::read::{ConfigError, Source};

/// The lower bound of `haMaxGapNotInSync`, in bytes. A healthy replica can lag this far while a
/// large message and the entries after it are in flight.
const IN_FLIGHT_BYTES: u64 = 8 << 20;

/// The replicas that must store a message before it is acknowledged, in addition to the Raft
/// majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckPolicy {
    /// Whether the configuration requires more than one replica. If false, a commit is sufficient.
    pub is_enabled: bool,
    /// The number of replicas that must store a message.
    pub copies: Copies,
    /// The minimum number of in-sync replicas. With fewer, a message is refused before it is
    /// stored.
    pub in_sync_min: usize,
    /// The lag in bytes above which a replica is out of sync (`haMaxGapNotInSync`).
    pub behind_max: u64,
    /// The time without a response after which a replica is out of sync
    /// (`haMaxTimeSlaveNotCatchup`).
    pub unreachable_after: Duration,
    /// The time that a committed message waits for the additional replicas (`slaveTimeout`).
    pub wait: Duration,
}

impl Default for AckPolicy {
    fn default() -> AckPolicy {
        AckPolicy {
            is_enabled: false,
            copies: Copies::Exactly(1),
            in_sync_min: 1,
            behind_max: 256 << 20,
            unreachable_after: Duration::from_secs(15),
            wait: Duration::from_secs(3),
        }
    }
}

/// The number of replicas, including the leader, that must store a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// A message always needs the given number of replicas.
    Exactly(usize),
    /// A message needs the given number of replicas, or all in-sync replicas if there are fewer
    /// (`enableAutoInSyncReplicas`).
    AtMost(usize),
    /// A message needs all in-sync replicas (`allAckInSyncStateSet`).
    AllInSync,
}

/// The values of the keys from which the acknowledgement policy is derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaConfig {
    /// The number of replicas that must store a message (`inSyncReplicas`).
    pub in_sync: usize,
    /// The lowest number to which the required replicas may be reduced (`minInSyncReplicas`).
    pub min_in_sync: usize,
    /// Whether the number of required replicas follows the in-sync set down
    /// (`enableAutoInSyncReplicas`).
    pub auto: bool,
    /// Whether the group runs in controller mode (`enableControllerMode`).
    pub controller: bool,
    /// Whether all in-sync replicas must store a message (`allAckInSyncStateSet`).
    pub all: bool,
}

impl ReplicaConfig {
    /// Returns the replicas that must store a message, and the minimum number of in-sync replicas
    /// below which writes are refused.
    pub fn policy(self) -> (Copies, usize) {
        match self {
            ReplicaConfig { all: true, .. } => (Copies::AllInSync, self.min_in_sync),
            // RocketMQ ignores `enableAutoInSyncReplicas` in controller mode.
            ReplicaConfig {
                controller: true, ..
            } => (Copies::Exactly(self.in_sync), self.min_in_sync),
            ReplicaConfig { auto: true, .. } => (Copies::AtMost(self.in_sync), self.min_in_sync),
            _ => (Copies::Exactly(self.in_sync), self.in_sync),
        }
    }
}

/// Reads the policy for master/slave mode. `SYNC_MASTER` without replica counts waits for one
/// slave, as in RocketMQ 4.9.
pub(super) fn read_master_slave(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<AckPolicy, ConfigError> {
    let is_sync = source.value("brokerRole") == Some("SYNC_MASTER");
    let is_counted = ["totalReplicas", "inSyncReplicas", "allAckInSyncStateSet"]
        .iter()
        .any(|key| source.value(key).is_some());
    let total = source.optional_number("totalReplicas")?;
    let policy = policy(source, total.unwrap_or(usize::MAX), 1, warnings)?;
    if is_sync && is_counted && !policy.is_enabled {
        let text = "waits for no slave, because inSyncReplicas is 1: set inSyncReplicas=2, or remove both inSyncReplicas and totalReplicas";
        warnings.push(source.warn("brokerRole", text));
    }
    if source.value("brokerRole") == Some("ASYNC_MASTER") && policy.is_enabled {
        let text = "is overridden by inSyncReplicas: sends wait for that number of replicas";
        warnings.push(source.warn("brokerRole", text));
    }
    Ok(if is_sync && !is_counted {
        AckPolicy {
            is_enabled: true,
            copies: Copies::Exactly(2),
            in_sync_min: 1,
            ..policy
        }
    } else {
        policy
    })
}

/// Reads the acknowledgement policy for a group that elects its leader among `voters` nodes.
pub(super) fn read(
    source: &Source<'_>,
    voters: usize,
    warnings: &mut Vec<String>,
) -> Result<AckPolicy, ConfigError> {
    let total = source.optional_number::<usize>("totalReplicas")?;
    if total.is_some_and(|total| total < voters) {
        let text = format!("has no effect: the group has {voters} nodes");
        warnings.push(source.warn("totalReplicas", &text));
    }
    policy(source, voters, voters / 2 + 1, warnings)
}

/// Reads and validates the policy for `nodes` replicas, of which `majority` store every committed
/// message.
fn policy(
    source: &Source<'_>,
    nodes: usize,
    majority: usize,
    warnings: &mut Vec<String>,
) -> Result<AckPolicy, ConfigError> {
    let mut count = |key: &'static str| -> Result<usize, ConfigError> {
        let wanted = source.optional_number(key)?.unwrap_or(nodes);
        if wanted > nodes {
            let problem = format!("{key}={wanted}, but the group has {nodes} nodes");
            let fix = "Add nodes to the group, or require fewer replicas";
            return Err(source.error(key, &problem, fix));
        }
        let is_set = source.value(key).is_some();
        if is_set && key != "totalReplicas" && majority > 1 && wanted <= majority {
            let text = format!(
                "has no effect: every acknowledged message is already stored on {majority} of {nodes} nodes"
            );
            warnings.push(source.warn(key, &text));
        }
        Ok(wanted)
    };
    count("totalReplicas")?;
    let keys = ReplicaConfig {
        in_sync: count("inSyncReplicas")?,
        min_in_sync: count("minInSyncReplicas")?,
        auto: source.flag("enableAutoInSyncReplicas")?,
        controller: source.flag("enableControllerMode")?,
        all: source.flag("allAckInSyncStateSet")?,
    };
    let (copies, in_sync_min) = keys.policy();
    if keys.min_in_sync > in_sync_min.max(majority) {
        return Err(source.error(
            "minInSyncReplicas",
            "minInSyncReplicas applies only with enableAutoInSyncReplicas, enableControllerMode or allAckInSyncStateSet",
            "Set one of these keys, or use inSyncReplicas to require a fixed number of replicas",
        ));
    }
    if keys.all && source.value("inSyncReplicas").is_some() {
        let text =
            "has no effect with allAckInSyncStateSet: all in-sync replicas must store each message";
        warnings.push(source.warn("inSyncReplicas", text));
    }
    if keys.controller && keys.auto {
        let text =
            "has no effect in controller mode: see minInSyncReplicas and allAckInSyncStateSet";
        warnings.push(source.warn("enableAutoInSyncReplicas", text));
    }
    let is_enabled = keys.in_sync.max(keys.min_in_sync) > 1 || keys.all;
    let behind_max: u64 = source.number("haMaxGapNotInSync")?;
    if behind_max < IN_FLIGHT_BYTES {
        let text = format!(
            "is raised to {IN_FLIGHT_BYTES}, because that many bytes can be in flight to a healthy replica"
        );
        warnings.push(source.warn("haMaxGapNotInSync", &text));
    }
    Ok(AckPolicy {
        is_enabled,
        copies,
        in_sync_min,
        behind_max: behind_max.max(IN_FLIGHT_BYTES),
        unreachable_after: source.millis("haMaxTimeSlaveNotCatchup")?,
        wait: source.millis("slaveTimeout")?,
    })
}
