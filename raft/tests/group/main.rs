//! Integration tests of groups of nodes in one process. They form one binary, so that they link
//! once and run in parallel.

mod elections;
mod full_disks;
mod learners;
mod levels;
mod lost_files;
mod lost_tail;
mod peers;
mod purge;
mod remote;
mod replication;
mod requests;
mod support;
mod wiped;
mod witness;
