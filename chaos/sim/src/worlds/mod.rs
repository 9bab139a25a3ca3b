//! The simulated worlds. Each world derives a plan from the seed, runs it, and checks invariants.
//!
//! - [`raft`]: one group under faults of processes, disks, clocks and the network.
//! - [`master_slave`]: a master, its slaves, name servers and an operator.
//! - [`delivery`]: timers, transactions, retries and POP.
//! - [`writes`]: pipelined writes under lost responses and late packets.
//! - [`forks`]: volumes that are wiped or rolled back, and then return.
//! - [`links`]: one-way links, name lookups and leadership transfers.
//! - [`catch_up`]: a follower that stays behind while topics and users change.
//! - [`groups`]: two groups, their name servers, and the consumers behind a group address.
//! - [`witness`]: two data nodes, a witness and a remote replica, also during a rolling upgrade.
//! - [`retention`]: voters whose files have different retention limits.
//! - [`backlogs`]: small disks that a stopped consumer group or a snapshot fills.
//! - [`sites`]: a rehearsal, a site failover, and the return of the old site.
//! - [`zones`]: distant nodes with narrow links, under load.

pub mod backlogs;
pub mod catch_up;
pub mod delivery;
pub mod forks;
pub mod groups;
pub mod links;
pub mod master_slave;
pub mod raft;
pub mod retention;
pub mod sites;
pub mod witness;
pub mod writes;
pub mod zones;
