//! Requests with long fields and many entries, in two sizes.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use quorumlog_chaos::requests::Subject;
use quorumlog_drills::wire::batch_body;

use crate::common::prelude::*;

/// The fields of a large request are near their limits.
#[derive(Clone, Copy)]
pub enum Size {
    Small = 1,
    Large = 10,
}

impl Size {
    pub fn entries(self) -> usize {
        100 * self as usize
    }

    fn text(self, largest: usize) -> String {
        "x".repeat(largest / 10 * self as usize)
    }

    pub fn tags(self) -> String {
        Vec::from_iter((0..8 * self.entries()).map(|tag| format!("{tag:06}"))).join("||")
    }

    fn sql(self) -> String {
        Vec::from_iter((0..self.entries()).map(|term| format!("a = 'v{term:04}'"))).join(" OR ")
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    LongFields,
    /// A list has one entry with long fields, and many equal ones.
    RepeatedEntries,
    DistinctEntries,
}

pub fn subject() -> Subject {
    Subject {
        broker: BROKER.into(),
        topic: "t".into(),
        group: "g".into(),
        client: "c".into(),
        user: "u".into(),
        key: "k".into(),
        ..Subject::default()
    }
}

fn random(seed: impl Hash) -> usize {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(seed) as usize
}

pub fn shuffled<T: Clone + Hash>(items: &[T], seed: u64) -> Vec<T> {
    let mut items = items.to_vec();
    items.sort_by_key(|item| random((seed, item)));
    items
}

/// Calls `change` with each text and number of a document, and with the name of its field.
fn visit(name: &str, value: &mut Value, change: &impl Fn(&str, &mut Value)) {
    match value {
        Value::Object(all) => all
            .iter_mut()
            .for_each(|(name, it)| visit(name, it, change)),
        Value::Array(all) => all.iter_mut().for_each(|it| visit(name, it, change)),
        leaf => change(name, leaf),
    }
}

fn lengthened(mut value: Value, size: Size) -> Value {
    visit("", &mut value, &|name, leaf| match name {
        "subString" => *leaf = size.tags().into(),
        "clientId" | "clientID" => *leaf = size.text(1000).into(),
        _ => {}
    });
    value
}

fn numbered(mut value: Value, number: usize) -> Value {
    visit("", &mut value, &|name, leaf| match (name, leaf.as_str()) {
        ("queueId" | "so", _) => *leaf = number.into(),
        ("resource", _) => *leaf = format!("Topic:stored-{number}").into(),
        ("" | "topic" | "topicName" | "groupName" | "c", Some(_)) => {
            *leaf = format!("stored-{number}").into();
        }
        _ => {}
    });
    value
}

/// Returns the JSON pointers of all lists.
fn lists(path: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Object(all) => {
            let within = |(name, it)| lists(&format!("{path}/{name}"), it);
            all.iter().flat_map(within).collect()
        }
        Value::Array(all) => [vec![path.into()], lists(&format!("{path}/0"), &all[0])].concat(),
        _ => Vec::new(),
    }
}

impl Shape {
    pub const ALL: [Shape; 3] = [
        Shape::LongFields,
        Shape::RepeatedEntries,
        Shape::DistinctEntries,
    ];

    /// Returns the requests of this shape. There are none if the request has no list.
    pub fn requests(self, code: i32, size: Size, seed: u64) -> Vec<Frame> {
        let frame = subject().request(code);
        let name = |number: usize| match self {
            Shape::DistinctEntries => format!("{number:04}"),
            _ => "same".into(),
        };
        let names = (0..size.entries()).map(name);
        match (self, code, serde_json::from_slice::<Value>(&frame.body)) {
            (Shape::LongFields, _, body) => long_fields(frame, body.ok(), size, seed),
            (_, 25, _) => {
                let lines = String::from_iter(names.map(|name| format!("{name}=1\n")));
                vec![frame.with_body(lines)]
            }
            (_, 320, _) => {
                let batch = Vec::from_iter(names.map(|name| Message::new("t", 0, &name, "body")));
                vec![frame.with_body(batch_body(&batch))]
            }
            (_, 10 | 310 | 324 | 325, _) => {
                let keys = Vec::from_iter(names.clone()).join(" ");
                let mut subject = subject();
                subject.key = format!("{code}-{self:?}");
                subject.properties = names.map(|name| (name, "v".into())).collect();
                subject.properties.push(("KEYS".into(), keys));
                vec![subject.request(code)]
            }
            (_, _, Ok(body)) => {
                let with_list = |path: &String| {
                    let mut body = body.clone();
                    self.extend(body.pointer_mut(path).unwrap(), size);
                    frame.clone().with_body(body.to_string())
                };
                lists("", &body).iter().map(with_list).collect()
            }
            _ => Vec::new(),
        }
    }

    fn extend(self, list: &mut Value, size: Size) {
        let entry = |number| match (number, self) {
            (0, _) => lengthened(list[0].clone(), size),
            (_, Shape::DistinctEntries) => numbered(list[0].clone(), number),
            _ => list[0].clone(),
        };
        *list = (0..size.entries()).map(entry).collect();
    }
}

/// Returns the request with a list of tags, with an SQL92 filter, and with a random long field.
fn long_fields(mut frame: Frame, body: Option<Value>, size: Size, seed: u64) -> Vec<Frame> {
    let at = random((seed, frame.code)) % frame.ext.len();
    let field = frame.ext.keys().nth(at).unwrap().clone();
    let any = frame.clone().with(&field, size.text(30_000));
    if let Some(body) = body {
        frame = frame.with_body(lengthened(body, size).to_string());
    }
    for field in ["clientId", "clientID", "key", "value", "statsKey"] {
        frame = frame.with(field, size.text(1000));
    }
    // Only pulls and pops read a filter.
    if !matches!(frame.code, 11 | 361 | 200_050..=200_055) {
        return vec![frame, any];
    }
    let filtered = |kind, text: String| {
        let frame = frame
            .clone()
            .with("expressionType", kind)
            .with("expType", kind);
        frame.with("subscription", &text).with("exp", text)
    };
    vec![
        filtered("TAG", size.tags()),
        filtered("SQL92", size.sql()),
        any,
    ]
}
