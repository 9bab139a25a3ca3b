//! The latest use of this node by a producer or a consumer.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::time::Instant;

/// The shortest time between two updates, so that nearly all requests only read the lock.
const RESOLUTION: Duration = Duration::from_secs(1);

/// The client that has last sent to this node or polled it, over any protocol.
#[derive(Default)]
pub(crate) struct LastClient(RwLock<Option<(SocketAddr, Instant)>>);

impl LastClient {
    pub fn record(&self, client: SocketAddr, now: Instant) {
        let last = *self.0.read();
        if last.is_none_or(|(_, at)| now >= at + RESOLUTION) {
            *self.0.write() = Some((client, now));
        }
    }

    /// Returns the client's address, if its request has arrived within `span`.
    pub fn within(&self, span: Duration) -> Option<SocketAddr> {
        let (client, at) = (*self.0.read())?;
        (at.elapsed() < span + RESOLUTION).then_some(client)
    }
}
