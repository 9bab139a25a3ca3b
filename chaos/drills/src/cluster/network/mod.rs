//! The network between the nodes (loopback or network namespaces) and its faults.

pub mod balancer;
mod links;
pub mod netns;
#[cfg(feature = "harness")]
pub mod nfq;
pub mod peer_handshake;
pub mod ports;
pub mod proxy;
pub mod site;
pub mod switch;
