//! The methods of [`Group`](super::Group), by subject.

mod disk;
mod history;
mod levels;
pub(super) mod peers;
mod proposals;
mod replicas;
mod status;
mod stepping_down;
