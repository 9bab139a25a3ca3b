//! Repair of damaged log entries with copies from other nodes.
//!
//! Raft assumes that a disk keeps what was written to it (Raft thesis section 3.8). Truncating the
//! log at damage would discard acknowledged entries, so they are repaired in place instead. Repair
//! runs before the log opens, during startup, and on a running node. `lost_segments` handles files
//! that cannot be repaired in place.
//!
//! # Steps
//!
//! 1. Recovery, a reader or the background scrub finds an invalid entry in the durable part of a
//!    segment.
//! 2. The node asks each peer for the encoded entries at that position. A peer serves them from its
//!    files, so neither side needs a leader, a Raft core or even an open log. If only the
//!    device is damaged, the node's own page cache supplies the copies.
//! 3. `log::repair::patch` accepts copies only if they continue the last intact local entry in
//!    position, index and term, and if local data confirms the last copy: either the next intact
//!    entry follows it, or it has the term of the segment's last durable entry.
//! 4. The copies are written over the damage and fsynced. In an open log the writer does this, and
//!    only if the log was not truncated in the meantime.
//! 5. If no peer has a copy and the leader has purged the whole segment, the node treats the
//!    segment as lost. `lost_segments` then continues from a snapshot.
//!
//! # Safety
//!
//! Two entries with the same index and term are identical, and so are all entries before them (Log
//! Matching, section 3.5). A confirmed copy therefore equals the original, even if the peer is
//! behind or has uncommitted entries. A patch never changes which entries the log holds.
//!
//! # Assumptions
//!
//! Checksums detect the damage, peers are not malicious, and some peer still has the entry or a
//! snapshot after it. Otherwise a starting node waits without voting, and a running node whose Raft
//! core needs the entry exits after [`PATIENCE`].

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_runtime::env::{Env, WriterMode};
use tokio::time::{Instant, sleep, timeout};

use super::lost_segments::{COPIES_TIMEOUT, Reasons, Sources};
use super::remedy::{Cause, remedy};
use crate::group::before_start::{BeforeStart, RESPONSE_TIMEOUT};
use crate::group::config::{RaftConfig, RosterSource};
use crate::log::format::codec::Expected;
use crate::log::{
    Checked, Directory, Extent, Held, Locked, Log, Loss, OpenError, Patch, Proven, Survey, Wanted,
    is_lost,
};
use crate::peer::{self, Identity, Link, Links};
use crate::types::{NodeId, NodeName, Position};

/// Maximum time that a read on a running node waits for a repair. If the Raft core made the read,
/// the node then exits, so that another node can lead.
const PATIENCE: Duration = Duration::from_secs(10);
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// A segment to repair.
enum Target<'a> {
    Open(&'a Log, Held),
    Unopened(Arc<Locked>),
}

impl Target<'_> {
    /// Returns whether the segment was truncated or purged concurrently, in which case apparent
    /// damage may not be real.
    fn has_changed(&self) -> bool {
        matches!(self, Target::Open(log, held) if !log.still_has(held))
    }
}

/// Fetches copies from peers and applies them.
struct Fetcher {
    sources: Sources,
    /// The last repair failure logged for each segment, to avoid repeating it.
    logged: BTreeMap<Position, String>,
    remedy: String,
}

impl Fetcher {
    fn new(config: &RaftConfig, links: Links, env: &Env) -> Fetcher {
        let sources = Sources {
            links,
            directory: Directory::new(env.files.clone(), &config.dir, &config.group),
            mode: env.writer,
            segment_bytes: config.segment_bytes,
            trim_position: config.trim_position,
            // Half of the space that a full node keeps for votes, checkpoints and indexes.
            reserve: config.disk_reserve / 4,
        };
        let logged = BTreeMap::new();
        Fetcher {
            sources,
            logged,
            remedy: remedy(config, Cause::Log),
        }
    }

    /// Repairs each damaged range of a segment. Returns false if no peer supplied a usable copy,
    /// and the caller should retry.
    async fn repair(&mut self, target: &Target<'_>) -> io::Result<bool> {
        let extent = match target {
            Target::Open(_, held) => &held.extent,
            Target::Unopened(locked) => &locked.extent,
        };
        let first = extent.beginning();
        let mut written = None;
        while let Some((damaged, text)) =
            next_damage(self.sources.mode, extent, written.unwrap_or(first)).await?
        {
            if written.replace(damaged) == Some(damaged) {
                return Err(io::Error::other(format!(
                    "{text}, and is still damaged after being rewritten"
                )));
            }
            let mut reasons = BTreeMap::new();
            if let Target::Open(log, held) = target
                && held.is_uncached
                && log.patch_from_cache(held, damaged).await?
            {
                tracing::warn!("{text}: repaired from the page cache");
                continue;
            }
            let Some(entries) = self.fetch(extent, damaged, &mut reasons).await? else {
                if !target.has_changed() {
                    let text = no_copy(&text, &reasons);
                    if let Target::Open(log, _) = target {
                        self.explain(log, first.position, &text);
                    }
                    self.log_failure(first.position, &text);
                }
                return Ok(false);
            };
            match target {
                Target::Open(log, held) => log.patch(held, entries).await?,
                Target::Unopened(locked) => {
                    let locked = locked.clone();
                    let write = move || locked.write(&entries);
                    self.sources.mode.spawn_blocking(write).await??;
                }
            }
            tracing::warn!("{text}: repaired from another node's copy");
        }
        Ok(true)
    }

    /// Fetches proven copies for one damaged range, and records in `reasons` why peers could not
    /// help. Each peer is tried first once, because one peer's entries may be from a diverged log.
    async fn fetch(
        &self,
        extent: &Extent,
        damaged: Expected,
        reasons: &mut Reasons,
    ) -> io::Result<Option<Proven>> {
        let mut links: Vec<Arc<Link>> = self.sources.links.all().values().cloned().collect();
        for _ in 0..links.len() {
            let mut patch = Patch::new(damaged);
            let mut choices = links.iter();
            while let Some(link) = choices.next() {
                let from = patch.next.position;
                let copies = match link.copies(Wanted::Entries(from), COPIES_TIMEOUT).await {
                    Ok(copies) => copies,
                    Err(why) => {
                        reasons.insert(link.target, why.to_string());
                        continue;
                    }
                };
                let extent = extent.clone();
                let extend = move || extent.extend(&mut patch, copies).map(|()| patch);
                patch = self.sources.mode.spawn_blocking(extend).await??;
                if let Some(entries) = patch.take_proven() {
                    return Ok(Some(entries));
                }
                reasons.insert(
                    link.target,
                    "it has different entries at that position".to_string(),
                );
                if patch.next.position > from {
                    choices = links.iter();
                }
            }
            links.rotate_left(1);
        }
        Ok(None)
    }

    /// Publishes a failed repair and its remedy for the status report.
    fn explain(&self, log: &Log, segment: Position, failure: &str) {
        let text = format!("{failure}. {}", self.remedy);
        log.damaged_segments().explain(segment, text);
    }

    fn log_failure(&mut self, segment: Position, failure: &str) {
        let text = format!(
            "{failure}. The damaged entries are not served, and the log was not truncated; this \
             node keeps retrying. {}",
            self.remedy
        );
        if self.logged.insert(segment, text.clone()).as_ref() != Some(&text) {
            tracing::error!("{text}");
        }
    }

    /// Repairs a segment of an open log in place. Fails if its file is lost.
    async fn patch_segment(&mut self, log: &Log, first: Position) -> io::Result<bool> {
        if let Some(closed) = log.closed(first) {
            let probing = log.clone();
            log.blocking(move || probing.probe(&closed)).await?;
        }
        let Some(held) = log.hold(first).await? else {
            return Ok(true);
        };
        // Readers see the page cache, and a reboot leaves the device. Either can be damaged alone.
        if !self.patch_held(log, held).await? {
            return Ok(false);
        }
        match log.hold_uncached(first).await? {
            Some(held) if held.is_uncached => self.patch_held(log, held).await,
            _ => Ok(true),
        }
    }

    async fn patch_held(&mut self, log: &Log, held: Held) -> io::Result<bool> {
        let target = Target::Open(log, held);
        match self.repair(&target).await {
            Err(_) if target.has_changed() => Ok(false),
            repaired => repaired,
        }
    }

    /// Replaces the lost file of a segment of an open log. `text` describes the loss. The error
    /// adds the reason why the segment is still lost.
    async fn replace_segment(&self, log: &Log, first: Position, text: &str) -> Result<(), String> {
        let Some(closed) = log.closed(first) else {
            return Err(format!(
                "{text}, and is replaced when it is no longer active"
            ));
        };
        let failed = |error| format!("{text}, and cannot be replaced yet: {error}");
        let mut reasons = Reasons::new();
        let fetched = self.sources.fetch(&closed.gap(), &mut reasons).await;
        let new = fetched.map_err(failed)?;
        let new = new.ok_or_else(|| no_copy(text, &reasons))?;
        log.replace(&closed, new).await.map_err(failed)
    }

    /// Makes one attempt to repair a segment of an open log. Returns true if the segment is intact
    /// or no longer in the log.
    async fn repair_segment(&mut self, log: &Log, first: Position) -> bool {
        let error = match self.patch_segment(log, first).await {
            Ok(is_done) => return is_done,
            Err(error) if is_lost(&error) => error,
            Err(_) => return false,
        };
        let path = self.sources.directory.path(first);
        let text = format!("{} is missing or unreadable ({error})", path.display());
        if !self.logged.contains_key(&first) {
            log.damaged_segments().explain(first, text.clone());
        }
        match self.replace_segment(log, first, &text).await {
            Ok(()) => tracing::warn!("{text}: repaired from another node's copy"),
            Err(_) if log.segment_of(first) != Some(first) => {}
            Err(failure) => {
                self.log_failure(first, &failure);
                self.explain(log, first, &failure);
                return false;
            }
        }
        true
    }

    /// Deletes a damaged sealed segment if the leader has purged it, and returns whether it did.
    async fn delete_if_purged(&self, log: &Log, first: Position) -> bool {
        let Ok(Some(held)) = log.hold(first).await else {
            return false;
        };
        let delete = self.sources.locally(move |own| own.delete_segment(first));
        log.segment_of(held.extent.end) != Some(first)
            && self.sources.leader_has_purged(held.extent.last.index).await
            && log.still_has(&held)
            && delete.await.is_ok()
    }

    /// Repairs the reported segments of an open log until none is left. Purged segments are
    /// skipped. Returns early with the first position of a segment that it has deleted instead.
    async fn repair_damaged_segments(&mut self, log: &Log) -> Option<Position> {
        let mut damaged_segments = log.damaged_segments().watch();
        while !damaged_segments.borrow().is_empty() {
            let begun = Instant::now();
            let segments = damaged_segments.borrow_and_update().clone();
            for first in segments {
                if self.repair_segment(log, first).await {
                    log.mark_repaired(first);
                    self.logged.remove(&first);
                } else if self.delete_if_purged(log, first).await {
                    return Some(first);
                }
            }
            let _ = timeout(pause_after(begun), damaged_segments.changed()).await;
        }
        None
    }
}

/// Describes damage that no peer could repair.
fn no_copy(damage: &str, reasons: &Reasons) -> String {
    let reason = |(node, why): (&NodeId, _)| format!("; {}: {why}", NodeName(*node));
    let reasons: String = reasons.iter().map(reason).collect();
    format!("{damage}, and no other node can supply a copy{reasons}. Start any node that is down")
}

/// Returns the delay before the next attempt. It grows with the attempt's duration, because each
/// attempt rereads the segment up to the damage.
fn pause_after(begun: Instant) -> Duration {
    (4 * begun.elapsed()).clamp(TRY_AGAIN, PATIENCE / 2)
}

async fn next_damage(
    mode: WriterMode,
    extent: &Extent,
    from: Expected,
) -> io::Result<Option<(Expected, String)>> {
    let extent = extent.clone();
    let checked = mode.spawn_blocking(move || extent.check(from, u64::MAX));
    Ok(match checked.await?? {
        Checked::Damaged(at, text) => Some((at, text)),
        Checked::Intact | Checked::UpTo(_) => None,
    })
}

/// Repairs the damage that readers and the scrub of a running node report.
pub(crate) async fn while_running(config: RaftConfig, log: Log, links: Links, env: Env) {
    let mut fetcher = Fetcher::new(&config, links, &env);
    let mut damaged_segments = log.damaged_segments().watch();
    while damaged_segments
        .wait_for(|all| !all.is_empty())
        .await
        .is_ok()
    {
        // A deleted segment stays reported until this node purges it too, or restarts.
        fetcher.repair_damaged_segments(&log).await;
    }
}

/// Repair during startup, when the node has no links and no peer listener yet.
#[derive(Clone)]
pub(crate) struct Starting {
    config: RaftConfig,
    us: Identity,
    env: Env,
    pub directory: Directory,
}

/// Guard that restores the readers' wait limit to [`PATIENCE`] when startup ends. During startup,
/// readers wait for a repair indefinitely.
struct Waiting(Log);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.damaged_segments().set_max_wait(PATIENCE);
    }
}

impl Starting {
    pub fn new(config: &RaftConfig, us: &Identity, env: &Env) -> Starting {
        Starting {
            directory: Directory::new(env.files.clone(), &config.dir, &config.group),
            config: config.clone(),
            us: us.clone(),
            env: env.clone(),
        }
    }

    /// Repairs a segment that prevents the log from opening, waiting indefinitely for copies.
    /// Returns false if the damage is of another kind, or if the node has no peers.
    pub async fn repair_unopened(&self, path: &Path) -> io::Result<bool> {
        if self.survey(path).await?.is_none() {
            return self.patch_unopened(path).await;
        }
        let links = self.known_links().await;
        self.add_listed(&links).await;
        // In master/slave mode, a replica may register later.
        if links.all().is_empty() && self.config.roster_source.is_none() {
            return Ok(false);
        }
        let _lock = self.directory.lock()?;
        let mut fetcher = Fetcher::new(&self.config, links.clone(), &self.env);
        self.serving_copies(&links, async {
            // Survey before each attempt, because an operator may have restored the file.
            while let Some(survey) = self.survey(path).await? {
                let begun = Instant::now();
                let mut reasons = Reasons::new();
                let recovered = fetcher.sources.recover(&self.config, &survey, &mut reasons);
                let failure = match (recovered.await?, &survey.loss) {
                    (true, _) => {
                        sleep(TRY_AGAIN).await;
                        continue;
                    }
                    (false, Loss::Gap(_)) => no_copy(&survey.text, &reasons),
                    (false, Loss::Tail(_)) => format!(
                        "{}, and no other node is the leader, or the leader has no majority. \
                         Start any node that is down",
                        survey.text
                    ),
                };
                fetcher.log_failure(0, &failure);
                sleep(pause_after(begun)).await;
            }
            Ok(true)
        })
        .await
    }

    /// Starts the log at its snapshot. If both copies are lost, waits indefinitely for the snapshot
    /// of a peer, or fails if the node has no peers.
    pub async fn begin_at_snapshot(&self, log: &Log) -> Result<(), OpenError> {
        let io = |source| OpenError::io(&self.config.dir, source);
        let lost = match log.begin_at_snapshot().await.map_err(io::Error::downcast) {
            Err(Ok(lost @ OpenError::SnapshotLost(_))) if self.config.repairs => lost,
            begun => return begun.map_err(|error| error.unwrap_or_else(io)),
        };
        let Some(links) = self.links().await else {
            return Err(lost);
        };
        let mut fetcher = Fetcher::new(&self.config, links.clone(), &self.env);
        let restore = async {
            sleep(TRY_AGAIN).await;
            while !fetcher.sources.restore_snapshot(&self.config, log).await? {
                fetcher.log_failure(0, &no_copy(&lost.to_string(), &Reasons::new()));
                sleep(RESPONSE_TIMEOUT).await;
            }
            tracing::warn!("{lost}: repaired with another node's snapshot");
            log.begin_at_snapshot().await
        };
        self.serving_copies(&links, restore).await.map_err(io)
    }

    async fn survey(&self, path: &Path) -> io::Result<Option<Survey>> {
        let directory = self.directory.clone();
        let path = path.to_path_buf();
        let survey = move || directory.survey(&path);
        self.env.writer.spawn_blocking(survey).await?
    }

    /// Repairs damaged entries of the newest segment in place, or gives the segment up if the
    /// leader has purged it.
    async fn patch_unopened(&self, path: &Path) -> io::Result<bool> {
        let mode = self.env.writer;
        let directory = self.directory.clone();
        let path = path.to_path_buf();
        let locked = mode.spawn_blocking(move || directory.lock_segment(&path));
        let Some(locked) = locked.await?? else {
            return Ok(false);
        };
        let damage = next_damage(mode, &locked.extent, locked.extent.beginning());
        let Some((_, text)) = damage.await? else {
            return Ok(false);
        };
        let first = locked.extent.header.first;
        let last = locked.extent.last;
        let Some(links) = self.links().await else {
            return Ok(false);
        };
        let target = Target::Unopened(Arc::new(locked));
        let mut fetcher = Fetcher::new(&self.config, links.clone(), &self.env);
        self.serving_copies(&links, async {
            loop {
                let begun = Instant::now();
                if fetcher.repair(&target).await? {
                    return Ok(true);
                }
                let sources = &fetcher.sources;
                if sources.leader_has_purged(last.index).await {
                    sources.locally(move |own| own.give_up(first)).await?;
                    tracing::warn!("{text}: repaired by a resync from the leader");
                    return Ok(true);
                }
                sleep(pause_after(begun)).await;
            }
        })
        .await
    }

    /// Returns a future that repairs the damage found during startup, until it is dropped.
    /// `restart` is called with the reason if only another start can complete the repair.
    pub fn repair_open(self, log: Log, restart: impl FnOnce(String)) -> impl Future<Output = ()> {
        log.damaged_segments().set_max_wait(Duration::MAX);
        let waiting = Waiting(log);
        async move {
            let Waiting(log) = &waiting;
            let mut damaged_segments = log.damaged_segments().watch();
            while damaged_segments
                .wait_for(|all| !all.is_empty())
                .await
                .is_ok()
            {
                let Some(links) = self.links().await else {
                    tracing::error!("the log is damaged. {}", remedy(&self.config, Cause::Log));
                    log.damaged_segments().set_max_wait(Duration::ZERO);
                    return std::future::pending().await;
                };
                let mut fetcher = Fetcher::new(&self.config, links.clone(), &self.env);
                let repair = fetcher.repair_damaged_segments(log);
                if let Some(deleted) = self.serving_copies(&links, repair).await {
                    return restart(format!(
                        "{} was damaged, and retention has deleted the other copies. Start this \
                         node again: it will continue from another node's snapshot",
                        self.directory.path(deleted).display()
                    ));
                }
            }
        }
    }

    /// Connects to all peers that are known or listed. Returns `None` if there are none.
    async fn links(&self) -> Option<Links> {
        let links = self.known_links().await;
        self.add_listed(&links).await;
        (!links.all().is_empty()).then_some(links)
    }

    /// Adds the replicas that the name servers list. The stored membership may be in the lost
    /// segment, and its addresses may be outdated.
    async fn add_listed(&self, links: &Links) {
        if let Some(RosterSource(look_up)) = &self.config.roster_source {
            for (_, process) in look_up().await.of_group(&self.config.group) {
                links.set_peer_address(process.node, &process.peer_address);
            }
        }
    }

    /// Connects to the peers in the configuration and in the stored membership.
    async fn known_links(&self) -> Links {
        let links = Links::start(&self.us, &self.config.peers, self.env.net.clone());
        // A master's slaves are listed only in the stored membership, not in its configuration.
        if self.config.peers.len() == 1 {
            let directory = self.directory.clone();
            let members = self.env.writer.spawn_blocking(move || directory.members());
            if let Ok(Ok(Some(members))) = members.await {
                for (node, peer) in members.nodes {
                    links.set_peer_address(node, &peer.address);
                }
            }
        }
        for (node, address) in &self.config.leaders() {
            links.set_peer_address(*node, address);
        }
        links
    }

    /// Runs `work` while serving copies to peers, which may be waiting for a repair too. The
    /// listener is closed while a peer is leader, because a leader assumes that a connected node
    /// serves clients. `links` follows the peers that register later or at another address.
    async fn serving_copies<T>(&self, links: &Links, work: impl Future<Output = T>) -> T {
        let give = async {
            loop {
                until_leader_presence(links, false).await;
                // Another startup step may hold the port. That step also serves copies.
                if let Ok(listener) = self.env.net.listen(&self.config.listen).await {
                    let inbound =
                        Arc::new(BeforeStart::without_log(&self.config, &self.us, &self.env));
                    tokio::select! {
                        () = peer::serve(listener, self.us.clone(), links.clone(), inbound) => {}
                        () = until_leader_presence(links, true) => {}
                    }
                }
            }
        };
        let follow_peers = async {
            loop {
                sleep(RESPONSE_TIMEOUT).await;
                self.add_listed(links).await;
            }
        };
        tokio::select! {
            done = work => done,
            never = follow_peers => never,
            never = give => never,
        }
    }
}

/// Waits until some peer is leader if `wanted` is true, or until no peer is leader if it is false.
async fn until_leader_presence(links: &Links, wanted: bool) {
    loop {
        sleep(TRY_AGAIN).await;
        let links = links.all();
        let statuses = join_all(
            links
                .values()
                .map(|link| link.peer_status(RESPONSE_TIMEOUT)),
        )
        .await;
        if statuses
            .iter()
            .flatten()
            .any(|status| status.leads.is_some())
            == wanted
        {
            return;
        }
    }
}
