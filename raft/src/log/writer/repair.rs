//! Overwriting of damaged data and replacement of lost files. The log writer does this, so that
//! repairs are ordered with truncations, votes and durable marks.

use std::io;

use super::Writer;
use super::active::Active;
use crate::log::format::header;
use crate::log::format::identity;
use crate::log::format::names::{NODE_ID, PURGED, VOTE};
use crate::log::shared::queue::Repair;

impl Writer {
    pub(super) fn repair(&mut self, what: Repair) -> io::Result<()> {
        match what {
            Repair::Entries(extent, entries) => {
                // The next append would otherwise write damaged bytes over the repair.
                if let Some(direct) = self.direct() {
                    direct.invalidate();
                }
                extent.write(&entries)
            }
            Repair::Header(extent) => {
                let active = self.active.as_ref();
                let active = active.filter(|active| active.segment.header == extent.header);
                let mark = active.map(|active| (active.mark_sequence, active.mark));
                for (offset, bytes) in header::repair_writes(&*extent.file, &extent.header, mark)? {
                    extent.file.write_all_at(&[&bytes], offset)?;
                }
                extent.file.sync_data()
            }
            Repair::Slots(purged) => {
                self.vote.renew()?;
                self.purged.renew(purged)
            }
            Repair::Segment(replacement) => replacement.install(),
            Repair::Files => self.restore_files(),
        }
    }

    /// Fails if the active segment's file was deleted, replaced or truncated. Writes to such a file
    /// succeed, but do not survive the process.
    pub(super) fn check_active(&self) -> io::Result<()> {
        self.active.as_ref().map_or(Ok(()), Active::check_linked)
    }

    /// Writes the files `vote`, `purged` and `node.id` again if they were deleted.
    ///
    /// The active segment proves that the directory is still this log's directory. Without that
    /// proof, a lost file stops the writer.
    pub(super) fn restore_files(&mut self) -> io::Result<()> {
        self.check_active()?;
        let (files, options) = (&*self.shared.files, &self.shared.options);
        for name in [VOTE, PURGED, NODE_ID] {
            let path = options.dir.join(name);
            let is_there = match name {
                VOTE => self.vote.is_at(&path),
                PURGED => self.purged.is_at(&path),
                _ => files.exists(&path)?,
            };
            if is_there {
                continue;
            }
            let text = format!("{} was deleted or replaced while in use", path.display());
            match name {
                _ if self.active.is_none() => return Err(io::Error::other(text)),
                VOTE => self.vote.restore(files, &path)?,
                PURGED => self.purged.restore(files, &path)?,
                _ => {
                    let _writing = self.shared.identity_file.lock();
                    let own = self.shared.identity.lock().clone();
                    identity::write(files, &path, &own).map_err(io::Error::other)?;
                }
            }
            tracing::warn!("{text}, and has been repaired");
        }
        Ok(())
    }
}
