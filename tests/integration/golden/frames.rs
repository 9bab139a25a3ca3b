//! Codec tests on the recorded frames. Each frame must decode to the values that the recorder saw,
//! and re-encoded responses must keep their fields.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use quorumlog_api::{ClientRequest, Failure};
use quorumlog_broker::server::remoting::decode;
use quorumlog_protocol::body::{CheckClientConfig, Heartbeat, LockBatch};
use quorumlog_protocol::codes::request;
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_protocol::header::language_number;
use quorumlog_protocol::message::{Record, records, split_batch};
use quorumlog_protocol::request::CreateTopic;
use serde_json::Value;

use super::recorded::{base64, dir};

/// One recorded frame.
struct Recorded {
    line: Value,
    /// File and line, for messages.
    place: String,
    raw: Bytes,
}

/// Returns the recorded lines that include raw bytes: either the valid frames or the malformed
/// input.
fn recorded(malformed: bool) -> Vec<Recorded> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir()).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if !name.ends_with(".jsonl") {
            continue;
        }
        for (index, line) in std::fs::read_to_string(&path).unwrap().lines().enumerate() {
            let line: Value = serde_json::from_str(line).unwrap();
            if let Some(raw) = line["raw_b64"].as_str()
                && (line["dir"] == "event") == malformed
            {
                found.push(Recorded {
                    place: format!("{name}:{}", index + 1),
                    raw: base64(raw).into(),
                    line,
                });
            }
        }
    }
    found
}

fn frames() -> Vec<(Recorded, Frame)> {
    let frames: Vec<_> = recorded(false)
        .into_iter()
        .map(|recorded| {
            let frame = Frame::decode_whole(recorded.raw.clone());
            let frame = frame.unwrap_or_else(|error| panic!("{}: {error}", recorded.place));
            (recorded, frame)
        })
        .collect();
    assert!(frames.len() > 300, "only {} frames", frames.len());
    frames
}

/// Converts a scalar of a recorded header to its text in decoded ext fields.
fn literal(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn number(value: &Value) -> i64 {
    value
        .as_i64()
        .unwrap_or_else(|| value.as_str().unwrap().parse().unwrap())
}

#[test]
fn every_recorded_frame_decodes_to_the_recorded_values() {
    for (recorded, frame) in frames() {
        let (line, place) = (&recorded.line, &recorded.place);
        let header = &frame.header;
        assert_eq!(i64::from(header.code), number(&line["code"]), "{place}");
        assert_eq!(i64::from(header.flag), number(&line["flag"]), "{place}");
        assert_eq!(i64::from(header.opaque), number(&line["opaque"]), "{place}");
        let language = line["language"].as_str().map_or(0, language_number);
        assert_eq!(header.language, language, "{place}");
        let version = line["version"].as_i64().unwrap_or(0);
        assert_eq!(i64::from(header.version), version, "{place}");
        let remark = header.remark.as_ref().map(|remark| remark.as_str());
        assert_eq!(remark, line["remark"].as_str(), "{place}");
        let ext: BTreeMap<String, String> = (header.ext.iter())
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let wanted: BTreeMap<String, String> = (line["extFields"].as_object())
            .into_iter()
            .flatten()
            .map(|(name, value)| (name.clone(), literal(value)))
            .collect();
        assert_eq!(ext, wanted, "{place}");
        let body = line["body_b64"].as_str().map(base64).unwrap_or_default();
        assert_eq!(frame.body, body, "{place}");
        assert_eq!(frame.raw, recorded.raw, "{place}");
    }
}

#[test]
fn input_that_rocketmq_rejected_as_malformed_is_rejected() {
    let malformed = recorded(true);
    assert_eq!(malformed.len(), 11);
    for recorded in malformed {
        let mut buffer = BytesMut::from(&recorded.raw[..]);
        let decoded = Frame::decode(&mut buffer);
        assert!(decoded.is_err(), "{}: {decoded:?}", recorded.place);
    }
}

/// The members of a frame's JSON header.
fn json_header(raw: &[u8]) -> serde_json::Map<String, Value> {
    let header_bytes = u32::from_be_bytes([0, raw[5], raw[6], raw[7]]) as usize;
    match serde_json::from_slice(&raw[8..8 + header_bytes]).unwrap() {
        Value::Object(members) => members,
        other => panic!("no object: {other}"),
    }
}

#[test]
fn a_reencoded_response_keeps_its_fields() {
    let mut replies = 0;
    for (recorded, frame) in frames() {
        let (line, place) = (&recorded.line, &recorded.place);
        if line["from"] != "server" || line["dir"] != "resp" {
            continue;
        }
        let mut reply = Reply::new(frame.header.code).answering(frame.header.opaque);
        if let Some(remark) = &frame.header.remark {
            reply = reply.with_remark(remark.as_str());
        }
        for (name, value) in frame.header.ext.iter() {
            reply.ext.push(name, value);
        }
        let reply = reply.with_body(frame.body.clone());
        let mut out = BytesMut::new();
        reply.encode(&mut out);
        let ours = json_header(&out);
        let theirs = json_header(&recorded.raw);
        for member in ["code", "flag", "opaque", "language", "remark"] {
            assert_eq!(ours.get(member), theirs.get(member), "{place} {member}");
        }
        let names = |header: &serde_json::Map<String, Value>| -> BTreeSet<String> {
            let fields = header.get("extFields").and_then(Value::as_object);
            fields
                .into_iter()
                .flatten()
                .map(|(name, _)| name.clone())
                .collect()
        };
        assert_eq!(names(&ours), names(&theirs), "{place}");
        assert!(ours["extFields"].is_object(), "{place}");
        for (name, value) in ours["extFields"].as_object().unwrap() {
            assert!(value.is_string(), "{place} {name}");
        }
        let again = Frame::decode_whole(out.freeze()).unwrap();
        assert_eq!(again.header.ext, frame.header.ext, "{place}");
        assert_eq!(again.body, frame.body, "{place}");
        replies += 1;
    }
    assert!(replies > 100, "only {replies} replies");
}

#[test]
fn every_recorded_client_request_can_be_parsed() {
    let mut read = BTreeMap::new();
    for (recorded, frame) in frames() {
        let (line, place) = (&recorded.line, &recorded.place);
        let by_hand = line["conn"].as_str().unwrap().starts_with("raw");
        if line["from"] != "client" || line["dir"] != "req" || by_hand {
            continue;
        }
        let (header, ext) = (&frame.header, &frame.header.ext);
        let error = match header.code {
            request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
                match decode(frame.clone()) {
                    Ok(ClientRequest::Send(send)) if send.batch => {
                        let items = split_batch(&frame.body);
                        assert_eq!(items.map(|items| items.len()), Ok(3), "{place}");
                        None
                    }
                    other => other.err(),
                }
            }
            request::PULL_MESSAGE
            | request::QUERY_CONSUMER_OFFSET
            | request::UPDATE_CONSUMER_OFFSET
            | request::SEARCH_OFFSET_BY_TIMESTAMP
            | request::GET_MAX_OFFSET
            | request::GET_MIN_OFFSET
            | request::GET_EARLIEST_MSG_STORETIME
            | request::CONSUMER_SEND_MSG_BACK
            | request::UNREGISTER_CLIENT => decode(frame.clone()).err(),
            request::UPDATE_AND_CREATE_TOPIC => CreateTopic::read(ext).err().map(Failure::from),
            request::HEART_BEAT => {
                let heartbeat = Heartbeat::parse(&frame.body).unwrap();
                assert!(!heartbeat.client_id.is_empty(), "{place}");
                None
            }
            request::LOCK_BATCH_MQ | request::UNLOCK_BATCH_MQ => {
                let lock = LockBatch::parse(&frame.body).unwrap();
                assert!(!lock.queues.is_empty(), "{place}");
                None
            }
            request::CHECK_CLIENT_CONFIG => {
                let check = CheckClientConfig::parse(&frame.body).unwrap();
                assert!(check.subscription.is_some(), "{place}");
                None
            }
            _ => continue,
        };
        assert_eq!(error, None, "{place}");
        *read.entry(header.code).or_insert(0) += 1;
    }
    let codes: Vec<i32> = read.into_keys().collect();
    assert_eq!(
        codes,
        [
            10, 11, 14, 15, 17, 29, 30, 31, 32, 34, 35, 36, 41, 42, 46, 310, 320
        ]
    );
}

#[test]
fn every_recorded_pull_body_consists_of_whole_records() {
    let mut count = 0;
    for (recorded, frame) in frames() {
        let pulled = recorded.line["to"] == 11 && frame.header.code == 0;
        if !pulled {
            continue;
        }
        let place = &recorded.place;
        let found: Result<Vec<Record<'_>>, _> = records(&frame.body).into_iter().collect();
        for record in found.unwrap_or_else(|error| panic!("{place}: {error}")) {
            assert!(record.body_matches_crc(), "{place}");
            assert!(record.properties().hot().unique_key.is_some(), "{place}");
            count += 1;
        }
    }
    assert!(count > 5, "only {count} records");
}
