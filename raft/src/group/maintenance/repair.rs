//! Repair of damaged entries from other nodes: before the log opens, while the node starts, and while it runs.
//!
//! It needs neither a leader nor a Raft core on either side. Which copies may be used is decided by `log::patch`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::env::{Env, WriterMode};
use crate::group::before_start::{ANSWER_BOUND, BeforeStart};
use crate::group::config::RaftConfig;
use crate::log::format::codec::Expected;
use crate::log::{Checked, Directory, Extent, Held, Locked, Log, Patch, Proven};
use crate::peer::{self, Identity, Link, Links};
use crate::types::{NodeId, NodeName, Position};

/// How long the Raft core of a running node waits for a repair. Then the node ends, so that another one leads.
const PATIENCE: Duration = Duration::from_secs(10);
const COPIES_BOUND: Duration = Duration::from_secs(3);
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// A segment to repair.
enum Target<'a> {
    Open(&'a Log, Held),
    Unopened(Arc<Locked>),
}

impl Target<'_> {
    /// It was truncated or purged meanwhile: what looks like damage may be none.
    fn has_changed(&self) -> bool {
        matches!(self, Target::Open(log, held) if !log.still_has(held))
    }
}

/// Fetches copies, and says once why there are none.
struct Fetcher {
    links: Links,
    mode: WriterMode,
    /// By segment.
    said: BTreeMap<Position, String>,
}

impl Fetcher {
    fn new(links: Links, mode: WriterMode) -> Fetcher {
        let said = BTreeMap::new();
        Fetcher { links, mode, said }
    }

    /// Repairs a segment, place after place. False: to be tried again.
    async fn repair(&mut self, target: &Target<'_>) -> io::Result<bool> {
        let extent = match target {
            Target::Open(_, held) => &held.extent,
            Target::Unopened(locked) => &locked.extent,
        };
        let first = extent.beginning();
        let mut written = None;
        while let Some((damaged, text)) =
            next_damage(self.mode, extent, written.unwrap_or(first)).await?
        {
            if written.replace(damaged) == Some(damaged) {
                return Err(io::Error::other(format!("{text}, also when written anew")));
            }
            let mut reasons = BTreeMap::new();
            let Some(entries) = self.fetch(extent, damaged, &mut reasons).await? else {
                if !target.has_changed() {
                    self.say_why(first.position, &text, &reasons);
                }
                return Ok(false);
            };
            match target {
                Target::Open(log, held) => log.patch(held, entries).await?,
                Target::Unopened(locked) => {
                    let locked = locked.clone();
                    let write = move || locked.write(&entries);
                    self.mode.spawn_blocking(write).await??;
                }
            }
            tracing::warn!("{text}: repaired from another node's copy");
        }
        Ok(true)
    }

    /// Copies of the damaged entries at one place. Each node is the first choice once: the entries of one may lead nowhere.
    async fn fetch(
        &self,
        extent: &Extent,
        damaged: Expected,
        reasons: &mut BTreeMap<NodeId, String>,
    ) -> io::Result<Option<Proven>> {
        let mut links: Vec<Arc<Link>> = self.links.all().values().cloned().collect();
        for _ in 0..links.len() {
            let mut patch = Patch::new(damaged);
            let mut choices = links.iter();
            while let Some(link) = choices.next() {
                let from = patch.next.position;
                let copies = match link.copies(from, COPIES_BOUND).await {
                    Ok(copies) => copies,
                    Err(why) => {
                        reasons.insert(link.target, why);
                        continue;
                    }
                };
                let extent = extent.clone();
                let extend = move || extent.extend(&mut patch, copies).map(|()| patch);
                patch = self.mode.spawn_blocking(extend).await??;
                if let Some(entries) = patch.take_proven() {
                    return Ok(Some(entries));
                }
                reasons.insert(link.target, "it has other entries there".to_string());
                if patch.next.position > from {
                    choices = links.iter();
                }
            }
            links.rotate_left(1);
        }
        Ok(None)
    }

    fn say_why(&mut self, segment: Position, damage: &str, reasons: &BTreeMap<NodeId, String>) {
        let reason = |(node, why): (&NodeId, _)| format!("; {}: {why}", NodeName(*node));
        let reasons: String = reasons.iter().map(reason).collect();
        let text = format!(
            "{damage}, and no other node gives a copy of it{reasons}. It is not served and was not cut; this node keeps \
             asking. Start the nodes that are down, or restore this file. If the others work without this node, you can \
             also stop it and empty its data directory: it is filled again"
        );
        if self.said.insert(segment, text.clone()).as_ref() != Some(&text) {
            tracing::error!("{text}");
        }
    }

    /// Goes on until no segment of an open log is suspect. One that is purged meanwhile needs no repair.
    async fn repair_damaged_segments(&mut self, log: &Log) {
        let mut damaged_segments = log.damaged_segments().watch();
        while !damaged_segments.borrow().is_empty() {
            let begun = Instant::now();
            let segments = damaged_segments.borrow_and_update().clone();
            for first in segments {
                let repaired = async {
                    let Some(held) = log.hold(first).await? else {
                        return Ok(true);
                    };
                    let target = Target::Open(log, held);
                    match self.repair(&target).await {
                        Err(_) if target.has_changed() => Ok(false),
                        repaired => repaired,
                    }
                };
                // After an error, whoever meets the damage next reports it again.
                let is_done = repaired.await.unwrap_or_else(|error| {
                    tracing::warn!(segment = first, %error, "a segment was not repaired");
                    true
                });
                if is_done {
                    log.damaged_segments().remove(first);
                }
            }
            let _ = timeout(pause_after(begun), damaged_segments.changed()).await;
        }
        self.said.clear();
    }
}

/// Each attempt reads the segment up to the damage.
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
        Checked::Whole | Checked::UpTo(_) => None,
    })
}

/// Repairs what readers and the background check of a running node report.
pub(crate) async fn while_running(log: Log, links: Links, mode: WriterMode) {
    let mut fetcher = Fetcher::new(links, mode);
    let mut damaged_segments = log.damaged_segments().watch();
    while damaged_segments
        .wait_for(|all| !all.is_empty())
        .await
        .is_ok()
    {
        fetcher.repair_damaged_segments(&log).await;
    }
}

/// A node that has neither links nor a listener yet.
pub(crate) struct Starting {
    config: RaftConfig,
    us: Identity,
    env: Env,
    pub directory: Directory,
}

/// While it lives, readers wait for a repair however long it takes; afterwards for [`PATIENCE`].
struct Waiting(Log);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.damaged_segments().set_patience(PATIENCE);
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

    /// Repairs a segment that keeps the log from being opened, and waits for copies as long as it takes. False: the damage is
    /// not in entries, or there is no other node.
    pub async fn repair_unopened(&self, path: &Path) -> io::Result<bool> {
        let mode = self.env.writer;
        let (directory, path) = (self.directory.clone(), path.to_path_buf());
        let locked = mode.spawn_blocking(move || directory.lock_segment(&path));
        let Some(locked) = locked.await?? else {
            return Ok(false);
        };
        let damage = next_damage(mode, &locked.extent, locked.extent.beginning());
        if damage.await?.is_none() {
            return Ok(false);
        }
        let Some(links) = self.links().await else {
            return Ok(false);
        };
        let target = Target::Unopened(Arc::new(locked));
        let mut fetcher = Fetcher::new(links.clone(), mode);
        self.giving_copies(&links, async {
            loop {
                let begun = Instant::now();
                if fetcher.repair(&target).await? {
                    return Ok(true);
                }
                sleep(pause_after(begun)).await;
            }
        })
        .await
    }

    /// Repairs what the start reads, until it is dropped.
    pub fn repair_open(self, log: Log) -> impl Future<Output = ()> {
        log.damaged_segments().set_patience(Duration::MAX);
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
                    log.damaged_segments().set_patience(Duration::ZERO);
                    return std::future::pending().await;
                };
                let mut fetcher = Fetcher::new(links.clone(), self.env.writer);
                self.giving_copies(&links, fetcher.repair_damaged_segments(log))
                    .await;
            }
        }
    }

    /// `None` without another node.
    async fn links(&self) -> Option<Links> {
        let links = Links::start(&self.us, &self.config.peers, self.env.net.clone());
        // A master's slaves are in no configuration.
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
        (!links.all().is_empty()).then_some(links)
    }

    /// Gives copies to other nodes during `work`: they may be waiting, too. Not while one of them leads, which would take a
    /// node that listens for one that serves clients.
    async fn giving_copies<T>(&self, links: &Links, work: impl Future<Output = T>) -> T {
        let give = async {
            loop {
                until_led(links, false).await;
                // The port may be in use by another step of the start, which gives copies, too.
                if let Ok(listener) = self.env.net.listen(&self.config.listen).await {
                    let inbound =
                        Arc::new(BeforeStart::without_log(&self.config, &self.us, &self.env));
                    tokio::select! {
                        () = peer::serve(listener, self.us.clone(), links.clone(), inbound) => {}
                        () = until_led(links, true) => {}
                    }
                }
            }
        };
        tokio::select! {
            done = work => done,
            never = give => never,
        }
    }
}

/// Waits until another node leads, or until none does.
async fn until_led(links: &Links, wanted: bool) {
    loop {
        sleep(TRY_AGAIN).await;
        let links = links.all();
        let said = join_all(links.values().map(|link| link.peer_status(ANSWER_BOUND))).await;
        if said.iter().flatten().any(|said| said.leads.is_some()) == wanted {
            return;
        }
    }
}
