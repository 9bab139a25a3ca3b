//! The master/slave protocol: how a node becomes the master, and how the other nodes follow it.
//!
//! The master is the group's sole voter and the slaves are learners, so Raft cannot elect a
//! successor. Every node starts as a replica that only serves reads. A node that is configured as
//! the master then runs a *takeover*, both after an ordinary restart and when an operator promotes
//! it. A takeover is the first phase of Paxos with all replicas as the quorum. It replaces the
//! membership outside the protocol of the Raft thesis (chapter 4).
//!
//! `rules` decides each step as a pure function. `supervisor` collects its inputs and performs the
//! steps, and `replica` answers the other nodes.
//!
//! # Steps
//!
//! 1. The candidate polls every replica that a name server lists or that the best log names. The
//!    best log is the one whose last entry has the highest term, then the highest index.
//! 2. The candidate waits until all of them respond. It skips the old master after a timeout if a
//!    responding slave recorded losing that master while in sync. It skips other replicas only if
//!    the operator has accepted the loss, or has chosen a mode that acknowledges without them.
//! 3. The candidate chooses a *ballot*: a term above every term that it has seen. Each replica
//!    durably promises the ballot, and rejects older terms from then on. A running master promises
//!    first, after it has finished the writes in flight.
//! 4. The candidate polls again, and copies the best log.
//! 5. If the old master did not vouch for the end of that log, the candidate appends an entry that
//!    starts a new offset epoch. It appends a membership with itself as the sole voter, and leads
//!    in the term after its ballot.
//! 6. A replica accepts entries of a new term only after it has compared its log with the log of
//!    that term's master. If the logs have diverged, the replica restarts, saves a copy of its own
//!    later entries under `cut/`, and truncates them.
//!
//! A candidate or master that learns of a later term gives up, and runs as a slave.
//!
//! # Safety
//!
//! *A term has one writer.* A ballot exceeds all terms that the candidate has seen, and has 19 or
//! more random bits against the terms that it has not seen. Node ids would not do, because a
//! directory can be copied. Two logs with the same last term are therefore prefixes of one another.
//!
//! *The best log has every entry that a consulted replica acknowledged.* A replica reports its log
//! after its promise, so it acknowledges nothing older afterwards. A log that ends in the same term
//! as the best log is a prefix of it. The entries of earlier terms were collected in the same way
//! by the master that wrote the last term.
//!
//! *No queue offset is reused.* Consumers see only entries that their master had. If that master
//! responds and its log is the best log, the new master has all of them. In every other case the
//! new master starts an offset epoch.
//!
//! # Assumptions
//!
//! - Entries that exist only on skipped replicas are lost.
//! - A slave cannot distinguish a dead master from a partition. If the master continued without the
//!   slave, and is unreachable during the takeover, its later entries are lost unless a responding
//!   replica has them.
//! - A replaced master that needs no slave for an acknowledgement continues until it reaches a
//!   replica or a name server that knows the later term.
//! - A promise survives a power loss, but an acknowledged entry does so only with `SYNC_FLUSH`.

mod compare;
mod contact;
pub(crate) mod expand;
pub(crate) mod masterless;
pub(crate) mod replica;
pub(crate) mod rules;
pub(crate) mod supervisor;

pub(crate) use self::compare::apply_pending_truncation;
