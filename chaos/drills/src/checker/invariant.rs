//! The invariants that the checker verifies.

use std::fmt;

/// An invariant of the broker. Its `I-n` number appears in reports and in `chaos/README.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// I-1: An acknowledged message is at its offset on every node.
    NoLoss,
    /// I-2: Every message that is read was sent earlier, with the same bytes.
    NoPhantom,
    /// I-3: A refused message is not stored anywhere, not even in a log.
    FailMeansAbsent,
    /// I-4: A message is stored at most once, or at most once per attempt without deduplication.
    AtMostOnce,
    /// I-5: An offset holds the same message for all readers at all times.
    OneValue,
    /// I-6: Offsets have no gaps, and a queue's minimum and maximum offsets never decrease.
    Dense,
    /// I-7: A message acknowledged before a send began has a smaller offset than that send.
    RealTimeOrder,
    /// I-8: Reads skip no message and see earlier acknowledged writes. A message that was read is
    /// never lost.
    Reads,
    /// I-9: A committed consumer offset is never lost.
    ConsumerOffset,
    /// I-10: Only expired messages are deleted, and only if retention is enabled.
    Retention,
    /// I-11: Without a majority, no send is acknowledged. Every send gets a timely response that
    /// states its outcome.
    Refusal,
    /// I-12: Each term has at most one leader.
    ElectionSafety,
    /// I-13: A node's term and vote never regress, even after a crash.
    VoteKept,
    /// I-14: A node's committed and applied indexes never decrease, and never exceed its log.
    Progress,
    /// I-15: Logs that share an entry are identical up to that entry, and committed entries are the
    /// same on all nodes.
    LogMatching,
    /// I-16: A leader has every entry that was committed in an earlier term.
    LeaderCompleteness,
    /// I-17: A committed entry is durable on a majority.
    Quorum,
    /// I-18: The queue index files match the log.
    QueueView,
    /// I-19: An entry that was reported durable survives a crash.
    Durable,
    /// I-20: After all faults end, the group elects one leader, catches up and acknowledges writes.
    Recovers,
    /// I-21: Writes continue during a fault that leaves a majority available.
    WritesContinue,
    /// I-22: Memory, file descriptors, threads and elections are bounded. No process exits
    /// unexpectedly or panics.
    Bounded,
}

impl fmt::Display for Invariant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Invariant::NoLoss => "I-1 no loss",
            Invariant::NoPhantom => "I-2 no phantom",
            Invariant::FailMeansAbsent => "I-3 fail means absent",
            Invariant::AtMostOnce => "I-4 at most once",
            Invariant::OneValue => "I-5 one offset, one value",
            Invariant::Dense => "I-6 dense and monotonic",
            Invariant::RealTimeOrder => "I-7 real-time order",
            Invariant::Reads => "I-8 reads",
            Invariant::ConsumerOffset => "I-9 consumer offset",
            Invariant::Retention => "I-10 retention",
            Invariant::Refusal => "I-11 refusal",
            Invariant::ElectionSafety => "I-12 election safety",
            Invariant::VoteKept => "I-13 vote and term kept",
            Invariant::Progress => "I-14 committed and applied never decrease",
            Invariant::LogMatching => "I-15 log matching",
            Invariant::LeaderCompleteness => "I-16 leader completeness",
            Invariant::Quorum => "I-17 committed means durable on a majority",
            Invariant::QueueView => "I-18 queues match the log",
            Invariant::Durable => "I-19 durable entries survive",
            Invariant::Recovers => "I-20 recovers after healing",
            Invariant::WritesContinue => "I-21 writes continue during a fault",
            Invariant::Bounded => "I-22 bounded",
        })
    }
}
