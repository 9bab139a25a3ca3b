//! The network between the nodes (loopback or network namespaces) and its faults.

pub mod balancer;
mod links;
pub mod netns;
pub mod ports;
pub mod site;
pub mod switch;
