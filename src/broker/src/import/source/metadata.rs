//! Reader of the files in the `config` directory of a store.

use std::path::Path;

use bytes::Buf;
use quorumlog_client::decode_json;
use quorumlog_client::rocketmq::BrokerConf;
use quorumlog_client::rocketmq::tables::{OffsetTable, Tables, TopicTable};
use quorumlog_protocol::names::SELF_TEST_TOPIC;
use serde::de::DeserializeOwned;

use super::files::read_small;
use crate::import::error::{Findings, ImportError};

/// The progress of RocketMQ's timer wheel (`TimerCheckpoint`).
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::import) struct TimerCheckpoint {
    /// The time before which the wheel has delivered its timers, in Unix milliseconds.
    pub delivered_ms: i64,
    /// The offset in the timer queue before which the timers have entered the wheel.
    pub enqueued: i64,
}

pub(super) fn timer_checkpoint(root: &Path) -> Result<TimerCheckpoint, ImportError> {
    let bytes = read_small(&root.join("config/timercheck"))?.unwrap_or_default();
    let read = |mut fields: &[u8]| {
        let (delivered_ms, _timer_log) = (fields.get_i64(), fields.get_i64());
        TimerCheckpoint {
            delivered_ms,
            enqueued: fields.get_i64(),
        }
    };
    Ok(bytes.get(..24).map(read).unwrap_or_default())
}

/// Reads the JSON tables of the store in `root`. A damaged table is an obstacle, and is then empty.
pub(super) fn tables(root: &Path, findings: &mut Findings) -> Result<Tables, ImportError> {
    // Without this table, every record would count as part of a deleted topic.
    let topics = table(root, "topics", findings)?;
    let offsets = root.join("config/consumerOffset.json");
    if !offsets.exists() && !offsets.with_extension("json.bak").exists() {
        let path = offsets.display();
        findings.warn(format!(
            "{path} is missing, so no consumer group has an offset"
        ));
    }
    Ok(Tables {
        topics: topics.ok_or_else(|| ImportError::Missing(root.join("config/topics.json")))?,
        groups: optional_table(root, "subscriptionGroup", findings),
        offsets: optional_table(root, "consumerOffset", findings),
        delay_offsets: optional_table(root, "delayOffset", findings),
        request_modes: optional_table(root, "messageRequestMode", findings),
    })
}

/// Checks that the store in `root` belongs to the group of `conf`. A broker creates one topic with
/// its own name and one with the name of its cluster (`TopicConfigManager`).
pub(super) fn check_group(root: &Path, conf: &BrokerConf) -> Result<(), ImportError> {
    let table: TopicTable = optional_table(root, "topics", &mut Findings::default());
    let has = |topic: &str| table.topic_config_table.contains_key(topic);
    for (key, switch) in [
        ("brokerName", "brokerTopicEnable"),
        ("brokerClusterName", "clusterTopicEnable"),
    ] {
        // A table without the built-in topics proves nothing.
        let is_created =
            has(SELF_TEST_TOPIC) && (conf.value(switch).is_none() || conf.is_on(switch));
        if let Some(name) = conf.value(key).filter(|name| is_created && !has(name)) {
            let (root, name) = (root.to_path_buf(), name.to_string());
            return Err(ImportError::OtherGroup { root, key, name });
        }
    }
    Ok(())
}

/// Returns the sum of all consumer offsets of the store in `root`, or 0 if they are unreadable.
pub(super) fn consumed(root: &Path) -> i128 {
    let table: OffsetTable = optional_table(root, "consumerOffset", &mut Findings::default());
    let rows = table.offset_table.values();
    let offsets = rows.flat_map(|queues| queues.values());
    offsets.map(|offset| i128::from(*offset)).sum()
}

fn optional_table<T: DeserializeOwned + Default>(
    root: &Path,
    name: &str,
    findings: &mut Findings,
) -> T {
    let read = table(root, name, findings);
    findings.keep(read).flatten().unwrap_or_default()
}

/// Reads `<name>.json`, or its previous version if it is missing or is not valid JSON.
/// Returns `None` if neither file exists.
fn table<T: DeserializeOwned>(
    root: &Path,
    name: &str,
    findings: &mut Findings,
) -> Result<Option<T>, ImportError> {
    let path = root.join(format!("config/{name}.json"));
    let damaged = |error: serde_json::Error| ImportError::Damaged {
        path: path.clone(),
        place: format!("line {}", error.line()),
        what: error.to_string(),
    };
    let invalid = match decode_file(&path)? {
        Some(Err(error)) if !error.is_data() => Some(error),
        Some(decoded) => return decoded.map(Some).map_err(damaged),
        None => None,
    };
    match (decode_file(&path.with_extension("json.bak"))?, invalid) {
        (Some(Ok(previous)), _) => {
            findings.warn(format!(
                "{} is missing or damaged, so its previous version (.bak) is used",
                path.display()
            ));
            Ok(Some(previous))
        }
        (_, Some(error)) | (Some(Err(error)), None) => Err(damaged(error)),
        (None, None) => Ok(None),
    }
}

fn decode_file<T: DeserializeOwned>(
    path: &Path,
) -> Result<Option<serde_json::Result<T>>, ImportError> {
    Ok(read_small(path)?.map(|bytes| {
        // A power loss can leave zeros in place of the end of the file.
        let end = bytes.iter().rposition(|byte| *byte != 0);
        decode_json(&bytes[..end.map_or(0, |last| last + 1)])
    }))
}
