//! The `quorumlog group` commands that create, show, update and delete a consumer group.

use std::collections::BTreeSet;

use quorumlog_api::reasons;
use quorumlog_client::admin;
use quorumlog_protocol::attributes::{
    self, ALL_TOPICS, FILTER_CONFLICT, KEEP_UNREAD, PRIORITY_FACTOR, RELEASE_UNREAD, Scope,
    has_effect,
};
use quorumlog_protocol::body::connections::CONFLICTING_TOPICS;
use quorumlog_protocol::body::groups::GroupSettings;
use quorumlog_protocol::names;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::protection;
use crate::CliError;
use crate::admin::broker::{Broker, lag, messages, no_such_topic};
use crate::admin::cluster::{Cluster, Common, PerGroup};
use crate::admin::output::{NO_EFFECT, counted};
use crate::args::{Confirm, Setting};

/// RocketMQ's `SubscriptionGroupConfig`, without the members in [`NOT_SETTINGS`], and with the
/// attributes that have an effect.
type Settings = Map<String, Value>;

/// The broker keeps the attributes of a group if an update omits them.
const NOT_SETTINGS: [&str; 2] = ["groupName", "attributes"];

/// The attributes that the commands treat as settings.
const ATTRIBUTES: [&str; 4] = [
    KEEP_UNREAD,
    RELEASE_UNREAD,
    FILTER_CONFLICT,
    PRIORITY_FACTOR,
];

const KEYS_HELP: &str = "Common keys (`quorumlog group show` lists all):
  retryMaxTimes=16                Retries before a dead letter, unless the consumer sets a limit
  consumeEnable=true              false pauses the group
  consumeMessageOrderly=false     true delivers in order to gRPC consumers
  keep.unread=TOPIC,TOPIC         No size limit deletes unread messages; - ends that
  release.unread=TOPIC,TOPIC      Unread messages expire (see `group release`); - ends that
  filter.conflict=wait            skip lets members with different filters skip messages
  priority.factor=100             The percentage of pops that follow the priorities of a topic
  brokerId=0                      The broker from which consumers read
  whichBrokerWhenConsumeSlowly=1  The broker from which they read a large backlog";

#[derive(clap::Subcommand, Debug)]
pub(crate) enum ManageCommand {
    /// Show the settings of a group
    Show(Named),
    /// Create a group before its first consumer starts
    #[command(after_help = KEYS_HELP)]
    Create {
        #[command(flatten)]
        named: Named,
        /// The settings that differ from the defaults
        #[arg(value_name = "KEY=VALUE")]
        settings: Vec<Setting>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Change settings of a group, and keep its other settings
    #[command(visible_alias = "alter", after_help = KEYS_HELP)]
    Update {
        #[command(flatten)]
        named: Named,
        /// The settings to change
        #[arg(value_name = "KEY=VALUE", required = true)]
        settings: Vec<Setting>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Let retention delete the expired messages that a group has not read
    Release {
        #[command(flatten)]
        named: Named,
        /// A topic to release, or * for all. The option can be repeated
        #[arg(short, long = "topic", value_name = "TOPIC", required = true)]
        topics: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Delete the offsets of a group in a topic that it no longer consumes
    Unsubscribe {
        #[command(flatten)]
        named: Named,
        /// The topic
        #[arg(short, long)]
        topic: String,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Choose pull or POP for the consumers that let the broker assign their queues
    SetMode {
        #[command(flatten)]
        named: Named,
        #[arg(value_parser = ["pull", "pop"], ignore_case = true)]
        mode: String,
        /// The topic that the group consumes in this mode
        #[arg(short, long)]
        topic: String,
    },
    /// Delete a group with its offsets, retries and dead letters
    Delete {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct Named {
    /// The consumer group
    group: String,
    #[command(flatten)]
    common: Common,
}

impl Named {
    fn change(
        &self,
        command: impl FnOnce(&Cluster, &str) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.common.change(|cluster| command(cluster, &self.group))
    }
}

impl ManageCommand {
    pub(super) fn run(self) -> Result<(), CliError> {
        match self {
            Self::Show(Named { group, common }) => common.run(|cluster| show(cluster, &group)),
            Self::Create {
                named,
                settings,
                confirm,
            } => named.change(|cluster, group| create(cluster, group, &parse(&settings)?, confirm)),
            Self::Update {
                named,
                settings,
                confirm,
            } => named.change(|cluster, group| update(cluster, group, &parse(&settings)?, confirm)),
            Self::Release {
                named,
                topics,
                confirm,
            } => named.change(|cluster, group| release(cluster, group, &topics, confirm)),
            Self::Unsubscribe {
                named,
                topic,
                confirm,
            } => named.change(|cluster, group| unsubscribe(cluster, group, &topic, confirm)),
            Self::SetMode { named, mode, topic } => {
                named.change(|cluster, group| set_mode(cluster, group, &topic, &mode))
            }
            Self::Delete { named, confirm } => {
                named.change(|cluster, group| delete(cluster, group, confirm))
            }
        }
    }
}

/// Checks the keys and the types of the values. The broker would ignore a misspelt key.
fn parse(settings: &[Setting]) -> Result<Settings, CliError> {
    let empty = GroupSettings::parse(b"{}").map_err(CliError::of)?;
    let mut known = only_settings(&json!(empty)).unwrap_or_default();
    known.extend(ATTRIBUTES.map(|key| (key.into(), Value::Null)));
    let mut parsed = Settings::new();
    for Setting { key, value } in settings {
        if !known.contains_key(key) {
            let keys: Vec<_> = known.keys().map(String::as_str).collect();
            let text = format!("{key} is not a group setting. Use {}", keys.join(", "));
            return Err(CliError::new(text));
        }
        if ATTRIBUTES.contains(&key.as_str()) {
            parsed.insert(key.clone(), json!(attribute(key, value)?));
            continue;
        }
        let invalid = |why: String| CliError::new(format!("{key}={value}: {why}"));
        let typed: Value = value.parse().unwrap_or_else(|_| json!(value));
        let is_policy = matches!(typed["type"].as_str(), Some("CUSTOMIZED" | "EXPONENTIAL"));
        if key == "groupRetryPolicy" && !is_policy {
            let why = "expected a JSON object with the type CUSTOMIZED or EXPONENTIAL";
            return Err(invalid(why.to_string()));
        }
        // Clients use -1 for the default, but in a group it would disable all retries.
        if key == "retryMaxTimes" && typed.as_i64().is_some_and(i64::is_negative) {
            return Err(invalid("expected 0 or more".to_string()));
        }
        serde_json::from_value::<GroupSettings>(json!({key: typed}))
            .map_err(|error| invalid(error.to_string()))?;
        parsed.insert(key.clone(), typed);
    }
    if !kept_topics(&parsed).is_empty() {
        let broadcasts = parsed.entry("consumeBroadcastEnable");
        broadcasts.or_insert(false.into());
    }
    Ok(parsed)
}

/// Returns the value of an attribute as the broker stores it. For `-`, which removes the attribute,
/// that value is empty.
fn attribute(key: &str, value: &str) -> Result<String, CliError> {
    if value == "-" {
        return Ok(String::new());
    }
    // mqadmin separates attributes with commas, and a shell ends a command at a semicolon.
    let stored = value.replace(',', ";");
    attributes::check(Scope::Group, key, &stored)
        .map_err(|why| CliError::new(format!("{key}={value} {why}")))?;
    Ok(stored)
}

fn listed<'a>(settings: &'a Settings, attribute: &str) -> Vec<&'a str> {
    let list = settings.get(attribute).and_then(Value::as_str);
    attributes::topic_list(list.unwrap_or_default()).collect()
}

fn kept_topics(settings: &Settings) -> Vec<&str> {
    listed(settings, KEEP_UNREAD)
}

/// Checks that `settings` protect only what they can. A misspelt topic would protect nothing.
fn check_protection(cluster: &Cluster, group: &str, settings: &Settings) -> Result<(), CliError> {
    let topics = kept_topics(settings);
    if topics.is_empty() {
        return Ok(());
    }
    for topic in topics {
        cluster.find(|broker| broker.find_topic(topic), no_such_topic(topic))?;
    }
    let connected = cluster.ask(|broker| broker.consumers(group))?;
    if connected.iter().any(|(_, (_, broadcasts))| *broadcasts) {
        return Err(CliError::new(format!(
            "group {group} uses broadcasting mode: each consumer stores its own offsets, so the \
             broker cannot keep its unread messages"
        )));
    }
    Ok(())
}

fn only_settings(config: &Value) -> Option<Settings> {
    let mut settings = config.as_object()?.clone();
    settings.retain(|key, _| !NOT_SETTINGS.contains(&key.as_str()));
    settings.extend(attributes_of(config, true));
    Some(settings)
}

/// Returns the `SubscriptionGroupConfig` of a group, or `None` if the broker group lacks it.
fn config_of(broker: &Broker, group: &str) -> Result<Option<Value>, CliError> {
    // This request brings the node up to date, but it returns the defaults for an unknown group.
    broker.ask(&admin::group(group))?;
    Ok(broker.group_configs()?.remove(group))
}

fn settings_of(broker: &Broker, group: &str) -> Result<Option<Settings>, CliError> {
    Ok(config_of(broker, group)?.as_ref().and_then(only_settings))
}

/// Returns either the effective or the ineffective attributes in a group's configuration.
fn attributes_of(config: &Value, are_effective: bool) -> Settings {
    let mut attributes = config["attributes"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    attributes.retain(|key, value| {
        has_effect(Scope::Group, key, value.as_str().unwrap_or_default()) == are_effective
    });
    attributes
}

fn no_such_group(group: &str) -> String {
    format!("group {group} does not exist. See `quorumlog group list`")
}

fn find<'a>(cluster: &'a Cluster, group: &str) -> Result<PerGroup<'a, Settings>, CliError> {
    cluster.find(|broker| settings_of(broker, group), no_such_group(group))
}

/// The settings of a consumer group in one broker group.
#[derive(Serialize)]
struct GroupOutput<'a> {
    group: &'a str,
    settings: Settings,
    attributes_without_effect: Settings,
    /// `None` if the members cannot be listed.
    conflicting_topics: Option<Vec<String>>,
}

/// Returns the topics for which the members of a group have different filters.
fn conflicting_topics(broker: &Broker, group: &str) -> Option<Vec<String>> {
    let topics = broker.consumer_connections(group).ok()?[CONFLICTING_TOPICS].clone();
    Some(serde_json::from_value(topics).unwrap_or_default())
}

fn show(cluster: &Cluster, group: &str) -> Result<(), CliError> {
    let (mut objects, mut rows) = (Vec::new(), Vec::new());
    let found = cluster.find(|broker| config_of(broker, group), no_such_group(group))?;
    let conflicts = cluster.ask(|broker| Ok(conflicting_topics(broker, group)))?;
    for (broker, config) in found {
        let own = conflicts
            .iter()
            .find(|(other, _)| other.group.name == broker.group.name);
        let settings = only_settings(&config).unwrap_or_default();
        let ineffective = attributes_of(&config, false);
        let row =
            |key: &str, value: Value| cluster.row(broker, json!({"key": key, "value": value}));
        for (key, value) in &settings {
            rows.push(row(key, value.clone()));
        }
        for (key, value) in &ineffective {
            let value = value.as_str().unwrap_or_default();
            rows.push(row(key, json!(format!("{value} ({NO_EFFECT})"))));
        }
        let object = GroupOutput {
            group,
            settings,
            attributes_without_effect: ineffective,
            conflicting_topics: own.and_then(|(_, topics)| topics.clone()),
        };
        objects.push(cluster.row(broker, object));
    }
    if let Some(protection) = protection::of_groups(cluster)?.get(group) {
        protection.warn_of_gaps(group);
    }
    for topic in conflicts
        .iter()
        .flat_map(|(_, topics)| topics.iter().flatten())
        .collect::<BTreeSet<_>>()
    {
        note!(
            "warning: {}",
            reasons::filters_conflict(format!("{group} ({topic})"))
        );
    }
    let text = cluster.table(&["broker", "key", "value"], &rows, "no settings");
    cluster.print(&objects, &text)
}

/// Replaces all settings of a group. An omitted key gets its default.
fn put(broker: &Broker, group: &str, mut settings: Settings) -> Result<(), CliError> {
    settings.insert("groupName".into(), group.into());
    let mut changes = Settings::new();
    for key in ATTRIBUTES {
        if let Some(value) = settings.remove(key) {
            let sign = if value == "" { '-' } else { '+' };
            changes.insert(format!("{sign}{key}"), value);
        }
    }
    settings.insert("attributes".into(), changes.into());
    broker.submit(&admin::put_group(&settings.into()))
}

/// Like [`Confirm::ask`], but asks only if `settings` make the group drop messages.
fn may_apply(
    cluster: &Cluster,
    group: &str,
    settings: &Settings,
    confirm: Confirm,
) -> Result<bool, CliError> {
    check_protection(cluster, group, settings)?;
    let plan = json!({"group": group, "settings": settings});
    let drops_messages = plan["settings"]["retryQueueNums"] == 0;
    let mut action = format!("give group {group} the settings {}", plan["settings"]);
    if drops_messages {
        action += ", and drop the messages that its consumers send back, without a dead letter";
    }
    confirm
        .only_if(drops_messages)
        .ask(cluster.json, &plan, &action)
}

fn create(
    cluster: &Cluster,
    group: &str,
    settings: &Settings,
    confirm: Confirm,
) -> Result<(), CliError> {
    let found = cluster.ask(|broker| settings_of(broker, group))?;
    if found.iter().any(|(_, settings)| settings.is_some()) {
        return Err(CliError::new(format!(
            "group {group} already exists. Use `quorumlog group update` to change it, and to \
             extend it to all broker groups"
        )));
    }
    if !may_apply(cluster, group, settings, confirm)? {
        return Ok(());
    }
    let created = cluster.apply(|broker| put(broker, group, settings.clone()))?;
    let json = json!({"group": group, "settings": settings});
    cluster.print_change(&created, &json, &format!("created group {group}"))
}

/// Also creates the group where it is missing. Its first consumer would create it there with the
/// default settings.
fn update(
    cluster: &Cluster,
    group: &str,
    changes: &Settings,
    confirm: Confirm,
) -> Result<(), CliError> {
    let (_, template) = find(cluster, group)?.remove(0);
    if !may_apply(cluster, group, changes, confirm)? {
        return Ok(());
    }
    let updated = cluster.apply(|broker| {
        let mut settings = settings_of(broker, group)?.unwrap_or_else(|| template.clone());
        settings.extend(changes.clone());
        put(broker, group, settings)
    })?;
    let json = json!({"group": group, "settings": changes});
    cluster.print_change(&updated, &json, &format!("updated group {group}"))
}

/// Returns `settings` with the `topics` released, and without their protection.
fn with_release(settings: &Settings, topics: &[String]) -> Settings {
    let mut released = BTreeSet::from_iter(listed(settings, RELEASE_UNREAD));
    released.extend(topics.iter().map(String::as_str));
    if released.contains(ALL_TOPICS) {
        released = [ALL_TOPICS].into();
    }
    let mut changed = settings.clone();
    changed.insert(
        RELEASE_UNREAD.into(),
        Vec::from_iter(released).join(";").into(),
    );
    let mut kept = kept_topics(settings);
    if !kept.is_empty() {
        kept.retain(|kept| {
            !topics
                .iter()
                .any(|topic| topic == kept || topic == ALL_TOPICS)
        });
        changed.insert(KEEP_UNREAD.into(), kept.join(";").into());
    }
    changed
}

fn release(
    cluster: &Cluster,
    group: &str,
    topics: &[String],
    confirm: Confirm,
) -> Result<(), CliError> {
    let mut found = find(cluster, group)?;
    let kept = found.iter().flat_map(|(_, settings)| kept_topics(settings));
    let mut known = BTreeSet::from_iter(kept.map(String::from));
    known.extend([ALL_TOPICS.into(), names::retry_topic(group)]);
    let mut unread = 0;
    for (_, queues) in cluster.ask(|broker| broker.progress(group, None))? {
        let is_named = |topic: &String| {
            topics
                .iter()
                .any(|named| named == topic || named == ALL_TOPICS)
        };
        known.extend(queues.iter().map(|(queue, _)| queue.topic.clone()));
        let named = queues
            .into_iter()
            .filter(|(queue, _)| is_named(&queue.topic));
        unread += lag(&Vec::from_iter(named));
    }
    // A misspelt topic would release nothing.
    for topic in topics.iter().filter(|topic| !known.contains(*topic)) {
        cluster.find(|broker| broker.find_topic(topic), no_such_topic(topic))?;
    }
    let json = json!({"group": group, "topics": topics, "unread": unread});
    let what = format!(
        "group {group} in {}: retention deletes its unread messages when they expire (now {})",
        topics.join(", "),
        counted(unread, "message")
    );
    if !cluster.confirm(confirm, &found, &json, &format!("release {what}"))? {
        return Ok(());
    }
    cluster.apply_to(&mut found, |broker, settings| {
        put(broker, group, with_release(settings, topics))
    })?;
    cluster.print_change(&found, &json, &format!("released {what}"))
}

/// Copies a group to the broker groups that have `topic` but not the group, such as those that were
/// added while its consumers were down.
pub(super) fn extend_to_topic(cluster: &Cluster, group: &str, topic: &str) -> Result<(), CliError> {
    let listed = cluster.apply(Broker::groups)?;
    if listed
        .iter()
        .all(|(_, groups)| groups.iter().any(|name| name == group))
    {
        return Ok(());
    }
    let (_, template) = find(cluster, group)?.remove(0);
    let copied = cluster.apply(|broker| {
        if broker.find_topic(topic)?.is_some() && settings_of(broker, group)?.is_none() {
            put(broker, group, template.clone())?;
        }
        Ok(())
    });
    copied.map(drop)
}

fn set_mode(cluster: &Cluster, group: &str, topic: &str, mode: &str) -> Result<(), CliError> {
    extend_to_topic(cluster, group, topic)?;
    let mut found = cluster.find(|broker| broker.find_topic(topic), no_such_topic(topic))?;
    let mode = mode.to_uppercase();
    let body = json!({"consumerGroup": group, "topic": topic, "mode": mode});
    let request = admin::set_request_mode(&body);
    cluster.apply_to(&mut found, |broker, _| broker.submit(&request))?;
    let json = json!({"group": group, "topic": topic, "mode": mode});
    let text = format!("group {group} consumes {topic} in {mode} mode");
    cluster.print_change(&found, &json, &text)
}

/// The data of a consumer group in one broker group.
struct Holdings {
    lag: i64,
    /// The number of messages in the dead-letter topic.
    dead_letters: i64,
    is_protected: bool,
    /// Whether a retry may still wait for its delay. The deletion of the group leaves such a retry.
    may_have_pending: bool,
}

fn holdings(broker: &Broker, group: &str) -> Result<Option<Holdings>, CliError> {
    let Some(settings) = settings_of(broker, group)? else {
        return Ok(None);
    };
    let topic = names::dlq_topic(group);
    let queues = broker.find_topic(&topic)?.map(|_| broker.queues(&topic));
    Ok(Some(Holdings {
        lag: lag(&broker.progress(group, None)?),
        dead_letters: queues.transpose()?.iter().flatten().map(messages).sum(),
        is_protected: !kept_topics(&settings).is_empty(),
        may_have_pending: broker.may_have_pending(),
    }))
}

/// Fails unless all broker groups report that the group has no consumers.
fn unsubscribe(
    cluster: &Cluster,
    group: &str,
    topic: &str,
    confirm: Confirm,
) -> Result<(), CliError> {
    let unread = |broker: &Broker| {
        let mut queues = broker.progress(group, None)?;
        let retries = names::pop_retry_topic(group, topic);
        queues.retain(|(queue, _)| queue.topic == topic || queue.topic == retries);
        Ok((!queues.is_empty()).then(|| lag(&queues)))
    };
    let absent =
        format!("group {group} has no offsets in {topic}. See `quorumlog group lag {group}`");
    let mut found = cluster.find(unread, absent)?;
    let members = cluster.ask(|broker| broker.consumer_connections(group))?;
    if members
        .iter()
        .any(|(_, table)| table["subscriptionTable"].get(topic).is_some())
    {
        return Err(CliError::new(format!(
            "running consumers of {group} subscribe to {topic}, and would store their offsets again. \
             Remove that subscription first. See `quorumlog clients --group {group}`"
        )));
    }
    cluster.require_all()?;
    let unread: i64 = found.iter().map(|(_, unread)| unread).sum();
    let json = json!({"group": group, "topic": topic, "unread": unread});
    let what = format!(
        "group {group} from {topic}, with {}",
        counted(unread, "unread message")
    );
    if !cluster.confirm(confirm, &found, &json, &format!("unsubscribe {what}"))? {
        return Ok(());
    }
    let request = admin::delete_offsets(group, topic);
    cluster.apply_to(&mut found, |broker, _| broker.submit(&request))?;
    cluster.print_change(&found, &json, &format!("unsubscribed {what}"))
}

fn require_idle(cluster: &Cluster, group: &str) -> Result<(), CliError> {
    let connected = cluster.ask(|broker| broker.consumers(group))?;
    if connected.iter().any(|(_, (count, _))| *count > 0) {
        return Err(CliError::new(format!(
            "group {group} has running consumers, which would create it again. Stop them first. \
             See `quorumlog clients --group {group}`"
        )));
    }
    cluster.require_all()
}

/// Returns the JSON object and the text that describe the data in `found`.
fn describe(group: &str, found: &PerGroup<'_, Holdings>) -> (Value, String) {
    let lag: i64 = found.iter().map(|(_, held)| held.lag).sum();
    let letters = found.iter().map(|(_, held)| held.dead_letters).sum();
    let is_protected = found.iter().any(|(_, held)| held.is_protected);
    let has_pending = found.iter().any(|(_, held)| held.may_have_pending);
    let kind = if is_protected { "the protected " } else { "" };
    let text = format!(
        "{kind}group {group} with its offsets (lag {lag}), its due retries and its dead-letter topic ({})",
        counted(letters, "message")
    );
    (
        json!({"group": group, "lag": lag, "dead_letter_topic_messages": letters,
            "protected": is_protected, "may_have_pending_messages": has_pending}),
        text,
    )
}

fn delete(cluster: &Cluster, group: &str, confirm: Confirm) -> Result<(), CliError> {
    let mut found = cluster.find(|broker| holdings(broker, group), no_such_group(group))?;
    require_idle(cluster, group)?;
    let (plan, what) = describe(group, &found);
    if found.iter().any(|(_, held)| held.may_have_pending) {
        note!(
            "warning: the deletion leaves the retries of {group} that still wait for their delay. A \
             new group of that name receives them"
        );
    }
    if !cluster.confirm(confirm, &found, &plan, &format!("delete {what}"))? {
        return Ok(());
    }
    // A consumer may have started during the prompt.
    require_idle(cluster, group)?;
    cluster.apply_to(&mut found, |broker, _| delete_at(broker, group))?;
    let (json, what) = describe(group, &found);
    cluster.print_change(&found, &json, &format!("deleted {what}"))
}

/// Deletes a group and its topics in one broker group.
pub(super) fn delete_at(broker: &Broker, group: &str) -> Result<(), CliError> {
    // The group is deleted last, so that an interrupted command can be repeated.
    for topic in [names::retry_topic(group), names::dlq_topic(group)] {
        if broker.find_topic(&topic)?.is_some() {
            broker.submit(&admin::delete_topic(&topic))?;
        }
    }
    broker.submit(&admin::delete_group(group))
}
