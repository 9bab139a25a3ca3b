//! The settings of a new topic, and `quorumlog topic update`.
//!
//! RocketMQ's request replaces all settings, so an update reads them from each broker group first.

use quorumlog_client::{Call, admin};
use quorumlog_protocol::attributes::{MESSAGE_TYPE, PRIORITY};
use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::names::QUEUES_MAX;
use quorumlog_protocol::permission::PERM_READ_WRITE;
use serde::Serialize;
use serde_json::json;

use crate::CliError;
use crate::admin::broker::{Broker, no_such_topic};
use crate::admin::cluster::{Cluster, Common};
use crate::args::Confirm;

#[derive(clap::Args, Debug)]
pub(crate) struct MessageType {
    /// The type of the messages that gRPC clients may send. MIXED allows all types but PRIORITY,
    /// with which each queue is a level of priority
    #[arg(long, value_name = "TYPE", ignore_case = true)]
    #[arg(value_parser = ["NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "MIXED"])]
    message_type: Option<String>,
}

impl MessageType {
    fn name(&self) -> Option<String> {
        self.message_type.as_deref().map(str::to_uppercase)
    }
}

/// The values are RocketMQ's permission bits.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Permission {
    ReadWrite = 6,
    ReadOnly = 4,
    WriteOnly = 2,
    Closed = 0,
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true)
    .args(["queues", "read_queues", "permission", "message_type"]))]
pub(crate) struct UpdateArgs {
    /// The topic name
    topic: String,
    /// The number of queues in each broker group. Removed queues stay readable
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=QUEUES_MAX as i64))]
    queues: Option<u32>,
    /// The number of queues that consumers read. Lower it after they have drained removed queues
    #[arg(long, value_name = "QUEUES")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=QUEUES_MAX as i64))]
    read_queues: Option<u32>,
    /// The operations that the topic allows
    #[arg(long)]
    permission: Option<Permission>,
    #[command(flatten)]
    kind: MessageType,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    common: Common,
}

impl UpdateArgs {
    pub(super) fn run(&self) -> Result<(), CliError> {
        self.common.change(|cluster| self.update(cluster))
    }

    fn update(&self, cluster: &Cluster) -> Result<(), CliError> {
        let name = &self.topic;
        let mut found = cluster.find(|broker| broker.find_topic(name), no_such_topic(name))?;
        let (mut changes, mut rows) = (Vec::new(), Vec::new());
        for (broker, before) in &found {
            let after = self.applied_to(before)?;
            let row = json!({"before": summary(before), "after": summary(&after)});
            rows.push(cluster.row(broker, row));
            changes.push(describe(before, &after));
        }
        changes.dedup();
        let what = format!("topic {name} ({})", changes.join(" | "));
        let json = json!({"topic": name, "changes": rows});
        if !cluster.confirm(self.confirm, &found, &json, &format!("update {what}"))? {
            return Ok(());
        }
        cluster.apply_to(&mut found, |broker, _| self.write(broker))?;
        cluster.print_change(&found, &json, &format!("updated {what}"))
    }

    /// Reads the settings again, because they may have changed during the prompt, and writes them.
    fn write(&self, broker: &Broker) -> Result<(), CliError> {
        let current = broker.find_topic(&self.topic)?;
        let current = current.ok_or_else(|| CliError::new(no_such_topic(&self.topic)))?;
        broker.submit(&request(&self.applied_to(&current)?, &self.kind))
    }

    fn applied_to(&self, before: &TopicSettings) -> Result<TopicSettings, CliError> {
        let mut topic = before.clone();
        if let Some(queues) = self.queues {
            topic.write_queue_nums = queues;
            topic.read_queue_nums = queues.max(before.read_queue_nums);
        }
        if let Some(queues) = self.read_queues {
            if queues < topic.write_queue_nums {
                return Err(CliError::new(format!(
                    "producers would send to queues that no consumer reads. Pass --queues \
                     {queues} first, and lower --read-queues when the other queues have no lag"
                )));
            }
            topic.read_queue_nums = queues;
        }
        if let Some(permission) = self.permission {
            topic.perm = (topic.perm & !PERM_READ_WRITE) | permission as u32;
        }
        if let Some(name) = self.kind.name() {
            topic.attributes.insert(MESSAGE_TYPE.into(), name);
        }
        Ok(topic)
    }
}

pub(super) fn permission(topic: &TopicSettings) -> &'static str {
    ["closed", "write only", "read only", "read and write"][(topic.perm as usize >> 1) & 3]
}

fn message_type(topic: &TopicSettings) -> &str {
    topic
        .attributes
        .get(MESSAGE_TYPE)
        .map_or("MIXED", String::as_str)
}

/// The settings that an update can change.
#[derive(Serialize)]
struct TopicSummary<'a> {
    queues: u32,
    read_queues: u32,
    permission: &'static str,
    message_type: &'a str,
}

fn summary(topic: &TopicSettings) -> TopicSummary<'_> {
    TopicSummary {
        queues: topic.write_queue_nums,
        read_queues: topic.read_queue_nums,
        permission: permission(topic),
        message_type: message_type(topic),
    }
}

/// Describes each difference with its consequence.
fn describe(before: &TopicSettings, after: &TopicSettings) -> String {
    let (mut parts, both) = (Vec::new(), [before, after]);
    let [old, new] = both.map(|topic| topic.write_queue_nums);
    let was_ranked = message_type(before) == PRIORITY;
    if old != new {
        let effect = match was_ranked {
            true => "stored messages keep their old levels",
            false => "keys move to other queues",
        };
        parts.push(format!("queues {old} -> {new}, so {effect}"));
    }
    let [old, new] = both.map(|topic| topic.read_queue_nums);
    if new < old {
        parts.push(format!(
            "read queues {old} -> {new}, so the others are no longer consumed"
        ));
    } else if new > old {
        parts.push(format!("read queues {old} -> {new}"));
    }
    for [old, new] in [both.map(permission), both.map(message_type)] {
        parts.extend((old != new).then(|| format!("{old} -> {new}")));
    }
    if was_ranked && message_type(after) != PRIORITY {
        parts.push("messages with a priority are refused".to_string());
    }
    if parts.is_empty() {
        return "no change".to_string();
    }
    parts.join("; ")
}

/// Returns the request that creates a topic.
pub(super) fn creation(name: &str, queues: u32, kind: &MessageType) -> Call<()> {
    let topic = TopicSettings {
        topic_name: name.to_string(),
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm: PERM_READ_WRITE,
        topic_filter_type: "SINGLE_TAG".to_string(),
        topic_sys_flag: 0,
        order: false,
        attributes: Default::default(),
    };
    request(&topic, kind)
}

fn request(topic: &TopicSettings, kind: &MessageType) -> Call<()> {
    // The broker keeps the attributes that the request does not name.
    let attribute = kind.name().map(|name| format!("+{MESSAGE_TYPE}={name}"));
    admin::put_topic(topic, &attribute.unwrap_or_default())
}
