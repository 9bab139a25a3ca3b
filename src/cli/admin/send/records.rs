//! `quorumlog send --records`: sends the message records that `read` and `log dump` have written.
//!
//! The command looks up each message first, and skips it if the group has it. The input may
//! therefore overlap the group's log, and an interrupted command can be repeated.

use std::collections::BTreeMap;

use quorumlog_client::NewMessage;
use quorumlog_protocol::message::{
    JsonRecord, SYS_FLAG_PREPARED, SYS_FLAG_TRANSACTION_MASK, property,
};
use quorumlog_protocol::names::{self, SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};

use super::destination::{Destination, PRODUCER_GROUP};
use super::input::{SendArgs, lines};
use crate::CliError;
use crate::admin::broker::{Broker, CONNECT_TIMEOUT, no_such_topic};
use crate::client::only_group;

/// The outcomes of the records so far.
#[derive(Default)]
struct Outcomes {
    sent: u64,
    present: u64,
    /// The number of records that cannot be sent, by reason.
    unsent: BTreeMap<String, u64>,
    /// The number of timer and half messages that no delivered copy has followed, by id.
    undelivered: BTreeMap<String, u64>,
}

pub(super) fn run(args: &SendArgs) -> Result<(), CliError> {
    let groups = args.common.servers.groups(CONNECT_TIMEOUT)?;
    let broker = Broker::connect(only_group(&groups, "--records")?)?;
    let mut to = Destination::new(broker, args, args.common.names_groups(&groups));
    let mut outcomes = Outcomes::default();
    for (number, line) in (1_u64..).zip(lines()) {
        let sent = parse(&line?).and_then(|record| outcomes.send(&mut to, args, record));
        sent.map_err(|error| {
            error.reworded(|why| format!("record {number}: {why}. Later records were not sent"))
        })?;
    }
    outcomes.finish()
}

fn parse(line: &[u8]) -> Result<JsonRecord, CliError> {
    JsonRecord::parse(line).map_err(|error| {
        CliError::new(format!(
            "{error}. Pass the output of `read --json` or `log dump --messages`"
        ))
    })
}

impl Outcomes {
    fn send(
        &mut self,
        to: &mut Destination,
        args: &SendArgs,
        mut record: JsonRecord,
    ) -> Result<(), CliError> {
        let is_cancellable = matches!(&*record.topic, TIMER_TOPIC | TRANSACTION_HALF_TOPIC);
        restore_request(&mut record);
        record.topic = args.topic.clone().unwrap_or(record.topic);
        let id = record.properties.get(property::UNIQ_KEY);
        to.refresh(args)?;
        let is_half = record.sys_flag & SYS_FLAG_PREPARED != 0;
        if is_stored(&to.broker, &record, is_half)? {
            self.present += 1;
        } else if is_cancellable && !args.pending {
            *self
                .undelivered
                .entry(id.cloned().unwrap_or_default())
                .or_default() += 1;
        } else {
            match queue_for(&to.broker, &record)? {
                Ok(queue) => {
                    to.send(args, &message(&record, queue))??;
                    self.sent += 1;
                    self.present += id.and_then(|id| self.undelivered.remove(id)).unwrap_or(0);
                }
                Err(why) => *self.unsent.entry(why).or_default() += 1,
            }
        }
        Ok(())
    }

    /// Prints the totals. Fails if the group still lacks a message.
    fn finish(mut self) -> Result<(), CliError> {
        note!("{} sent, {} already stored", self.sent, self.present);
        if !self.undelivered.is_empty() {
            let why = "these timer or half messages may have been recalled or rolled back. To send \
                       them, repeat the command with --pending";
            self.unsent
                .insert(why.into(), self.undelivered.values().sum());
        }
        let describe = |(why, count)| CliError::new(format!("{count} not sent: {why}"));
        CliError::join(self.unsent.into_iter().map(describe)).map_or(Ok(()), Err)
    }
}

/// Turns a stored record into the send that has the same effect. A pending message waits again. A
/// delivered copy loses the properties that would make it wait a second time.
fn restore_request(record: &mut JsonRecord) {
    let properties = &mut record.properties;
    // `WAIT=false` would skip the acknowledgement policy.
    properties.retain(|name, value| name != property::WAIT || value == "true");
    record.sys_flag &= !SYS_FLAG_TRANSACTION_MASK;
    if record.topic == TRANSACTION_HALF_TOPIC {
        record.sys_flag |= SYS_FLAG_PREPARED;
    } else {
        properties.remove(property::TRAN_MSG);
    }
    if record.topic != SCHEDULE_TOPIC {
        properties.remove(property::DELAY);
    }
    if record.topic == TIMER_TOPIC
        && let Some(due_ms) = properties.remove(property::TIMER_OUT_MS)
    {
        properties.remove(property::TIMER_DELAY_SEC);
        properties.remove(property::TIMER_DELAY_MS);
        properties.insert(property::TIMER_DELIVER_MS.into(), due_ms);
    }
    if names::is_pending_topic(&record.topic)
        && let Some(topic) = properties.remove(property::REAL_TOPIC)
    {
        let queue = properties.remove(property::REAL_QID);
        record.queue = queue.and_then(|id| id.parse().ok()).unwrap_or(0);
        record.topic = topic;
    }
}

/// Returns whether the topic has a delivered or pending message with the same id, body and attempt.
/// A half message can still be rolled back, so it counts only for a record that `is_half` too.
fn is_stored(broker: &Broker, record: &JsonRecord, is_half: bool) -> Result<bool, CliError> {
    let Some(id) = record.properties.get(property::UNIQ_KEY) else {
        return Ok(false);
    };
    let found = broker.execute(async |node| node.query_messages(&record.topic, id).await)?;
    let mut records = found.messages.iter().map(|message| message.record());
    Ok(records.any(|stored| {
        // A query shows a pending message in its destination topic, with the largest offset.
        let is_undecided = stored.queue_offset() == i64::MAX
            && stored.properties().value(property::TRAN_MSG).is_some();
        // An abandoned transaction has another topic.
        stored.topic() == record.topic
            && stored.properties().hot().unique_key == Some(id)
            && (is_half || !is_undecided)
            && stored.body() == record.bytes
            && stored.reconsume_times() == record.reconsume_times
    }))
}

/// Returns the queue for a record. The inner error is the reason why the record cannot be sent.
fn queue_for(broker: &Broker, record: &JsonRecord) -> Result<Result<i32, String>, CliError> {
    let topic = &record.topic;
    if record.properties.contains_key(property::TIMER_DEL_UNIQKEY) {
        return Ok(Err(
            "these records cancel timers (TIMER_DEL_UNIQKEY). Cancel them again".into(),
        ));
    }
    if names::check_topic(topic).is_err() || names::is_not_sendable(topic) {
        return Ok(Err(format!(
            "only the broker writes to {topic:?}. Send these records to another topic"
        )));
    }
    Ok(match broker.find_topic(topic)? {
        Some(settings) => Ok((record.queue % settings.write_queue_nums.max(1)) as i32),
        None if names::is_retry_topic(topic) => Ok(0),
        // A send could create a topic that was deleted on purpose.
        None => Err(no_such_topic(topic)),
    })
}

fn message(record: &JsonRecord, queue_id: i32) -> NewMessage<'_> {
    let properties = record.properties.iter();
    NewMessage {
        group: PRODUCER_GROUP,
        topic: &record.topic,
        queue_id,
        born_ms: record.born_ms,
        flag: record.flag,
        sys_flag: record.sys_flag,
        reconsume_times: record.reconsume_times,
        properties: properties
            .map(|(name, value)| (&**name, &**value))
            .collect(),
        body: record.bytes.clone().into(),
    }
}
