//! The format level that exists only in test builds, as a model of a later release.
//!
//! It adds a command ([`Command::PutLabeledTopic`]), a field of topics (their label), a rule of
//! apply (entries are counted), and checkpoint sections for the labels and the count.

use std::collections::BTreeMap;

use quorumlog_raft::Level;

use super::format::codec::CodecError;
use super::format::command::Command;
use super::format::unit::{EntryOpError, EntryOpErrorKind};
use super::read::handle::Store;
use super::state::State;

/// The replicated state that the test level adds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestLevelState {
    /// The labels, by topic.
    pub labels: BTreeMap<String, String>,
    /// The number of payloads that were applied at the test level.
    pub entries: u64,
}

impl Store {
    /// Returns the state of the test level. It is empty until the group has that level.
    pub fn test_level(&self) -> TestLevelState {
        let state = self.shared.read();
        TestLevelState {
            labels: state.metadata.labels.clone(),
            entries: state.metadata.entries,
        }
    }
}

impl State {
    pub(super) fn count_entry(&mut self) {
        if self.level >= Level::TEST {
            self.metadata.entries += 1;
        }
    }

    /// Fails like a release build if this node is limited to a level that lacks `command`.
    pub(super) fn check_decodable(&self, command: &Command) -> Result<(), EntryOpError> {
        if self.level_max.is_none_or(|max| command.level() <= max) {
            return Ok(());
        }
        let what = EntryOpErrorKind::Command(CodecError::Value("unknown tag".into()));
        Err(EntryOpError { at: 0, what })
    }
}
