//! One consumer connection. It keeps one long-polling pull or pop in flight for each queue.
//!
//! Like the Java push consumer, it commits its offset with every pull, and acknowledges every
//! popped message with a request of its own.

use std::io;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorumlog_protocol::codes::{request, response};
use quorumlog_protocol::frame::Frame;
use quorumlog_protocol::header::Ext;
use quorumlog_protocol::message::{Record, property, records};
use quorumlog_runtime::env::PeerStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::ledger::Shared;
use crate::bench::consume::{encode_signed, pull_fields, queue_fields};
use crate::bench::target::Target;
use crate::bench::template::{Keys, OPAQUE_BASE};

/// The maximum number of messages per response. It is the Java client's default.
pub(super) const MESSAGES_MAX: usize = 32;
pub(super) const LONG_POLL_MS: u32 = 15_000;
pub(super) const INVISIBLE_MS: u32 = 60_000;
/// The `sysFlag` of a pull that commits an offset, may be suspended and carries its subscription.
const PULL_FLAGS: u32 = 1 | 2 | 4;
/// The delay after a failed pull or pop, which prevents a busy loop.
pub(super) const PAUSE: Duration = Duration::from_millis(10);

/// The member of one consumer group at one broker. The request id of a pull or pop is its queue id.
/// The id of an acknowledgement is [`OPAQUE_BASE`] plus the number of the message, or minus one for
/// a message of another run.
pub(super) struct Consumer {
    pub target: Target,
    pub topic: String,
    pub group: String,
    /// The group's index in the ledger.
    pub index: usize,
    pub pop: bool,
    /// The offset of the next pull in each queue.
    pub offsets: Vec<i64>,
    pub keys: Keys,
}

impl Consumer {
    /// Receives messages and records them. Returns only if the connection fails.
    pub async fn run(mut self, stream: Box<dyn PeerStream>, ledger: Shared) -> io::Result<!> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let (mut out, mut input) = (BytesMut::new(), BytesMut::new());
        (0..self.offsets.len()).for_each(|queue| self.encode_poll(queue, &mut out));
        loop {
            input.reserve(256 * 1024);
            // Responses are read even while the broker reads no requests.
            let write = async {
                writer.write_all_buf(&mut out).await?;
                writer.flush().await
            };
            let count = tokio::select! {
                biased;
                Err(error) = write => return Err(error),
                count = reader.read_buf(&mut input) => count?,
            };
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let (now, mut failed) = (Instant::now(), false);
            while let Some(frame) = Frame::decode(&mut input).map_err(io::Error::other)? {
                if frame.header.is_response() {
                    failed |= !self.handle(&frame, now, &ledger, &mut out)?;
                }
            }
            if failed {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Records a response, and appends the requests that follow from it to `out`. Returns `false`
    /// if a pull or pop failed.
    fn handle(
        &mut self,
        frame: &Frame,
        now: Instant,
        ledger: &Shared,
        out: &mut BytesMut,
    ) -> io::Result<bool> {
        let (header, queue) = (&frame.header, frame.header.opaque as usize);
        if queue >= self.offsets.len() {
            let mut number = u32::try_from(header.opaque.saturating_sub(OPAQUE_BASE)).ok();
            if header.code != response::SUCCESS {
                record_failure(ledger, "POP acknowledgement", frame);
                number = None;
            }
            ledger.lock().record_pop_ack(self.index, number, now);
            return Ok(true);
        }
        if let Some(next) = header
            .ext
            .i64("nextBeginOffset")
            .map_err(io::Error::other)?
        {
            self.offsets[queue] = next;
        }
        // As in the Java client, the next pop precedes the acknowledgements.
        self.encode_poll(queue, out);
        let succeeded = match header.code {
            response::SUCCESS => self.deliver(frame, now, ledger, out).map(|()| true)?,
            response::PULL_NOT_FOUND
            | response::PULL_RETRY_IMMEDIATELY
            | response::POLLING_TIMEOUT => true,
            _ => false,
        };
        if !succeeded {
            record_failure(ledger, if self.pop { "pop" } else { "pull" }, frame);
        }
        Ok(succeeded)
    }

    /// Records the messages of this run in a response, and acknowledges all popped messages.
    fn deliver(
        &mut self,
        frame: &Frame,
        now: Instant,
        ledger: &Shared,
        out: &mut BytesMut,
    ) -> io::Result<()> {
        for record in records(&frame.body) {
            let record = record.map_err(io::Error::other)?;
            let key = record.properties().value(property::UNIQ_KEY);
            let number = self.record(key.unwrap_or_default(), now, ledger);
            if self.pop {
                let id = OPAQUE_BASE.saturating_add(number.map_or(-1, u32::cast_signed));
                self.encode_ack(id, &record, &frame.header.ext, out)?;
            }
        }
        Ok(())
    }

    /// Records the delivery of a message, and returns its number unless another run sent it.
    pub fn record(&self, key: &str, now: Instant, ledger: &Shared) -> Option<u32> {
        let (number, mut ledger) = (self.keys.counter_of(key), ledger.lock());
        ledger.pending_pop_acks += u64::from(self.pop);
        ledger.record_delivery(self.index, number?, now);
        number
    }

    fn encode_poll(&self, queue: usize, out: &mut BytesMut) {
        let (id, offset) = (queue as i32, self.offsets[queue]);
        if self.pop {
            let mut ext = queue_fields(&self.group, &self.topic, id);
            ext.push("maxMsgNums", MESSAGES_MAX);
            ext.push("invisibleTime", INVISIBLE_MS);
            ext.push("pollTime", LONG_POLL_MS);
            ext.push("bornTime", jiff::Timestamp::now().as_millisecond());
            ext.push("initMode", 0);
            ext.push("expType", "TAG");
            ext.push("exp", "*");
            ext.push("order", false);
            encode_signed(request::POP_MESSAGE, id, ext, out);
        } else {
            let mut ext = pull_fields(&self.group, &self.topic, id, offset, MESSAGES_MAX);
            ext.push("sysFlag", PULL_FLAGS);
            ext.push("commitOffset", offset);
            ext.push("suspendTimeoutMillis", LONG_POLL_MS);
            encode_signed(request::PULL_MESSAGE, id, ext, out);
        }
    }

    fn encode_ack(
        &self,
        id: i32,
        record: &Record,
        popped: &Ext,
        out: &mut BytesMut,
    ) -> io::Result<()> {
        let (queue, offset) = (record.queue_id(), record.queue_offset());
        let receipt = receipt(popped, &self.target.broker, queue, offset).ok_or_else(|| {
            io::Error::other(format!("a pop returned no receipt for queue {queue}"))
        })?;
        let mut ext = queue_fields(&self.group, &self.topic, queue);
        ext.push("offset", offset);
        ext.push("extraInfo", receipt);
        encode_signed(request::ACK_MESSAGE, id, ext, out);
        Ok(())
    }
}

/// Builds the receipt of a first delivery from the header of the pop's response, like RocketMQ's
/// `ExtraInfoUtil.buildExtraInfo`.
fn receipt(popped: &Ext, broker: &str, queue: i32, offset: i64) -> Option<String> {
    let prefix = format!("0 {queue} ");
    let mut starts = popped.text("startOffsetInfo")?.split(';');
    let start = starts.find_map(|entry| entry.strip_prefix(&prefix))?;
    let (time, invisible) = (popped.text("popTime")?, popped.text("invisibleTime")?);
    let revive_queue = popped.text("reviveQid")?;
    Some(format!(
        "{start} {time} {invisible} {revive_queue} 0 {broker} {queue} {offset}"
    ))
}

fn record_failure(ledger: &Shared, request: &str, frame: &Frame) {
    let remark = frame
        .header
        .remark
        .as_ref()
        .map_or("", |text| text.as_str());
    let kind = format!("a {request} failed with code {}", frame.header.code);
    ledger.lock().record_error(kind, remark);
}
