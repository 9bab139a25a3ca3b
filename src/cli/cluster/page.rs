//! A TCP proxy that keeps the web page of a local cluster at one address while nodes fail.
//!
//! Each node has its own history of events, which begins at its start. The proxy therefore stays
//! with one node until that node fails. A node serves one read-only request per connection, so the
//! proxy can repeat a request at the next node without parsing HTTP.

use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const REQUEST_BYTES_MAX: u64 = 32 * 1024;
const CONNECTIONS_MAX: usize = 128;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// A request that detects a paused node. The page's own requests can be slow on a running node.
const PROBE: &[u8] = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const NO_NODE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\r\n\
                         No node responds. Start the nodes with `quorumlog cluster restart`.\n";

/// The proxy. It holds the HTTP ports of the nodes, in the order in which they are tried.
#[derive(Clone)]
pub(super) struct PageProxy(watch::Sender<Vec<u16>>);

impl PageProxy {
    pub fn new(ports: Vec<u16>) -> PageProxy {
        PageProxy(watch::Sender::new(ports))
    }

    /// Makes the node with this HTTP port the last choice.
    pub fn demote(&self, port: u16) {
        self.0
            .send_modify(|ports| ports.sort_by_key(|other| *other == port));
    }

    /// Serves connections. Cancelling the future closes them.
    pub async fn serve(&self, listener: TcpListener) -> ! {
        let mut connections = JoinSet::new();
        loop {
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }
            match listener.accept().await {
                Ok((browser, _)) => {
                    connections.spawn(timeout(CONNECTION_TIMEOUT, self.clone().forward(browser)));
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    async fn forward(self, mut browser: TcpStream) -> std::io::Result<()> {
        let mut request = Vec::new();
        let mut reader = BufReader::new((&mut browser).take(REQUEST_BYTES_MAX));
        while !request.ends_with(b"\r\n\r\n") {
            if reader.read_until(b'\n', &mut request).await? == 0 {
                return Ok(());
            }
        }
        let ports = self.0.borrow().clone();
        for port in ports {
            if let Some(response) = while_alive(|bytes| exchange(port, bytes), &request).await {
                return browser.write_all(&response).await;
            }
            self.demote(port);
        }
        browser.write_all(NO_NODE).await
    }
}

/// Runs `exchange` for a request, and probes the node until it responds. Returns `None` as soon as
/// a probe fails, because a node can be paused at any time.
async fn while_alive<'a, F: Future<Output = Option<Vec<u8>>>>(
    exchange: impl Fn(&'a [u8]) -> F,
    request: &'a [u8],
) -> Option<Vec<u8>> {
    let probes = async {
        loop {
            sleep(PROBE_INTERVAL).await;
            timeout(PROBE_TIMEOUT, exchange(PROBE)).await.ok()??;
        }
    };
    tokio::select! {
        biased;
        response = exchange(request) => response,
        failed = probes => failed,
    }
}

/// Sends a request to a node. Returns the response, or `None` if the node has failed.
async fn exchange(port: u16, request: &[u8]) -> Option<Vec<u8>> {
    let mut node = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok()?;
    node.write_all(request).await.ok()?;
    let mut response = Vec::new();
    node.read_to_end(&mut response).await.ok()?;
    (!response.is_empty()).then_some(response)
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_node_is_awaited_only_until_it_is_paused() {
        const SLOW: Duration = Duration::from_secs(5);
        // Each row: the start of the pause, whether a response arrives, and the time of the result.
        for (pause_ms, responds, end_ms) in
            [(0, false, 1250), (600, false, 1750), (6000, true, 5000)]
        {
            let begun = Instant::now();
            let node = |request: &'static [u8]| async move {
                if request != PROBE {
                    sleep(SLOW).await;
                }
                if begun.elapsed().as_millis() >= pause_ms {
                    std::future::pending::<()>().await;
                }
                Some(request.to_vec())
            };
            let response = timeout(CONNECTION_TIMEOUT, while_alive(node, b"page")).await;
            assert_eq!(response, Ok(responds.then(|| b"page".to_vec())));
            assert_eq!(begun.elapsed().as_millis(), end_ms);
        }
    }
}
