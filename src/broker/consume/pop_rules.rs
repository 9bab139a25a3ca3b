//! What a pop may ask for, and how its messages become a reply. No state, no I/O.

use bytes::{Bytes, BytesMut};

use crate::cluster::refusal::Refusal;
use crate::protocol::codes::response;
use crate::protocol::frame::Reply;
use crate::protocol::header::Ext;
use crate::protocol::message::{Record, set_reconsume_times};
use crate::protocol::names;
use crate::store::ReadLimits;
use crate::store::format::pop::{Pop, PopSelection};
use crate::store::state::popped::POP_MESSAGES_MAX;

/// Bytes of messages in a reply. A single message may be larger.
const REPLY_BYTES_MAX: usize = 256 * 1024;
const INVISIBLE_MAX_MS: i64 = 7 * 86_400_000;
/// Clients acknowledge a batch with a bit for each offset from the first one on.
const OFFSET_SPAN_MAX: i64 = 1 << 16;
/// By this `reviveQid` clients know the receipt of an orderly pop.
const ORDERLY_REVIVE_QUEUE: i32 = 999;

/// A message that a pop has got.
pub struct PoppedMessage {
    pub message: Bytes,
    /// How often the group has tried it before.
    pub retries: i32,
}

pub fn limits(ext: &Ext) -> Result<ReadLimits, Refusal> {
    let asked = ext.required_i32("maxMsgNums")?;
    match usize::try_from(asked) {
        Ok(messages_max @ 1..=POP_MESSAGES_MAX) => Ok(ReadLimits {
            messages_max,
            bytes_max: REPLY_BYTES_MAX,
        }),
        _ => Err((
            response::INVALID_PARAMETER,
            format!("maxMsgNums is 1 to {POP_MESSAGES_MAX}, not {asked}"),
        )
            .into()),
    }
}

pub fn invisible_ms(ext: &Ext) -> Result<i64, Refusal> {
    match ext.required_i64("invisibleTime")? {
        asked @ 0..=INVISIBLE_MAX_MS => Ok(asked),
        asked => Err((
            response::INVALID_PARAMETER,
            format!("invisibleTime is 0 to {INVISIBLE_MAX_MS} ms, not {asked}"),
        )
            .into()),
    }
}

/// What is taken of the messages that were read of a queue. Those too far behind the first are left for the next pop.
pub fn take(queue: i32, messages: &mut Vec<Bytes>, new: Option<(i64, i64)>) -> PopSelection {
    let mut offsets: Vec<i64> = messages
        .iter()
        .map(|message| Record::stored(message).queue_offset())
        .collect();
    let near = offsets.partition_point(|offset| offset - offsets[0] < OFFSET_SPAN_MAX);
    let new = new.map(|(from, next)| (from, offsets.get(near).copied().unwrap_or(next)));
    offsets.truncate(near);
    messages.truncate(near);
    PopSelection {
        queue,
        offsets,
        new,
    }
}

/// The fields that clients read in each reply of the family.
pub fn without_pop(reply: Reply, rest: i64) -> Reply {
    reply
        .with("popTime", 0)
        .with("invisibleTime", 0)
        .with("reviveQid", 0)
        .with("restNum", rest)
}

/// `given`: queue after queue. `rest`: messages that no pop has taken yet.
pub fn reply(pop: &Pop, given: &[PoppedMessage], rest: i64) -> Reply {
    let flag = u8::from(names::is_retry_topic(&pop.topic));
    let mut body = BytesMut::new();
    let (mut starts, mut offsets, mut counts) = (Vec::new(), Vec::new(), Vec::new());
    let records: Vec<_> = given
        .iter()
        .map(|given| (Record::stored(&given.message), given.retries))
        .collect();
    for of_queue in records.chunk_by(|(a, _), (b, _)| a.queue_id() == b.queue_id()) {
        let queue = of_queue[0].0.queue_id();
        let mut each = Vec::new();
        for (record, retries) in of_queue {
            let at = body.len();
            body.extend_from_slice(record.bytes());
            set_reconsume_times(
                &mut body[at..],
                record.reconsume_times().saturating_add(*retries),
            );
            each.push(record.queue_offset().to_string());
        }
        let fewest = of_queue
            .iter()
            .map(|(_, retries)| *retries)
            .min()
            .unwrap_or(0);
        let more = of_queue.iter().filter(|(_, retries)| *retries > 0);
        counts.extend(more.map(|(record, retries)| {
            format!("{flag} qo{queue}%{} {retries}", record.queue_offset())
        }));
        counts.push(format!("{flag} {queue} {fewest}"));
        starts.push(format!("{flag} {queue} {}", each[0]));
        offsets.push(format!("{flag} {queue} {}", each.join(",")));
    }
    let reply = if given.is_empty() {
        Reply::new(response::POLLING_TIMEOUT).with_remark("NO_MESSAGE_IN_QUEUE")
    } else {
        Reply::new(response::SUCCESS).with_remark("FOUND")
    };
    let reply = if pop.orderly {
        reply
            .with("reviveQid", ORDERLY_REVIVE_QUEUE)
            .with("orderCountInfo", counts.join(";"))
    } else {
        reply.with("reviveQid", 0)
    };
    reply
        .with("popTime", pop.pop_ms)
        .with("invisibleTime", pop.invisible_ms)
        .with("restNum", rest)
        .with("startOffsetInfo", starts.join(";"))
        .with("msgOffsetInfo", offsets.join(";"))
        .with_body(body)
}
