//! The configuration of a running node: reporting its values, and validating run-time changes.
//!
//! A run-time change is a log entry, so it applies to the whole group. It goes through the same
//! parser as a file.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use quorumlog_protocol::names::TRACE_TOPIC;

use super::node::Config;
use super::pair::BrokerRole;
use super::read::ConfigError;
use super::{keys, properties};

const VALUE_BYTES_MAX: usize = 128;
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Extension field of `GET_BROKER_CONFIG`. If a request has the field, the response has it too: a
/// properties text with the startup value of each key that was set at run time.
pub const OVERRIDDEN: &str = "overridden";

/// Configuration values as text, by key.
pub type Values = BTreeMap<String, String>;

/// The reason why a run-time change is rejected, as a message for the operator.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The request is too long.
    #[error("the request is longer than {TEXT_BYTES_MAX} bytes: send only the keys that change")]
    TooLarge,
    /// The request is not a properties text.
    #[error("line {0} contains an invalid escape sequence")]
    Escape(usize),
    /// The key is unknown, or is read only at startup.
    #[error("{}", rejection_reason(.0))]
    NotLive(String),
    /// The value of this key is too long.
    #[error("the value of {0} is longer than {VALUE_BYTES_MAX} bytes")]
    TooLong(String),
    /// A value is invalid.
    #[error("{}. {}", .0.problem, .0.fix)]
    Value(ConfigError),
}

/// Parses the properties text of an `updateBrokerConfig` request. An empty value removes an earlier
/// run-time change.
///
/// # Errors
///
/// Returns a message for the operator if any key cannot be changed at run time, or if any value is
/// invalid.
pub fn read_changes(text: &str) -> Result<Values, ChangeError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(ChangeError::TooLarge);
    }
    let asked = properties::parse(text).map_err(ChangeError::Escape)?;
    let changes: Values = asked
        .into_iter()
        .map(|asked| (asked.key, asked.value.trim().to_string()))
        .collect();
    check_changes(&changes).map(|()| changes)
}

/// Validates run-time changes.
///
/// # Errors
///
/// Fails if any key cannot be changed at run time, or if any value is invalid.
pub fn check_changes(changes: &Values) -> Result<(), ChangeError> {
    for (key, value) in changes {
        if !live_keys().any(|live| live == key) {
            return Err(ChangeError::NotLive(key.clone()));
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(ChangeError::TooLong(key.clone()));
        }
    }
    parse_values(changes).map(drop)
}

/// Returns the names of the keys that can be changed at run time.
fn live_keys() -> impl Iterator<Item = &'static str> {
    keys::all().filter(|key| key.is_live).map(|key| key.name)
}

fn rejection_reason(key: &str) -> String {
    let key = &key[..key.floor_char_boundary(VALUE_BYTES_MAX)];
    let why = match (keys::no_effect(key), keys::nearest(key)) {
        (Some(reason), _) => return format!("{key} has no effect: {reason}"),
        (None, Some(near)) if near != key => format!("is unknown; did you mean {near}?"),
        (None, Some(_)) => "is read only at startup: change the file on each node, and restart \
                            the nodes one at a time."
            .to_string(),
        (None, None) => "is unknown.".to_string(),
    };
    format!(
        "{key} {why} These keys can be changed at run time: {}",
        joined(live_keys(), ", ")
    )
}

/// Parses a configuration that contains only the given keys.
fn parse_values(values: &Values) -> Result<Config, ChangeError> {
    let text = format!("brokerIP1=127.0.0.1\n{}", as_properties(values));
    Config::parse(&text, "").map_err(ChangeError::Value)
}

/// Formats values as a Java properties file, with non-ASCII characters escaped.
pub fn as_properties(values: &Values) -> String {
    let escaped = |unit: u16| match u8::try_from(unit) {
        Ok(plain @ b' '..=b'~') if plain != b'\\' => char::from(plain).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    let line = |(key, value): (&String, &String)| {
        format!(
            "{key}={}\n",
            String::from_iter(value.encode_utf16().map(escaped))
        )
    };
    values.iter().map(line).collect()
}

pub(super) fn joined(list: impl IntoIterator<Item = impl Display>, between: &str) -> String {
    Vec::from_iter(list.into_iter().map(|one| one.to_string())).join(between)
}

fn delay_level(delay: &Duration) -> String {
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let whole = units
        .into_iter()
        .find(|(unit, _)| delay.as_secs().is_multiple_of(*unit));
    let (unit, letter) = whole.unwrap_or((1, 's'));
    format!("{}{letter}", delay.as_secs() / unit)
}

/// Builds [`Values`] from pairs of a key and a displayable value.
pub fn values(rows: &[(&str, &dyn Display)]) -> Values {
    rows.iter()
        .map(|(key, value)| (key.to_string(), value.to_string()))
        .collect()
}

impl Config {
    /// Returns this configuration with run-time changes from [`read_changes`] applied.
    ///
    /// # Errors
    ///
    /// Returns a message for the operator if a value is invalid.
    pub fn changed(&self, changes: &Values) -> Result<Config, ChangeError> {
        let mut values = self.values_of_requests();
        values.extend(self.values_of_retention());
        values.extend(changes.clone());
        let new = parse_values(&values)?;
        Ok(Config {
            auto_create_group: new.auto_create_group,
            auto_create_topic: new.auto_create_topic,
            permission: new.permission,
            preferred_leaders: new.preferred_leaders,
            request_mode: new.request_mode,
            forces_rebalance: new.forces_rebalance,
            property_filter: new.property_filter,
            pull_messages_max: new.pull_messages_max,
            timers: new.timers,
            transactions: new.transactions,
            reset_by_pull: new.reset_by_pull,
            retention: new.retention,
            ..self.clone()
        })
    }

    /// Like [`Config::changed`], but skips each invalid value, which a later release may have
    /// stored. An invalid retention value suspends deletion, because the file may retain less.
    pub fn changed_where_valid(&self, changes: &Values) -> Config {
        let (mut config, mut keeps_all) = (self.clone(), false);
        for (key, value) in changes {
            match config.changed(&Values::from([(key.clone(), value.clone())])) {
                Ok(changed) => config = changed,
                Err(_) => keeps_all |= self.values_of_retention().contains_key(key),
            }
        }
        if keeps_all {
            config.retention.hours = i32::MAX as u32;
            config.retention.bytes = None;
            config.retention.force_enabled = false;
        }
        config
    }

    /// Returns the effective values, including defaults. They contain no secrets, so any client may
    /// read them.
    pub fn values(&self) -> Values {
        let settings = self.durability_settings.iter();
        let written = settings.filter(|(_, value)| value != "-").cloned();
        let all = written
            .chain(self.values_of_node())
            .chain(self.values_of_log());
        let limits = self.limits.values().into_iter();
        all.chain(self.values_of_retention())
            .chain(self.values_of_requests())
            .chain(limits.map(|(resource, value)| (resource.key().into(), value.to_string())))
            .collect()
    }

    fn values_of_node(&self) -> Values {
        values(&[
            ("brokerClusterName", &self.cluster),
            ("brokerName", &self.broker_name),
            ("brokerIP1", &self.broker_host),
            ("brokerId", &self.broker_id()),
            ("listenPort", &self.listen_port),
            (
                "brokerGroupAddress",
                &self.group_address.as_deref().unwrap_or_default(),
            ),
            (
                "brokerGroupAddressCheck",
                &format!("{:?}", self.address_check).to_lowercase(),
            ),
            ("writeFronts", &self.write_fronts),
            ("writeFrontPort", &self.front_port),
            ("vipChannelEnabled", &self.vip_channel),
            (
                "grpcSharedNamespaces",
                &joined(&self.grpc.shared_namespaces, ","),
            ),
            ("grpcServerPort", &self.grpc.port),
            ("grpcRouteToAccessPoint", &self.grpc.routes_to_access_point),
            (
                "enableTopicMessageTypeCheck",
                &self.grpc.checks_message_type,
            ),
            ("maxDelayTimeMills", &self.grpc.delay_max_ms),
            ("namesrvListenPort", &self.namesrv_port),
            ("namesrvAddr", &self.name_servers.join(";")),
            ("bindAddress", &self.bind_address),
            ("clientWhitelist", &joined(&self.access.clients, ";")),
            ("localAdminEnabled", &self.access.is_local_admin),
            ("adminWhitelist", &joined(&self.access.admins, ";")),
            ("peerWhitelist", &joined(&self.access.peers, ";")),
            ("proxyProtocolFrom", &joined(&self.access.proxies, ";")),
            // `mqadmin exportConfigs` 4.9 fails without these keys.
            ("filterServerNums", &0),
            ("traceOn", &true),
            ("useTLS", &self.security.client_tls.is_some()),
            ("authenticationEnabled", &self.security.auth.authenticates),
            ("authorizationEnabled", &self.security.auth.authorizes),
        ])
    }

    fn values_of_log(&self) -> Values {
        let group = &self.group;
        let peers = group.names.values().zip(group.peers.values());
        let is_dledger = self.is_dledger_voter();
        let mut all = values(&[
            ("storePathRootDir", &self.dir.display()),
            ("enableDLegerCommitLog", &is_dledger),
            ("enableElectUncleanMaster", &false),
            ("asyncLearner", &self.is_remote()),
            ("witness", &self.is_witness),
            ("enableControllerMode", &self.controllers.is_some()),
            (
                "controllerAddr",
                &self.controllers.as_deref().unwrap_or_default(),
            ),
            (
                "flushDiskType",
                if self.sync_flush {
                    &"SYNC_FLUSH"
                } else {
                    &"ASYNC_FLUSH"
                },
            ),
            ("flushDurableMark", &self.flush_mark),
            ("flushIntervalCommitLog", &self.flush_interval.as_millis()),
            ("mappedFileSizeCommitLog", &self.segment_bytes),
            ("commitLogDirectIo", &self.direct_io),
            ("commitLogCacheBytes", &self.cache_bytes),
            ("raftHeartbeatInterval", &self.heartbeat.as_millis()),
            ("raftElectionTimeoutMin", &self.election_min.as_millis()),
            ("raftElectionTimeoutMax", &self.election_max.as_millis()),
            ("diskReserveBytes", &self.disk_reserve),
            ("writeHoldTimeout", &self.write_hold.as_millis()),
        ]);
        if is_dledger {
            all.extend(values(&[
                ("dLegerGroup", &group.name),
                (
                    "dLegerPeers",
                    &joined(peers.map(|(name, at)| format!("{name}-{at}")), ";"),
                ),
                ("dLegerSelfId", &self.node_name()),
            ]));
        }
        if let (Some(_), Some((_, port))) = (self.role, self.peer_listen().rsplit_once(':')) {
            all.extend(values(&[("haListenPort", &port)]));
        }
        all
    }

    fn values_of_retention(&self) -> Values {
        let keys = &self.retention;
        let dead_letters = Some(keys.dead_letters).filter(|count| *count < u64::MAX);
        values(&[
            ("fileReservedTime", &keys.hours),
            ("fileReservedBytes", &joined(keys.bytes, "")),
            (
                "deleteWhen",
                &joined(
                    keys.delete_hours.iter().map(|hour| format!("{hour:02}")),
                    ";",
                ),
            ),
            ("diskMaxUsedSpaceRatio", &keys.expired_percent),
            ("diskSpaceCleanForciblyRatio", &keys.forced_percent),
            ("cleanFileForciblyEnable", &keys.force_enabled),
            ("diskSpaceWarningLevelRatio", &keys.refused_percent),
            ("deadLetterReservedCount", &joined(dead_letters, "")),
            ("disposableGroups", &keys.disposable_groups),
            ("filterAgreementTime", &keys.filter_agreement.as_millis()),
            ("cleanResourceInterval", &keys.interval.as_millis()),
            ("catchUpBytesPerSecond", &keys.catch_up_rate),
        ])
    }

    fn values_of_requests(&self) -> Values {
        let (transactions, mode) = (&self.transactions, self.request_mode);
        values(&[
            ("brokerPermission", &self.permission),
            ("preferredLeaderId", &self.preferred_leaders),
            ("brokerDeduplication", &self.deduplicate),
            ("slaveReadEnable", &self.slave_read),
            ("forceRebalanceOnReconnect", &self.forces_rebalance),
            ("enablePropertyFilter", &self.property_filter),
            ("useServerSideResetOffset", &self.reset_by_pull),
            ("traceTopicEnable", &self.trace_topic.is_some()),
            (
                "msgTraceTopicName",
                &self.trace_topic.as_deref().unwrap_or(TRACE_TOPIC),
            ),
            ("accessMessageInMemoryMaxRatio", &self.in_memory_percent),
            ("maxTransferCountOnMessageInMemory", &self.pull_messages_max),
            ("autoCreateTopicEnable", &self.auto_create_topic),
            ("autoCreateSubscriptionGroup", &self.auto_create_group),
            ("rejectTransactionMessage", &transactions.reject),
            ("transactionTimeOut", &transactions.timeout.as_millis()),
            (
                "transactionCheckInterval",
                &transactions.check_interval.as_millis(),
            ),
            ("transactionCheckMax", &joined(transactions.checks_max, "")),
            ("timerWheelEnable", &self.timers.enabled),
            ("timerMaxDelaySec", &(self.timers.delay_max_ms / 1000)),
            ("recallMessageEnable", &self.timers.recall),
            (
                "defaultMessageRequestMode",
                &format!("{:?}", mode.mode).to_uppercase(),
            ),
            ("defaultPopShareQueueNum", &mode.share),
            ("defaultTopicQueueNums", &self.default_topic_queues),
            ("maxMessageSize", &self.message_bytes_max),
            (
                "messageDelayLevel",
                &joined(self.delay_levels.iter().map(delay_level), " "),
            ),
        ])
    }

    /// Returns the `brokerRole` that RocketMQ would report for this node, given whether it
    /// currently leads.
    pub fn role(&self, leads: bool) -> &'static str {
        match leads {
            true if self.role == Some(BrokerRole::Master) && !self.acks.is_enabled => {
                "ASYNC_MASTER"
            }
            true => "SYNC_MASTER",
            false => "SLAVE",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_changeable_key_changes_its_value_and_no_other() {
        let text = "brokerIP1=10.0.0.5\ntimerMaxDelaySec=5\nrejectTransactionMessage=true";
        let config = Config::parse(text, "b.conf").unwrap();
        for key in live_keys() {
            let mut wanted = config.values();
            let other = match wanted[key].as_str() {
                "true" => "false",
                "false" => "true",
                "PULL" => "POP",
                "6" => "4",
                _ if key == "preferredLeaderId" => "n1;n0",
                _ => "17",
            };
            let changes = read_changes(&format!("{key}={other}")).unwrap();
            wanted.extend(changes.clone());
            assert_eq!(config.changed(&changes).unwrap().values(), wanted, "{key}");
        }
    }

    #[test]
    fn a_value_of_a_later_release_never_shortens_the_retention() {
        let text = "brokerIP1=10.0.0.5\ncleanFileForciblyEnable=true";
        let config = Config::parse(text, "b.conf").unwrap();
        for (key, hours, is_forced) in [
            ("defaultMessageRequestMode", 720, true),
            ("keyOfLaterRelease", 720, true),
            ("fileReservedTime", i32::MAX as u32, false),
        ] {
            let mut changes = read_changes("fileReservedTime=720\nbrokerPermission=4").unwrap();
            changes.insert(key.into(), "later".into());
            let live = config.changed_where_valid(&changes);
            assert_eq!((live.permission, live.retention.hours), (4, hours), "{key}");
            assert_eq!(live.retention.force_enabled, is_forced, "{key}");
        }
    }

    #[test]
    fn other_changes_are_refused_with_the_reason() {
        for (text, reason) in [
            ("flushDiskType=ASYNC_FLUSH", "is read only at startup"),
            ("adminWhitelist=0.0.0.0/0", "is read only at startup"),
            ("sendMessageThreadPoolNums=4", "there are no thread pools"),
            ("brokerPermision=4", "did you mean brokerPermission?"),
            ("x=1", "x is unknown"),
            (&"a=1\n".repeat(20_000), "is longer than"),
            ("enablePropertyFilter=yes", "neither true nor false"),
            (
                "enablePropertyFilter=true\\nlistenPort=1",
                "neither true nor false",
            ),
        ] {
            let why = read_changes(text).unwrap_err().to_string();
            assert!(why.contains(reason), "{why}");
        }
    }
}
