//! Recovery of a group from one data directory or from a backup.
//!
//! [`Recovery::plan`] verifies the log and changes nothing. [`Recovery::execute`] then makes the
//! log the start of a new generation, with the configured nodes as its voters.
//! `group::membership::generation` describes how the other nodes join.
//!
//! A restore reads the log twice: the plan verifies the backup, and the execution copies it. The
//! backup's checkpoints spare the replays that would follow.
//!
//! A voter keeps every entry, because its copy may have completed a majority. A remote replica
//! keeps only the entries that it knows to be committed: a later leader at the main site may have
//! replaced the others, and given their queue offsets to other messages. A more recent tail of a
//! witness replaces the end of either log, if the operator chooses so.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorumlog_runtime::env::{DirLock, Env, Files};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::contents::{self, CheckPayload, Contents, has, unlink};
use super::copier::Method;
use super::error::{OfflineError, at};
use super::log_options;
use super::progress::OnProgress;
use super::purpose::Purpose;
use super::survey::{Survey, addresses_in, lacks_voters, recorded_voters};
use super::tail::Tail;
use super::{backup, damaged, links};
use crate::group::RaftConfig;
use crate::log::format::codec::{Kind, encode_members};
use crate::log::format::generation::base_name;
use crate::log::format::names::{FENCED, FOUNDER, LINKS, LOCK, NODE_ID, UNRECOVERED, VOTE};
use crate::log::format::vote::VoteFile;
use crate::log::format::{identity, resync_marker};
use crate::log::{Identity, Log, LogReader, NewEntry, Note, OpenError, Vote, is_rehearsal};
use crate::peer::RollCallAnswer;
use crate::types::{EntryId, Members, Peer};

pub(super) const FOUNDER_TEXT: &str =
    "This node was recovered. Empty nodes resync from it until a majority has its log.\n";

/// The operator's choice about a running witness with a more recent log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TailChoice {
    /// The recovery adds the entries of the witness.
    #[default]
    Use,
    /// The recovery omits them, for example because a restore must undo them.
    Ignore,
    /// The recovery fails with [`OfflineError::LongerTail`].
    Undecided,
}

/// The directories and nodes that a recovery consults, apart from the node's own directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sources<'a> {
    /// A backup to restore into the node's empty directory.
    pub backup: Option<&'a Path>,
    /// The data directory of a stopped witness.
    pub witness: Option<&'a Path>,
    /// Peer addresses of old voters, in addition to those that the directory records.
    pub old_peers: &'a [String],
    /// The use of a running witness.
    pub tail: TailChoice,
    /// Whether the recovery is a rehearsal, which calls no other node.
    pub is_rehearsal: bool,
}

impl<'a> Sources<'a> {
    /// Returns the sources of a recovery without the directory of a witness.
    pub fn backup(backup: Option<&'a Path>) -> Sources<'a> {
        Sources {
            backup,
            ..Sources::default()
        }
    }
}

/// The changes that a recovery makes to the end of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TailChanges {
    /// The number of entries that move to `cut/`, because they are not known to be committed.
    pub removed: u64,
    /// The number of entries that a witness supplies.
    pub added: u64,
}

/// The old members that may still be running, although the recovery has not found them.
#[derive(Clone, Debug)]
pub struct Unchecked {
    /// The peer addresses that did not respond.
    pub silent: Vec<String>,
    /// Whether the address of an old voter is unknown. The operator must then accept that risk.
    pub lacks_old_voters: bool,
    /// Whether a later generation has fenced the directory, and its addresses are unknown.
    pub lacks_later_voters: bool,
}

/// A recovery that has been checked but not executed.
pub struct Recovery {
    config: RaftConfig,
    env: Env,
    source: Option<PathBuf>,
    contents: Contents,
    tail: Option<Tail>,
    changes: TailChanges,
    purpose: Purpose,
    unchecked: Unchecked,
    /// The lock of the data directory, if it has a lock file. No node runs without that file.
    lock: Option<Box<dyn DirLock>>,
}

impl Recovery {
    /// Checks that the node `config` can be recovered from its data directory, or from a backup.
    /// Blocks on disk I/O, because it verifies the whole log.
    ///
    /// # Errors
    ///
    /// Fails if the node or another node with data is running, if the log is missing, damaged or of
    /// another group, if a backup would replace other data, or if a recovery in place would write
    /// through a hard link. A witness may run if it has no leader. Its tail must connect to the
    /// log.
    pub async fn plan(
        mut config: RaftConfig,
        env: &Env,
        sources: Sources<'_>,
        check: CheckPayload<'_>,
        progress: OnProgress<'_>,
    ) -> Result<Recovery, OfflineError> {
        let source = sources.backup;
        let (files, dir) = (&*env.files, source.unwrap_or(&config.dir).to_path_buf());
        let owner = contents::owner(files, &dir)?;
        OpenError::check_level(&dir, owner.level, config.level_max)?;
        if owner.is_witness {
            return Err(OfflineError::Witness(dir));
        }
        let is_copy = has(files, &dir, UNRECOVERED)?;
        if source.is_some() && !is_copy {
            return Err(OfflineError::NotABackup(dir));
        }
        // Another tool copies a linked backup in any order. Only the vote names its last segment.
        if has(files, &dir, LINKS)? && !has(files, &dir, VOTE)? {
            return Err(OfflineError::Incomplete(dir));
        }
        if base_name(&owner.group) != base_name(&config.group) {
            return Err(OfflineError::OtherGroup {
                dir,
                found: base_name(&owner.group).to_string(),
                configured: config.group,
            });
        }
        let lock = has(files, &config.dir, LOCK)?.then(|| contents::lock(files, &config.dir));
        let lock = lock.transpose()?;
        if source.is_some() {
            check_vacant(files, &config.dir)?;
        } else {
            links::check_unshared(files, &dir)?;
        }
        config.group.clone_from(&owner.group);
        // The new generation needs no vote of the old one.
        let mut contents = contents::verify(files, &dir, owner, VOTE, 0, check, progress)?;
        let mut old_voters = recorded_voters(files, &dir);
        if sabotage::on(Sabotage::MainSiteUnchecked) {
            old_voters.clear();
        }
        let survey = if sources.is_rehearsal {
            Survey::default()
        } else {
            let mut old = addresses_in(&contents.members);
            old.extend(old_voters.iter().chain(sources.old_peers).cloned());
            Survey::run(&config, env, old, contents.last).await?
        };
        let end = contents.last.index;
        contents.last = contents
            .kept
            .ok_or_else(|| OfflineError::NoLog(dir.clone()))?;
        let tail = best_tail(&config, env, sources, &survey.witnesses, &contents).await?;
        let mut common = contents.last;
        if let Some(tail) = &tail {
            common = tail.verify(&contents, config.level_max, check).await?;
            contents.last = tail.last;
        }
        let needs_record = sources.old_peers.is_empty() && !sources.is_rehearsal;
        let unchecked = Unchecked {
            silent: survey.silent,
            lacks_old_voters: needs_record && lacks_voters(&contents.members, old_voters.len()),
            lacks_later_voters: needs_record && has(files, &dir, FENCED)?,
        };
        Ok(Recovery {
            unchecked,
            config,
            env: env.clone(),
            source: source.map(Path::to_path_buf),
            changes: TailChanges {
                removed: end - common.index,
                added: contents.last.index - common.index,
            },
            contents,
            purpose: match sources.is_rehearsal {
                true => Purpose::Rehearse,
                false => Purpose::Replace,
            },
            tail,
            lock,
        })
    }

    /// Returns a summary of the log that the recovered group will have.
    pub fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Returns the changes to the end of the log. [`Contents::last`] already reflects them.
    pub fn changes(&self) -> TailChanges {
        self.changes
    }

    /// Returns the limits of the check for running members.
    pub fn unchecked(&self) -> &Unchecked {
        &self.unchecked
    }

    /// Replaces the default [`Purpose::Replace`], and returns the new purpose. Adds the addresses
    /// that the directory records to those of [`Purpose::Fence`]. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if a rehearsal has no backup, if the data of a rehearsal would replace the original,
    /// or if the addresses of the old voters are needed and unknown.
    pub fn set_purpose(&mut self, mut purpose: Purpose) -> Result<&Purpose, OfflineError> {
        let dir = self.source.as_ref().unwrap_or(&self.config.dir);
        let owner = &self.contents.identity;
        match &mut purpose {
            // In place, it could take the last data of the original. Only a backup has that file.
            Purpose::Rehearse if self.source.is_none() && !has(&*self.env.files, dir, LINKS)? => {
                return Err(OfflineError::NotABackup(dir.clone()));
            }
            Purpose::Rehearse => {}
            // The plan of a rehearsal has not checked the old members.
            _ if is_rehearsal(&owner.group) || self.purpose == Purpose::Rehearse => {
                return Err(OfflineError::Rehearsal(dir.clone()));
            }
            Purpose::Replace => {}
            Purpose::Fence(addresses) => {
                if addresses.is_empty() && self.unchecked.lacks_old_voters {
                    return Err(OfflineError::UnknownVoters(dir.clone()));
                }
                let mut voters = recorded_voters(&*self.env.files, dir);
                voters.remove(&self.config.peers[&self.config.node]);
                addresses.extend(voters);
                for (node, peer) in &self.contents.members.nodes {
                    let is_this_node = *node == owner.node && self.source.is_none();
                    if !is_this_node && !peer.address.is_empty() {
                        addresses.insert(peer.address.clone());
                    }
                }
                if addresses.is_empty() {
                    return Err(OfflineError::UnknownVoters(dir.clone()));
                }
            }
        }
        self.purpose = purpose;
        Ok(&self.purpose)
    }

    /// Executes the recovery, and returns the group name of the new generation. Blocks on disk I/O.
    ///
    /// `payload` becomes the entry after the new membership. `prepare` is called with the kept log
    /// before the node may start, so that the caller can update its files in the data directory.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if a node has taken the directory since the plan. After an error
    /// or a crash, the directory is unchanged or no node can start with it, and the recovery can be
    /// repeated.
    pub async fn execute(
        mut self,
        payload: Bytes,
        prepare: impl FnOnce(&LogReader, OnProgress<'_>) -> std::io::Result<()>,
        progress: OnProgress<'_>,
    ) -> Result<String, OfflineError> {
        let (config, files, dir) = (&self.config, &*self.env.files, &self.config.dir);
        let lock = self.lock.take();
        let lock = lock.map_or_else(|| contents::lock(files, dir), Ok)?;
        match &self.source {
            Some(source) => {
                // A node may have used the directory since the plan.
                check_vacant(files, dir)?;
                backup::copy(
                    files,
                    source,
                    dir,
                    Method::Restore,
                    &mut |_| Ok(()),
                    progress,
                )?;
            }
            None => contents::mark_unrecovered(files, dir)?,
        }
        self.purpose.record(files, dir).map_err(at(dir))?;
        damaged::set_backup_stamp(files, dir, false)?;
        // A copy of a linked backup still has the list.
        unlink(files, &dir.join(LINKS))?;
        if let Err(OpenError::Vote { path, .. }) = VoteFile::open(files, &dir.join(VOTE)) {
            VoteFile::create(files, &path)?;
        }
        // The log takes the lock itself. The marker keeps a node from starting in between.
        drop(lock);
        // Only the old identity makes a repeated recovery find these changes again.
        if self.changes != TailChanges::default() {
            let log = self.open(&self.contents.identity)?;
            let changed = self.change_tail(&log).await;
            changed.and(log.close().await).map_err(at(dir))?;
        }
        let identity = Identity {
            group: self
                .purpose
                .group_name(&config.group, self.env.clock.wall_ms()),
            node: config.node,
            is_witness: false,
            // The tail of a witness may have raised the level.
            level: contents::owner(files, dir)?.level,
        };
        identity::write(files, &dir.join(NODE_ID), &identity)?;
        if config.peers.len() > 1 {
            resync_marker::write(files, &dir.join(FOUNDER), FOUNDER_TEXT)?;
        }
        let log = self.open(&identity)?;
        let prepare = |log: &LogReader| prepare(log, progress);
        let begun = begin_generation(&log, config, &self.purpose, payload, prepare).await;
        begun.and(log.close().await).map_err(at(dir))?;
        resync_marker::remove(files, &dir.join(UNRECOVERED)).map_err(at(dir))?;
        Ok(identity.group)
    }

    fn open(&self, identity: &Identity) -> Result<Log, OpenError> {
        let options = log_options(&self.config, identity.group.clone(), identity.node);
        Log::open(options, &self.env)
    }

    /// Saves and removes the entries that are not kept, and appends those of the witness.
    async fn change_tail(&self, log: &Log) -> std::io::Result<()> {
        let keep = Some(self.contents.last.index - self.changes.added);
        if let Some(copy) = log.copy_tail(keep).await? {
            for parent in copy.ancestors().skip(1).take(2) {
                self.env.files.sync_dir(parent)?;
            }
        }
        log.truncate_after(keep).await?;
        match &self.tail {
            Some(tail) => tail.append_to(log).await,
            None => Ok(()),
        }
    }
}

/// Returns the most recent tail of a witness, if it is more recent than the log `own`.
async fn best_tail(
    config: &RaftConfig,
    env: &Env,
    sources: Sources<'_>,
    running: &BTreeMap<String, RollCallAnswer>,
    own: &Contents,
) -> Result<Option<Tail>, OfflineError> {
    let (own_dir, mut tails) = (sources.backup.unwrap_or(&config.dir), Vec::<Tail>::new());
    if let Some(dir) = sources.witness {
        tails.extend(Tail::open(env, dir, own, own_dir)?);
    }
    for (address, answer) in running {
        let is_newer = |last: &EntryId| *last > own.last && answer.group == own.identity.group;
        let Some(last) = answer.last.filter(is_newer) else {
            continue;
        };
        match sources.tail {
            TailChoice::Use => {
                let tail = Tail::connect(config, env, address, answer.node, last, own, own_dir);
                tails.push(tail.await?);
            }
            TailChoice::Ignore => {}
            TailChoice::Undecided if sabotage::on(Sabotage::TailNotReported) => {}
            TailChoice::Undecided => {
                return Err(OfflineError::LongerTail {
                    witness: address.clone(),
                    theirs: last,
                    ours: own.last,
                });
            }
        }
    }
    Ok(tails.into_iter().max_by_key(|tail| tail.last))
}

/// Fails if a backup would replace data in `dir`.
fn check_vacant(files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
    if files.exists(dir).map_err(at(dir))? && !backup::is_vacant(files, dir)? {
        return Err(OfflineError::Occupied(dir.into()));
    }
    Ok(())
}

/// Returns the membership whose voters are the configured peers.
pub(super) fn members_of(config: &RaftConfig) -> Members {
    let voters = || config.peers.keys().copied();
    Members {
        voters: vec![voters().collect()],
        nodes: voters().map(|node| (node, Peer::default())).collect(),
    }
}

/// Appends the new membership and `payload` in a new term, and declares the log complete.
async fn begin_generation(
    log: &Log,
    config: &RaftConfig,
    purpose: &Purpose,
    payload: Bytes,
    prepare: impl FnOnce(&LogReader) -> std::io::Result<()>,
) -> std::io::Result<()> {
    log.begin_at_snapshot().await?;
    prepare(&log.reader())?;
    let last = log.appended().unwrap_or_default();
    // The old group's commit index must not refer to an entry of the new generation.
    log.set_committed(log.committed().min(Some(last)));
    // The notes describe masters of the old generation.
    for note in [Note::LostMaster, Note::TruncateAfter] {
        log.set_note(note, None).await?;
    }
    let term = purpose.first_term(log.vote().map_or(0, |vote| vote.term).max(last.term));
    let vote = Vote {
        term,
        voted_for: config.node,
        committed: false,
    };
    log.save_vote(vote).await?;
    let mut members = members_of(config);
    members.set_level(log.last_members().await?.unwrap_or_default().level());
    log.require_level(members.level()).await?;
    let entry = |kind, after: u64, payload: Bytes| NewEntry {
        kind,
        id: EntryId {
            term,
            index: last.index + after,
        },
        payload: payload.into(),
    };
    let mut entries = vec![entry(Kind::Membership, 1, encode_members(&members))];
    if !sabotage::on(Sabotage::RecoveryWithoutEpoch) {
        entries.push(entry(Kind::Normal, 2, payload));
    }
    log.append(entries, Box::new(|_| {}))?;
    log.barrier().await?;
    log.mark_resynced().await
}
