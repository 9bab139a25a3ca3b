//! `quorumlog topic`: lists, creates, shows, updates, purges and deletes topics.

mod settings;

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::admin;
use quorumlog_protocol::attributes::{Scope, TopicLimits, has_effect};
use quorumlog_protocol::body::stats::QueueEnds;
use quorumlog_protocol::body::{MessageQueue, TopicSettings};
use quorumlog_protocol::names;
use serde::Serialize;
use serde_json::{Value, json};

use self::settings::{MessageType, UpdateArgs, permission};
use super::broker::{Broker, lag, messages, no_such_topic};
use super::cluster::{Cluster, Common, InGroup, PerGroup, Total};
use super::group::protection;
use super::output::{NO_EFFECT, counted, time};
use crate::CliError;
use crate::args::Confirm;

type Queues = Vec<(MessageQueue, QueueEnds)>;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum TopicCommand {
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
        /// The number of queues in each broker group. It limits the parallel consumers of a group;
        /// messages are ordered within a queue
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(i32).range(1..))]
        queues: i32,
        #[command(flatten)]
        message_type: MessageType,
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
    /// Change the number of queues, the permission or the message type of a topic
    #[command(visible_alias = "alter")]
    Update(UpdateArgs),
    /// Delete the messages of a topic, and keep the topic and its consumer groups
    Purge {
        /// The topic name
        topic: String,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
    /// Delete a topic and its messages
    Delete {
        /// The topic name
        topic: String,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
}

pub(crate) fn run(command: TopicCommand) -> Result<(), CliError> {
    match command {
        TopicCommand::List { all, common } => common.run(|cluster| list(cluster, all)),
        TopicCommand::Create {
            topic,
            queues,
            message_type,
            common,
        } => common.change(|cluster| create(cluster, &topic, queues, &message_type)),
        TopicCommand::Update(args) => args.run(),
        TopicCommand::Show { topic, common } => common.run(|cluster| show(cluster, &topic)),
        TopicCommand::Purge {
            topic,
            confirm,
            common,
        } => common.change(|cluster| purge(cluster, &topic, confirm)),
        TopicCommand::Delete {
            topic,
            confirm,
            common,
        } => common.change(|cluster| delete(cluster, &topic, confirm)),
    }
}

/// Returns the queues of each topic in one broker group.
fn topics_of(broker: &Broker, all: bool) -> Result<Vec<(String, Queues)>, CliError> {
    // In this order, a system topic that a new group is just creating is not listed by mistake.
    let names = broker.topics()?.into_iter();
    let own = broker.ask(&admin::system_topics())?;

    names
        .filter(|name| all || !(own.contains(name) || names::is_retry_topic(name)))
        .map(|name| broker.queues(&name).map(|queues| (name, queues)))
        .collect()
}

/// One row of `topic list`.
#[derive(Serialize)]
struct TopicRow<'a> {
    topic: &'a str,
    queues: Total,
    messages: Total,
    last_message: Option<String>,
}

fn list(cluster: &Cluster, all: bool) -> Result<(), CliError> {
    let mut topics = BTreeMap::<String, PerGroup<'_, Queues>>::new();
    for (broker, listed) in cluster.ask(|broker| topics_of(broker, all))? {
        for (name, queues) in listed {
            topics.entry(name).or_default().push((broker, queues));
        }
    }
    let rows = Vec::from_iter(topics.iter().map(|(name, found)| {
        let queues = || found.iter().flat_map(|(_, queues)| queues);
        let last = queues().map(|(_, ends)| ends.last_update_timestamp).max();
        let row = TopicRow {
            topic: name,
            queues: cluster.total(queues().count() as i64),
            messages: cluster.total(queues().map(messages).sum()),
            last_message: last.and_then(time),
        };
        cluster.on(found, row)
    }));
    let columns = ["topic", "queues", "messages", "last_message", "brokers"];
    let empty = "no topics yet. Create one with `quorumlog topic create NAME`";
    cluster.print(&rows, &cluster.table(&columns, &rows, empty))
}

fn create(
    cluster: &Cluster,
    name: &str,
    queues: i32,
    message_type: &MessageType,
) -> Result<(), CliError> {
    let found = cluster.ask(|broker| broker.find_topic(name))?;
    // More groups would change the queue of each key, so a topic is never extended implicitly.
    if let Some(existing) = found.iter().find_map(|(_, topic)| topic.as_ref()) {
        let queues = counted(existing.write_queue_nums.into(), "queue");
        let lacking = found.iter().find(|(_, topic)| topic.is_none());
        let extend = lacking.map_or(String::new(), |(broker, _)| {
            let group = &broker.group.name;
            format!(", or extend it with `quorumlog broker-group add {group} --topic {name}`")
        });
        return Err(CliError::new(format!(
            "topic {name} already exists with {queues}. Use `quorumlog topic update` to change \
             it{extend}"
        )));
    }
    let request = settings::creation(name, queues.unsigned_abs(), message_type);
    let created = cluster.apply(|broker| broker.submit(&request))?;
    let json = json!({"topic": name, "queues": queues});
    let text = format!(
        "created topic {name} with {}",
        counted(queues.into(), "queue")
    );
    cluster.print_change(&created, &json, &text)
}

/// Returns the settings and the queues of a topic in each broker group that has the topic.
fn find<'a>(
    cluster: &'a Cluster,
    name: &str,
    absent: String,
) -> Result<PerGroup<'a, (TopicSettings, Queues)>, CliError> {
    let in_group = |broker: &Broker| {
        let with_queues = |topic| Ok((topic, broker.queues(name)?));
        broker.find_topic(name)?.map(with_queues).transpose()
    };
    cluster.find(in_group, absent)
}

fn message_count(found: &PerGroup<'_, (TopicSettings, Queues)>) -> i64 {
    let queues = found.iter().flat_map(|(_, (_, queues))| queues);
    queues.map(messages).sum()
}

/// The output of `topic show`.
#[derive(Serialize)]
struct TopicOutput<'a> {
    topic: &'a str,
    messages: Total,
    permission: String,
    attributes: BTreeMap<&'a String, &'a String>,
    attributes_without_effect: BTreeMap<&'a String, &'a String>,
    queues: Vec<InGroup<QueueRow>>,
    groups: Vec<ConsumerRow>,
}

/// One queue of a topic.
#[derive(Serialize)]
struct QueueRow {
    queue: i32,
    first_offset: i64,
    end_offset: i64,
    messages: i64,
    last_message: Option<String>,
}

/// One consumer group of a topic.
#[derive(Serialize)]
struct ConsumerRow {
    group: String,
    consumers: usize,
    /// `None` for a broadcasting group.
    lag: Option<Total>,
}

/// Returns one row for each consumer group of a topic.
fn consumer_groups(cluster: &Cluster, topic: &str) -> Result<Vec<ConsumerRow>, CliError> {
    let named = cluster.ask(|broker| broker.ask(&admin::readers(topic)))?;
    let mut rows = Vec::new();
    for group in BTreeSet::from_iter(named.into_iter().flat_map(|(_, groups)| groups)) {
        let (mut consumers, mut broadcast, mut sum) = (0, false, 0);
        let state = |broker: &Broker| {
            Ok((
                broker.consumers(&group)?,
                broker.progress(&group, Some(topic))?,
            ))
        };
        for (_, ((connected, broadcasts), queues)) in cluster.ask(state)? {
            consumers = consumers.max(connected);
            broadcast |= broadcasts;
            sum += lag(&queues);
        }
        let lag = (!broadcast).then(|| cluster.total(sum));
        rows.push(ConsumerRow {
            group,
            consumers,
            lag,
        });
    }
    Ok(rows)
}

fn show(cluster: &Cluster, name: &str) -> Result<(), CliError> {
    let found = find(cluster, name, no_such_topic(name))?;
    let (groups, count) = (consumer_groups(cluster, name)?, message_count(&found));
    let mut queues = Vec::new();
    for (broker, (_, own)) in &found {
        queues.extend(own.iter().map(|row @ (queue, ends)| {
            let row = QueueRow {
                queue: queue.queue_id,
                first_offset: ends.min_offset,
                end_offset: ends.max_offset,
                messages: messages(row),
                last_message: time(ends.last_update_timestamp),
            };
            cluster.row(broker, row)
        }));
    }
    let settings = || found.iter().map(|(_, (topic, _))| topic);
    let permissions = BTreeSet::from_iter(settings().map(permission));
    let permission = Vec::from_iter(permissions).join(" or ");
    let attributes = BTreeMap::from_iter(settings().flat_map(|topic| &topic.attributes));
    let mut ineffective = attributes.clone();
    let lacks_level = || found.iter().all(|(broker, _)| broker.has_first_level());
    ineffective.retain(|key, value| {
        !has_effect(Scope::Topic, key, value)
            || (TopicLimits::is_set_by(key, value) && lacks_level())
    });
    let listed = attributes
        .iter()
        .map(|(key, value)| match ineffective.contains_key(key) {
            true => format!(", {key}={value} ({NO_EFFECT})"),
            false => format!(", {key}={value}"),
        });
    let columns = [
        "broker",
        "queue",
        "first_offset",
        "end_offset",
        "messages",
        "last_message",
    ];
    let text = format!(
        "topic {name}: {}, {permission}{}\n\n{}\n{}",
        cluster.counted(count, "message"),
        String::from_iter(listed),
        cluster.table(&columns, &queues, "no queues"),
        cluster.table(
            &["group", "consumers", "lag"],
            &groups,
            "no consumer groups"
        ),
    );
    let json = TopicOutput {
        topic: name,
        messages: cluster.total(count),
        permission,
        attributes,
        attributes_without_effect: ineffective,
        queues,
        groups,
    };
    cluster.print(&json, &text)
}

/// Adds the groups that are protected in a topic to the plan and the action of a confirmation.
fn name_keepers(cluster: &Cluster, name: &str, plan: &mut Value, action: &mut String) {
    // The user may lack the right to list the groups.
    let mut keepers = protection::of_groups(cluster).unwrap_or_default();
    keepers.retain(|_, protection| protection.topics().any(|topic| topic == name));
    let keepers = Vec::from_iter(keepers.into_keys());
    if !keepers.is_empty() {
        *action += &format!(", although it is protected for {}", keepers.join(", "));
        plan["protected_groups"] = keepers.into();
    }
}

fn purge(cluster: &Cluster, name: &str, confirm: Confirm) -> Result<(), CliError> {
    let mut found = find(cluster, name, no_such_topic(name))?;
    cluster.require_all()?;
    let count = message_count(&found);
    let mut plan = json!({"topic": name, "messages": count});
    let mut action = format!("purge topic {name} of {}", counted(count, "message"));
    name_keepers(cluster, name, &mut plan, &mut action);
    if !cluster.confirm(confirm, &found, &plan, &action)? {
        return Ok(());
    }
    let request = admin::purge_topic(name);
    cluster.apply_to(&mut found, |broker, _| broker.submit(&request))?;
    let count = message_count(&found);
    let json = json!({"topic": name, "messages": count});
    let text = format!("purged topic {name} of {}", counted(count, "message"));
    cluster.print_change(&found, &json, &text)
}

fn delete(cluster: &Cluster, name: &str, confirm: Confirm) -> Result<(), CliError> {
    let absent = format!("topic {name} does not exist. See `quorumlog topic list`");
    let mut found = find(cluster, name, absent)?;
    cluster.require_all()?;
    let count = message_count(&found);
    let mut plan = json!({"topic": name, "messages": count});
    let mut action = format!("delete topic {name} with {}", counted(count, "message"));
    name_keepers(cluster, name, &mut plan, &mut action);
    let has_pending = found.iter().any(|(broker, _)| broker.may_have_pending());
    plan["may_have_pending_messages"] = has_pending.into();
    if has_pending {
        note!(
            "warning: the deletion neither counts nor deletes the delayed messages, timers and open \
             transactions of {name}. They arrive if a topic of that name exists when they are due"
        );
    }
    if !cluster.confirm(confirm, &found, &plan, &action)? {
        return Ok(());
    }
    let request = admin::delete_topic(name);
    cluster.apply_to(&mut found, |broker, _| broker.submit(&request))?;
    let count = message_count(&found);
    let json = json!({"topic": name, "messages": count, "may_have_pending_messages": has_pending});
    let text = format!("deleted topic {name} with {}", counted(count, "message"));
    cluster.print_change(&found, &json, &text)
}
