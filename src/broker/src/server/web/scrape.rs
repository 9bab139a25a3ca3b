//! Produces the `/metrics` response.
//!
//! A metric that RocketMQ 5 also has uses RocketMQ's name and labels. The other metrics are named
//! `quorumlog_*`. Every metric must be defined in `metrics.txt`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use quorumlog_client::status::settings::Comparison;
use quorumlog_client::status::{
    BackupResult, DeletionEffect, GroupReport, NodeReport, Probe, UNKNOWN_READERS,
};
use quorumlog_client::tls::Acceptor;
use quorumlog_config::{Config, WebConfig};
use quorumlog_limits::Resource;
use quorumlog_protocol::codes::{request, response};
use quorumlog_protocol::{grpc, names};
use quorumlog_store::state::counts::{Kind, SIZE_BOUNDS, Stored};
use quorumlog_store::{SearchHint, TransactionScope};

use super::bounded::Bounded;
use super::series::{Labels, Series};
use super::tables::{self, Lag};
use crate::handlers::Node;
use crate::handlers::context::attributes::is_priority;
use crate::handlers::context::topic_settings::is_ordered;
use crate::handlers::pending::transaction_checks;
use crate::handlers::status::warnings;
use crate::routing::stats::metrics::{Event, Metrics, OTHER};
use crate::server::audit;

const STORAGE: Labels<'_> = &[("storage_medium", "disk"), ("storage_type", "local")];
/// Number of counters per topic and message type: messages, bytes, timer messages, and one counter
/// per size bucket.
const STORED_COUNTS: usize = 3 + SIZE_BOUNDS.len();

/// The search hints for the oldest unconsumed and the oldest unread message, by group and topic.
type LagHints = BTreeMap<(String, Arc<str>), [SearchHint; 2]>;

/// The state kept between scrapes: which topics and groups have their own series.
pub(super) struct Scraper {
    keys: WebConfig,
    tls: Arc<Acceptor>,
    requests: BTreeMap<i32, String>,
    stored: Bounded<(Arc<str>, Kind), STORED_COUNTS>,
    served: Bounded<(Arc<str>, Arc<str>), 2>,
    lag_hints: LagHints,
}

fn flag(is: bool) -> &'static str {
    if is { "true" } else { "false" }
}

fn in_storage(topic: &str) -> [(&'static str, &str); 3] {
    [STORAGE[0], STORAGE[1], ("topic", topic)]
}

fn is_system(group: &str, topic: &str) -> (&'static str, &'static str) {
    (
        "is_system",
        flag(names::is_system_group(group) || names::is_system_topic(topic)),
    )
}

fn consumed<'a>(group: &'a str, topic: &'a str) -> [(&'static str, &'a str); 4] {
    let is_retry = flag(names::is_retry_topic(topic));
    [
        ("consumer_group", group),
        ("topic", topic),
        ("is_retry", is_retry),
        is_system(group, topic),
    ]
}

impl Scraper {
    pub fn new(keys: &WebConfig, tls: Arc<Acceptor>) -> Scraper {
        let routes = request::ALL.iter();
        Scraper {
            keys: keys.clone(),
            tls,
            requests: routes
                .map(|(code, name)| (*code, name.to_lowercase()))
                .collect(),
            stored: Bounded::new(keys.topics_max),
            served: Bounded::new(keys.topics_max),
            lag_hints: LagHints::new(),
        }
    }

    /// Returns all metrics in the Prometheus text format. May block on disk reads. `group`
    /// supplies the reports of the witnesses, and the settings of the other members.
    pub fn text(
        &mut self,
        node: &Node,
        report: &NodeReport,
        group: Option<&GroupReport>,
    ) -> String {
        let mut out = Series::default();
        every_role(&mut out, report);
        raft(&mut out, node, report);
        sends(&mut out, report);
        group_address(&mut out, report);
        if let Some(group) = group {
            for key in Comparison::of(&group.members).differences.keys() {
                out.put("quorumlog_setting_differs", &[("key", key)], 1.0);
            }
        }
        write_path(&mut out, node);
        storage(&mut out, node, report);
        limits(&mut out, node, report);
        last_backup(&mut out, &node.config, report);
        protection(&mut out, report);
        consumers(&mut out, node, self.keys.topics_max);
        security(&mut out, &self.tls);
        self.messages_in(&mut out, node);
        self.messages_out(&mut out, node);
        // Only the leader exports group-wide values, so that a sum over all nodes is correct.
        if report.leads() {
            replicas(&mut out, report);
            for member in group.into_iter().flat_map(GroupReport::reports) {
                tail(&mut out, member);
            }
            lags(&mut out, node, self.keys.topics_max, &mut self.lag_hints);
            dead_letters(&mut out, node, self.keys.topics_max);
            deleted_unread(&mut out, node, self.keys.topics_max);
            kept_topics(&mut out, node, self.keys.topics_max);
            waiting(&mut out, node);
        }
        if let Some(metrics) = node.routing.stats.metrics.get() {
            self.times(&mut out, node, metrics);
            events(&mut out, metrics);
        }
        self.encode(out, &node.config, report)
    }

    /// Like [`Scraper::text`], for a witness.
    pub fn witness_text(&self, config: &Config, report: &NodeReport) -> String {
        let mut out = Series::default();
        every_role(&mut out, report);
        tail(&mut out, report);
        security(&mut out, &self.tls);
        self.encode(out, config, report)
    }

    fn encode(&self, out: Series, config: &Config, report: &NodeReport) -> String {
        let mut common = BTreeMap::from([
            ("cluster", &*config.cluster),
            ("node_id", &config.broker_name),
            ("node_type", "broker"),
        ]);
        common.extend(
            self.keys
                .labels
                .iter()
                .map(|(name, value)| (&**name, &**value)),
        );
        out.text(
            &common,
            node_label(report, &report.name, Some(&report.address)),
        )
    }

    fn messages_in(&mut self, out: &mut Series, node: &Node) {
        let counts = |(topic, kind, stored): (_, Kind, Stored)| {
            let mut counts = [0; STORED_COUNTS];
            let timers = u64::from(kind == Kind::Timer) * stored.count.messages;
            counts[..3].copy_from_slice(&[stored.count.messages, stored.count.bytes, timers]);
            counts[3..].copy_from_slice(&stored.sizes[..SIZE_BOUNDS.len()]);
            ((topic, kind), counts)
        };
        let all = node.store.stored_by_kind().into_iter().map(counts);
        for (key, [messages, bytes, timers, sizes @ ..]) in self.stored.update(all, Instant::now())
        {
            let topic = key.map_or(OTHER, |(topic, _)| topic);
            let plain_type = || match node.store.topic(topic) {
                Some(topic) if is_priority(&topic.attributes) => "priority",
                Some(topic) if is_ordered(&topic) => "fifo",
                _ => "normal",
            };
            let kind = match key.map(|(_, kind)| kind) {
                Some(Kind::Plain) => plain_type(),
                Some(Kind::Delayed | Kind::Timer) => "delay",
                Some(Kind::Transaction) => "transaction",
                None => "unspecified",
            };
            let labels = &[
                ("topic", topic),
                ("message_type", kind),
                is_system("", topic),
            ];
            out.put("rocketmq_messages_in_total", labels, messages as f64);
            out.put("rocketmq_throughput_in_total", labels, bytes as f64);
            let buckets =
                (0..sizes.len()).map(|at| (SIZE_BOUNDS[at].into(), sizes[..=at].iter().sum()));
            out.put_buckets(
                "rocketmq_message_size",
                labels,
                (messages, bytes as f64),
                buckets,
            );
            if timers > 0 {
                out.put(
                    "rocketmq_timer_dequeue_total",
                    &in_storage(topic),
                    timers as f64,
                );
            }
        }
    }

    fn messages_out(&mut self, out: &mut Series, node: &Node) {
        let all = node
            .traffic
            .served()
            .into_iter()
            .map(|(key, count)| (key, [count.messages, count.bytes]));
        for (key, [messages, bytes]) in self.served.update(all, Instant::now()) {
            let labels = &key.map_or(consumed(OTHER, OTHER), |(group, topic)| {
                consumed(group, topic)
            });
            out.put("rocketmq_messages_out_total", labels, messages as f64);
            out.put("rocketmq_throughput_out_total", labels, bytes as f64);
        }
    }

    fn times(&self, out: &mut Series, node: &Node, metrics: &Metrics) {
        out.put_histogram("quorumlog_fsync_duration_seconds", &[], &metrics.syncs);
        let stages = &node.routing.stages;
        out.put_histogram("quorumlog_commit_duration_seconds", &[], &stages.commits);
        for (stage, seconds) in stages.histograms() {
            let labels = [("stage", stage)];
            out.put_histogram("quorumlog_write_stage_duration_seconds", &labels, seconds);
        }
        for (call, times) in metrics.calls.iter() {
            let (protocol, request, response) = match call.grpc_method {
                Some(method) => (
                    "grpc",
                    method.to_lowercase(),
                    grpc::Code::name_of(call.response),
                ),
                None => (
                    "remoting",
                    self.requests
                        .get(&call.request)
                        .map_or(OTHER, |name| name)
                        .to_string(),
                    response::name(call.response)
                        .map_or_else(|| call.response.to_string(), str::to_lowercase),
                ),
            };
            let labels = [
                ("protocol_type", protocol),
                ("request_code", &request),
                ("response_code", &response),
                ("is_long_polling", flag(call.long_polling)),
                ("result", if call.one_way { "oneway" } else { "success" }),
            ];
            out.put_histogram("rocketmq_rpc_latency_milliseconds", &labels, times);
        }
        for ((code, is_done), times) in metrics.creations.iter() {
            let status = (
                "invocation_status",
                if *is_done { "success" } else { "failure" },
            );
            if *code == request::UPDATE_AND_CREATE_TOPIC {
                let name = "rocketmq_topic_create_execution_time_milliseconds";
                out.put_histogram(name, &[status, ("is_system", "false")], times);
            } else {
                let name = "rocketmq_consumer_group_create_execution_time_milliseconds";
                out.put_histogram(name, &[status], times);
            }
        }
    }
}

/// Exports the metrics that both data nodes and witnesses have.
fn every_role(out: &mut Series, report: &NodeReport) {
    out.put(
        "quorumlog_build_info",
        &[("version", &report.program.version)],
        1.0,
    );
    let started_seconds = report.program.started_ms as f64 / 1000.0;
    out.put("quorumlog_start_time_seconds", &[], started_seconds);
    for (name, value) in [
        ("quorumlog_term", report.term),
        ("quorumlog_format_level", report.program.format_level.into()),
        (
            "quorumlog_format_level_max",
            report.program.format_level_max.into(),
        ),
        (
            "quorumlog_log_first_position_bytes",
            report.log.first_position,
        ),
        ("quorumlog_log_end_position_bytes", report.log.end_position),
        ("quorumlog_disk_free_bytes", report.disk.disk_free),
        ("quorumlog_disk_full", report.disk.disk_full.into()),
        (
            "quorumlog_log_damaged_segments",
            report.disk.damaged_segments,
        ),
    ] {
        out.put(name, &[], value as f64);
    }
    if let Some(size) = report.disk.disk_bytes {
        out.put("quorumlog_disk_size_bytes", &[], size as f64);
    }
}

/// Exports the tail of the log, if `report` comes from a witness.
fn tail(out: &mut Series, report: &NodeReport) {
    let Some(tail) = &report.witness else { return };
    let mut put = |name, value: u64| out.put(name, &[("replica", &report.name)], value as f64);
    put("quorumlog_witness_tail_bytes", tail.bytes);
    put("quorumlog_witness_available_bytes", tail.available_bytes);
    if let Some(seconds) = tail.seconds_left {
        put("quorumlog_witness_time_left_seconds", seconds);
    }
}

fn group_address(out: &mut Series, report: &NodeReport) {
    let Some(seen) = &report.group_address else {
        return;
    };
    let address = ("address", seen.address.as_str());
    out.put("quorumlog_group_address_info", &[address], 1.0);
    let Some(probe) = &seen.probe else { return };
    if let Probe::ServedBy(node) = probe {
        out.put(
            "quorumlog_group_address_served_by",
            &[address, ("replica", node)],
            1.0,
        );
    }
    let mut put = |name, value: bool| out.put(name, &[address], f64::from(value));
    put("quorumlog_group_address_responds", probe.responds());
    if let Some(is_probed) = seen.has_keepalived {
        let is_held = *probe == Probe::ServedBy(report.name.clone());
        put("quorumlog_group_address_held", is_held);
        put("quorumlog_group_address_keepalived_up", is_probed);
    }
}

fn raft(out: &mut Series, node: &Node, report: &NodeReport) {
    let leads = report.leads();
    let has_leader = report.leading.lease_left_ms > Some(0)
        || (!leads && node.routing.leadership().leader().is_some());
    for (name, value) in [
        ("quorumlog_has_leader", has_leader.into()),
        ("quorumlog_is_leader", leads.into()),
        ("quorumlog_epoch", report.epoch as f64),
        (
            "quorumlog_leader_changes_total",
            node.routing.stats.leader_changes() as f64,
        ),
    ] {
        out.put(name, &[], value);
    }
    if let Some(outages) = report.traffic.outages {
        for (name, ms) in [
            ("quorumlog_unwritable_seconds_total", outages.total_ms),
            ("quorumlog_last_outage_seconds", outages.last_ms),
            ("quorumlog_current_outage_seconds", outages.current_ms),
        ] {
            out.put(name, &[], ms as f64 / 1000.0);
        }
    }
}

/// Returns the label value for a node: its name, or its address in master/slave mode. Unlike the
/// `brokerId`, the address does not change with a promotion.
fn node_label<'a>(report: &NodeReport, name: &'a str, address: Option<&'a String>) -> &'a str {
    let address = address.filter(|_| report.master_slave);
    address.map_or(name, String::as_str)
}

fn sends(out: &mut Series, report: &NodeReport) {
    for (result, count) in &report.traffic.send_results {
        out.put(
            "quorumlog_sends_total",
            &[("result", result)],
            *count as f64,
        );
    }
    for failed in &report.traffic.refused {
        let name = if failed.may_be_stored {
            "quorumlog_writes_unknown_total"
        } else {
            "quorumlog_writes_refused_total"
        };
        out.put(name, &[("reason", &failed.reason)], failed.count as f64);
    }
}

/// Exports the busy time of the serial parts of a write, and the waits for their locks.
fn write_path(out: &mut Series, node: &Node) {
    let routing = &node.routing;
    let apply = node.store.apply_times();
    for (task, time) in [
        ("stream", routing.stats.stream_time.total()),
        ("forwarded", routing.stats.forwarded_time.total()),
        ("apply", apply.busy),
    ] {
        let name = "quorumlog_write_busy_seconds_total";
        out.put(name, &[("task", task)], time.as_secs_f64());
    }
    for (lock, time) in [
        ("stream", routing.stream_lock_waits()),
        ("proposer", routing.proposer_lock_waits()),
        ("state_read", apply.read_waits),
        ("state_write", apply.write_waits),
    ] {
        let name = "quorumlog_lock_wait_seconds_total";
        out.put(name, &[("lock", lock)], time.as_secs_f64());
    }
}

fn limits(out: &mut Series, node: &Node, report: &NodeReport) {
    for failed in node.routing.stats.one_way_results.failures() {
        let labels = &[("reason", failed.reason.as_str())];
        out.put(
            "quorumlog_oneway_failures_total",
            labels,
            failed.count as f64,
        );
    }
    for gauge in node.routing.limits.gauges() {
        let labels = &[("key", gauge.resource.key())];
        if gauge.limit < u64::MAX {
            out.put("quorumlog_limit", labels, gauge.limit as f64);
        }
        // The send rate applies to each client separately, so it has no total.
        if gauge.resource != Resource::SendRate {
            out.put("quorumlog_limit_used", labels, gauge.used() as f64);
        }
        if let Some(fill) = warnings::fill(node, gauge, report.leads()) {
            out.put("quorumlog_limit_fill_ratio", labels, fill);
        }
        let rejections = gauge.rejections() as f64;
        out.put("quorumlog_limit_rejections_total", labels, rejections);
    }
}

/// Exports the result of the scheduled backup, and the time of the file that it touches. Blocks.
fn last_backup(out: &mut Series, config: &Config, report: &NodeReport) {
    if let Some(backup) = &report.backup {
        let has_failed = !matches!(backup.result, BackupResult::Running | BackupResult::Good);
        out.put("quorumlog_last_backup_failed", &[], has_failed.into());
    }
    let file = config.dir.join("last-backup").metadata();
    let time = file.and_then(|file| file.modified()).ok();
    if let Some(time) = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()) {
        out.put("quorumlog_last_backup_seconds", &[], time.as_secs_f64());
    }
}

fn security(out: &mut Series, tls: &Acceptor) {
    for rejections in [&audit::FAILED_LOGINS, &audit::DENIALS] {
        let (labels, count) = (&[("reason", rejections.reason)], rejections.count());
        out.put("quorumlog_access_rejections_total", labels, count as f64);
    }
    if let Some(expiry) = tls
        .expiry()
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok())
    {
        out.put(
            "quorumlog_tls_certificate_expiry_seconds",
            &[],
            expiry.as_secs_f64(),
        );
    }
}

fn replicas(out: &mut Series, report: &NodeReport) {
    let in_sync = report
        .leading
        .replicas
        .iter()
        .filter(|replica| replica.in_sync);
    let (all, in_sync) = (report.intended_replicas(), 1 + in_sync.count());
    out.put("quorumlog_replicas", &[], all as f64);
    out.put("quorumlog_replicas_in_sync", &[], in_sync as f64);
    let lease_seconds = report.leading.lease_left_ms.unwrap_or(0) as f64 / 1000.0;
    out.put("quorumlog_lease_left_seconds", &[], lease_seconds);
    for replica in &report.leading.replicas {
        let labels = &[(
            "replica",
            node_label(report, &replica.name, replica.address.as_ref()),
        )];
        if replica.is_remote {
            out.put("quorumlog_remote_replica", labels, 1.0);
        } else {
            out.put("quorumlog_replica_in_sync", labels, replica.in_sync.into());
            out.put("quorumlog_replica_slow", labels, replica.is_slow.into());
        }
        if let Some((ms, bytes)) = replica.wait_ms.zip(replica.bytes_per_second) {
            out.put("quorumlog_replica_wait_seconds", labels, ms as f64 / 1000.0);
            out.put("quorumlog_replica_bytes_per_second", labels, bytes as f64);
        }
        if let Some(bytes) = replica.lag_bytes {
            out.put("quorumlog_replica_lag_bytes", labels, bytes as f64);
        }
        if let Some(bytes) = replica.shortfall_bytes() {
            out.put("quorumlog_witness_shortfall_bytes", labels, bytes as f64);
        }
        if let Some(seconds) = replica.lag_seconds {
            out.put("quorumlog_replica_lag_seconds", labels, seconds);
        }
    }
}

fn protection(out: &mut Series, report: &NodeReport) {
    let found = &report.deletion.protection;
    let works = found.broadcasting.is_empty();
    out.put("quorumlog_protection_incomplete", &[], (!works).into());
    if !report.leads() {
        return;
    }
    for holder in &found.holders {
        let labels = &[("consumer_group", &*holder.group)];
        out.put("quorumlog_log_held", labels, 1.0);
        out.put("quorumlog_log_held_bytes", labels, holder.bytes as f64);
    }
    if found.unknown_readers.is_some() {
        out.put(
            "quorumlog_log_held",
            &[("consumer_group", UNKNOWN_READERS)],
            1.0,
        );
    }
    if let Some(hours) = found.fitting_hours {
        out.put("quorumlog_fitting_retention_hours", &[], hours.into());
    }
}

/// Exports the number of groups that keep each of the first `named_max` kept topics, and the rest as
/// one sum. That sum is also exported if it is 0.
fn kept_topics(out: &mut Series, node: &Node, named_max: usize) {
    let mut counts = BTreeMap::<String, u64>::new();
    let protected = node.store.protected_groups().into_iter();
    for group in protected.filter_map(|name| node.store.group(&name)) {
        for topic in group.kept_topics() {
            *counts.entry(topic.to_string()).or_default() += 1;
        }
    }
    let rest = counts.values().skip(named_max).sum();
    let named = counts.iter().take(named_max);
    let named = named.map(|(topic, count)| (topic.as_str(), *count));
    for (topic, count) in named.chain([(OTHER, rest)]) {
        out.put(
            "quorumlog_protected_groups",
            &[("topic", topic)],
            count as f64,
        );
    }
}

fn consumers(out: &mut Series, node: &Node, named_max: usize) {
    let forced = node.pull.forced_rebalances();
    out.put("quorumlog_forced_rebalances_total", &[], forced as f64);
    for (group, topic) in node.clients.filter_conflicts(None).iter().take(named_max) {
        let labels = [("consumer_group", &**group), ("topic", &**topic)];
        out.put("quorumlog_filter_conflict", &labels, 1.0);
    }
}

fn storage(out: &mut Series, node: &Node, report: &NodeReport) {
    let (topics, groups) = node.store.topic_and_group_count();
    let frees_nothing = report.deletion.deletion_effect == DeletionEffect::FreesNothing;
    for (name, value) in [
        ("rocketmq_broker_permission", node.live().permission.into()),
        ("rocketmq_topic_number", topics as u64),
        ("rocketmq_consumer_group_number", groups as u64),
        (
            "quorumlog_forced_deletion",
            report.deletion.deletes_forcibly.into(),
        ),
        ("quorumlog_deletion_frees_nothing", frees_nothing.into()),
        (
            "quorumlog_key_index_backlog_segments",
            node.store.segments_without_run() as u64,
        ),
        (
            "quorumlog_log_repairs_total",
            node.routing.group.reader().repairs(),
        ),
    ] {
        out.put(name, &[], value as f64);
    }
    if let Some(size) = report.disk.disk_bytes {
        let used = size.saturating_sub(report.disk.disk_free);
        out.put("rocketmq_storage_size_bytes", STORAGE, used as f64);
    }
    let mut put = out.with(STORAGE);
    let behind = |position| report.log.end_position.saturating_sub(position) as i64;
    let [unflushed, unapplied] =
        [report.log.durable_position, report.log.applied_position].map(behind);
    put("rocketmq_storage_flush_behind_bytes", unflushed);
    put("rocketmq_storage_dispatch_behind_bytes", unapplied);
    if let Ok(oldest) = node.store.earliest_store_time() {
        let age_ms = tables::age_ms(node, oldest).unwrap_or(0);
        put("rocketmq_storage_message_reserve_time_milliseconds", age_ms);
    }
}

/// Exports the `named_max` largest consumer lags as separate series, and the rest as one sum.
fn lags(out: &mut Series, node: &Node, named_max: usize, hints: &mut LagHints) {
    let previous = std::mem::take(hints);
    let limited = node.store.groups_at_in_flight_limit().len();
    out.put("quorumlog_pop_limited_groups", &[], limited as f64);
    for (rank, lag) in tables::lags(node).iter().enumerate() {
        let (messages, in_flight) = (lag.messages, lag.in_flight);
        let labels = &if rank < named_max {
            consumed(&lag.group, &lag.topic)
        } else {
            consumed(OTHER, OTHER)
        };
        let mut put = out.with(labels);
        put("rocketmq_consumer_lag_messages", messages);
        put("rocketmq_consumer_inflight_messages", in_flight);
        put("rocketmq_consumer_ready_messages", messages - in_flight);
        if rank >= named_max {
            continue;
        }
        let key = (lag.group.clone(), lag.topic.clone());
        let mut near = previous.get(&key).copied().unwrap_or_default();
        if let Some([unconsumed, unread]) = ages_ms(node, lag, &mut near) {
            put("rocketmq_consumer_lag_latency_milliseconds", unconsumed);
            put("rocketmq_consumer_queueing_latency_milliseconds", unread);
        }
        hints.insert(key, near);
    }
}

/// Returns the ages of the oldest unconsumed and the oldest unread message, if both are known.
fn ages_ms(node: &Node, lag: &Lag, hints: &mut [SearchHint; 2]) -> Option<[i64; 2]> {
    let unconsumed = lag.age_ms(node, |queue| queue.next, &mut hints[0])?;
    let unread = match lag.in_flight {
        0 => unconsumed,
        _ => lag.age_ms(node, |queue| queue.pulled, &mut hints[1])?,
    };
    Some([unconsumed, unread])
}

/// Exports the `named_max` largest numbers of waiting dead letters by group, and the rest as one
/// sum. That sum is also exported if it is 0.
fn dead_letters(out: &mut Series, node: &Node, named_max: usize) {
    let mut counts = node.store.dead_letter_counts();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let rest = counts.split_off(named_max.min(counts.len()));
    counts.push((OTHER.into(), rest.iter().map(|(_, count)| count).sum()));
    for (group, count) in &counts {
        let labels = [("consumer_group", group.as_str())];
        out.put("quorumlog_dead_letters", &labels, *count as f64);
    }
}

/// Exports the `named_max` latest losses of unread messages, and the rest as one sum.
fn deleted_unread(out: &mut Series, node: &Node, named_max: usize) {
    let losses = node.store.deleted_unread(None, node.log_time_ms());
    for (rank, loss) in losses.iter().enumerate() {
        let labels = &if rank < named_max {
            [("consumer_group", &*loss.group), ("topic", &*loss.topic)]
        } else {
            [("consumer_group", OTHER), ("topic", OTHER)]
        };
        let messages = if loss.is_incomplete {
            f64::NAN
        } else {
            loss.messages as f64
        };
        out.put("quorumlog_deleted_unread_messages", labels, messages);
        // The age of the rest is that of its latest loss.
        if let Some(age_ms) = loss.age_ms.filter(|_| rank <= named_max) {
            let seconds = age_ms as f64 / 1000.0;
            out.put("quorumlog_deleted_unread_age_seconds", labels, seconds);
        }
    }
}

/// Exports the counts of open transactions and pending timer messages. They are not labelled by
/// topic, because the state does not record their destination topics.
fn waiting(out: &mut Series, node: &Node) {
    let (store, now_ms) = (&node.store, node.wall_time_ms());
    out.put(
        "rocketmq_half_messages",
        &[("topic", OTHER)],
        store.open_transactions(TransactionScope::All) as f64,
    );
    let unanswered = transaction_checks::unanswered(store);
    out.put("quorumlog_unanswered_transactions", &[], unanswered as f64);
    out.put(
        "rocketmq_timing_messages",
        &in_storage(OTHER),
        store.pending_timers() as f64,
    );
    if let Ok((due, late_ms)) = store.overdue_timers(now_ms) {
        out.put("rocketmq_timer_dequeue_lag", STORAGE, due as f64);
        out.put(
            "rocketmq_timer_dequeue_latency_milliseconds",
            STORAGE,
            late_ms as f64,
        );
    }
}

fn events(out: &mut Series, metrics: &Metrics) {
    for ((event, topic, group), times) in metrics.events() {
        let (count, of_topic) = (times.get_sample_count() as f64, ("topic", topic.as_str()));
        match event {
            Event::TimerSet => {
                let labels = &in_storage(topic);
                out.put("rocketmq_timer_enqueue_total", labels, count);
                out.put_histogram("rocketmq_delay_message_latency_seconds", labels, times);
            }
            Event::Commit => {
                out.put("rocketmq_commit_messages_total", &[of_topic], count);
                out.put_histogram(
                    "rocketmq_finish_message_latency_milliseconds",
                    &[of_topic],
                    times,
                );
            }
            Event::Rollback => out.put("rocketmq_rollback_messages_total", &[of_topic], count),
            Event::DeadLetter => {
                let labels = [of_topic, ("consumer_group", group), is_system(group, topic)];
                out.put("rocketmq_send_to_dlq_messages_total", &labels, count);
            }
        }
    }
}
