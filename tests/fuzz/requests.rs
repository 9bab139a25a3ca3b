//! Fuzzes a node with sequences of well-formed client requests, whose fields have any values.

use std::time::Duration;

use quorumlog_api::Listener;
use quorumlog_chaos::requests::Subject;
use quorumlog_drills::wire::Frame;
use quorumlog_protocol::codes::request;
use serde_json::Value;

use crate::input::Input;
use crate::node::{Node, with_node};

const STEPS_MAX: usize = 24;
const PROPERTIES: [&str; 16] = [
    "DELAY",
    "TIMER_DELAY_SEC",
    "TIMER_DELAY_MS",
    "TIMER_DELIVER_MS",
    "TIMER_DEL_UNIQKEY",
    "TRAN_MSG",
    "PGROUP",
    "CHECK_IMMUNITY_TIME_IN_SECONDS",
    "TAGS",
    "KEYS",
    "UNIQ_KEY",
    "REAL_TOPIC",
    "REAL_QID",
    "RETRY_TOPIC",
    "MAX_RECONSUME_TIMES",
    "__SHARDINGKEY",
];

pub fn run(data: &[u8]) {
    let input = &mut Input(data);
    with_node(async |node| {
        for _ in 0..STEPS_MAX {
            if !input.0.is_empty() {
                step(node, input).await;
            }
        }
    });
}

/// Sends one request, or lets time pass.
pub async fn step(node: &mut Node, input: &mut Input<'_>) {
    let listener = match input.byte() {
        ..200 => Listener::Broker,
        200..220 => Listener::NameServer,
        220..245 => Listener::WriteFront,
        _ => return tokio::time::sleep(Duration::from_millis(1100)).await,
    };
    node.call_at(listener, request(&node.subject, input)).await;
}

/// Builds a valid request, and replaces some of its values.
pub fn request(subject: &Subject, input: &mut Input<'_>) -> Frame {
    let code = request::ALL
        .get(usize::from(input.byte()))
        .map_or(310, |row| row.0);
    let mut subject = subject.clone();
    for _ in 0..input.below(3) {
        let name = PROPERTIES[input.below(PROPERTIES.len())];
        subject.properties.push((name.into(), input.text()));
    }
    let mut frame = subject.request(code);
    let mut body = serde_json::from_slice::<Value>(&frame.body).ok();
    for _ in 0..input.below(4) {
        let fields = frame.ext.len();
        match (input.byte() % 8, &mut body) {
            (0..3, Some(body)) => mutate(body, input),
            (3, None) => frame.body = input.text().into(),
            (4, None) => frame.body = format!("{}={}", input.text(), input.text()).into(),
            (kind, _) => {
                let value = frame.ext.values_mut().nth(input.below(fields)).unwrap();
                let is_number = value.parse::<i64>().is_ok() && kind != 7;
                *value = if is_number {
                    input.number().to_string()
                } else {
                    input.text()
                };
            }
        }
    }
    match body {
        Some(body) => frame.with_body(body.to_string()),
        None => frame,
    }
}

/// Replaces one value in a JSON document with a value of the same type.
fn mutate(value: &mut Value, input: &mut Input<'_>) {
    match value {
        Value::Object(members) => {
            let at = input.below(members.len());
            mutate(members.values_mut().nth(at).unwrap(), input);
        }
        Value::Array(items) => {
            items.push(items[0].clone());
            mutate(&mut items[0], input);
        }
        Value::Number(_) => *value = input.number().into(),
        _ => *value = input.text().into(),
    }
}
