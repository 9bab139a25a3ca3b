//! Whether the disks have space: this node's, looked at now and then, and those of the others, asked for while
//! this node leads.
//!
//! A node whose disk is nearly full proposes no messages, then nothing, and, when even what was under way is too much,
//! takes no entries; it goes on voting and answering heartbeats, and learns what is committed. So no write meets a full
//! disk, and the node goes on by itself once there is space. A leader that is full hands over to a node that is
//! not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::entry::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::admission::SpaceLevel;
use crate::env::{Env, WriterMode};
use crate::group::config::RaftConfig;
use crate::group::status;
use crate::log::Log;
use crate::peer::{Links, PeerStatus};
use crate::storage::RaftNode;
use crate::storage::entry::{LogEntry, TypeConfig};
use crate::types::{EntryId, NodeId, NodeName, Refusal, Role, View, WriteKind};

/// How often the free space of the disk is looked at, and the others are asked for theirs.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long an answer is waited for, and how old it may be.
const ANSWER_BOUND: Duration = Duration::from_secs(1);
/// Pause between two attempts to hand leadership over.
const HAND_OVER_EVERY: Duration = Duration::from_secs(2);
/// What a leader may have sent this node before it hears that there is no space, and more.
const UNDER_WAY: u64 = 32 << 20;

/// What is known of the disks.
pub(crate) struct DiskSpace {
    log: Log,
    config: RaftConfig,
    disk: watch::Sender<SpaceLevel>,
    /// What the others said last and when; only while leading.
    others: Mutex<BTreeMap<NodeId, (Instant, PeerStatus)>>,
    /// Used and free bytes of this node's disk together.
    size: AtomicU64,
    /// The newest term whose leadership this node may have given away.
    transfer_term: AtomicU64,
}

/// The disks of the voters, as far as they are known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Disks {
    voters: usize,
    own_full: bool,
    /// Other voters that said lately that they are full, and that they are not.
    full: usize,
    free: usize,
}

/// Is there no majority that can take an entry, because of full disks? A node that says nothing takes nothing,
/// but while no disk is full the lease tells whether there are enough.
fn majority_is_full(disks: Disks) -> bool {
    let with_room = disks.free + usize::from(!disks.own_full);
    (disks.own_full || disks.full > 0) && with_room < disks.voters / 2 + 1
}

/// Should a leader whose disk is full make room for another? Not if no other could do better.
fn should_transfer(disks: Disks) -> bool {
    disks.own_full && !majority_is_full(disks)
}

/// Messages are deleted for this figure, which no minority must be able to raise.
fn reached_by_majority(mut percents: Vec<u8>) -> u8 {
    percents.sort_unstable_by(|a, b| b.cmp(a));
    percents.get(percents.len() / 2).copied().unwrap_or(0)
}

impl DiskSpace {
    pub fn new(log: Log, config: RaftConfig) -> DiskSpace {
        DiskSpace {
            log,
            config,
            disk: watch::Sender::new(SpaceLevel::default()),
            others: Mutex::default(),
            size: AtomicU64::new(0),
            transfer_term: AtomicU64::new(0),
        }
    }

    /// May such an entry be proposed here? Small changes go on longer than messages: consumers that read what is there on
    /// full disks commit how far they are, and keep their locks.
    pub fn check(&self, voters: &[NodeId], write_kind: WriteKind) -> Result<(), Refusal> {
        if self.accepts() < Some(write_kind) {
            let reserve = self.config.disk_reserve;
            return Err(Refusal::DiskFull {
                free: self.disk.borrow().free,
                reserve: match (write_kind, self.log.bytes_before_roll()) {
                    (WriteKind::Messages, None) => reserve.max(self.kept_free()),
                    // A segment more than the reserve is needed.
                    (WriteKind::Messages, Some(_)) => reserve / 2 + self.config.segment_bytes,
                    (WriteKind::State, _) => reserve / 4 * 3,
                },
            });
        }
        if majority_is_full(self.disks(voters, write_kind)) {
            Err(Refusal::ReplicasFull)
        } else {
            Ok(())
        }
    }

    /// Whether this node may have asked another to take over from it in this term. That one may lead at any moment:
    /// it is elected without regard to the lease.
    pub fn transfer_started(&self, term: u64) -> bool {
        term <= self.transfer_term.load(Ordering::Acquire)
    }

    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    pub fn free(&self) -> u64 {
        self.disk.borrow().free
    }

    /// The heaviest entries that this node has room for.
    pub fn accepts(&self) -> Option<WriteKind> {
        // Without a next segment: others may have more under way for this one.
        let in_log = match self.log.bytes_before_roll() {
            None => Some(WriteKind::Messages),
            Some(left) if left >= UNDER_WAY + UNDER_WAY / 2 => Some(WriteKind::State),
            Some(_) => None,
        };
        self.disk.borrow().accepts().min(in_log)
    }

    /// May openraft see this request to append? What a new leader writes for itself is taken, and so is what is there
    /// already: a new leader asks with entries from the log's middle how much this node has.
    pub fn check_append(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), String> {
        let last = self.log.appended();
        let adds = |entry: &LogEntry| {
            let id = EntryId {
                term: entry.id.committed_leader_id().term,
                index: entry.id.index(),
            };
            // Of a later term: it replaces one, and may be longer.
            let is_there = last.is_some_and(|last| id.index <= last.index && id.term <= last.term);
            matches!(entry.content, EntryPayload::Normal(_)) && !is_there
        };
        if !request.entries.iter().any(adds) {
            return Ok(());
        }
        let no_segment = self
            .log
            .bytes_before_roll()
            .is_some_and(|left| left < UNDER_WAY);
        if no_segment || self.disk.borrow().refuse_entries {
            Err(format!(
                "the disk of node {} is full: it takes no entries until there is space",
                NodeName(self.config.node)
            ))
        } else {
            Ok(())
        }
    }

    /// Who has room for such entries.
    fn disks(&self, voters: &[NodeId], write_kind: WriteKind) -> Disks {
        let others = self.others.lock();
        let said = |full: bool| {
            let lately = others.iter().filter(|(node, (at, status))| {
                let said = status.accepts < Some(write_kind);
                voters.contains(node) && at.elapsed() <= ANSWER_BOUND && said == full
            });
            lately.count()
        };
        Disks {
            voters: voters.len(),
            own_full: self.accepts() < Some(write_kind),
            full: said(true),
            free: said(false),
        }
    }

    /// The bytes that are free when the largest allowed part of the disk is used.
    fn kept_free(&self) -> u64 {
        self.size.load(Ordering::Relaxed) / 100 * u64::from(100 - self.config.disk_percent_max)
    }

    /// How much of this node's disk is used, as `df` says it.
    pub fn percent(&self) -> u8 {
        let size = self.size.load(Ordering::Relaxed);
        let used = size.saturating_sub(self.disk.borrow().free);
        used.saturating_mul(100).div_ceil(size.max(1)) as u8
    }

    /// See [`crate::group::Group::disk_percent`].
    pub fn percent_of_majority(&self, voters: &[NodeId]) -> u8 {
        let others = self.others.lock();
        let percent = |voter: &NodeId| match others.get(voter) {
            _ if *voter == self.config.node => self.percent(),
            Some((at, said)) if at.elapsed() <= ANSWER_BOUND => said.disk_percent,
            _ => 0,
        };
        reached_by_majority(voters.iter().map(percent).collect())
    }

    /// Looks at the disk.
    pub fn look(&self, env: &Env) {
        // Unknown is not full: a write that fails ends the node anyway.
        let free = env.files.free_bytes(&self.config.dir).unwrap_or(u64::MAX);
        let reserve = self.config.disk_reserve;
        let last = *self.disk.borrow();
        let used = env.files.used_bytes(&self.config.dir).unwrap_or(0);
        self.size
            .store(used.saturating_add(free), Ordering::Relaxed);
        let mut now = last.look(free, reserve);
        let reserve = reserve.max(self.kept_free());
        now.refuse_messages = last.look(free, reserve).refuse_messages;
        if now.refuse_messages != last.refuse_messages {
            if now.refuse_messages {
                tracing::warn!(free, reserve, "writes refused: the disk is nearly full")
            } else {
                tracing::info!(free, reserve, "writes accepted again: the disk has space")
            }
        }
        self.disk.send_replace(now);
        if self.log.bytes_before_roll().is_some() {
            self.log.make_next();
        }
    }

    /// Looks again and again.
    pub async fn watch(self: Arc<DiskSpace>, env: Env) {
        loop {
            sleep(LOOK_EVERY).await;
            if env.writer == WriterMode::Task {
                self.look(&env);
                continue;
            }
            let (disk_space, env) = (self.clone(), env.clone());
            // A file system that hangs must not hold up the runtime.
            let look = tokio::task::spawn_blocking(move || disk_space.look(&env));
            let _ = look.await;
        }
    }

    /// Asks the others while this node leads, and hands leadership over when its disk is full and others can
    /// take the writes.
    pub async fn ask(
        self: Arc<DiskSpace>,
        raft: RaftNode,
        links: Links,
        view: watch::Receiver<View>,
    ) {
        let mut transfer_started = None::<Instant>;
        loop {
            sleep(LOOK_EVERY).await;
            let view = view.borrow().clone();
            if view.role != Role::Leader {
                continue;
            }
            let links_now = links.all();
            let asked = links_now.iter().map(|(node, link)| async move {
                Some((*node, link.peer_status(ANSWER_BOUND / 2).await?))
            });
            for (node, said) in futures_util::future::join_all(asked)
                .await
                .into_iter()
                .flatten()
            {
                let mut others = self.others.lock();
                others.insert(node, (Instant::now(), said));
            }
            let lately = transfer_started.is_some_and(|at| at.elapsed() < HAND_OVER_EVERY);
            let weights = [WriteKind::Messages, WriteKind::State];
            let better = weights
                .into_iter()
                .find(|write_kind| should_transfer(self.disks(&view.voters, *write_kind)));
            if let Some(write_kind) = better.filter(|_| !lately) {
                transfer_started = Some(Instant::now());
                self.hand_over(&raft, &links, &view, write_kind).await;
            }
        }
    }

    /// To a node that has room for such entries.
    async fn hand_over(&self, raft: &RaftNode, links: &Links, view: &View, write_kind: WriteKind) {
        use openraft::async_runtime::watch::WatchReceiver;
        let metrics = raft.metrics().borrow_watched().clone();
        let mut replicas = status::replicas(&metrics, links);
        {
            let others = self.others.lock();
            replicas.retain(|replica| {
                let said = others.get(&replica.node);
                said.is_some_and(|(at, status)| {
                    status.accepts >= Some(write_kind) && at.elapsed() <= ANSWER_BOUND
                })
            });
        }
        let lease = self.config.timers.election_max;
        if let Some(to) = status::successor(&replicas, &view.voters, lease) {
            tracing::info!(
                node = %NodeName(self.config.node),
                to = %NodeName(to),
                "handing leadership over: the disk is nearly full"
            );
            self.transfer(raft, to).await;
        }
    }

    /// Asks another node to take over from this one.
    pub async fn transfer(&self, raft: &RaftNode, to: NodeId) {
        // From here on openraft sends no heartbeats: if the other never hears of it, whoever has all entries
        // is elected as if this node were gone.
        // Whatever the term is when the core hears of it. It answers the question after it has.
        self.transfer_term.store(u64::MAX, Ordering::Release);
        // The core is gone, which is noticed elsewhere.
        let _ = raft.trigger().transfer_leader(to).await;
        let term = raft.with_raft_state(|state| state.vote_ref().leader_id.term);
        if let Ok(term) = term.await {
            self.transfer_term.store(term, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disks_of_a_minority_delete_nothing() {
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
    fn a_leader_refuses_when_full_disks_leave_no_majority_and_hands_over_when_they_do() {
        let disks = |voters, own_full, full, free| Disks {
            voters,
            own_full,
            full,
            free,
        };
        let table = [
            (disks(3, false, 0, 2), false, false),
            (disks(3, false, 1, 1), false, false),
            (disks(3, false, 2, 0), true, false),
            // Nothing full: the lease tells.
            (disks(3, false, 0, 0), false, false),
            (disks(3, false, 1, 0), true, false),
            (disks(3, true, 0, 2), false, true),
            (disks(3, true, 1, 1), true, false),
            (disks(3, true, 0, 1), true, false),
            (disks(1, false, 0, 0), false, false),
            (disks(1, true, 0, 0), true, false),
            (disks(5, false, 2, 2), false, false),
            (disks(5, true, 1, 3), false, true),
            (disks(5, true, 2, 2), true, false),
        ];
        for (disks, short, hands) in table {
            assert_eq!(majority_is_full(disks), short, "{disks:?}");
            assert_eq!(should_transfer(disks), hands, "{disks:?}");
        }
    }
}
