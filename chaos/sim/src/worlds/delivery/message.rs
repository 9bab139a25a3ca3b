//! The ledger's record of a message between its send and its arrival in the topic.

/// The kind of a message, with the condition for its delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    /// A message with the given delay level, starting at 1.
    Delayed(usize),
    /// A timer that is due the given number of milliseconds after its send.
    TimerAfter(u64),
    /// A timer that is due at the given group wall time.
    TimerAt(i64),
    /// The half message of a transaction.
    Half,
}

/// The conclusion that the producer's requests and responses allow about a message's arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expectation {
    Required,
    Possible,
    Forbidden,
}

#[derive(Debug)]
pub(super) struct Message {
    pub kind: Kind,
    pub sent_ms: u64,
    pub expectation: Expectation,
    pub has_arrived: bool,
    /// Whether the deletion of the topic may have removed the message.
    pub is_waived: bool,
}
