//! Decompression of the bodies that a call sends or delivers, in the node's pool.
//!
//! The memory is reserved in the pool and charged to the connection before it is allocated. The
//! reservation is flow control, and ends after [`RESERVATION_TIME`] at the latest. The charge
//! stays, so a connection that does not read its responses is closed at `maxClientBufferBytes`.

use std::time::Duration;

use quorumlog_limits::{DecompressionPool, MeasuredBatch, Reservation};
use quorumlog_protocol::grpc::{Code, Message, Status};
use quorumlog_protocol::message::{BODY_BYTES_MAX, DecompressError};
use quorumlog_runtime::tasks::detach;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Call;
use crate::server::grpc::framing::{Charge, Use};
use crate::server::grpc::message::{is_compressed, set_plain_body, too_large};
use crate::server::grpc::status::require;

/// The longest time for which a reservation waits for its client, before and after decompression.
const RESERVATION_TIME: Duration = Duration::from_secs(1);

/// The memory of decompressed bodies.
pub(in crate::server::grpc) struct PlainBodies {
    _charge: Charge,
    /// Dropping the sender ends the reservation once the connection has written its responses.
    _in_use: oneshot::Sender<()>,
}

impl Call {
    /// Decompresses the bodies of a send, because remoting consumers cannot read gzip. The caller
    /// must have authorized the send.
    pub async fn decompress_sent(&self, messages: &mut [Message]) -> Result<PlainBodies, Status> {
        let batch = self
            .measure(messages, self.node().config.message_bytes_max)
            .await;
        let reservation = self.pool().reserve(self.caller.owner(), &batch).await;
        let charge = self.charge_batch(&batch)?;
        let bodies = match reservation {
            Some(_) => {
                self.pool()
                    .run(self.caller.owner(), || batch.finish())
                    .await
            }
            None => batch.finish(),
        };
        let mut bodies = bodies.into_iter();
        for message in compressed(messages) {
            let why = "the bodies of messages together have more than 16 MiB, or take too long to \
                       decompress: split the call";
            let body = bodies
                .next()
                .ok_or_else(|| Code::MessageBodyTooLarge.because(why))?;
            message.body = body.map_err(rejection)?;
        }
        Ok(self.hold(charge, reservation))
    }

    /// Decompresses the leading stored messages that fit into one response. The other messages stay
    /// compressed. With `awaits_client`, large bodies fail unless the client reads its responses.
    pub async fn decompress_stored(
        &self,
        messages: &mut [Message],
        awaits_client: bool,
    ) -> Result<PlainBodies, Status> {
        let batch = self.measure(messages, BODY_BYTES_MAX).await;
        let reservation = self.pool().reserve(self.caller.owner(), &batch).await;
        if reservation.is_some() && awaits_client {
            let waited = timeout(RESERVATION_TIME, self.connection.memory.drained()).await;
            require(
                waited.is_ok(),
                Code::TooManyRequests,
                "earlier responses are unread",
            )?;
        }
        let charge = self.charge_batch(&batch)?;
        let finish = || {
            for (message, plain) in compressed(messages).zip(batch.finish()) {
                set_plain_body(message, plain.ok());
            }
        };
        self.pool().run(self.caller.owner(), finish).await;
        Ok(self.hold(charge, reservation))
    }

    fn pool(&self) -> &DecompressionPool {
        &self.node().routing.limits.decompression
    }

    async fn measure(&self, messages: &mut [Message], body_bytes_max: usize) -> MeasuredBatch {
        let bodies = compressed(messages)
            .map(|message| message.body.clone())
            .collect();
        let measure = || MeasuredBatch::of(bodies, body_bytes_max);
        self.pool().run(self.caller.owner(), measure).await
    }

    fn charge_batch(&self, batch: &MeasuredBatch) -> Result<Charge, Status> {
        let memory = &self.connection.memory;
        let charge = memory.charge(Use::Request, batch.bytes());
        let why = "the decompressed bodies exceed maxClientBufferBytes";
        require(!memory.account.is_evicted(), Code::TooManyRequests, why)?;
        Ok(charge)
    }

    #[expect(clippy::disallowed_methods, reason = "ends with one timer")]
    fn hold(&self, charge: Charge, reservation: Option<Reservation>) -> PlainBodies {
        let (in_use, dropped) = oneshot::channel();
        if let Some(reservation) = reservation {
            let memory = self.connection.memory.clone();
            detach(timeout(RESERVATION_TIME, async move {
                let _ = dropped.await;
                memory.drained().await;
                drop(reservation);
            }));
        }
        PlainBodies {
            _charge: charge,
            _in_use: in_use,
        }
    }
}

fn compressed(messages: &mut [Message]) -> impl Iterator<Item = &mut Message> {
    messages.iter_mut().filter(|message| is_compressed(message))
}

fn rejection(error: DecompressError) -> Status {
    match error {
        DecompressError::TooLarge(bytes_max) => too_large(bytes_max),
        DecompressError::TooSlow(_) => {
            Code::MessageCorrupted.because(format!("body: {error}: send it without compression"))
        }
        DecompressError::Invalid(_) => Code::MessageCorrupted
            .because(format!("body is not valid for body_encoding GZIP: {error}")),
    }
}
