//! Test fixtures: a stub server and an encoded record.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{FLAG_RESPONSE, Frame, HeaderKind, split};

/// Starts a server that responds to every request with `answer`.
pub async fn server(answer: fn(&Frame) -> Frame) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, answer));
        }
    });
    address
}

async fn serve(mut stream: TcpStream, answer: fn(&Frame) -> Frame) {
    let mut input = BytesMut::new();
    while let Ok(1..) = stream.read_buf(&mut input).await {
        while let Some(request) = split(&mut input).unwrap() {
            let mut reply = answer(&request);
            (reply.opaque, reply.flag) = (request.opaque, FLAG_RESPONSE);
            let bytes = reply.encode(HeaderKind::Json);
            // The client may have disconnected.
            let _closed = stream.write_all(&bytes).await;
        }
    }
}

/// An address on which no server listens. The kernel never assigns this port to another test.
pub const DEAD: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

/// Timeout for responses that must arrive. It only ends a test that hangs.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Returns a record in queue 3 of topic `T`, as encoded by RocketMQ's own classes.
pub fn record() -> Vec<u8> {
    let hex = "00000065daa320a758932aac0000000300000000000000000000000500000000000003e8\
        000000000000018bcfe568000a00000900000fa00000018bcfe568010a00000100002a9f00000000\
        0000000000000000000000026869015400075441475301\
        4102";
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}
