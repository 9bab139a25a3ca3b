//! The keys that say on how many replicas a message must be: `inSyncReplicas` and those beside it.

use std::time::Duration;

use super::ConfigError;
use super::read::Source;

/// Bytes that a replica in sync may lack at any time: those of a large message, and of what follows it.
const ON_ITS_WAY: u64 = 8 << 20;

/// When a message counts as stored, beyond the majority that every message needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckPolicy {
    /// Whether it asks for anything. The majority, which every message has, is that of the group's members, not of those in the
    /// file.
    pub is_asked_for: bool,
    pub copies: Copies,
    /// With fewer replicas in sync a message is refused.
    pub in_sync_min: usize,
    /// `haMaxGapNotInSync`: whoever lacks more bytes of the log is not in sync.
    pub behind_max: u64,
    /// `haMaxTimeSlaveNotCatchup`: nor is who has not answered for so long.
    pub silent_max: Duration,
    /// `slaveTimeout`: how long a committed message waits for more replicas.
    pub wait: Duration,
}

impl Default for AckPolicy {
    fn default() -> AckPolicy {
        AckPolicy {
            is_asked_for: false,
            copies: Copies::Exactly(1),
            in_sync_min: 1,
            behind_max: 256 << 20,
            silent_max: Duration::from_secs(15),
            wait: Duration::from_secs(3),
        }
    }
}

/// Replicas that must have a message, the leader included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    Exactly(usize),
    /// `enableAutoInSyncReplicas`: fewer are enough while fewer are in sync.
    AtMost(usize),
    /// `allAckInSyncStateSet`
    AllInSync,
}

/// The keys as they stand in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaConfig {
    /// `inSyncReplicas`
    pub in_sync: usize,
    /// `minInSyncReplicas`
    pub min_in_sync: usize,
    /// `enableAutoInSyncReplicas`
    pub auto: bool,
    /// `enableControllerMode`
    pub controller: bool,
    /// `allAckInSyncStateSet`
    pub all: bool,
}

impl ReplicaConfig {
    /// What the keys ask for, and with how many replicas in sync a message is refused.
    pub fn policy(self) -> (Copies, usize) {
        match self {
            ReplicaConfig { all: true, .. } => (Copies::AllInSync, self.min_in_sync),
            // RocketMQ looks at `enableAutoInSyncReplicas` in no controller mode.
            ReplicaConfig {
                controller: true, ..
            } => (Copies::Exactly(self.in_sync), self.min_in_sync),
            ReplicaConfig { auto: true, .. } => (Copies::AtMost(self.in_sync), self.min_in_sync),
            _ => (Copies::Exactly(self.in_sync), self.in_sync),
        }
    }
}

/// The policy of a master, whose own copy is enough for the log. `SYNC_MASTER` without a number waits for one slave, as in
/// RocketMQ 4.9.
pub(super) fn of_pair(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<AckPolicy, ConfigError> {
    let is_sync = source.value("brokerRole") == Some("SYNC_MASTER");
    let is_counted = ["totalReplicas", "inSyncReplicas", "allAckInSyncStateSet"]
        .iter()
        .any(|key| source.value(key).is_some());
    let total = source.number("totalReplicas", 1, 255)?;
    let policy = policy(source, total.unwrap_or(255) as usize, 1, warnings)?;
    if is_sync && is_counted && !policy.is_asked_for {
        let text = "waits for no slave with inSyncReplicas=1: write inSyncReplicas=2, or neither that nor totalReplicas";
        warnings.push(source.warn("brokerRole", text));
    }
    if source.value("brokerRole") == Some("ASYNC_MASTER") && policy.is_asked_for {
        let text = "has no effect beside inSyncReplicas: senders wait for so many replicas";
        warnings.push(source.warn("brokerRole", text));
    }
    Ok(if is_sync && !is_counted {
        AckPolicy {
            is_asked_for: true,
            copies: Copies::Exactly(2),
            in_sync_min: 1,
            ..policy
        }
    } else {
        policy
    })
}

/// The policy of a group of so many voters.
pub(super) fn read(
    source: &Source<'_>,
    voters: usize,
    warnings: &mut Vec<String>,
) -> Result<AckPolicy, ConfigError> {
    let total = source.number("totalReplicas", 1, 255)?;
    if total.is_some_and(|total| (total as usize) < voters) {
        let text = format!("has no effect: the group has {voters} nodes");
        warnings.push(source.warn("totalReplicas", &text));
    }
    policy(source, voters, voters / 2 + 1, warnings)
}

/// `majority`: on so many of the `nodes` a message is anyway.
fn policy(
    source: &Source<'_>,
    nodes: usize,
    majority: usize,
    warnings: &mut Vec<String>,
) -> Result<AckPolicy, ConfigError> {
    let mut count = |key: &'static str, default: usize| -> Result<usize, ConfigError> {
        let Some(wanted) = source.number(key, 1, 255)? else {
            return Ok(default);
        };
        if wanted as usize > nodes {
            let problem = format!("{key}={wanted}, but the group has {nodes} nodes");
            let fix = "Name more nodes, the same on each, or ask for fewer replicas";
            return Err(source.error(key, &problem, fix));
        }
        if key != "totalReplicas" && majority > 1 && wanted as usize <= majority {
            let text = format!(
                "has no effect: an acknowledged message is on {majority} of {nodes} nodes anyway"
            );
            warnings.push(source.warn(key, &text));
        }
        Ok(wanted as usize)
    };
    count("totalReplicas", nodes)?;
    let keys = ReplicaConfig {
        in_sync: count("inSyncReplicas", 1)?,
        min_in_sync: count("minInSyncReplicas", 1)?,
        auto: source.flag("enableAutoInSyncReplicas", false)?,
        controller: source.flag("enableControllerMode", false)?,
        all: source.flag("allAckInSyncStateSet", false)?,
    };
    let (copies, in_sync_min) = keys.policy();
    if keys.min_in_sync > in_sync_min.max(majority) {
        return Err(source.error(
            "minInSyncReplicas",
            "minInSyncReplicas counts only with enableAutoInSyncReplicas, enableControllerMode or allAckInSyncStateSet",
            "Write inSyncReplicas for the replicas that every message must be on, or add one of these keys",
        ));
    }
    if keys.all && source.value("inSyncReplicas").is_some() {
        let text = "has no effect beside allAckInSyncStateSet: all that are in sync confirm";
        warnings.push(source.warn("inSyncReplicas", text));
    }
    if keys.controller && keys.auto {
        let text =
            "has no effect in controller mode: see minInSyncReplicas and allAckInSyncStateSet";
        warnings.push(source.warn("enableAutoInSyncReplicas", text));
    }
    let is_asked_for = keys.in_sync.max(keys.min_in_sync) > 1 || keys.all;
    let default = AckPolicy::default();
    let behind_max = source.number("haMaxGapNotInSync", 1, u64::MAX / 2)?;
    let behind_max = behind_max.unwrap_or(default.behind_max);
    if behind_max < ON_ITS_WAY {
        let text = format!("counts as {ON_ITS_WAY}: so much may be on its way");
        warnings.push(source.warn("haMaxGapNotInSync", &text));
    }
    Ok(AckPolicy {
        is_asked_for,
        copies,
        in_sync_min,
        behind_max: behind_max.max(ON_ITS_WAY),
        silent_max: source.millis("haMaxTimeSlaveNotCatchup", 100, 600_000, 15_000)?,
        wait: source.millis("slaveTimeout", 1, 600_000, 3_000)?,
    })
}
