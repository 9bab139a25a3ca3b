//! RocketMQ's keys of the runtime info.
//!
//! `mqadmin`, the RocketMQ exporter and the dashboard read these keys without checking that they
//! exist, so keys without an equivalent here are reported as 0.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_config::live::{Values, values};
use quorumlog_protocol::frame::VERSION;
use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_raft::Status;
use quorumlog_runtime::env::Space;
use quorumlog_store::state::counts::Count;
use tokio::time::{sleep, timeout};

use super::Reporting;
use crate::handlers::admin::rates::{own_rate, per_second};
use crate::handlers::context::traffic::{RateKey, SAMPLE_EVERY};

/// Timeout for disk reads, so that a slow disk does not block the status reply.
const DISK_TIMEOUT: Duration = Duration::from_millis(100);
/// Keys for RocketMQ's internal queues and locks, which have no equivalent here.
const ZERO_KEYS: [&str; 6] = [
    "dispatchMaxBuffer",
    "pageCacheLockTimeMills",
    "remainTransientStoreBufferNumbs",
    "startAcceptSendRequestTimeStamp",
    "EndTransactionQueueSize",
    "EndTransactionThreadPoolQueueCapacity",
];
/// The buckets of `putMessageDistributeTime`, each with its lower bound in ms.
const LATENCY_BUCKETS: [(&str, u64); 13] = [
    ("<=0ms", 0),
    ("0~10ms", 1),
    ("10~50ms", 10),
    ("50~100ms", 50),
    ("100~200ms", 100),
    ("200~500ms", 200),
    ("500ms~1s", 500),
    ("1~2s", 1000),
    ("2~3s", 2000),
    ("3~4s", 3000),
    ("4~5s", 4000),
    ("5~10s", 5000),
    ("10s~", 10_000),
];

/// Samples the traffic counters periodically, for computing rates. Never returns.
pub(crate) async fn run(node: Arc<Reporting>) {
    for number in 1..u64::MAX {
        sleep(SAMPLE_EVERY).await;
        node.traffic
            .sample(&node.store, number, node.local_time().date());
        if (number * SAMPLE_EVERY.as_secs()).is_multiple_of(60) {
            node.routing.stats.send_times.end_minute();
        }
    }
}

/// Returns the keys of RocketMQ's runtime info with this node's values.
pub(crate) async fn of(node: &Reporting, status: &Status) -> Values {
    let mut all = values(&[
        ("brokerVersion", &VERSION),
        (
            "dispatchBehindBytes",
            &status.end_position.saturating_sub(status.applied_position),
        ),
        (
            "remainHowManyDataToFlush",
            &size(node.routing.group.reader().unsynced_bytes()),
        ),
        ("remainHowManyDataToCommit", &size(0)),
    ]);
    let pools = ["send", "pull", "litePull", "query", "ack"].into_iter();
    let pools = pools.flat_map(|pool| {
        ["Size", "Capacity", "HeadWaitTimeMills"].map(|what| format!("{pool}ThreadPoolQueue{what}"))
    });
    all.extend(
        pools
            .chain(ZERO_KEYS.map(String::from))
            .map(|key| (key, "0".to_string())),
    );
    all.extend(
        [
            totals(node),
            rates(node),
            times(node),
            disk(node),
            ages(node).await,
        ]
        .into_iter()
        .flatten(),
    );
    all
}

fn totals(node: &Reporting) -> Values {
    let (stored, served) = (node.store.stored_total().count, node.traffic.served_total());
    let [yesterday, today] = node.traffic.day_starts();
    let results = node.routing.stats.send_results.by_status();
    values(&[
        ("msgPutTotalYesterdayMorning", &yesterday.stored),
        ("msgPutTotalTodayMorning", &today.stored),
        ("msgPutTotalTodayNow", &stored.messages),
        ("msgGetTotalYesterdayMorning", &yesterday.served),
        ("msgGetTotalTodayMorning", &today.served),
        ("msgGetTotalTodayNow", &served.messages),
        ("putMessageTimesTotal", &stored.messages),
        ("putMessageSizeTotal", &stored.bytes),
        (
            "putMessageAverageSize",
            &(stored.bytes as f64 / stored.messages.max(1) as f64),
        ),
        (
            "putMessageFailedTimes",
            &(results["REFUSED"] + results["UNKNOWN"] + results["OTHER"]),
        ),
    ])
}

fn rates(node: &Reporting) -> Values {
    let rates = |of: &[RateKey<'_>], part: fn(Count) -> u64| {
        let over = |seconds| {
            let counts = of.iter().map(|of| {
                node.traffic
                    .during(&node.store, Duration::from_secs(seconds), *of)
            });
            format!(
                "{:.2}",
                counts
                    .map(|(count, time)| per_second(part(count), time))
                    .sum::<f64>()
            )
        };
        [10, 60, 600].map(over).join(" ")
    };
    let served = rates(&[RateKey::Served], |count| count.messages);
    values(&[
        ("putTps", &rates(&[RateKey::Stored], |count| count.messages)),
        ("getTransferredTps", &served),
        // RocketMQ 4 uses this spelling.
        ("getTransferedTps", &served),
        (
            "getFoundTps",
            &rates(&[RateKey::Served], |count| count.times),
        ),
        (
            "getMissTps",
            &rates(&[RateKey::Missed], |count| count.times),
        ),
        (
            "getTotalTps",
            &rates(&[RateKey::Served, RateKey::Missed], |count| count.times),
        ),
        (
            "timerEnqueueTps",
            &own_rate(node, RateKey::Topic(TIMER_TOPIC)),
        ),
        ("timerDequeueTps", &own_rate(node, RateKey::TimersEnded)),
    ])
}

fn times(node: &Reporting) -> Values {
    let sends = &node.routing.stats.send_times;
    let counted = sends.last_minute();
    values(&[
        ("putMessageDistributeTime", &distribution(&counted)),
        ("putLatency99", &format!("{}.00", quantile(&counted, 0.99))),
        (
            "putLatency999",
            &format!("{}.00", quantile(&counted, 0.999)),
        ),
        ("putMessageEntireTimeMax", &sends.longest_ms()),
        ("getMessageEntireTimeMax", &node.traffic.longest_read_ms()),
    ])
}

fn distribution(counted: &[(u64, u32)]) -> String {
    let mut classes = [0; LATENCY_BUCKETS.len()];
    for (ms, count) in counted {
        classes[LATENCY_BUCKETS.partition_point(|(_, from)| from <= ms) - 1] += count;
    }
    LATENCY_BUCKETS
        .iter()
        .zip(classes)
        .map(|((name, _), count)| format!("[{name}]:{count} "))
        .collect()
}

fn quantile(counted: &[(u64, u32)], part: f64) -> u64 {
    let mut left = part
        * counted
            .iter()
            .map(|(_, count)| f64::from(*count))
            .sum::<f64>();
    let reached = counted.iter().find(|(_, count)| {
        left -= f64::from(*count);
        left <= 0.0
    });
    reached.map_or(0, |(ms, _)| *ms)
}

fn disk(node: &Reporting) -> Values {
    let Ok(disk) = Space::of(&*node.routing.group.env().files, &node.config.dir) else {
        return Values::new();
    };
    let ratio = format!("{:.4}", disk.used as f64 / disk.size().max(1) as f64);
    let [total, free] = [disk.size(), disk.free].map(size);
    values(&[
        ("commitLogDiskRatio", &ratio),
        (
            &format!("commitLogDiskRatio_{}", node.config.dir.display()),
            &ratio,
        ),
        ("consumeQueueDiskRatio", &ratio),
        (
            "commitLogDirCapacity",
            &format!("Total : {total}, Free : {free}."),
        ),
    ])
}

fn size(bytes: u64) -> String {
    match bytes.max(1).ilog(1024) {
        0 => format!("{bytes} B"),
        unit => format!(
            "{:.1} {}iB",
            bytes as f64 / 1024_u64.pow(unit) as f64,
            b" KMGTPE"[unit as usize] as char
        ),
    }
}

/// Returns the keys that require reading messages from disk. A value is -1 if the read fails or
/// takes longer than [`DISK_TIMEOUT`].
async fn ages(node: &Reporting) -> Values {
    let now_ms = node.wall_time_ms();
    let read = async {
        let turn = node.age_read_lock.clone().lock_owned().await;
        let read = node.blocking(move |store| {
            let _turn = turn;
            (
                store.earliest_store_time().ok().flatten(),
                store.overdue_timers(now_ms).ok(),
            )
        });
        read.await.ok()
    };
    let (earliest, overdue) = timeout(DISK_TIMEOUT, read)
        .await
        .ok()
        .flatten()
        .unwrap_or_default();
    let (count, seconds) = overdue.map_or((-1, -1), |(count, ms)| (count as i64, ms / 1000));
    values(&[
        ("earliestMessageTimeStamp", &earliest.unwrap_or(-1)),
        ("timerOffsetBehind", &count),
        ("timerReadBehind", &seconds),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_and_sizes_are_formatted_as_in_rocketmq() {
        let counted = [(0, 900), (9, 95), (10, 4), (10_000, 1)];
        let text = distribution(&counted);
        assert!(
            text.starts_with("[<=0ms]:900 [0~10ms]:95 [10~50ms]:4 [50~100ms]:0 "),
            "{text}"
        );
        assert!(text.ends_with(" [5~10s]:0 [10s~]:1 "), "{text}");
        assert_eq!([0.99, 0.999].map(|part| quantile(&counted, part)), [9, 10]);
        assert_eq!(
            [0, 1023, 1536, 5 << 30].map(size),
            ["0 B", "1023 B", "1.5 KiB", "5.0 GiB"]
        );
    }
}
