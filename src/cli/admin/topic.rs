//! `quorumlog topic`: lists, creates, shows and deletes topics.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::broker::{Broker, Common, lag};
use super::output::{counted, table, time};
use crate::cli::CliError;
use quorumlog::client::Request;
use quorumlog::protocol::body::stats::QueueEnds;
use quorumlog::protocol::body::{MessageQueue, TopicSettings};
use quorumlog::protocol::codes::request as code;
use quorumlog::protocol::names;

#[derive(clap::Subcommand, Debug)]
pub(in crate::cli) enum TopicCommand {
    /// List the topics and their message counts
    List {
        /// Include system topics and retry topics
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Create a topic
    Create {
        /// The topic name: letters, digits, - and _
        topic: String,
        /// The number of queues. It limits the parallel consumers of a group; messages are ordered
        /// within a queue
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(i32).range(1..))]
        queues: i32,
        #[command(flatten)]
        common: Common,
    },
    /// Show the queues of a topic, and the groups that consume it
    Show {
        /// The topic name
        topic: String,
        #[command(flatten)]
        common: Common,
    },
    /// Delete a topic and its messages
    Delete {
        /// The topic name
        topic: String,
        /// Delete the topic even if it contains messages
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        common: Common,
    },
}

pub(in crate::cli) fn run(command: TopicCommand) -> Result<(), CliError> {
    match command {
        TopicCommand::List { all, common } => list(&common.connect()?, all),
        TopicCommand::Create {
            topic,
            queues,
            common,
        } => create(&common.connect()?, &topic, queues),
        TopicCommand::Show { topic, common } => show(&common.connect()?, &topic),
        TopicCommand::Delete { topic, yes, common } => delete(&common.connect()?, &topic, yes),
    }
}

fn messages((_, ends): &(MessageQueue, QueueEnds)) -> i64 {
    ends.messages.unwrap_or(ends.max_offset - ends.min_offset)
}

fn list(broker: &Broker, all: bool) -> Result<(), CliError> {
    let topics: BTreeMap<String, TopicSettings> =
        broker.member(Request::new(code::GET_ALL_TOPIC_CONFIG), "topicConfigTable")?;
    let own: BTreeSet<String> = broker.member(
        Request::new(code::GET_SYSTEM_TOPIC_LIST_FROM_BROKER),
        "topicList",
    )?;
    let mut rows = Vec::new();
    for name in topics
        .keys()
        .filter(|name| all || !(own.contains(*name) || names::is_retry_topic(name)))
    {
        let queues = broker.queues(name)?;
        let last = queues
            .iter()
            .map(|(_, ends)| ends.last_update_timestamp)
            .max();
        let count: i64 = queues.iter().map(messages).sum();
        rows.push(json!({"topic": name, "queues": queues.len(), "messages": count, "last_message": last.and_then(time)}));
    }
    let empty = "no topics yet. Create one with `quorumlog topic create NAME`";
    broker.print(
        &json!(rows),
        &table(
            &["topic", "queues", "messages", "last_message"],
            &rows,
            empty,
        ),
    )
}

fn create(broker: &Broker, name: &str, queues: i32) -> Result<(), CliError> {
    if let Some(existing) = broker.find_topic(name)? {
        let queues = counted(existing.write_queue_nums.into(), "queue");
        return Err(CliError::new(format!(
            "topic {name} already exists with {queues}. Use `mqadmin updateTopic` to change it"
        )));
    }
    broker.change(async |node| node.create_topic(name, queues).await)?;
    let text = format!(
        "created topic {name} with {}",
        counted(queues.into(), "queue")
    );
    broker.print(&json!({"topic": name, "queues": queues}), &text)
}

fn show(broker: &Broker, name: &str) -> Result<(), CliError> {
    let (topic, queues) = (broker.topic(name)?, broker.queues(name)?);
    let count = queues.iter().map(messages).sum();
    let queues = Vec::from_iter(queues.iter().map(|row @ (queue, ends)| {
        json!({
            "queue": queue.queue_id,
            "first_offset": ends.min_offset,
            "end_offset": ends.max_offset,
            "messages": messages(row),
            "last_message": time(ends.last_update_timestamp),
        })
    }));
    let request = Request::new(code::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", name);
    let mut groups = Vec::new();
    for group in broker.member::<Vec<String>>(request, "groupList")? {
        let (consumers, broadcast) = broker.consumers(&group)?;
        let lag = (!broadcast).then_some(lag(&broker.progress(&group, Some(name))?));
        groups.push(json!({"group": group, "consumers": consumers, "lag": lag}));
    }
    let permission =
        ["closed", "write only", "read only", "read and write"][(topic.perm as usize >> 1) & 3];
    let attributes = String::from_iter(
        topic
            .attributes
            .iter()
            .map(|(key, value)| format!(", {key}={value}")),
    );
    let text = format!(
        "topic {name}: {}, {permission}{attributes}\n\n{}\n{}",
        counted(count, "message"),
        table(
            &[
                "queue",
                "first_offset",
                "end_offset",
                "messages",
                "last_message"
            ],
            &queues,
            "no queues"
        ),
        table(
            &["group", "consumers", "lag"],
            &groups,
            "no consumer groups"
        ),
    );
    let json = json!({
        "topic": name, "messages": count, "permission": permission,
        "attributes": topic.attributes, "queues": queues, "groups": groups,
    });
    broker.print(&json, &text)
}

fn delete(broker: &Broker, name: &str, yes: bool) -> Result<(), CliError> {
    if broker.find_topic(name)?.is_none() {
        return Err(CliError::new(format!(
            "topic {name} does not exist. See `quorumlog topic list`"
        )));
    }
    let count = broker.queues(name)?.iter().map(messages).sum();
    let held = counted(count, "message");
    if count > 0 && !yes {
        return Err(CliError::new(format!(
            "topic {name} contains {held}. Add --yes to delete it permanently"
        )));
    }
    let request = Request::new(code::DELETE_TOPIC_IN_BROKER).with("topic", name);
    broker.change(async |node| node.call(&request).await.map(drop))?;
    broker.print(
        &json!({"topic": name, "messages": count}),
        &format!("deleted topic {name} with {held}"),
    )
}
