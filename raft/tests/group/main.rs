//! Groups of nodes in one process. One binary, so that there is one link and no file waits for the slowest test of another.

mod emptied;
mod full_disks;
mod learners;
mod peers;
mod purge;
mod replication;
mod requests;
mod support;
