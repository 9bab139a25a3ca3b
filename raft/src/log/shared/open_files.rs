//! Segment files that are open for reading: those that were read last. The others are opened when they are read, so
//! that a log of any length gets along with a few descriptors.
//!
//! The log writer has a descriptor of its own for the segment that it writes to.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::env::LogFile;
use crate::log::format::segment::Segment;

/// Segment files kept open for reading.
const OPEN: usize = 16;

/// Files by segment, not by name: a truncated segment and the one that takes its place have the same name.
#[derive(Default)]
pub(crate) struct OpenFiles {
    /// The one used last at the end.
    files: VecDeque<(Arc<Segment>, Arc<dyn LogFile>)>,
}

impl OpenFiles {
    pub fn get(&mut self, segment: &Arc<Segment>) -> Option<Arc<dyn LogFile>> {
        let is_it = |(kept, _): &(Arc<Segment>, _)| Arc::ptr_eq(kept, segment);
        let at = self.files.iter().position(is_it)?;
        let found = self.files.remove(at)?;
        let file = found.1.clone();
        self.files.push_back(found);
        Some(file)
    }

    pub fn keep(&mut self, segment: &Arc<Segment>, file: Arc<dyn LogFile>) {
        self.close(std::slice::from_ref(segment));
        if self.files.len() == OPEN {
            self.files.pop_front();
        }
        self.files.push_back((segment.clone(), file));
    }

    /// For segments that are about to be removed: an open file would keep its space.
    pub fn close(&mut self, dropped: &[Arc<Segment>]) {
        let goes = |kept: &Arc<Segment>| dropped.iter().any(|segment| Arc::ptr_eq(kept, segment));
        self.files.retain(|(kept, _)| !goes(kept));
    }
}
