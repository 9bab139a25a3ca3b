//! Promotion of a slave to master in master/slave mode.
//!
//! The master is the group's sole voter and the slaves are learners, so Raft cannot elect a
//! successor. An operator promotes a slave instead. This is a forced membership change outside the
//! protocol of the Raft thesis (chapter 4). Each promotion starts a new *epoch*, the upper bits of
//! the term, so the new master's terms exceed every term of the old master.
//!
//! # Steps
//!
//! 1. At startup, the candidate polls every member in its log. It waits for unreachable slaves,
//!    unless the operator has declared them lost or a configured timeout expires. It does not wait
//!    for the old master.
//! 2. If a peer has voted in a later epoch, the candidate follows that epoch's master instead. If a
//!    peer has a longer log, the candidate fetches the missing entries.
//! 3. The candidate requests a vote for the new epoch from each peer that responded, starting with
//!    a running master. A peer grants it only if the candidate's log is at least as recent as its
//!    own (section 3.6.1), and then rejects the old master's entries. If a peer denies the vote,
//!    the candidate returns to step 2.
//! 4. The candidate saves its vote, appends a membership with itself as the sole voter, and starts
//!    Raft.
//! 5. A node that learns of a later epoch restarts. It finds the last entry that it shares with the
//!    new master, saves a copy of its own later entries under `cut/`, truncates them, and runs as a
//!    slave.
//!
//! A master that restarts performs steps 1, 2 and 5, so that it detects a promotion that happened
//! while it was down.
//!
//! # Safety
//!
//! Within one epoch only one node appends, so of two logs the shorter is a prefix of the longer.
//! After step 3 the candidate therefore has every entry that any consulted peer acknowledged, and
//! the running slaves among them acknowledge nothing more to the old master. A running master that
//! grants its vote appends nothing afterwards, so that handover loses no entry.
//!
//! # Assumptions
//!
//! Entries that exist only on nodes that were not consulted are lost. A partitioned old master
//! keeps accepting the writes that need no slave, until it learns of the new epoch. Two concurrent
//! candidates choose different epochs only if their ids differ modulo 16.

pub(crate) mod handover;
pub(crate) mod rules;
pub(crate) mod sole_voter;
