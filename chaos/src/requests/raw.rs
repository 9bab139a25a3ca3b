//! Sends arbitrary bytes over a plain socket and observes the server's reaction.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorumlog_drills::simulator::connect;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The server's reaction to raw bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// The server closed the connection.
    Closed,
    /// The server sent data.
    Replied,
    /// The server neither responded nor closed the connection in time.
    Silent,
}

/// Sends `bytes` over a new connection and waits up to `within` for a reaction. With `hang_up`, the
/// write side is then closed, so the server cannot wait for the rest of a frame.
///
/// # Errors
///
/// Fails if the connection cannot be established.
pub async fn poke(
    to: SocketAddr,
    bytes: &[u8],
    hang_up: bool,
    within: Duration,
) -> io::Result<Reaction> {
    let mut stream = tokio::time::timeout(within, connect(to)).await??;
    let reaction = async {
        // The server may close the connection during the write.
        let _closed = stream.write_all(bytes).await;
        if hang_up {
            let _closed = stream.shutdown().await;
        }
        match stream.read(&mut [0; 1024]).await {
            Ok(0) | Err(_) => Reaction::Closed,
            Ok(_) => Reaction::Replied,
        }
    };
    let reaction = tokio::time::timeout(within, reaction).await;
    Ok(reaction.unwrap_or(Reaction::Silent))
}

/// Builds a frame with correct lengths around an arbitrary header encoding and header.
pub fn frame_bytes(kind: u8, header: &[u8], body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    out.extend(((4 + header.len() + body.len()) as u32).to_be_bytes());
    out.extend((u32::from(kind) << 24 | header.len() as u32).to_be_bytes());
    out.extend(header);
    out.extend(body);
    out
}
