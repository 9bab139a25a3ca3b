//! The writer task of a connection: drains the send buffer into the socket.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use quorumlog_api::ClientChannel;
use quorumlog_limits::Pacer;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::activity::Activity;
use super::client::{Client, Outgoing};

/// The maximum number of slices in one vectored write.
const SLICES_MAX: usize = 64;
/// Larger writes take their time from the budget of the [`Pacer`], because the kernel copies the
/// bytes on the runtime's thread.
const UNPACED_BYTES_MAX: usize = 256 * 1024;

/// Writes queued data until the connection closes. A failed or timed-out write closes the
/// connection.
pub(in crate::server) async fn write_replies(
    mut write: impl AsyncWrite + Unpin,
    connection: Arc<Client>,
    activity: Arc<Activity>,
    pacer: Arc<Pacer>,
) {
    loop {
        match connection.take() {
            Outgoing::Closed => return,
            Outgoing::Nothing => connection.wait_queued().await,
            Outgoing::Chunks(chunks) => {
                let is_large = chunks.iter().map(Bytes::len).sum::<usize>() > UNPACED_BYTES_MAX;
                let writing = write_chunks(&mut write, chunks, &connection, &activity);
                let written = if is_large {
                    // The future is boxed to keep the task of an ordinary connection small.
                    Box::pin(pacer.paced(writing)).await
                } else {
                    writing.await
                };
                if written.is_err() {
                    connection.close();
                    return;
                }
            }
        }
    }
}

async fn write_chunks(
    write: &mut (impl AsyncWrite + Unpin),
    mut chunks: VecDeque<Bytes>,
    connection: &Client,
    activity: &Activity,
) -> io::Result<()> {
    while !chunks.is_empty() {
        if connection.is_closed() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let n = {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let count = chunks.len().min(SLICES_MAX);
            for (slice, chunk) in slices.iter_mut().zip(&chunks) {
                *slice = IoSlice::new(chunk);
            }
            timeout(activity.idle_max, write.write_vectored(&slices[..count])).await??
        };
        if n == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        activity.moved();
        connection.written(n);
        advance(&mut chunks, n);
    }
    // The connection's reader ends this task if the client stays idle.
    write.flush().await
}

/// Drops the first `n` bytes of the chunks.
fn advance(chunks: &mut VecDeque<Bytes>, mut n: usize) {
    while let Some(first) = chunks.front_mut() {
        if n < first.len() {
            first.advance(n);
            return;
        }
        n -= first.len();
        chunks.pop_front();
    }
    assert_eq!(n, 0, "more bytes were written than there were");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advance_drops_the_written_prefix() {
        let mut chunks: VecDeque<Bytes> = [&b"abc"[..], b"de", b"f"].map(Bytes::from_static).into();
        advance(&mut chunks, 4);
        assert_eq!(chunks, ["e", "f"]);
        advance(&mut chunks, 2);
        assert!(chunks.is_empty());
    }
}
