//! One producer connection. It sends on schedule, regardless of how many sends are in flight.

use std::cell::RefCell;
use std::convert::Infallible;
use std::io;
use std::time::Instant;

use quorumlog_raft::env::PeerStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::ledger::Ledger;
use super::schedule::Timer;
use crate::cli::bench::replies::Replies;
use crate::cli::bench::template::{Keys, OPAQUE_BASE, Template};

/// The size at which a late producer stops adding messages to one write.
const WRITE_BYTES: usize = 64 * 1024;

/// The sender of the messages `first`, `first + stride`, and so on.
pub(super) struct Producer {
    pub address: String,
    /// One request for each queue.
    pub templates: Vec<Template>,
    pub keys: Keys,
    pub first: u32,
    pub stride: u32,
}

impl Producer {
    /// Sends the messages and records their responses. Returns only if the connection fails.
    pub async fn run(
        &mut self,
        stream: impl PeerStream,
        ledger: &RefCell<Ledger>,
    ) -> io::Result<Infallible> {
        let (reader, writer) = tokio::io::split(stream);
        let ((), never) = tokio::try_join!(self.send(writer, ledger), receive(reader, ledger))?;
        Ok(never)
    }

    /// Writes each message at its scheduled time, or as soon after it as the socket permits.
    async fn send(
        &mut self,
        mut writer: impl AsyncWrite + Unpin,
        ledger: &RefCell<Ledger>,
    ) -> io::Result<()> {
        let (mut timer, schedule) = (Timer::new()?, ledger.borrow().schedule);
        let (mut next, mut turn, mut out) = (self.first, self.first as usize, Vec::new());
        while next < schedule.total {
            timer.sleep_until(schedule.at(next)).await?;
            let now = Instant::now();
            out.clear();
            while next < schedule.total && schedule.at(next) <= now && out.len() < WRITE_BYTES {
                let template = &self.templates[turn % self.templates.len()];
                self.keys.seek(next);
                template.append(OPAQUE_BASE + next.cast_signed(), &mut self.keys, &mut out);
                ledger.borrow_mut().record_send(next, now);
                next += self.stride;
                turn += 1;
            }
            writer.write_all(&out).await?;
            writer.flush().await?;
        }
        Ok(())
    }
}

async fn receive(
    mut reader: impl AsyncRead + Unpin,
    ledger: &RefCell<Ledger>,
) -> io::Result<Infallible> {
    let mut replies = Replies::new();
    loop {
        let count = reader.read(replies.space()).await?;
        if replies.filled(count) == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (now, mut ledger) = (Instant::now(), ledger.borrow_mut());
        while let Some((opaque, code, remark)) = replies.next()? {
            let number = opaque.wrapping_sub(OPAQUE_BASE).cast_unsigned();
            if number < ledger.schedule.total {
                ledger.record_response(number, code, remark, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::BytesMut;
    use quorumlog::protocol::frame::{Frame, Reply};
    use tokio::io::DuplexStream;

    use super::*;
    use crate::cli::bench::latency::schedule::Schedule;
    use crate::cli::bench::template::Shape;

    /// Reads nothing until `until`, and then acknowledges `count` sends without delay.
    async fn stalled_broker(mut stream: DuplexStream, until: Instant, count: usize) {
        tokio::time::sleep_until(until.into()).await;
        let mut input = BytesMut::new();
        for _ in 0..count {
            let frame = loop {
                match Frame::decode(&mut input).unwrap() {
                    Some(frame) => break frame,
                    None => stream.read_buf(&mut input).await.unwrap(),
                };
            };
            let mut out = BytesMut::new();
            Reply::new(0)
                .answering(frame.header.opaque)
                .encode(&mut out);
            stream.write_all(&out).await.unwrap();
        }
    }

    /// The stall blocks the first write. All other messages are written after the stall and are
    /// acknowledged immediately, so a latency from the time of the write would miss the stall.
    #[tokio::test]
    async fn a_stall_counts_for_the_messages_that_could_not_be_written() {
        let shape = Shape {
            topic: "T",
            queue: 0,
            queues: 1,
            size: 1024,
            batch: 1,
            timers: false,
        };
        let mut producer = Producer {
            address: String::new(),
            templates: vec![Template::new(&shape, 0, None)],
            keys: Keys::new(1, 0),
            first: 0,
            stride: 1,
        };
        let start = Instant::now();
        let ledger = RefCell::new(Ledger::new(Schedule::new(start, 250, 0.0, 0.4).unwrap(), 0));
        let (client, server) = tokio::io::duplex(512);
        let broker = stalled_broker(server, start + Duration::from_millis(500), 100);
        let (Err(closed), ()) = tokio::join!(producer.run(client, &ledger), broker);
        assert_eq!(closed.kind(), io::ErrorKind::UnexpectedEof);

        let ledger = ledger.borrow();
        assert_eq!(
            (ledger.ack_us.len(), ledger.acknowledged.in_window),
            (100, 0)
        );
        // The median message was scheduled at 200 ms.
        assert!(ledger.ack_us.value_at_quantile(0.5) >= 295_000);
        assert!(ledger.send_lag_us.value_at_quantile(0.25) >= 100_000);
    }
}
