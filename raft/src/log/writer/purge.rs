//! Deletion of purged segments from the start of the log. `State::purge` selects the segments.

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use quorumlog_runtime::env::WriterMode;

use super::Writer;
use crate::log::format::names::PURGED;
use crate::log::format::purged::Purged;
use crate::log::format::segment::{self, Segment};
use crate::timeline::Work;

impl Writer {
    /// Saves the purge watermark and deletes `dropped`. If no segment remains, `new_generation` is
    /// the generation in which the log continues.
    pub(super) fn purge(
        &mut self,
        purged: Purged,
        dropped: Vec<Arc<Segment>>,
        new_generation: Option<u64>,
    ) -> io::Result<()> {
        self.flush()?;
        let _work = self.shared.timeline.begin(Work::Retention);
        let path = self.shared.options.dir.join(PURGED);
        self.purged
            .save(self.shared.files.as_ref(), &path, purged)?;
        if let Some(generation) = new_generation {
            self.finish_sync()?;
            self.vote.save_newest(None)?;
            self.active = None;
            self.moved_to(Some(purged.id), purged.end, generation);
        } else if self.shared.writer == WriterMode::Thread
            && self.remove_in_background(dropped.clone()).is_ok()
        {
            return Ok(());
        }
        let files = self.shared.files.as_ref();
        for segment in &dropped {
            let freed = segment::purge(files, &segment.path, false)?;
            self.shared.freed.lock().add(freed);
        }
        if !dropped.is_empty() {
            files.sync_dir(&self.shared.log_dir)?;
        }
        Ok(())
    }

    /// Deletes segments on a background thread, because deleting a large file takes tens of
    /// milliseconds.
    fn remove_in_background(&mut self, dropped: Vec<Arc<Segment>>) -> io::Result<()> {
        let (files, before) = (self.shared.files.clone(), self.removing.take());
        let (timeline, deletion) = (self.shared.timeline.clone(), self.shared.deletions.clone());
        let (shared, end) = (Arc::downgrade(&self.shared), self.shared.state.lock().end);
        let total = self.shared.freed.clone();
        // A witness has space for only a few segments, so it frees them immediately.
        let may_wait = !self.shared.options.is_witness;
        let remove = move || {
            let _ = before.map(JoinHandle::join);
            let _work = timeline.begin(Work::Retention);
            let mut freed = 0;
            for Segment { path, header, .. } in dropped.iter().map(Arc::as_ref) {
                let new_end = shared
                    .upgrade()
                    .map_or(u64::MAX, |log| log.state.lock().end);
                freed += header.capacity;
                let is_gradual = may_wait && keeps_up(freed, new_end.saturating_sub(end));
                match segment::purge(files.as_ref(), path, is_gradual) {
                    Ok(effect) => total.lock().add(effect),
                    Err(error) => tracing::warn!(
                        path = %path.display(), %error,
                        "cannot delete a purged segment; the next start will retry"
                    ),
                }
            }
            drop(deletion);
        };
        self.removing = Some(
            Builder::new()
                .name("log-remove".to_string())
                .spawn(remove)?,
        );
        Ok(())
    }
}

/// Returns whether a deletion may take its time. `freed` includes the next segment, and `appended`
/// is the growth of the log since the purge, both in bytes. A gradual deletion can be slower than
/// the producers, and the disk would then fill up with purged segments.
fn keeps_up(freed: u64, appended: u64) -> bool {
    appended <= freed / 2
}

#[cfg(test)]
mod tests {
    use super::keeps_up;

    #[test]
    fn a_deletion_is_gradual_only_while_it_is_twice_as_fast_as_the_writes() {
        let table = [
            (64, 0, true),
            (64, 33, false),
            (640, 320, true),
            (640, 600, false),
        ];
        for (freed, appended, expected) in table {
            assert_eq!(keeps_up(freed, appended), expected);
        }
    }
}
