//! Reads the [`Config`] of a node from a properties file, and collects the file's errors.

use std::path::Path;
use std::time::Duration;

use super::checks::{check_probes, check_raft_timeouts, check_witness, with_front_port};
use super::controller::LocalMachine;
use super::limits::LimitsConfig;
use super::network::reach::Reach;
use super::network::{self, grpc, security, security_dir};
use super::node::Config;
use super::pair::BrokerRole;
use super::properties::{self, variables::Variables};
use super::read::{ConfigError, ConfigErrors, Source, read_file};
use super::replication::Replication;
use super::{durability_settings, group, keys, kinds, operations, paths, retention, typos};

/// The upper bound of `maxMessageSize` in bytes: the largest body that fits into a frame.
const MESSAGE_BYTES_MAX: u64 = quorumlog_protocol::message::BODY_BYTES_MAX as u64;
/// The longest allowed delay of a delay level, in seconds.
const DELAY_SECONDS_MAX: u64 = 1_000 * 86_400;

/// The maximum number of errors that one check of a file reports.
const ERRORS_MAX: usize = 50;

impl Config {
    /// Reads and validates a properties file.
    ///
    /// The [`Variables`] of this process override the file, and the lines in `more` override both.
    /// In controller mode, `machine` identifies this node by its directory or address. This
    /// function blocks on file I/O and DNS.
    ///
    /// # Errors
    ///
    /// Returns all errors that were found, or one error if the file cannot be read.
    pub fn load(
        path: &Path,
        more: &str,
        machine: &dyn LocalMachine,
    ) -> Result<Config, ConfigErrors> {
        let file = path.display().to_string();
        let text = read_file(path).map_err(|error| ConfigErrors(vec![error]))?;
        let text = format!("{text}\n{more}");
        let mut variables = Variables::of_process();
        for line in properties::parse(more).unwrap_or_default() {
            variables.0.retain(|variable| variable.key != line.key);
        }
        let mut config = Config::read_all(&text, &variables, &file, machine)?;
        config.file = std::path::absolute(path).ok();
        config.file_and_owner =
            durability_settings::file_and_owner(config.file.as_deref().unwrap_or(path));
        if variables.names().is_some() {
            config.file_and_owner.push_str(" or the environment");
        }
        Ok(config)
    }

    /// Validates a configuration text with the `variables` that override it.
    ///
    /// # Errors
    ///
    /// Returns all errors that were found.
    pub fn read_all(
        text: &str,
        variables: &Variables,
        file: &str,
        machine: &dyn LocalMachine,
    ) -> Result<Config, ConfigErrors> {
        Config::read(text, variables, file, machine)
            .map_err(|first| ConfigErrors(all_errors(first, text, variables, file, machine)))
    }

    /// Validates a configuration text. `file` is the name that errors and warnings use.
    ///
    /// # Errors
    ///
    /// Returns the first error in the text.
    pub fn parse(text: &str, file: &str) -> Result<Config, ConfigError> {
        Config::read(text, &Variables::default(), file, &|_: &Path| None)
    }

    pub(super) fn read(
        text: &str,
        variables: &Variables,
        file: &str,
        machine: &dyn LocalMachine,
    ) -> Result<Config, ConfigError> {
        let mut warnings = Vec::new();
        let source = Source::parse(text, file, &mut warnings)?;
        let mut source = source.with_variables(variables, &mut warnings)?;
        typos::check(&source)?;
        paths::resolve(&mut source, &mut warnings)?;
        security_dir::imply_encryption(&mut source);
        security_dir::imply_users(&mut source)?;
        let broker_name = source.broker_name()?;
        let security = security::read(&source, &mut warnings)?;
        let reach = Reach::read(&source, &security)?;
        let bind_address = reach.bind_address(&source)?;
        let (broker_host, broker_ip) = network::broker_host(&source, bind_address, &mut warnings)?;
        let replication =
            Replication::read(&source, &broker_name, &broker_host, machine, &mut warnings)?;
        let (role, shape, mut acks) = (replication.role, replication.shape, replication.acks);
        let message_bytes_max = message_bytes_max(&source, &mut warnings)?;
        // A single large message in flight must not put a replica out of sync.
        acks.behind_max = acks.behind_max.max(2 * message_bytes_max);
        warn_of_unused_keys(&source, &mut warnings);
        let name_servers = name_servers(&source)?;
        let is_remote = replication.main_site.is_some();
        let config = Config {
            file: None,
            cluster: source.name("brokerClusterName")?.unwrap_or_default(),
            broker_name,
            broker_host,
            broker_ip,
            bind_address,
            reach,
            listen_port: source.number("listenPort")?,
            front_port: 0,
            vip_channel: source.flag("vipChannelEnabled")?,
            grpc: grpc::read(&source)?,
            access: network::access(&source, &security)?,
            permission: source.number("brokerPermission")?,
            namesrv_port: if name_servers.is_empty()
                || is_remote
                || source.value("namesrvListenPort").is_some()
            {
                source.number("namesrvListenPort")?
            } else {
                0
            },
            name_servers,
            dir: source.data_dir(),
            preferred_leaders: replication.preferred_leaders,
            group: replication.group,
            role,
            controllers: replication.controllers,
            main_site: replication.main_site,
            is_witness: source.flag("witness")?,
            acks,
            sync_flush: sync_flush(&source, &mut warnings)?,
            flush_mark: source.flag("flushDurableMark")?,
            flush_interval: source.millis("flushIntervalCommitLog")?,
            segment_bytes: source.number("mappedFileSizeCommitLog")?,
            direct_io: source.flag("commitLogDirectIo")?,
            cache_bytes: source.number("commitLogCacheBytes")?,
            heartbeat: source.millis("raftHeartbeatInterval")?,
            election_min: source.millis("raftElectionTimeoutMin")?,
            election_max: source.millis("raftElectionTimeoutMax")?,
            disk_reserve: source.number("diskReserveBytes")?,
            // Master/slave mode has no failover for a write front to hide, and uses the same
            // default port for replication.
            write_fronts: source.flag("writeFronts")? && role.is_none(),
            requests_write_fronts: source.boolean("writeFronts")? == Some(true),
            group_address: network::group_address(&source, shape, &mut warnings)?,
            address_check: network::address_check(&source, &mut warnings)?,
            write_hold: source.millis("writeHoldTimeout")?,
            deduplicate: source.flag("brokerDeduplication")?,
            slave_read: source.flag("slaveReadEnable")? || is_remote,
            forces_rebalance: source.flag("forceRebalanceOnReconnect")?,
            property_filter: source.flag("enablePropertyFilter")?,
            trace_topic: trace_topic(&source)?,
            reset_by_pull: source.flag("useServerSideResetOffset")?,
            in_memory_percent: source.number("accessMessageInMemoryMaxRatio")?,
            pull_messages_max: source.number("maxTransferCountOnMessageInMemory")?,
            auto_create_topic: source.flag("autoCreateTopicEnable")?,
            auto_create_group: source.flag("autoCreateSubscriptionGroup")?,
            default_topic_queues: source.number("defaultTopicQueueNums")?,
            message_bytes_max: message_bytes_max as usize,
            delay_levels: delay_levels(&source)?,
            web: operations::web(&source, &mut warnings)?,
            log: operations::log(&source)?,
            transactions: kinds::transactions(&source)?,
            timers: kinds::timers(&source)?,
            retention: retention::read(&source)?,
            request_mode: kinds::request_mode(&source)?,
            security,
            limits: LimitsConfig::read(&source)?,
            durability_settings: durability_settings::values(&source),
            file_and_owner: "the configuration".to_string(),
            change_note: durability_settings::change_note(&source),
            warnings,
        };
        check_raft_timeouts(&source, &config)?;
        check_witness(&source, &config)?;
        check_probes(&source, &config)?;
        if matches!(
            config.role,
            Some(BrokerRole::Slave { .. } | BrokerRole::Learner)
        ) {
            config.security.check_joining(&source)?;
        }
        with_front_port(&source, config)
    }
}

/// Collects further errors after the first, by removing each invalid line or variable and parsing
/// again.
fn all_errors(
    first: ConfigError,
    text: &str,
    variables: &Variables,
    file: &str,
    machine: &dyn LocalMachine,
) -> Vec<ConfigError> {
    let (mut lines, mut variables) = (Vec::from_iter(text.lines()), variables.clone());
    let mut removed: Vec<String> = Vec::new();
    let mut wrong = first.clone();
    let mut errors = vec![first];
    // Each round reads the whole text again.
    for _ in 1..ERRORS_MAX {
        let variable = variables
            .0
            .iter()
            .position(|set| set.origin(file).0 == wrong.file);
        let line = wrong.line.and_then(|line| lines.get_mut(line - 1));
        match (variable, line) {
            (Some(at), _) => removed.push(variables.0.remove(at).key),
            (None, Some(line)) if !line.is_empty() => {
                let key = std::mem::take(line).split(['=', ':']).next();
                removed.extend(key.map(|key| key.trim().to_string()));
            }
            _ => return errors,
        }
        let Err(next) = Config::read(&lines.join("\n"), &variables, file, machine) else {
            return errors;
        };
        // Skip errors that the removal of an earlier key may have caused.
        let has_origin = next.line.is_some() || next.file != file;
        if has_origin && !removed.iter().any(|key| next.to_string().contains(key)) {
            errors.push(next.clone());
        }
        wrong = next;
    }
    errors
}

fn trace_topic(source: &Source<'_>) -> Result<Option<String>, ConfigError> {
    let name = source.name("msgTraceTopicName")?;
    let is_enabled = source.flag("traceTopicEnable")?;
    Ok(name.filter(|_| is_enabled))
}

fn message_bytes_max(source: &Source<'_>, warnings: &mut Vec<String>) -> Result<u64, ConfigError> {
    let configured: u64 = source.number("maxMessageSize")?;
    if configured > MESSAGE_BYTES_MAX {
        let text =
            format!("is lowered to {MESSAGE_BYTES_MAX}, because a frame is limited to 16 MiB");
        warnings.push(source.warn("maxMessageSize", &text));
    }
    Ok(configured.min(MESSAGE_BYTES_MAX))
}

/// Adds a warning for each ignored or unknown key, with the reason or a spelling suggestion.
fn warn_of_unused_keys(source: &Source<'_>, warnings: &mut Vec<String>) {
    for property in source.properties() {
        let key = property.key.as_str();
        if keys::is_read(key) {
            continue;
        }
        let text = match (keys::no_effect(key), keys::nearest(key)) {
            (Some(reason), _) => format!("has no effect: {reason}"),
            (None, Some(near)) => format!("is unknown and has no effect; did you mean {near}?"),
            (None, None) => "is unknown and has no effect".to_string(),
        };
        warnings.push(source.warn(key, &text));
    }
}

fn name_servers(source: &Source<'_>) -> Result<Vec<String>, ConfigError> {
    let list = source.text("namesrvAddr").split(';');
    let list = list.map(str::trim).filter(|address| !address.is_empty());
    let checked = list.map(|address| match group::check_address(address) {
        Ok(()) => Ok(address.to_string()),
        Err(why) => Err(source.error(
            "namesrvAddr",
            &format!("namesrvAddr: {address}: {why}"),
            "Use the form namesrvAddr=host:port;host:port",
        )),
    });
    checked.collect()
}

fn sync_flush(source: &Source<'_>, warnings: &mut Vec<String>) -> Result<bool, ConfigError> {
    match source.text("flushDiskType") {
        "SYNC_FLUSH" => Ok(true),
        "ASYNC_FLUSH" if source.flag("flushDurableMark")? => Err(source.error(
            "flushDurableMark",
            "flushDurableMark=true needs flushDiskType=SYNC_FLUSH",
            "Remove one of the two keys",
        )),
        "ASYNC_FLUSH" => {
            warnings.push(source.warn(
                "flushDiskType",
                "acknowledges messages before fsync: a power failure can lose acknowledged \
                 messages",
            ));
            Ok(false)
        }
        other => Err(source.error(
            "flushDiskType",
            &format!("flushDiskType={other} is not a valid flush type"),
            "Use SYNC_FLUSH (the default) or ASYNC_FLUSH",
        )),
    }
}

fn delay_levels(source: &Source<'_>) -> Result<Vec<Duration>, ConfigError> {
    let text = source.text("messageDelayLevel");
    let levels: Option<Vec<Duration>> = text.split_whitespace().map(delay_level).collect();
    match levels {
        Some(levels) if (1..=64).contains(&levels.len()) => Ok(levels),
        _ => Err(source.error(
            "messageDelayLevel",
            &format!("messageDelayLevel={text} is not a list of 1 to 64 delays"),
            "Use numbers with the unit s, m, h or d, separated by spaces, for example 1s 5s 1m 2h",
        )),
    }
}

fn delay_level(text: &str) -> Option<Duration> {
    let unit = match text.chars().last()? {
        's' => 1,
        'm' => 60,
        'h' => 3600,
        'd' => 86_400,
        _ => return None,
    };
    let number: u64 = text[..text.len() - 1].parse().ok()?;
    let seconds = number.checked_mul(unit)?;
    (seconds <= DELAY_SECONDS_MAX).then(|| Duration::from_secs(seconds))
}
