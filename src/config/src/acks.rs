//! The acknowledgement policy: `inSyncReplicas` and the related keys.
//!
//! A policy can only add to the Raft majority, which every write needs.

use std::time::Duration;

use quorumlog_api::REPLY_WITHIN;
use quorumlog_runtime::env::DEAD_AFTER;

use super::read::{ConfigError, Source};

/// The lower bound of `haMaxGapNotInSync`, in bytes. A healthy replica can lag this far while a
/// large message and the entries after it are in flight.
const IN_FLIGHT_BYTES: u64 = 8 << 20;
/// The effective upper bound of `slaveTimeout`: the response deadline of a write.
const WAIT_MAX: Duration = REPLY_WITHIN;
/// The effective upper bound of `haMaxTimeSlaveNotCatchup`: the timeout of a peer connection.
const SILENCE_MAX: Duration = DEAD_AFTER;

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
    /// In master/slave mode: the intended number of brokers (`totalReplicas`), or 0 if it is unset.
    pub total: usize,
}

impl AckPolicy {
    /// Returns the lowest number of in-sync replicas with which the policy returns `SEND_OK`.
    pub fn copies_min(&self) -> usize {
        match self.copies {
            _ if !self.is_enabled => 1,
            Copies::Exactly(copies) => copies.max(self.in_sync_min),
            Copies::AtMost(_) | Copies::AllInSync => self.in_sync_min,
        }
    }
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
            total: 0,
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
    fn warn_if_unused(&self, source: &Source<'_>, majority: usize, warnings: &mut Vec<String>) {
        if self.all && source.value("inSyncReplicas").is_some() {
            let text = "has no effect with allAckInSyncStateSet: all in-sync replicas must store \
                        each message";
            warnings.push(source.warn("inSyncReplicas", text));
        }
        if self.auto
            && let Some(why) = self.why_not_adaptive(majority)
        {
            let text = format!("has no effect {why}");
            warnings.push(source.warn("enableAutoInSyncReplicas", &text));
        }
        let has_minimum = self.auto || self.controller || self.all;
        // In a group that elects its leader, a value up to the majority has caused a warning above.
        let is_reported = majority > 1 && self.min_in_sync <= majority;
        if !has_minimum && !is_reported && source.value("minInSyncReplicas").is_some() {
            let text = "has no effect without enableAutoInSyncReplicas or allAckInSyncStateSet";
            warnings.push(source.warn("minInSyncReplicas", text));
        }
    }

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

    /// Returns the reason why `enableAutoInSyncReplicas` changes nothing, if that is the case.
    fn why_not_adaptive(self, majority: usize) -> Option<&'static str> {
        if self.controller {
            Some("in controller mode: see minInSyncReplicas and allAckInSyncStateSet")
        } else if self.all {
            Some("with allAckInSyncStateSet, which already follows the in-sync replicas")
        } else if self.in_sync.max(self.min_in_sync) <= majority {
            Some("unless inSyncReplicas requires additional replicas")
        } else {
            None
        }
    }
}

/// The keys that make a send wait for replicas.
const WAIT_KEYS: [&str; 6] = [
    "totalReplicas",
    "inSyncReplicas",
    "minInSyncReplicas",
    "enableAutoInSyncReplicas",
    "allAckInSyncStateSet",
    "slaveTimeout",
];

/// Reads the policy for master/slave mode.
///
/// `SYNC_MASTER` waits for one slave, as in RocketMQ 4.9, unless the file sets `inSyncReplicas` or
/// `totalReplicas=1`. `ASYNC_MASTER` waits for no slave, whatever the other keys say. A slave's
/// keys apply after its promotion.
pub(super) fn read_master_slave(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<AckPolicy, ConfigError> {
    let role = source.value("brokerRole");
    if role == Some("ASYNC_MASTER") {
        let text = "has no effect: with brokerRole=ASYNC_MASTER, sends never wait for a slave. \
                    Set brokerRole=SYNC_MASTER to apply it";
        let written = WAIT_KEYS.iter().filter(|key| source.value(key).is_some());
        warnings.extend(written.map(|key| source.warn(key, text)));
        return commit_only(source, warnings);
    }
    let total = source.optional_number("totalReplicas")?;
    let mut policy = policy(source, total.unwrap_or(usize::MAX), 1, warnings)?;
    policy.total = total.unwrap_or(0);
    let is_one_copy = total == Some(1) || source.value("inSyncReplicas") == Some("1");
    // The in-sync set can shrink to the master alone.
    let may_shrink =
        policy.copies == Copies::AllInSync && source.value("minInSyncReplicas").is_none();
    if role == Some("SYNC_MASTER") && may_shrink && !is_one_copy {
        policy.in_sync_min = 2;
    }
    if role == Some("SYNC_MASTER") && !policy.is_enabled {
        if is_one_copy || source.value("inSyncReplicas").is_some() {
            let text = "waits for no slave, because inSyncReplicas or totalReplicas is 1: remove \
                        that key, or set it to 2";
            warnings.push(source.warn("brokerRole", text));
        } else {
            policy.is_enabled = true;
            policy.copies = Copies::Exactly(2);
        }
    }
    if role != Some("SLAVE") {
        warn_of_unused_timeout(source, &policy, 1, warnings);
    }
    Ok(policy)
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
    let majority = quorumlog_raft::majority(voters);
    let policy = policy(source, voters, majority, warnings)?;
    warn_of_unused_timeout(source, &policy, majority, warnings);
    Ok(policy)
}

/// Warns if `slaveTimeout` is set but cannot limit any wait.
fn warn_of_unused_timeout(
    source: &Source<'_>,
    policy: &AckPolicy,
    majority: usize,
    warnings: &mut Vec<String>,
) {
    let waits = match policy.copies {
        Copies::Exactly(copies) => copies > majority,
        Copies::AtMost(copies) => copies.max(policy.in_sync_min) > majority,
        Copies::AllInSync => true,
    };
    let text = match source.value("slaveTimeout") {
        Some(_) if !waits => "has no effect: sends wait for no additional replica",
        Some(_) if policy.wait > WAIT_MAX => {
            "is limited by the response deadline: every write receives a response within 2.6 s"
        }
        _ => return,
    };
    warnings.push(source.warn("slaveTimeout", text));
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
                "has no effect: every acknowledged message is already stored on {majority} of \
                 {nodes} nodes"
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
            "minInSyncReplicas applies only with enableAutoInSyncReplicas, enableControllerMode \
             or allAckInSyncStateSet",
            "Set one of these keys, or use inSyncReplicas to require a fixed number of replicas",
        ));
    }
    keys.warn_if_unused(source, majority, warnings);
    Ok(AckPolicy {
        is_enabled: keys.in_sync.max(keys.min_in_sync) > 1 || keys.all,
        copies,
        in_sync_min,
        ..commit_only(source, warnings)?
    })
}

/// Returns a policy that requires only the commit, with the configured limits of the in-sync set.
fn commit_only(source: &Source<'_>, warnings: &mut Vec<String>) -> Result<AckPolicy, ConfigError> {
    let behind_max: u64 = source.number("haMaxGapNotInSync")?;
    if behind_max < IN_FLIGHT_BYTES {
        let text = format!(
            "is raised to {IN_FLIGHT_BYTES}, because that many bytes can be in flight to a \
             healthy replica"
        );
        warnings.push(source.warn("haMaxGapNotInSync", &text));
    }
    let unreachable_after = source.millis("haMaxTimeSlaveNotCatchup")?;
    if unreachable_after > SILENCE_MAX && source.value("haMaxTimeSlaveNotCatchup").is_some() {
        let text = "is lowered to 2500, because a replica's connection is closed after 2.5 s \
                    without a response";
        warnings.push(source.warn("haMaxTimeSlaveNotCatchup", text));
    }
    Ok(AckPolicy {
        behind_max: behind_max.max(IN_FLIGHT_BYTES),
        unreachable_after,
        wait: source.millis("slaveTimeout")?,
        ..AckPolicy::default()
    })
}
