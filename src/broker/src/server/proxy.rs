//! The PROXY protocol (v1 and v2), with which a load balancer forwards the client's address.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};

use ppp::{v1, v2};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

const V1_PREFIX: &[u8] = b"PROXY ";
const V1_BYTES_MAX: usize = 107;
/// The address of a client for which the load balancer reports no IP address.
const UNKNOWN: (Ipv4Addr, u16) = (Ipv4Addr::UNSPECIFIED, 0);

/// Waits for the first bytes of a connection, consumes a PROXY header and returns its client
/// address. Returns `None` if there is no header, or for the `LOCAL` command of v2.
pub(super) async fn read_header(
    stream: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Option<SocketAddr>> {
    let first = stream.fill_buf().await?;
    // A remoting frame begins with the byte 0 or 1, so it cannot match either prefix.
    match &first[..first.len().min(V1_PREFIX.len())] {
        [] => Ok(None),
        first if V1_PREFIX.starts_with(first) => read_v1(stream).await.map(Some),
        first if v2::PROTOCOL_PREFIX.starts_with(first) => read_v2(stream).await,
        _ => Ok(None),
    }
}

fn malformed(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}

async fn read_v1(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<SocketAddr> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        line.push(stream.read_u8().await?);
        if line.len() > V1_BYTES_MAX || !line.is_ascii() {
            return Err(malformed(
                "a v1 header must be an ASCII line of at most 107 bytes",
            ));
        }
    }
    let header = v1::Header::try_from(&line[..]).map_err(malformed)?;
    Ok(match header.addresses {
        v1::Addresses::Tcp4(ends) => (ends.source_address, ends.source_port).into(),
        v1::Addresses::Tcp6(ends) => (ends.source_address.to_canonical(), ends.source_port).into(),
        v1::Addresses::Unknown => UNKNOWN.into(),
    })
}

async fn read_v2(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut bytes = vec![0; 16];
    stream.read_exact(&mut bytes).await?;
    let rest = u16::from_be_bytes([bytes[14], bytes[15]]);
    stream.take(rest.into()).read_to_end(&mut bytes).await?;
    let header = v2::Header::try_from(&bytes[..]).map_err(malformed)?;
    Ok(
        (header.command == v2::Command::Proxy).then(|| match header.addresses {
            v2::Addresses::IPv4(ends) => (ends.source_address, ends.source_port).into(),
            v2::Addresses::IPv6(ends) => {
                (ends.source_address.to_canonical(), ends.source_port).into()
            }
            v2::Addresses::Unspecified | v2::Addresses::Unix(_) => UNKNOWN.into(),
        }),
    )
}
