//! The methods of [`Cluster`](super::Cluster), by subject.

pub(super) mod freshness;
pub(super) mod leadership;
pub(super) mod peers;
mod start;
mod writes;
