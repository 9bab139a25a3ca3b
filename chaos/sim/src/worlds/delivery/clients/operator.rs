//! The operator. It creates the topics, performs the actions of the plan, watches the lag, and
//! makes the final checks.

use quorumlog_drills::wire::{Frame, Message, Topic, code};
use quorumlog_protocol::codes::request;
use serde_json::json;

use super::client::{Client, RETRY_DELAY_MS, sleep_ms};
use super::producer::{self, Handle};
use crate::clients::send_request;
use crate::driver::Phase;
use crate::worlds::delivery::ledger::{DROPPED, LAG, UNBOUNDED};
use crate::worlds::delivery::plan::{Action, Group, Plan, QUEUES, RETRIES_MAX, Retention, TOPIC};

/// The topic of the messages that only fill the log.
const FILLER: &str = "filler";
const FILLER_BYTES: usize = 7 << 10;
/// Number of messages in a flood. Together they exceed every size limit of a plan.
const FLOOD_MESSAGES: usize = 14;
/// Time in milliseconds for which a forwarded request can survive a partition.
const STRAGGLER_MS: u64 = 3500;
const LAG_INTERVAL_MS: u64 = 1000;
/// Time in milliseconds that the broker gets for each final condition. The slowest is a clock step,
/// followed by a timer and by the invisible times of its retries.
const PATIENCE_MS: u64 = 45_000;

pub(super) async fn set_up(client: &mut Client) {
    for topic in [Topic::new(TOPIC, QUEUES), Topic::new(FILLER, 1)] {
        insist(client, topic.request()).await;
    }
    for group in Group::ALL {
        let body = json!({"groupName": group.name(), "retryMaxTimes": RETRIES_MAX});
        let request = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        insist(client, request.with_body(body.to_string())).await;
    }
}

/// Performs the plan's actions, and makes the final checks when the faults have ended.
pub(super) async fn run(client: &mut Client, plan: &Plan, distant_timer: Handle) {
    client.ledger().phase = Phase::Faults;
    let begun_ms = client.now_ms();
    for (at_ms, action) in &plan.actions {
        sleep_ms((begun_ms + at_ms).saturating_sub(client.now_ms())).await;
        perform(client, *action).await;
    }
    while !client.is_draining() {
        sleep_ms(RETRY_DELAY_MS).await;
    }
    if client.ledger().queues < QUEUES {
        perform(client, Action::Resize(QUEUES)).await;
    }
    // Every transaction is decided and every recall is sent by then.
    sleep_ms(producer::WAIT_MAX_MS + STRAGGLER_MS).await;
    require(client, DROPPED, async |client| {
        client.ledger().undelivered()
    })
    .await;
    require(client, LAG, remaining_lag).await;
    perform(client, Action::Flood).await;
    require(client, UNBOUNDED, async |client| excess_log(client, plan)).await;
    producer::recall(client, &distant_timer).await;
    client.ledger().phase = Phase::Done;
}

async fn perform(client: &mut Client, action: Action) {
    let reset = |group: Group, timestamp: i64| {
        Frame::request(request::INVOKE_BROKER_TO_RESET_OFFSET)
            .with("topic", TOPIC)
            .with("group", group.name())
            .with("timestamp", timestamp)
            .with("isForce", true)
    };
    let resize = |queues| Topic::new(TOPIC, queues).request();
    let (counter, requests) = match action {
        Action::Flood => {
            let filler = Message::new(FILLER, 0, "", vec![0; FILLER_BYTES]);
            ("floods", vec![send_request(&filler); FLOOD_MESSAGES])
        }
        Action::Resize(queues) => ("queue_count_changes", vec![resize(queues)]),
        Action::Recreate => {
            let delete = Frame::request(code::DELETE_TOPIC).with("topic", TOPIC);
            ("topic_deletions", vec![delete, resize(QUEUES)])
        }
        Action::Rewind(group) => ("offset_resets", vec![reset(group, 0)]),
        Action::Skip(group) => ("offset_resets", vec![reset(group, -1)]),
        Action::SwitchToPull => {
            let body = json!({"topic": TOPIC, "consumerGroup": Group::Pop.name(), "mode": "PULL"});
            let request = Frame::request(request::SET_MESSAGE_REQUEST_MODE);
            (
                "switches_to_pull",
                vec![request.with_body(body.to_string())],
            )
        }
    };
    client.ledger().counts.add(counter);
    client.ledger().begin(action);
    for request in requests {
        insist(client, request).await;
    }
    client.ledger().end();
}

/// Repeats a request until it succeeds, and then waits until no failed attempt can take effect.
pub(super) async fn insist(client: &mut Client, request: Frame) {
    let mut has_failed = false;
    while client.call(request.clone()).await.is_none() {
        has_failed = true;
        sleep_ms(RETRY_DELAY_MS).await;
    }
    if has_failed {
        sleep_ms(STRAGGLER_MS).await;
    }
}

/// Waits until `problem` finds nothing. Reports a violation if that takes too long.
async fn require(
    client: &mut Client,
    invariant: &str,
    problem: impl AsyncFn(&mut Client) -> Option<String>,
) {
    let deadline_ms = client.now_ms() + PATIENCE_MS;
    while let Some(evidence) = problem(client).await {
        if client.now_ms() > deadline_ms {
            return client.ledger().violate(invariant, evidence);
        }
        sleep_ms(RETRY_DELAY_MS).await;
    }
}

async fn remaining_lag(client: &mut Client) -> Option<String> {
    for group in Group::ALL {
        let lag = lag(client, group, "").await;
        if lag != Some(0) {
            return Some(format!(
                "{group:?} has consumed everything, but its lag is {lag:?}"
            ));
        }
    }
    None
}

/// Describes the log if it is longer than retention allows. The active segment and one sealed
/// segment may exceed the limit, and a segment may be one message longer than its nominal size.
fn excess_log(client: &Client, plan: &Plan) -> Option<String> {
    let limit = match plan.retention {
        Retention::Unlimited => return None,
        Retention::Bytes(bytes) => bytes,
        Retention::Expired => 0,
    };
    let limit = limit + 2 * (plan.segment_bytes + FILLER_BYTES as u64);
    let (first, end) = client.ledger().log;
    (end - first > limit).then(|| format!("the log from {first} to {end} exceeds {limit} bytes"))
}

/// Compares the lag of one group after another with the ledger, for ever.
pub(super) async fn watch_lag(mut client: Client) {
    for group in Group::ALL.into_iter().cycle() {
        sleep_ms(LAG_INTERVAL_MS).await;
        let asked_ms = client.now_ms();
        if let Some(lag) = lag(&mut client, group, TOPIC).await {
            client.ledger().check_lag(group, asked_ms, lag);
        }
    }
}

/// Returns a group's lag as `mqadmin consumerProgress` computes it, unless the broker fails or
/// marks its response as stale. A topic includes its POP retries, and an empty `topic` selects all
/// topics of the group.
async fn lag(client: &mut Client, group: Group, topic: &str) -> Option<i64> {
    let request = Frame::request(request::GET_CONSUME_STATS)
        .with("consumerGroup", group.name())
        .with("topic", topic);
    let reply = client.call(request).await?;
    // The body is not JSON, because it has objects as keys.
    let body = String::from_utf8_lossy(&reply.body);
    let sum = |field: &str| -> Option<i64> {
        let values = body.split(field).skip(1);
        values
            .map(|rest| rest.split([',', '}']).next()?.parse::<i64>().ok())
            .sum()
    };
    let lag = sum("\"brokerOffset\":")? - sum("\"consumerOffset\":")?;
    reply.remark_text().is_empty().then_some(lag)
}
