//! An independent client of the peer port. It builds handshakes and arbitrary frames, and
//! classifies the response.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The peer protocol version. A hello with another version is rejected before any other check.
pub const VERSION: u16 = 1;
/// Time to wait for a node's answer to a handshake. It is longer than the nodes' handshake timeout
/// of 2 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// The frame kind of a hello.
pub const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REJECT: u8 = 3;
const HEADER_BYTES: usize = 22;
/// Maximum number of payload bytes that are read from a node's answer. Rejections are short.
const PAYLOAD_MAX: usize = 4096;

/// The identity that a caller claims in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello<'a> {
    /// Version of the peer protocol.
    pub version: u16,
    /// Name of the Raft group.
    pub group: &'a str,
    /// Node id of the sender. Ids below 251 are encoded as one byte.
    pub from: u8,
    /// Node id of the receiver.
    pub to: u8,
}

/// A node's response to a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The node accepted the caller.
    Welcome,
    /// A rejection with its reason.
    Reject(String),
    /// The node closed the connection or sent an unexpected frame.
    Closed,
    /// The node did not react in time.
    Silence,
}

impl Hello<'_> {
    /// Encodes the hello: magic, version, group, sender, receiver and the sender's start id.
    pub fn frame(&self) -> Vec<u8> {
        let mut payload = b"qlograft".to_vec();
        payload.extend(self.version.to_le_bytes());
        payload.push(self.group.len() as u8);
        payload.extend(self.group.as_bytes());
        payload.extend([self.from, self.to, 1]);
        // The summary of an empty log.
        payload.extend([0; 8]);
        frame(HELLO, &payload)
    }
}

/// Encodes a frame: length of the part after the checksum, CRC-32C of all other bytes, kind, flags,
/// group, request id, payload.
pub fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::to_le_bytes((HEADER_BYTES - 8 + payload.len()) as u32);
    let rest = [&[kind], &[0; 13][..], payload].concat();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&length), &rest);
    [&length[..], &crc.to_le_bytes(), &rest].concat()
}

/// Sends bytes to a peer port and reads the response. Also returns the connection if the node
/// accepted the handshake.
pub async fn call(to: SocketAddr, bytes: &[u8]) -> (Answer, Option<TcpStream>) {
    let exchange = async {
        let mut stream = TcpStream::connect(to).await.ok()?;
        // The node may close the connection during the write.
        let _closed = stream.write_all(bytes).await;
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await.ok()?;
        let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let length = length.checked_sub(HEADER_BYTES - 8)?;
        let mut payload = vec![0; length.min(PAYLOAD_MAX)];
        stream.read_exact(&mut payload).await.ok()?;
        match header[8] {
            WELCOME => Some((Answer::Welcome, Some(stream))),
            REJECT => {
                let why = String::from_utf8_lossy(&payload).into_owned();
                Some((Answer::Reject(why), None))
            }
            _ => None,
        }
    };
    match tokio::time::timeout(ANSWER_WITHIN, exchange).await {
        Ok(answer) => answer.unwrap_or((Answer::Closed, None)),
        Err(_) => (Answer::Silence, None),
    }
}
