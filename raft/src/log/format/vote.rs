//! The `vote` file, which stores this node's latest vote and the position of its newest segment.
//!
//! The vote prevents the node from voting twice in one term (Raft thesis section 3.8). The position
//! lets recovery detect a missing last segment. The log writer orders writes to this file with
//! appends.

use std::path::Path;
use std::sync::Arc;

use quorumlog_runtime::env::{Env, Files, LogFile};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::codec::u64_at;
use super::slots::SlotFile;
use crate::log::error::OpenError;
use crate::types::{NodeId, Position};

const MAGIC: u32 = 0x514c_5631;

/// A node's persisted Raft vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The term in which the vote was cast.
    pub term: u64,
    /// The candidate that received the vote.
    pub voted_for: NodeId,
    /// True if the candidate that received the vote is known to have won the election.
    pub committed: bool,
}

/// Returns the latest vote in the data directory `dir`, or `None` if there is none or the vote file
/// is unreadable.
pub fn vote_of(dir: &Path) -> Option<Vote> {
    VoteFile::open(&*Env::real().files, &dir.join(super::names::VOTE))
        .ok()?
        .1
}

/// The vote file, open for writing.
pub(crate) struct VoteFile {
    slots: SlotFile,
    vote: Option<Vote>,
    newest: Option<Position>,
}

impl VoteFile {
    /// Creates a vote file that records no vote.
    pub fn create(files: &dyn Files, path: &Path) -> Result<VoteFile, OpenError> {
        let slots = SlotFile::create(files, path, MAGIC, &encode(None, None))
            .map_err(|source| OpenError::io(path, source))?;
        Ok(VoteFile {
            slots,
            vote: None,
            newest: None,
        })
    }

    /// Opens the vote file and returns the stored vote, which is `None` if the node has never
    /// voted.
    pub fn open(files: &dyn Files, path: &Path) -> Result<(VoteFile, Option<Vote>), OpenError> {
        VoteFile::load(files, path, || files.open(path, false))
    }

    /// Like [`VoteFile::open`], but needs no write permission. The result cannot be saved.
    pub fn open_read_only(
        files: &dyn Files,
        path: &Path,
    ) -> Result<(VoteFile, Option<Vote>), OpenError> {
        VoteFile::load(files, path, || files.open_read_only(path))
    }

    fn load(
        files: &dyn Files,
        path: &Path,
        open: impl FnOnce() -> std::io::Result<Arc<dyn LogFile>>,
    ) -> Result<(VoteFile, Option<Vote>), OpenError> {
        let lost = |what: &str| OpenError::Vote {
            path: path.to_path_buf(),
            what: what.to_string(),
        };
        match files.exists(path) {
            Ok(true) => {}
            Ok(false) => return Err(lost("the vote file is missing")),
            Err(source) => return Err(OpenError::io(path, source)),
        }
        let opened = open()
            .and_then(|file| SlotFile::open(file, MAGIC))
            .map_err(|source| OpenError::io(path, source))?
            .ok_or_else(|| lost("both slots of the vote file are damaged"))?;
        let (slots, content) = opened;
        let (vote, newest) = decode(&content);
        let file = VoteFile {
            slots,
            vote,
            newest,
        };
        Ok((file, vote))
    }

    /// Durably saves a vote.
    pub fn save(&mut self, vote: &Vote) -> std::io::Result<()> {
        let content = encode(Some(vote), self.newest);
        if sabotage::on(Sabotage::VoteUnsynced) {
            // Fault injection: skips the fsync, so the node can vote twice in a term.
            self.slots.put(&content)?
        } else {
            self.slots.save(&content)?
        }
        self.vote = Some(*vote);
        Ok(())
    }

    /// Durably rewrites the record that was read at startup. If the previous process exited after a
    /// failed fsync, the record may exist only in the page cache.
    pub fn renew(&mut self) -> std::io::Result<()> {
        self.slots.save(&encode(self.vote.as_ref(), self.newest))
    }

    /// Returns whether `path` still names the open file.
    pub fn is_at(&self, path: &Path) -> bool {
        self.slots.is_at(path)
    }

    /// Durably writes the record to a new file at `path`.
    pub fn restore(&mut self, files: &dyn Files, path: &Path) -> std::io::Result<()> {
        self.slots.restore(files, path)
    }

    /// Returns the first position of the newest recorded segment, or `None` if the log was empty.
    /// Recovery must find that segment or a newer one.
    pub fn newest(&self) -> Option<Position> {
        self.newest
    }

    /// Durably records the newest segment.
    ///
    /// Raise the value after creating a segment and before writing entries to it. Lower the value
    /// before removing the segment.
    pub fn save_newest(&mut self, newest: Option<Position>) -> std::io::Result<()> {
        if newest == self.newest {
            return Ok(());
        }
        let content = encode(self.vote.as_ref(), newest);
        // Appends wait for a segment roll, so raising the value writes only one slot. The other
        // slot holds the same vote and the previous segment.
        if newest > self.newest {
            self.slots.save_once(&content)?
        } else {
            self.slots.save(&content)?
        }
        self.newest = newest;
        Ok(())
    }
}

fn encode(vote: Option<&Vote>, newest: Option<Position>) -> [u8; 40] {
    let mut content = [0; 40];
    let newest = newest.map_or(0, |first| first + 1);
    content[24..32].copy_from_slice(&newest.to_le_bytes());
    let Some(vote) = vote else {
        return content;
    };
    content[0..8].copy_from_slice(&vote.term.to_le_bytes());
    content[8..16].copy_from_slice(&vote.voted_for.to_le_bytes());
    content[16] = 1;
    content[17] = u8::from(vote.committed);
    content
}

fn decode(content: &[u8; 40]) -> (Option<Vote>, Option<Position>) {
    let vote = (content[16] == 1).then(|| Vote {
        term: u64_at(content, 0),
        voted_for: u64_at(content, 8),
        committed: content[17] == 1,
    });
    (vote, u64_at(content, 24).checked_sub(1))
}

#[cfg(test)]
mod tests;
