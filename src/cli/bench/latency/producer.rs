//! One producer connection of the remoting protocol.

use std::io;
use std::time::Instant;

use quorumlog_runtime::env::PeerStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

use super::ledger::Shared;
use super::pace::Pace;
use crate::bench::replies::Replies;
use crate::bench::template::{Keys, OPAQUE_BASE, Template};

/// The size at which a late producer stops adding messages to one write.
const WRITE_BYTES: usize = 64 * 1024;

pub(super) struct Producer {
    /// One request for each queue.
    pub templates: Vec<Template>,
    pub keys: Keys,
    /// The queue of the next send, modulo the number of queues.
    pub turn: usize,
    pub pace: Pace,
}

impl Producer {
    /// Sends the messages and records their responses. Returns only if the connection fails.
    pub async fn run(self, stream: Box<dyn PeerStream>, ledger: Shared) -> io::Result<!> {
        let (reader, writer) = tokio::io::split(stream);
        let ((), never) = tokio::try_join!(self.send(writer), receive(reader, &ledger))?;
        Ok(never)
    }

    /// Writes each send when it is due, or as soon afterwards as the socket permits.
    async fn send(mut self, mut writer: WriteHalf<Box<dyn PeerStream>>) -> io::Result<()> {
        let mut out = Vec::new();
        while let Some(number) = self.pace.wait().await? {
            out.clear();
            self.append(number, &mut out);
            while out.len() < WRITE_BYTES
                && let Some(number) = self.pace.take(Instant::now())
            {
                self.append(number, &mut out);
            }
            writer.write_all(&out).await?;
            writer.flush().await?;
        }
        Ok(())
    }

    fn append(&mut self, number: u32, out: &mut Vec<u8>) {
        let template = &self.templates[self.turn % self.templates.len()];
        self.keys.seek(number);
        template.append(OPAQUE_BASE + number.cast_signed(), &mut self.keys, out);
        self.turn += 1;
    }
}

async fn receive(mut reader: ReadHalf<Box<dyn PeerStream>>, ledger: &Shared) -> io::Result<!> {
    let mut replies = Replies::new();
    loop {
        let count = reader.read(replies.space()).await?;
        if replies.filled(count) == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let now = Instant::now();
        while let Some((opaque, code, remark)) = replies.next()? {
            let number = opaque.wrapping_sub(OPAQUE_BASE).cast_unsigned();
            ledger.lock().record_response(number, code, remark, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::BytesMut;
    use quorumlog_protocol::frame::{Frame, Reply};
    use tokio::io::DuplexStream;

    use super::*;
    use crate::bench::latency::ledger::Ledger;
    use crate::bench::latency::schedule::Schedule;
    use crate::bench::template::Shape;

    /// Reads nothing until `until`, and then acknowledges `count` sends without delay.
    async fn stalled_broker(
        mut stream: DuplexStream,
        until: Instant,
        count: usize,
    ) -> DuplexStream {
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
        stream.shutdown().await.unwrap();
        stream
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
        let start = Instant::now();
        // The schedule outlasts the test, so that the producer abandons no message.
        let schedule = Schedule::new(start, 250, 0.0, 3600.0).unwrap();
        let ledger = Shared::new(Ledger::at_fixed_rate(schedule).into());
        let producer = Producer {
            templates: vec![Template::new(&shape, 0, None)],
            keys: Keys::new(1, 0),
            turn: 0,
            pace: Pace::new(&ledger, 0, 1, 0).unwrap(),
        };
        let (client, server) = tokio::io::duplex(512);
        let broker = stalled_broker(server, start + Duration::from_millis(500), 100);
        let (Err(closed), _reading_half) =
            tokio::join!(producer.run(Box::new(client), ledger.clone()), broker);
        assert_eq!(closed.kind(), io::ErrorKind::UnexpectedEof);

        let ledger = ledger.lock();
        assert_eq!(ledger.ack_us.len(), 100);
        // The median message was scheduled at 200 ms.
        assert!(ledger.ack_us.value_at_quantile(0.5) >= 295_000);
        assert!(ledger.send_lag_us.value_at_quantile(0.5) >= 100_000);
    }
}
