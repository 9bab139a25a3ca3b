//! `GET /probe` on the broker port, with which Prometheus probes the group address.
//!
//! A load balancer forwards only the client ports, and Prometheus speaks only HTTP. The response is
//! an empty scrape, so it needs neither TLS nor a login. A remoting frame begins with the byte 0 or
//! 1, and cannot be mistaken for the request.

use std::io::{self, ErrorKind};

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const REQUEST: &[u8] = b"GET /probe";
const REQUEST_BYTES_MAX: u64 = 8 << 10;
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n\
                          Content-Length: 0\r\nConnection: close\r\n\r\n";

/// Serves the connection if it is a probe, and returns whether it was. Consumes no byte of a frame.
pub(super) async fn serve(
    read: &mut (impl AsyncBufRead + Unpin),
    write: &mut (impl AsyncWrite + Unpin),
) -> io::Result<bool> {
    let first = read.fill_buf().await?;
    if first.is_empty() || !(first.starts_with(REQUEST) || REQUEST.starts_with(first)) {
        return Ok(false);
    }
    let mut start = [0; REQUEST.len()];
    read.read_exact(&mut start).await?;
    if start != REQUEST {
        return Err(ErrorKind::InvalidData.into());
    }
    write.write_all(RESPONSE).await?;
    // The client closes first. HAProxy would turn this end's close into a reset, which can
    // discard the response.
    tokio::io::copy(&mut read.take(REQUEST_BYTES_MAX), &mut tokio::io::sink()).await?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    #[tokio::test]
    async fn only_a_probe_gets_the_response_even_in_fragments() {
        for (request, fragment_bytes, expected) in [
            ("GET /probe HTTP/1.1\r\n\r\n", 16, Some(true)),
            ("GET /probe?target=a HTTP/1.1\r\n\r\n", 1, Some(true)),
            ("GET /metrics HTTP/1.1\r\n\r\n", 16, Some(false)),
            ("GET /metrics HTTP/1.1\r\n\r\n", 4, None),
            ("\0\0\0\x04", 1, Some(false)),
            ("", 1, Some(false)),
        ] {
            let mut read = BufReader::with_capacity(fragment_bytes, request.as_bytes());
            let mut response = Vec::new();
            assert_eq!(serve(&mut read, &mut response).await.ok(), expected);
            assert_eq!(response == RESPONSE, expected == Some(true), "{request}");
        }
    }
}
