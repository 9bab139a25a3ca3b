//! A client of the port between the nodes, written from the format alone: the hello with which a node begins, any
//! other frame, and what comes back.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// What the nodes speak. With another one a hello is turned away whatever else is wrong with it.
pub const VERSION: u16 = 5;
/// Both sides have two seconds for the handshake.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
pub const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REJECT: u8 = 3;
const HEADER_BYTES: usize = 22;
/// A rejection is short; more is not read.
const PAYLOAD_MAX: usize = 4096;

/// Who the caller says it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello<'a> {
    pub version: u16,
    pub group: &'a str,
    /// Ids of nodes; numbers below 251 are one byte.
    pub from: u8,
    pub to: u8,
}

/// What the node answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Welcome,
    /// With its reason.
    Reject(String),
    /// It closed the connection, without a word or with something else.
    Closed,
    Silence,
}

impl Hello<'_> {
    /// The hello as a frame: magic, version, group, sender, receiver, and which start of the sender it is.
    pub fn frame(&self) -> Vec<u8> {
        let mut payload = b"qlogpeer".to_vec();
        payload.extend(self.version.to_le_bytes());
        payload.push(self.group.len() as u8);
        payload.extend(self.group.as_bytes());
        payload.extend([self.from, self.to, 1]);
        frame(HELLO, &payload)
    }
}

/// A frame of this kind: length of what follows the checksum, CRC-32C of all the rest, kind, flags, group, request
/// id, payload.
pub fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::to_le_bytes((HEADER_BYTES - 8 + payload.len()) as u32);
    let rest = [&[kind], &[0; 13][..], payload].concat();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&length), &rest);
    [&length[..], &crc.to_le_bytes(), &rest].concat()
}

/// Sends bytes to a node's peer port and reads its answer; the connection is given back when it was welcomed.
pub async fn call(to: SocketAddr, bytes: &[u8]) -> (Answer, Option<TcpStream>) {
    let exchange = async {
        let mut stream = TcpStream::connect(to).await.ok()?;
        // The node may close while it is still being written to.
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
