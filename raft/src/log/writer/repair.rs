//! Overwriting of damaged data. The log writer does this, so that repairs are ordered with
//! truncations, votes and durable marks.

use std::io;

use super::Writer;
use crate::log::format::header;
use crate::log::shared::queue::Repair;

impl Writer {
    pub(super) fn repair(&mut self, what: Repair) -> io::Result<()> {
        match what {
            Repair::Entries(extent, entries) => extent.write(&entries),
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
        }
    }
}
