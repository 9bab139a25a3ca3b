//! Builders for small test histories with one queue and one-byte messages.

use super::{Call, Event, Got, Reply, What};

const HASH: u64 = 7;

pub fn event(t: u64, op: u64, what: What) -> Event {
    let a = format!("a{op}");
    Event { t, a, op, what }
}

/// Returns a first attempt to send a message.
pub fn send(key: &str) -> Call {
    Call::Send {
        topic: "t".to_owned(),
        q: 0,
        key: key.to_owned(),
        attempt: 1,
        hash: HASH,
        len: 1,
        to: "n0".to_owned(),
        timeout_ms: 3000,
    }
}

pub fn stored(off: i64) -> What {
    What::Ok(Reply::Send {
        q: 0,
        off,
        pos: None,
        code: 0,
    })
}

/// Returns the record that a read of the message returns.
pub fn got(off: i64, key: &str) -> Got {
    Got::from((off, key.to_owned(), HASH, off))
}

/// Returns a final drain of a node.
pub fn drain(node: &str) -> Call {
    Call::Drain {
        topic: "t".to_owned(),
        q: 0,
        node: node.to_owned(),
        last: true,
    }
}

pub fn drained(got: Vec<Got>, max: i64) -> What {
    What::Ok(Reply::Drain { got, min: 0, max })
}
