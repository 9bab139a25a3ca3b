//! The gRPC port of a simulated broker.
//!
//! A simple framing replaces HTTP/2, and a connection carries one call at a time. A request consists
//! of three chunks: the method, the client id and the gRPC body. A response is one chunk.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use quorumlog::protocol::grpc::PATH_PREFIX;
use quorumlog::server::grpc::{Connection, Service, serve_call};
use quorumlog_raft::env::PeerStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

pub(crate) const GRPC_PORT: u16 = 8081;

/// Prefixes `content` with its length.
pub(crate) fn chunk(content: &[u8]) -> Vec<u8> {
    [&(content.len() as u32).to_be_bytes(), content].concat()
}

pub(crate) async fn read_chunk(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let mut content = vec![0; from.read_u32().await? as usize];
    from.read_exact(&mut content).await?;
    Ok(content.into())
}

/// Serves one connection until the client closes it.
pub(super) async fn serve(
    service: Arc<Service>,
    peer: SocketAddr,
    mut stream: Box<dyn PeerStream>,
) {
    let connection = Connection::new(service, peer);
    while serve_one(&connection, &mut stream).await.is_ok() {}
    connection.close();
}

async fn serve_one(
    connection: &Arc<Connection>,
    stream: &mut Box<dyn PeerStream>,
) -> io::Result<()> {
    let (method, client_id) = (read_chunk(stream).await?, read_chunk(stream).await?);
    let request = hyper::Request::post(format!("{PATH_PREFIX}{}", method.escape_ascii()))
        .header("x-mq-client-id", &client_id[..])
        .header("x-mq-language", "JAVA")
        .body(tonic::body::Body::new(Full::new(read_chunk(stream).await?)))
        .expect("the clients send valid calls");
    let call = async {
        serve_call(connection.clone(), request)
            .await
            .into_body()
            .collect()
            .await
    };
    let body = tokio::select! {
        biased;
        body = call => body.map_err(io::Error::other)?.to_bytes(),
        // The client sends nothing during a call, so it has closed the connection.
        _ = stream.read_u8() => return Err(io::ErrorKind::ConnectionAborted.into()),
    };
    stream.write_all(&chunk(&body)).await
}
