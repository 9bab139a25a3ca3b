//! Disk space monitoring. Every node polls its own disk, and receives the state of its peers.
//!
//! As free space falls, a node first stops proposing messages, and then metadata. It can still
//! propose writes that free space, until it finally also rejects entries from the leader. It still
//! votes, answers heartbeats and learns the commit index. Writes therefore stop before the disk is
//! full, and resume automatically when space is freed. A leader with a full disk transfers
//! leadership to a node that has space. A replica with a full disk frees space by accepting the
//! leader's snapshot (`maintenance::install`).
//!
//! If a majority of the disks fills suddenly, the leader can have entries that no follower accepts.
//! No later leader with those entries could commit its first entry, or serve a read. A full
//! follower therefore accepts entries that stay uncommitted. Their number is bounded, because the
//! leader proposes nothing while a majority is full.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use openraft::entry::EntryPayload;
use parking_lot::Mutex;
use quorumlog_runtime::env::{Env, Space, WriterMode};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::admission::SpaceLevel;
use super::backup_links::BackupLinks;
use super::blocked::{FirstCommitWait, NewLeader};
use crate::group::config::RaftConfig;
use crate::log::Log;
use crate::peer::{InboundError, Links, PeerStatus};
use crate::storage::entry::{AppendEntriesRequest, LogEntry, entry_id};
use crate::thresholds::STATUS_AGE_MAX;
use crate::types::{EntryId, NodeId, NodeName, Refusal, WriteKind};

/// Interval between checks of the local disk.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Upper bound on the bytes that a leader may have in flight before it learns that this node's disk
/// is full.
const MAX_IN_FLIGHT_BYTES: u64 = 32 << 20;
/// Lag in bytes up to which a voter can acknowledge writes in place of a full witness.
const NEAR_BYTES: u64 = 8 << 20;
/// Time without a commit after which a full follower accepts one request with uncommitted entries.
/// It exceeds [`POLL_INTERVAL`], so the free space accounts for the previous request.
const COMMIT_WAIT: Duration = Duration::from_millis(300);

/// Disk space of this node and, on a leader, of its peers.
pub(crate) struct DiskSpace {
    log: Log,
    config: RaftConfig,
    disk: watch::Sender<SpaceLevel>,
    links: Links,
    /// Size of this node's disk in bytes: used plus free space.
    size: AtomicU64,
    /// Usage of the disk that holds the log, in percent.
    percent: AtomicU8,
    /// Whether fewer than [`Space::INODE_RESERVE`] inodes are free.
    lacks_inodes: AtomicBool,
    /// The first entry that this node has rejected while it was uncommitted, and since when.
    rejected: Mutex<Option<(EntryId, Instant)>>,
    first_commit: Mutex<FirstCommitWait>,
    backup_links: BackupLinks,
}

/// Summary of the voters' disks for one kind of write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Disks {
    voters: usize,
    own_full: bool,
    /// Number of other voters that recently reported a full disk.
    full: usize,
    /// Number of other voters that recently reported free disk space.
    free: usize,
}

/// Returns whether full disks leave no majority that can store an entry. An unreachable voter
/// counts as having no space. If no disk is full, the result is false and the lease decides.
fn majority_is_full(disks: Disks) -> bool {
    let with_space = disks.free + usize::from(!disks.own_full);
    (disks.own_full || disks.full > 0) && with_space < crate::majority(disks.voters)
}

/// Returns the highest disk usage that a majority of `percents` reaches. Retention deletes messages
/// based on this value, so a minority must not be able to raise it.
fn reached_by_majority(mut percents: Vec<u8>) -> u8 {
    percents.sort_unstable_by(|a, b| b.cmp(a));
    percents.get(percents.len() / 2).copied().unwrap_or(0)
}

/// Returns the number of bytes of uncommitted entries that a full follower can still store. Half of
/// the space is left for their frames and indexes.
fn spare_bytes(free: u64, reserve: u64, before_roll: Option<u64>) -> u64 {
    let on_disk = free.saturating_sub(reserve / 4);
    on_disk.min(before_roll.unwrap_or(u64::MAX)) / 2
}

/// Explains why a disk counts as full.
fn cause_and_remedy(space: Space) -> &'static str {
    if space.inodes < Space::INODE_RESERVE {
        "the file system has too few free inodes. Delete other files on it"
    } else if space.size() == 0 {
        "the file system reports a size of 0. Use another one, or set diskReserveBytes=0"
    } else {
        "the disk is nearly full. Free disk space, or lower fileReservedTime"
    }
}

impl DiskSpace {
    pub fn new(log: Log, config: RaftConfig, links: Links) -> DiskSpace {
        DiskSpace {
            backup_links: BackupLinks::new(&config),
            log,
            config,
            disk: watch::Sender::new(SpaceLevel::default()),
            links,
            size: AtomicU64::new(0),
            percent: AtomicU8::new(0),
            lacks_inodes: AtomicBool::new(false),
            rejected: Mutex::new(None),
            first_commit: Mutex::default(),
        }
    }

    /// Returns whether this is a data node with so much free space that a purge can wait.
    pub fn has_spare_space(&self) -> bool {
        let margin = self.config.disk_reserve.max(2 * self.config.segment_bytes);
        !self.config.is_witness && self.available() > margin
    }

    /// Checks that the disks have space for a write of this kind.
    ///
    /// Metadata writes are accepted for longer than messages, so that consumers can still commit
    /// offsets and renew locks while they drain a full disk.
    pub fn check(&self, voters: &[NodeId], write_kind: WriteKind) -> Result<(), Refusal> {
        if self.accepts() < Some(write_kind) {
            let reserve = self.config.disk_reserve;
            return Err(Refusal::DiskFull {
                free: self.disk.borrow().free,
                reserve: match (write_kind, self.log.bytes_before_roll()) {
                    (WriteKind::Messages, None) if !self.log.has_sparse_segments() => {
                        reserve.max(self.kept_free())
                    }
                    // The next segment could not be preallocated.
                    (WriteKind::Messages, _) => self.needed_to_preallocate(),
                    (WriteKind::State, _) => reserve / 4 * 3,
                    (WriteKind::Reclaim, _) => reserve / 2,
                },
            });
        }
        if self.needs_full_witness(voters, write_kind) {
            Err(Refusal::WitnessFull)
        } else if majority_is_full(self.disks(voters, write_kind)) {
            Err(Refusal::ReplicasFull)
        } else {
            Ok(())
        }
    }

    /// Returns whether a witness is full, and too many other voters are down or far behind for a
    /// majority. A write would wait for a data node to catch up.
    fn needs_full_witness(&self, voters: &[NodeId], write_kind: WriteKind) -> bool {
        let is_full = |status: PeerStatus| status.is_witness && status.accepts < Some(write_kind);
        let mut statuses = voters.iter().filter_map(|voter| self.status_of(*voter));
        if !statuses.any(is_full) {
            return false;
        }
        let term = self.log.vote().map_or(0, |vote| vote.term);
        let committed = self.log.committed().map_or(0, |id| id.index);
        let near = self.log.end_position().saturating_sub(NEAR_BYTES);
        let caught_up = voters
            .iter()
            .filter(|voter| {
                self.status_of(**voter)
                    .is_some_and(|status| !is_full(status))
            })
            .filter_map(|voter| self.links.get(*voter)?.matched(term))
            .filter(|matched| matched.index >= committed || matched.end >= near);
        caught_up.count() < voters.len() / 2
    }

    /// Returns whether a full witness blocks this node, which leads in `term` and is not ready.
    pub fn blocks_first_commit(&self, voters: &[NodeId], term: u64, applied: u64) -> bool {
        let leader = NewLeader {
            term,
            committed: self.log.committed(),
            applied,
            needs_full_witness: self.needs_full_witness(voters, WriteKind::Messages),
        };
        self.first_commit.lock().is_blocked(leader, Instant::now())
            && !sabotage::on(Sabotage::WitnessBlocksReads)
    }

    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    pub fn lacks_inodes(&self) -> bool {
        self.lacks_inodes.load(Ordering::Relaxed)
    }

    pub fn free(&self) -> u64 {
        self.disk.borrow().free
    }

    /// Returns the part of the free space that messages may use.
    pub fn available(&self) -> u64 {
        let kept = self.config.disk_reserve.max(self.kept_free());
        self.free().saturating_sub(kept)
    }

    /// Returns the most demanding kind of write that this node has space for, if any.
    pub fn accepts(&self) -> Option<WriteKind> {
        // Without a next segment, the active one must keep space for entries that are in flight.
        let in_log = match self.log.bytes_before_roll() {
            None if self.log.has_sparse_segments() => Some(WriteKind::State),
            None => Some(WriteKind::Messages),
            Some(left) if left >= MAX_IN_FLIGHT_BYTES + MAX_IN_FLIGHT_BYTES / 2 => {
                Some(WriteKind::State)
            }
            Some(left) if left >= MAX_IN_FLIGHT_BYTES => Some(WriteKind::Reclaim),
            Some(_) => None,
        };
        self.disk.borrow().accepts().min(in_log)
    }

    /// Checks that the disk has space for an append request before openraft sees it.
    ///
    /// Blank and membership entries are always accepted. So are entries that the log already has,
    /// which a new leader sends to probe the match index.
    pub fn check_append(&self, request: &AppendEntriesRequest) -> Result<(), InboundError> {
        let last = self.log.appended();
        let adds = |entry: &&LogEntry| {
            let id = entry_id(&entry.id);
            // An entry from a later term replaces an existing one and may be longer, so it counts
            // as new.
            let is_there = last.is_some_and(|last| id.index <= last.index && id.term <= last.term);
            matches!(entry.content, EntryPayload::Normal(_)) && !is_there
        };
        match request.entries.iter().find(adds) {
            Some(first) if self.shortage().is_some() && !self.unblocks_commit(first, request) => {
                Err(InboundError::DiskFull(NodeName(self.config.node)))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the request fits, and its `first` new entry has been uncommitted for
    /// [`COMMIT_WAIT`]. The first call for an entry starts that time.
    fn unblocks_commit(&self, first: &LogEntry, request: &AppendEntriesRequest) -> bool {
        if request.leader_commit >= Some(first.id) || sabotage::on(Sabotage::FullBlocksCommit) {
            return false;
        }
        let id = entry_id(&first.id);
        let mut rejected = self.rejected.lock();
        rejected.take_if(|(earlier, _)| *earlier != id);
        let (_, since) = *rejected.get_or_insert((id, Instant::now()));
        let length = |entry: &LogEntry| entry.end() - entry.position;
        let bytes: u64 = request.entries.iter().map(length).sum();
        let before_roll = self.log.bytes_before_roll();
        since.elapsed() >= COMMIT_WAIT
            && bytes < spare_bytes(self.free(), self.config.disk_reserve, before_roll)
    }

    /// If this node rejects entries for lack of disk space, returns the number of bytes that must
    /// be freed before a restarted node accepts them.
    pub fn shortage(&self) -> Option<u64> {
        let disk = *self.disk.borrow();
        // The entries in flight must fit on the disk if their segment is not allocated.
        let unallocated = self.log.has_sparse_segments().then_some(disk.free);
        let left = self.log.bytes_before_roll().or(unallocated);
        let no_segment = left.is_some_and(|left| left < MAX_IN_FLIGHT_BYTES);
        let needed = self.config.disk_reserve / 2 + left.map_or(0, |_| self.config.segment_bytes);
        (no_segment || disk.refuse_entries).then(|| needed.saturating_sub(disk.free))
    }

    /// Returns the free bytes that the log needs to preallocate a whole segment.
    fn needed_to_preallocate(&self) -> u64 {
        let segments = 1 + u64::from(self.log.has_sparse_segments());
        self.config.disk_reserve / 2 + segments * self.config.segment_bytes
    }

    fn status_of(&self, peer: NodeId) -> Option<PeerStatus> {
        self.links.get(peer)?.recent_status(STATUS_AGE_MAX)
    }

    /// Counts the voters with and without space for the given kind of write.
    fn disks(&self, voters: &[NodeId], write_kind: WriteKind) -> Disks {
        let reported = |full: bool| {
            let statuses = voters.iter().filter_map(|voter| self.status_of(*voter));
            statuses
                .filter(|status| (status.accepts < Some(write_kind)) == full)
                .count()
        };
        Disks {
            voters: voters.len(),
            own_full: self.accepts() < Some(write_kind),
            full: reported(true),
            free: reported(false),
        }
    }

    /// Returns the number of disk bytes that are still free at the maximum allowed disk usage.
    fn kept_free(&self) -> u64 {
        self.size.load(Ordering::Relaxed) / 100 * u64::from(100 - self.config.disk_percent_max)
    }

    /// Returns the usage of this node's disk in percent, as `df` computes it.
    pub fn percent(&self) -> u8 {
        self.percent.load(Ordering::Relaxed)
    }

    /// Returns the highest disk usage, in percent, that a majority of `voters` reaches. A voter
    /// without a recent status counts as 0.
    pub fn percent_of_majority(&self, voters: &[NodeId]) -> u8 {
        let percent = |voter: &NodeId| match self.status_of(*voter) {
            _ if *voter == self.config.node => self.percent(),
            status => status.map_or(0, |status| status.disk_percent),
        };
        reached_by_majority(voters.iter().map(percent).collect())
    }

    /// Measures the local disk and updates the restrictions. Blocks on the file system.
    pub fn update(&self, env: &Env) {
        // If free space is unknown, assume that there is enough. A failed write stops the node
        // anyway.
        let space = self.backup_links.measure(&*env.files).unwrap_or(Space {
            used: 0,
            free: u64::MAX,
            free_for_metadata: u64::MAX,
            inodes: u64::MAX,
        });
        let last = *self.disk.borrow();
        let free = space.free.min(space.free_for_metadata);
        self.size.store(space.size(), Ordering::Relaxed);
        self.percent
            .store(space.percent_after(0), Ordering::Relaxed);
        let mut now = last.update(free, self.config.disk_reserve);
        let reserve = self.config.disk_reserve.max(self.kept_free());
        now.refuse_messages |= last.update(space.free, reserve).refuse_messages;
        // A lack of inodes stops messages, but neither stops retention nor forces a deletion.
        let lacks_inodes = space.inodes < Space::INODE_RESERVE;
        self.lacks_inodes.store(lacks_inodes, Ordering::Relaxed);
        if lacks_inodes {
            (now.refuse_messages, now.free) = (true, 0);
        }
        if now.refuse_messages != last.refuse_messages {
            if now.refuse_messages {
                tracing::warn!(
                    free,
                    reserve,
                    free_inodes = space.inodes,
                    "writes refused: {}",
                    cause_and_remedy(space)
                )
            } else {
                tracing::info!(free, reserve, "writes accepted again: the disk has space")
            }
        }
        self.disk.send_replace(now);
        let fits_segment = space.free > self.needed_to_preallocate();
        if self.log.bytes_before_roll().is_some()
            || (fits_segment && self.log.has_sparse_segments())
        {
            self.log.retry_preallocation();
        }
    }

    /// Checks the local disk periodically. Never returns.
    pub async fn watch(self: Arc<DiskSpace>, env: Env) {
        loop {
            sleep(POLL_INTERVAL).await;
            if env.writer == WriterMode::Task {
                self.update(&env);
                continue;
            }
            let disk_space = self.clone();
            let env = env.clone();
            // A hanging file system must not block the runtime.
            let update = tokio::task::spawn_blocking(move || disk_space.update(&env));
            let _ = update.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncommitted_entries_leave_a_quarter_of_the_reserve_and_need_no_new_segment() {
        let table = [
            (45, None, 10),
            (25, None, 0),
            (0, None, 0),
            (45, Some(8), 4),
        ];
        for (free, before_roll, spare) in table {
            assert_eq!(spare_bytes(free, 100, before_roll), spare);
        }
    }

    #[test]
    fn full_disks_of_a_minority_do_not_raise_the_reported_usage() {
        let rows: [(&[u8], u8); 5] = [
            (&[90], 90),
            (&[99, 10], 10),
            (&[10, 99, 20], 20),
            (&[86, 0, 99], 86),
            (&[], 0),
        ];
        for (percents, expected) in rows {
            assert_eq!(reached_by_majority(percents.to_vec()), expected);
        }
    }

    #[test]
    fn a_leader_rejects_writes_without_a_majority_with_space() {
        let disks = |voters, own_full, full, free| Disks {
            voters,
            own_full,
            full,
            free,
        };
        let table = [
            (disks(3, false, 0, 2), false),
            (disks(3, false, 1, 1), false),
            (disks(3, false, 2, 0), true),
            // No disk is full, so the lease decides.
            (disks(3, false, 0, 0), false),
            (disks(3, false, 1, 0), true),
            (disks(3, true, 0, 2), false),
            (disks(3, true, 1, 1), true),
            (disks(3, true, 0, 1), true),
            (disks(1, false, 0, 0), false),
            (disks(1, true, 0, 0), true),
            (disks(5, false, 2, 2), false),
            (disks(5, true, 1, 3), false),
            (disks(5, true, 2, 2), true),
        ];
        for (disks, short) in table {
            assert_eq!(majority_is_full(disks), short, "{disks:?}");
        }
    }
}
