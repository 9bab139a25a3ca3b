//! TLS for clients, and the links between nodes that prove the cluster secret. All cryptography is
//! that of rustls and ring.
//!
//! Both kinds of TLS share the client ports with plain connections. The first byte distinguishes
//! TLS from plain text, and the application protocol (ALPN) distinguishes a node from a client.

mod acceptor;
mod client;
mod cluster;
mod files;
pub mod issuer;
mod net;
mod provider;

pub use self::acceptor::{Accepted, Acceptor, Transport};
pub use self::client::{certificate_covers, connect, connector};
pub use self::cluster::{ClusterSecret, generate_secret};
pub use self::files::{TlsError, Validity, certificate_expiry};
pub use self::net::SecureNet;
