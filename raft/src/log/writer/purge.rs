//! Giving up the beginning of the log. What goes is decided by `state`.

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use super::Writer;
use crate::env::WriterMode;
use crate::log::format::names::PURGED;
use crate::log::format::purged::Purged;
use crate::log::format::segment::{self, Segment};

impl Writer {
    /// `emptied`: no segment is left, and the log goes on in this generation.
    pub(super) fn purge(
        &mut self,
        purged: Purged,
        dropped: Vec<Arc<Segment>>,
        emptied: Option<u64>,
    ) -> io::Result<()> {
        self.flush()?;
        let path = self.shared.options.dir.join(PURGED);
        self.purged
            .save(self.shared.files.as_ref(), &path, purged)?;
        if let Some(generation) = emptied {
            self.finish_sync()?;
            self.vote.save_newest(None)?;
            self.active = None;
            self.moved_to(Some(purged.id), purged.end, generation);
        } else if self.shared.writer == WriterMode::Thread
            && self.remove_beside(dropped.clone()).is_ok()
        {
            return Ok(());
        }
        self.unlink(dropped.iter())
    }

    /// Removing a large file takes tens of milliseconds, which no write shall wait for.
    fn remove_beside(&mut self, dropped: Vec<Arc<Segment>>) -> io::Result<()> {
        let (files, before) = (self.shared.files.clone(), self.removing.take());
        let remove = move || {
            let _ = before.map(JoinHandle::join);
            for Segment { path, .. } in dropped.iter().map(Arc::as_ref) {
                if let Err(error) = segment::remove(files.as_ref(), path) {
                    tracing::warn!(path = %path.display(), %error, "a purged segment stays until the next start");
                }
            }
        };
        self.removing = Some(
            Builder::new()
                .name("log-remove".to_string())
                .spawn(remove)?,
        );
        Ok(())
    }
}
