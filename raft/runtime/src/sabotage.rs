//! Deliberate bugs for mutation tests, which prove that the test suites detect them.
//!
//! Only a build with the `sabotage` feature contains the bugs or reads the environment variable
//! that selects one. No member of the workspace enables the feature.
//!
//! This is the registry for the whole program, including the broker. Each bug is one condition at
//! the place that enforces the rule it breaks. `chaos/mutation-tests.tsv` lists the test that
//! detects each bug. openraft enforces the rules of `commit-by-count` and `progress-unsorted`, and
//! part of `write-without-lease`; those bugs are in `chaos/mutation-tests.patch`.

/// Environment variable that selects the bug, for example `QUORUMLOG_SABOTAGE=ack-before-sync`.
#[cfg(feature = "sabotage")]
const VARIABLE: &str = "QUORUMLOG_SABOTAGE";

/// Declares the bugs, each with a description and a name.
macro_rules! registry {
    ($($(#[doc = $broken:literal])+ $mistake:ident = $name:literal;)+) => {
        /// A deliberate bug that a sabotage build can enable.
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub enum Sabotage {
            $($(#[doc = $broken])+ $mistake,)+
        }

        /// Every bug with its name and description.
        #[cfg(feature = "sabotage")]
        const ALL: &[Entry] = &[
            $((Sabotage::$mistake, $name, concat!($($broken),+)),)+
        ];
    };
}

registry! {
    /// An append is reported durable after the write, before the fsync.
    AckBeforeSync = "ack-before-sync";
    /// A follower acknowledges an append before its fsync.
    FollowerUnsynced = "follower-unsynced";
    /// The leader counts an append as acknowledged as soon as it is sent.
    AckOnSend = "ack-on-send";
    /// A vote is written without fsync.
    VoteUnsynced = "vote-unsynced";
    /// The directory is not fsynced after a new segment is created.
    SegmentNameUnsynced = "segment-name-unsynced";
    /// A failed fsync is retried, and its data is acknowledged.
    SyncRetried = "sync-retried";
    /// The durable mark records the written position instead of the fsynced position.
    MarkAhead = "mark-ahead";
    /// With `flushDurableMark`, an entry is acknowledged before the durable mark covers it.
    AckBeforeMark = "ack-before-mark";
    /// A direct write repeats the last partial block of the log without reading it first.
    PartialBlockUnread = "partial-block-unread";
    /// The zeros that precede the log's growth start one block early.
    ZerosOverEntries = "zeros-over-entries";
    /// Recovery truncates the log at damage before the durable mark.
    DamageTruncated = "damage-cut";
    /// Truncation keeps the first conflicting entry.
    TruncateOneShort = "truncate-one-short";
    /// A follower reports a conflict to the leader as a match.
    ConflictMatched = "conflict-matched";
    /// A wiped node votes and follows before it has resynced.
    WipedNodeVotes = "emptied-votes";
    /// A restarted node votes and campaigns although another voter has a more recent log.
    LostTailVotes = "lost-tail-votes";
    /// Recovery does not detect that the newest segment is missing.
    MissingSegmentIgnored = "newest-not-missed";
    /// Recovery accepts a gap after a sealed segment whose durable mark does not exclude it.
    GapUnchecked = "gap-unchecked";
    /// Entries are acknowledged although the file of the active segment was deleted.
    UnlinkedAcknowledged = "unlinked-acknowledged";
    /// A lost segment is replaced with entries that the following segment does not confirm.
    CopyUnproven = "copy-unproven";
    /// A replica that rejects entries stays in the in-sync set.
    RejectingInSync = "rejecting-in-sync";
    /// A full follower also rejects the entries that block every commit.
    FullBlocksCommit = "full-blocks-commit";
    /// A replica does not seal its active segment before a trim that ends in it.
    TrimInActive = "trim-in-active";
    /// A remote replica is in the in-sync set, and its copies count for acknowledgements.
    RemoteCounts = "remote-counts";
    /// Recovery trusts data that a failed fsync left in the page cache.
    CacheTrusted = "cache-trusted";
    /// A restarted leader resumes leadership in its old term.
    LeaderRestored = "leader-restored";
    /// A restarted node votes and campaigns without waiting for its earlier lease to expire.
    NoRestartLease = "no-restart-lease";
    /// Entries from an earlier term are committed by counting replicas.
    CommitByCount = "commit-by-count";
    /// The replicas' match indexes are not sorted before the majority's index is selected.
    ProgressUnsorted = "progress-unsorted";
    /// A node starts an election without a pre-vote.
    NoPreVote = "no-pre-vote";
    /// The leader serves linearizable reads without a lease.
    ReadWithoutLease = "read-without-lease";
    /// The leader proposes without a lease.
    WriteWithoutLease = "write-without-lease";
    /// A new leader serves requests before it has applied the entries of earlier terms.
    NotReady = "not-ready";
    /// An entry discarded after a leader change is reported as refused.
    DiscardedRefused = "discarded-refused";
    /// A write that times out is reported as refused.
    LateRefused = "late-refused";
    /// A forwarded write that gets no response from the leader is reported as refused.
    UnansweredRefused = "unanswered-refused";
    /// Each write of a forwarded batch receives the result of the next write.
    BatchResultsShifted = "batch-results-shifted";
    /// The Raft core waits for the disk.
    DiskOnCore = "disk-on-core";
    /// Each process locks a different file in the data directory.
    LockNotTaken = "lock-not-taken";
    /// A node accepts the data directory of another node.
    ForeignDirectory = "foreign-directory";
    /// The checksum of a peer frame is not verified.
    FrameUnchecked = "frame-unchecked";
    /// The handshake accepts any node of any group.
    HelloUnchecked = "hello-unchecked";
    /// A node that restarts from a checkpoint skips the next entry.
    EntrySkipped = "entry-skipped";
    /// A checkpoint claims one more entry than it includes.
    CheckpointLate = "checkpoint-late";
    /// Checkpoints omit the deduplication window.
    WindowNotKept = "window-not-kept";
    /// Queue offsets restart at zero after a restart from a checkpoint.
    EndsNotRestored = "ends-not-restored";
    /// A consumer offset is stored only on the node that received it.
    OffsetLocal = "offset-local";
    /// Apply ignores the recorded outcome of a write.
    NumbersForgotten = "numbers-forgotten";
    /// Apply accepts a copy of a write whose number its node has closed.
    SettledApplied = "settled-applied";
    /// Apply accepts a write whose predecessor the log has lost.
    PredecessorUnchecked = "predecessor-unchecked";
    /// Apply accepts a write after its deadline.
    LateApplied = "late-applied";
    /// Apply accepts a write whose deadline belongs to another generation of log time.
    GenerationIgnored = "generation-ignored";
    /// Apply accepts a write behind a later one, and a node sends its open writes again in reverse
    /// order.
    OrderUnchecked = "order-unchecked";
    /// Apply lets a late or superseded copy of a pop take messages.
    StalePopApplied = "stale-pop-applied";
    /// The leader accepts a batch of writes although an earlier batch is missing or was returned.
    PassUnchecked = "pass-unchecked";
    /// Log time follows each leader's wall clock.
    ClockFollows = "clock-follows";
    /// A delayed message is dropped if its queue no longer exists when it is due.
    DueDropped = "due-dropped";
    /// The first search for due timers skips a range of segments whose last timer is pending.
    TimerSkipped = "timer-skipped";
    /// A run file of the key index is used without a check against the log.
    RunUnchecked = "run-unchecked";
    /// A due timer is delivered although an unprocessed cancellation matches it.
    CancellationIgnored = "cancellation-ignored";
    /// A commit or rollback of a transaction that has ended succeeds, whatever the outcome was.
    LateEndSucceeds = "late-end-succeeds";
    /// A repeated commit or rollback of a transaction is refused.
    RepeatedEndRefused = "repeated-end-refused";
    /// A transaction check is repeated while its producer still answers earlier checks.
    QueuedCheckRepeated = "queued-check-repeated";
    /// A retried message is stored again.
    NoDeduplication = "no-deduplication";
    /// The checksum of a record is not verified when it is read.
    RecordUnchecked = "record-unchecked";
    /// Every node serves reads that require the leader.
    FollowerReads = "follower-reads";
    /// A frame's buffer is allocated at the length that the frame announces.
    AnnouncedLength = "announced-length";
    /// An admin request runs although its client has closed the connection.
    AbandonedRequestRuns = "abandoned-request-runs";
    /// The time of an admin request starts when a paused node reads it.
    PauseNotCounted = "pause-not-counted";
    /// A new master leads without fetching the entries that only other replicas have.
    FetchSkipped = "fetch-skipped";
    /// A master continues although a name server lists a master of a later term.
    LaterTermIgnored = "later-term-ignored";
    /// A starting master ignores the running master of another group with its broker name.
    ForeignMasterIgnored = "foreign-master-ignored";
    /// A new master that may lack messages continues the old queue offsets.
    OffsetEpochSkipped = "offset-epoch-skipped";
    /// A recovery continues the old queue offsets.
    RecoveryWithoutEpoch = "recovery-without-epoch";
    /// A fencing call does not stop the old member that it has reached.
    OldSiteContinues = "old-site-continues";
    /// A rehearsal gets a generation that supersedes the original.
    RehearsalFences = "rehearsal-fences";
    /// A fencing call that finds a later generation stops its caller.
    FencingStopsCaller = "fencing-stops-caller";
    /// A leader deletes by its own retention limits, although another voter keeps more.
    OwnRetentionLimits = "own-retention-limits";
    /// A leader deletes before the other voters have reported their retention limits.
    LimitsNotAwaited = "limits-not-awaited";
    /// A leader waits for the retention limits of an absent voter.
    AbsentVoterAwaited = "absent-voter-awaited";
    /// A leader ignores the retention limits that an absent voter has announced.
    AnnouncedLimitsIgnored = "announced-limits-ignored";
    /// Forced deletion continues although it frees no space.
    FutileDeletionRepeated = "futile-deletion-repeated";
    /// Retention deletes the unread messages of a protected consumer group.
    ProtectionIgnored = "protection-ignored";
    /// Retention deletes the unread messages of a consumer group with default settings.
    ReadersIgnored = "readers-ignored";
    /// Retention does not ask the other broker groups for the readers of a topic.
    OtherReadersIgnored = "other-readers-ignored";
    /// A reader whose offsets a trim has passed counts as abandoned.
    OvertakenReaderAbandoned = "overtaken-reader-abandoned";
    /// The leader skips unmatched messages as soon as the members of the moment agree.
    MomentaryFilterTrusted = "momentary-filter-trusted";
    /// Retention deletes the POP retries of a consumer group.
    RetriesUnprotected = "retries-unprotected";
    /// A trim that was planned before a protection is proposed after it.
    TrimFollowsProtection = "trim-follows-protection";
    /// A trim deletes dead letters that have not been copied yet.
    KeptLettersTrimmed = "kept-letters-trimmed";
    /// A voter gives up the end of its log although its leader has no majority.
    TailGivenUp = "tail-given-up";
    /// A recovery does not call the voters that the data directory records.
    MainSiteUnchecked = "main-site-unchecked";
    /// A fencing recovery skips no terms, so name servers can prefer the old site.
    OldSiteOutranks = "old-site-outranks";
    /// A recovery omits the longer tail of a witness without asking the operator.
    TailNotReported = "tail-not-reported";
    /// A promotion waits for unreachable replicas although the operator has accepted their loss.
    LossNotAccepted = "loss-not-accepted";
    /// Retention deletes popped messages that are not acknowledged.
    InFlightTrimmed = "in-flight-trimmed";
    /// A change of the invisible time is confirmed but not applied.
    InvisibleTimeKept = "invisible-time-kept";
    /// The messages of a push consumer are released although the consumer is connected.
    LiveHolderReleased = "live-holder-released";
    /// The messages of a response are renewed although the poll has timed out at the consumer.
    LostResponseRenewed = "lost-response-renewed";
    /// A client that takes every response as a success gets the error of its send-back.
    FailedSendBackAnswered = "failed-send-back-answered";
    /// Group wall time follows the latest system clock instead of the median.
    LatestClockWins = "latest-clock-wins";
    /// A dead letter keeps waiting after it was resent.
    ResentLetterKept = "resent-letter-kept";
    /// A purge removes all dead letters of the group, including those that arrived later.
    PurgeTakesAll = "purge-takes-all";
    /// The lag omits popped messages that are not acknowledged.
    LagOmitsInFlight = "lag-omits-in-flight";
    /// Pending messages are not copied forward, so one distant timer blocks retention.
    PendingNotCopied = "pending-not-copied";
    /// Nodes do not compare the histories of their logs.
    ForkIgnored = "fork-ignored";
    /// A node truncates committed entries for a majority with another history, also with
    /// `SYNC_FLUSH`.
    ForkCut = "fork-cut";
    /// A leader keeps its term although a replica follows another leader of that term.
    RepeatedTermKept = "repeated-term-kept";
    /// The uncommitted entries of a deposed leader count as another history.
    StaleTailIsFork = "stale-tail-is-fork";
    /// An empty node follows one of two peers that have different histories.
    EmptyNodeChooses = "empty-node-chooses";
    /// A leader starts no offset epoch when it meets another history.
    ForkWithoutEpoch = "fork-without-epoch";
    /// A slave's record of losing its master stays valid while the slave is stopped.
    LossRecordKept = "loss-record-kept";
    /// A witness deletes committed entries that a data node lacks.
    WitnessDeletesEarly = "witness-deletes-early";
    /// A running node keeps its link to a peer that its new list omits.
    UnlistedPeerKept = "unlisted-peer-kept";
    /// A running node accepts a list of peers without a majority of the voters.
    MajorityUnlisted = "majority-unlisted";
    /// A witness sends its empty snapshot to a data node.
    WitnessSendsSnapshot = "witness-sends-snapshot";
    /// A leading witness accepts writes.
    WitnessAcceptsWrite = "witness-accepts-write";
    /// A leading witness neither transfers leadership nor resigns.
    WitnessKeepsLeading = "witness-keeps-leading";
    /// A full witness replaces a part of its tail by the leader's snapshot.
    WitnessTakesSnapshot = "witness-takes-snapshot";
    /// A new leader serves no reads while a full witness blocks its first commit.
    WitnessBlocksReads = "witness-blocks-reads";
    /// The format level rises although a member does not respond.
    RaiseWithoutMember = "raise-without-member";
    /// The format level rises although a member cannot read it.
    RaiseDespiteOld = "raise-despite-old";
    /// A node stores and applies a format level that it cannot read.
    LevelUnchecked = "level-unchecked";
    /// A newer binary writes a new command before the group has its format level.
    CommandBeforeLevel = "command-before-level";
    /// A leader never resumes after a transfer whose successor is not elected.
    EndlessTransfer = "endless-transfer";
    /// A connection attempt does not use the answer of an earlier name lookup.
    LookupNotKept = "lookup-not-kept";
    /// A follower that the leader cannot dial serves reads from its own state.
    BypassedReads = "bypassed-reads";
    /// A node is ready for writes whenever it finds a leader that accepts them.
    ReadyForGroup = "ready-for-group";
    /// A node that is behind reports itself ready.
    ReadyWhileBehind = "ready-while-behind";
    /// A node that is behind computes routes from its own state.
    RoutesWhileBehind = "routes-while-behind";
    /// A remote replica without a leader starts consumers at the end of the queue.
    RemoteStartsAtEnd = "remote-starts-at-end";
    /// A node does not announce to its peers that it is not ready.
    VerdictNotAnnounced = "verdict-not-announced";
    /// A node without peers returns older routes than it has relayed.
    RelayedRouteDropped = "relayed-route-dropped";
    /// A peer behind a firewall that rejects connections counts as stopped.
    RejectedIsStopped = "rejected-is-stopped";
    /// Routes offer the write front of a node that cannot dial the leader.
    CutOffFront = "cut-off-front";
    /// A name server offers a registered write front whose node reaches no leader.
    RegisteredCutOff = "registered-cut-off";
    /// A name server routes the write fronts that have registered, instead of those of the voters.
    RemovedFrontStays = "removed-front-stays";
    /// A write front offers the read queues of a topic.
    FrontReadable = "front-readable";
    /// The write front of the leader offers write queues.
    LeaderFrontUsed = "leader-front-used";
    /// A node behind a group address ignores the consumers of the other nodes.
    MembersNotShared = "members-not-shared";
    /// The health of a group ignores the links between its nodes.
    LinksIgnored = "links-ignored";
    /// A leader ignores the earlier transfers to the preferred leader.
    NoTransferBackOff = "no-transfer-back-off";
    /// The offset in a pull takes effect behind a later commit, reset or deletion.
    LatePullOffset = "late-pull-offset";
    /// A pop is refused although the leader may have applied it.
    LostPopRefused = "lost-pop-refused";
    /// A numbered write waits until its client has read its earlier responses.
    WriteAwaitsClient = "write-awaits-client";
    /// A node sends its writes regardless of the capacity of its link to the leader.
    LinkUnbounded = "link-unbounded";
    /// A leader without a lease responds to a write from its own state.
    ResponseWithoutLease = "response-without-lease";
    /// The leader moves the retries that a connected consumer pulls.
    PulledRetryMoved = "pulled-retry-moved";
    /// The leader moves a retry to the POP retry topic of a topic that its group does not pop.
    UnpoppedRetryMoved = "unpopped-retry-moved";
    /// The leader copies retries while a pending reset ignores its commits.
    RetryResetKept = "retry-reset-kept";
    /// A node sends no ping while it receives responses.
    PingOnlyWhenIdle = "ping-only-when-idle";
    /// The task of a link reads for as long as bytes are ready, and writes nothing meanwhile.
    ReaderNeverYields = "reader-never-yields";
    /// A request that has timed out is refused for missing replicas, without any evidence.
    TimeoutLacksReplicas = "timeout-lacks-replicas";
    /// Heartbeats never use the spare connection.
    HeartbeatsBehindEntries = "heartbeats-behind-entries";
    /// Heartbeats use the spare connection although no entry reaches the replica.
    SpareHidesStall = "spare-hides-stall";
    /// The entries in flight to a replica do not follow the rate of its link.
    WindowFixed = "window-fixed";
    /// A voter that stores no entries counts for the majority of a new write.
    StalledVoterCounts = "stalled-voter-counts";
    /// A voter that is far behind counts for the majority of a new write.
    RefillingVoterCounts = "refilling-voter-counts";
    /// The writes of the leader's own clients do not follow the rate of the log.
    LocalRateUnknown = "local-rate-unknown";
    /// A leader bisects its whole log to find the end of a replica's log.
    ConflictBisected = "conflict-bisected";
    /// A response on the spare connection counts although it comes from another process.
    SpareOfTwin = "spare-of-twin";
    /// A voter accepts the copy of a node as soon as the original is down.
    CopyForgotten = "copy-forgotten";
    /// A cloned node with new peer addresses starts beside its original, at the same name server.
    CloneRegisters = "clone-registers";
    /// A leader stays although each of its majorities needs a slow link.
    SlowLeaderStays = "slow-leader-stays";
    /// The mark of a node that has given way is ignored.
    GivesWayAgain = "gives-way-again";
    /// A slow leader gives way regardless of the time that an election takes.
    GivesWayEarly = "gives-way-early";
    /// A slow leader gives way although a missing voter has returned with a fast link.
    GivesWayUnchecked = "gives-way-unchecked";
    /// A late replica is slow at any output of its leader.
    FloodIsSlow = "flood-is-slow";
    /// A replica is late although the leader's own disk is as slow.
    OwnDiskIgnored = "own-disk-ignored";
    /// A slow replica stays in the in-sync set.
    SlowReplicaInSync = "slow-replica-in-sync";
    /// An expired write does not lower the bytes in flight.
    ExpiryIgnored = "expiry-ignored";
    /// The measured round trip of a connection never rises.
    RoundTripFixed = "round-trip-fixed";
    /// The stream after a timeout has the same timeout.
    RetryTimeoutFixed = "retry-timeout-fixed";
    /// A candidate yields in every round of its pre-votes.
    YieldsAgain = "yields-again";
    /// A long poll keeps its filter after its group has subscribed with another one.
    OutdatedFilterSkips = "outdated-filter-skips";
    /// A read moves past the messages that only another member's filter matches.
    OtherFiltersIgnored = "other-filters-ignored";
    /// An abandoned transaction becomes no dead letter.
    AbandonedTransactionExpires = "abandoned-transaction-expires";
    /// A consumer with unfinished messages is forced to rebalance.
    BusyConsumerForced = "busy-consumer-forced";
    /// A consumer is forced to rebalance before it has committed its finished messages.
    UncommittedForced = "uncommitted-forced";
    /// A new filter cancels a pop whose command is being committed.
    CommittingPopCancelled = "committing-pop-cancelled";
    /// The leader raises a commit past skipped messages after a new filter or a reset.
    OutdatedSkipKept = "outdated-skip-kept";
    /// The leader skips messages by its own filter, although a peer knows another one.
    PeersFiltersIgnored = "peers-filters-ignored";
    /// The leader skips messages although a working peer has not stated its filters.
    SilentPeerAgrees = "silent-peer-agrees";
    /// An expiry takes effect although the attributes of its topic have changed since its plan.
    OutdatedLimitApplies = "outdated-limit-applies";
    /// An expiry passes a reader that has arrived after its plan.
    LateReaderPassed = "late-reader-passed";
    /// An expiry moves a reader without a record of its loss.
    ExpiredUnreadUncounted = "expired-unread-uncounted";
    /// A segment is freed although a queue retains a message in it.
    NeededSegmentFreed = "needed-segment-freed";
    /// The hold of a write ends while an elected leader takes over.
    TakeoverRefuses = "takeover-refuses";
    /// Two short pauses make a replica slow.
    PausesAreSlow = "pauses-are-slow";
    /// A protected group keeps an offset beyond the end of its queue.
    OffsetBeyondEndKept = "offset-beyond-end-kept";
    /// A protected group holds the log for messages that its filter excludes.
    UnmatchedMessagesHold = "unmatched-messages-hold";
    /// The leader commits past messages that the filter of a protected group matches.
    MatchesSkipped = "matches-skipped";
    /// A log continues every shorter backup with its generation and its log id.
    IndexProvesBackup = "index-proves-backup";
    /// A leader keeps sending entries to a replica that does not respond to earlier entries.
    OverdueIgnored = "overdue-ignored";
    /// A refill keeps its rate although it fills the leader's link.
    RefillFillsLink = "refill-fills-link";
    /// The entries in flight do not follow the round trip to a majority.
    PipelineShallow = "pipeline-shallow";
    /// Due messages have only one batch in flight.
    DrainSerial = "drain-serial";
    /// The wait behind earlier writes counts as a wait for a leader.
    HoldFromArrival = "hold-from-arrival";
    /// The leader counts for the majority of a new write although its disk stores nothing.
    OwnDiskCounts = "own-disk-counts";
    /// The stream of the faster replica never leaves the leader's link to a replica that trails.
    ReplicaOutpaced = "replica-outpaced";
    /// A node keeps 1 MiB of writes in flight, however long its path needs for them.
    NarrowPathOverfilled = "narrow-path-overfilled";
    /// A write is refused because another write of its batch has timed out.
    NeighbourRefused = "neighbour-refused";
    /// A connected voter counts as missing when it has not responded for one short lease.
    LateVoterMissing = "late-voter-missing";
    /// A follower campaigns after the leader's disconnect although an election has begun.
    ElectionRestarted = "election-restarted";
    /// Two nodes whose pre-votes cross both start an election.
    CrossingPreVotesSucceed = "crossing-pre-votes-succeed";
    /// An orderly consumer is forced to rebalance after a reconnection.
    OrderlyForced = "orderly-forced";
    /// A consumer is forced to rebalance although a queue of its group has no offset.
    ForcedWithoutOffset = "forced-without-offset";
}

/// Returns whether the given bug is enabled: always false in this build, so the compiler removes
/// the faulty branch.
#[cfg(not(feature = "sabotage"))]
#[must_use]
pub const fn on(_: Sabotage) -> bool {
    false
}

/// Returns whether the given bug is enabled.
#[cfg(feature = "sabotage")]
#[must_use]
pub fn on(mistake: Sabotage) -> bool {
    matches!(chosen(), Ok(Some(chosen)) if chosen.0 == mistake)
}

/// The environment variable names a bug that does not exist.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{setting} is not a known sabotage. Known names:\n{}", .known.join("\n"))]
pub struct UnknownSabotage {
    setting: String,
    known: Vec<String>,
}

/// Returns the warning to log at startup: always `None`, because this build has no deliberate bugs.
///
/// # Errors
///
/// Never fails in this build.
#[cfg(not(feature = "sabotage"))]
pub const fn warning() -> Result<Option<String>, UnknownSabotage> {
    Ok(None)
}

/// Returns the warning to log at startup if a bug is enabled.
///
/// # Errors
///
/// Fails if the environment variable names an unknown bug. The program must not start then.
#[cfg(feature = "sabotage")]
pub fn warning() -> Result<Option<String>, UnknownSabotage> {
    let Some((_, name, broken)) = chosen()? else {
        return Ok(None);
    };
    Ok(Some(format!(
        "SABOTAGED by {VARIABLE}={name}:{broken} This process deliberately violates its guarantees"
    )))
}

#[cfg(feature = "sabotage")]
type Entry = (Sabotage, &'static str, &'static str);

/// Returns the bug that the environment variable selects. The variable is read only once.
#[cfg(feature = "sabotage")]
fn chosen() -> Result<Option<Entry>, UnknownSabotage> {
    static CHOSEN: std::sync::OnceLock<Result<Option<Entry>, UnknownSabotage>> =
        std::sync::OnceLock::new();
    let read = || match std::env::var_os(VARIABLE) {
        Some(name) => find(&name.to_string_lossy()),
        None => Ok(None),
    };
    CHOSEN.get_or_init(read).clone()
}

#[cfg(feature = "sabotage")]
fn find(name: &str) -> Result<Option<Entry>, UnknownSabotage> {
    if name.is_empty() {
        return Ok(None);
    }
    let found = ALL.iter().find(|entry| entry.1 == name);
    let describe = |(_, name, broken): &Entry| format!("{name}\t{}", broken.trim());
    found.copied().map(Some).ok_or_else(|| UnknownSabotage {
        setting: format!("{VARIABLE}={name}"),
        known: ALL.iter().map(describe).collect(),
    })
}

#[cfg(all(test, feature = "sabotage"))]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_unknown_names_are_rejected() {
        for (mistake, name, broken) in ALL {
            let found = find(name).expect("the name is registered").expect("one");
            assert!(found.0 == *mistake, "{name} is registered twice");
            assert!(!broken.trim().is_empty(), "{name}");
        }
        assert!(find("").expect("an empty name is valid").is_none());
        let unknown = find("ack-before-synk").err().unwrap().to_string();
        assert!(unknown.contains("\nack-before-sync\t"), "{unknown}");
    }
}
