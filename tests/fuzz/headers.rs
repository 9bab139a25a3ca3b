//! Fuzzes JSON and binary headers in a well-formed frame. Each header is decoded, compared with
//! serde_json, parsed as every request type, and encoded again.

use std::fmt;

use bytes::{BufMut, BytesMut};
use quorumlog_broker::server::remoting::decode;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_protocol::request::CreateTopic;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;

/// The members of an object, repeated names included: a bad value is an error even where a later
/// member of the same name is good.
struct Members(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Members, D::Error> {
        deserializer.deserialize_map(MembersVisitor)
    }
}

struct MembersVisitor;

impl<'de> Visitor<'de> for MembersVisitor {
    type Value = Members;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Members, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(Members(members))
    }
}

/// Whether serde_json reads a header with members of the right types.
fn serde_accepts(header: &[u8]) -> bool {
    let Ok(Members(members)) = serde_json::from_slice(header) else {
        return false;
    };
    members.iter().all(|(name, value)| match name.as_str() {
        "code" | "opaque" | "flag" | "version" => value
            .as_i64()
            .is_some_and(|number| i32::try_from(number).is_ok()),
        "extFields" => value.is_null() || value.is_object(),
        _ => true,
    })
}

fn read_as_every_request(frame: &Frame) {
    let _ = CreateTopic::read(&frame.header.ext);
    for (code, _) in request::ALL {
        let mut frame = frame.clone();
        frame.header.code = *code;
        let _ = decode(frame);
    }
}

pub fn run(data: &[u8]) {
    let Some((kind, header)) = data.split_first() else {
        return;
    };
    let serialize_type = kind & 1;
    let mut raw = BytesMut::new();
    raw.put_u32(header.len() as u32 + 4);
    raw.put_u32(u32::from(serialize_type) << 24 | header.len() as u32);
    raw.put_slice(header);
    let frame = match Frame::decode_whole(raw.freeze()) {
        Ok(frame) => frame,
        Err(_) => {
            assert!(serialize_type == 1 || !serde_accepts(header));
            return;
        }
    };
    assert_eq!(frame.header.ext.iter().count(), frame.header.ext.len());
    read_as_every_request(&frame);

    let mut reply = Reply::new(frame.header.code).answering(frame.header.opaque);
    // The names of sent fields are constants, so only the values make the round trip.
    let values = || frame.header.ext.iter().map(|(_, value)| value);
    values().for_each(|value| reply.ext.push("field", value));
    reply.remark = frame
        .header
        .remark
        .as_ref()
        .map(|remark| remark.as_str().to_owned());
    let mut out = BytesMut::new();
    reply.encode(&mut out);
    let again = Frame::decode_whole(out.freeze()).expect("what we write can be read");
    assert!(again.header.ext.iter().map(|(_, value)| value).eq(values()));
    assert_eq!(again.header.code, frame.header.code);
}
