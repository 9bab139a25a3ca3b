//! Detection of the storage features of RocketMQ that an import cannot read.

use std::path::Path;

use quorumlog_client::decode_json;
use quorumlog_client::rocketmq::{BY_KEY, BrokerConf, LMQ};
use serde_json::Value;

use super::files::{list, read_small};
use crate::import::error::{Findings, ImportError};

const METADATA: &str = "metadata in RocksDB";
const QUEUES: &str = "consume queues in RocksDB";

/// The features that a file or directory shows by its existence.
const BY_PATH: [(&str, &str); 8] = [
    ("config/topics/CURRENT", METADATA),
    ("config/subscriptionGroups/CURRENT", METADATA),
    ("config/consumerOffsets/CURRENT", METADATA),
    ("config/metadata/CURRENT", METADATA),
    ("config/rdb/CURRENT", METADATA),
    ("consumequeue/CURRENT", QUEUES),
    ("consumequeue_rocksdb/CURRENT", QUEUES),
    ("config/tieredStoreMetadata.json", "tiered storage"),
];

/// Adds an obstacle for each unsupported feature of the store in `root`, and a warning for each
/// part of the store that is not imported.
pub(super) fn check(
    root: &Path,
    conf: &BrokerConf,
    findings: &mut Findings,
) -> Result<(), ImportError> {
    let shown = |name: &str| root.join(name).display().to_string();
    let by_path = BY_PATH.iter().filter(|(name, _)| root.join(name).exists());
    let mut found = Vec::from_iter(by_path.map(|(name, feature)| (*feature, shown(name))));
    let by_key = BY_KEY.iter().filter(|(key, _)| conf.is_on(key));
    found.extend(by_key.map(|(key, feature)| (*feature, format!("{key}=true"))));
    // RocketMQ 5.5 always creates these databases, and may keep its key index in the first.
    if has_rows(&root.join("rocksdbstore"))? && !conf.is_on("indexRocksDBEnable") {
        found.push(("timers or transactions in RocksDB", shown("rocksdbstore")));
    }
    if has_rows(&root.join("kvStore"))? {
        found.push(("POP state in RocksDB", shown("kvStore")));
    }
    let queues = list(&root.join("consumequeue"))?;
    if let Some(name) = queues.iter().find(|name| name.starts_with("%LMQ%")) {
        found.push((LMQ, shown(&format!("consumequeue/{name}"))));
    }
    let unsupported = |(feature, sign)| ImportError::Unsupported { feature, sign };
    findings
        .obstacles
        .extend(found.into_iter().map(unsupported));
    if conf.is_on("enablePopBufferMerge") {
        findings.warn(
            "with enablePopBufferMerge=true, RocketMQ keeps recent POP state only in memory, so \
             acknowledged messages may be delivered again"
                .to_string(),
        );
    }
    if root.join("config/users").exists() || root.join("config/acls").exists() {
        findings.warn(
            "ACL 2.0 users and policies are not imported. Create them again \
             (docs/guides/migration.md#access-control)"
                .to_string(),
        );
    }
    Ok(())
}

/// Returns whether the RocksDB database in `dir` has a table file or a non-empty write-ahead log.
fn has_rows(dir: &Path) -> Result<bool, ImportError> {
    let is_used = |name: &String| dir.join(name).metadata().is_ok_and(|file| file.len() > 0);
    let is_data = |name: &&String| name.ends_with(".sst") || name.ends_with(".log");
    Ok(list(dir)?.iter().filter(is_data).any(is_used))
}

/// Returns the names of the static topics of the store in `root`.
pub(super) fn static_topics(root: &Path) -> Result<Vec<String>, ImportError> {
    let bytes = read_small(&root.join("config/topicQueueMapping.json"))?;
    // RocketMQ also treats a file that it cannot parse as empty.
    let file: Value = decode_json(&bytes.unwrap_or_default()).unwrap_or_default();
    let topics = file["topicQueueMappingInfoMap"].as_object();
    Ok(topics
        .into_iter()
        .flat_map(|table| table.keys().cloned())
        .collect())
}
