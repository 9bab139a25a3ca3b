//! The methods of [`Routing`](super::Routing), by subject.

pub(super) mod freshness;
pub(super) mod leadership;
pub(super) mod peers;
mod start;
mod writes;
