//! LRU cache of open segment files, so that a log of any length has a bound on its descriptors.
//!
//! The log writer has its own descriptor for the active segment.

use std::collections::VecDeque;
use std::sync::Arc;

use quorumlog_runtime::env::LogFile;

use crate::log::format::segment::Segment;

/// The number of most recently used files that count as being read.
const RECENT: usize = 16;

/// Open files, keyed by segment identity rather than by name: a truncated segment and its
/// replacement have the same name.
#[derive(Default)]
pub(crate) struct OpenFiles {
    /// The open segment files. The most recently used file is last.
    files: VecDeque<(Arc<Segment>, Arc<dyn LogFile>)>,
}

impl OpenFiles {
    pub fn get(&mut self, segment: &Arc<Segment>) -> Option<Arc<dyn LogFile>> {
        let is_it = |(kept, _): &(Arc<Segment>, _)| Arc::ptr_eq(kept, segment);
        let at = self.files.iter().rposition(is_it)?;
        let found = self.files.remove(at)?;
        let file = found.1.clone();
        self.files.push_back(found);
        Some(file)
    }

    /// Returns whether the segment is among the few that were read last.
    pub fn is_recent(&self, segment: &Arc<Segment>) -> bool {
        let mut recent = self.files.iter().rev().take(RECENT);
        recent.any(|(kept, _)| Arc::ptr_eq(kept, segment))
    }

    /// Adds a file, and closes the least recently used files beyond `open_max`.
    pub fn keep(&mut self, segment: &Arc<Segment>, file: Arc<dyn LogFile>, open_max: usize) {
        self.close(std::slice::from_ref(segment));
        self.files.push_back((segment.clone(), file));
        while self.files.len() > open_max {
            self.files.pop_front();
        }
    }

    /// Closes the files of segments that are about to be deleted, so that their space is freed.
    pub fn close(&mut self, dropped: &[Arc<Segment>]) {
        let goes = |kept: &Arc<Segment>| dropped.iter().any(|segment| Arc::ptr_eq(kept, segment));
        self.files.retain(|(kept, _)| !goes(kept));
    }
}
