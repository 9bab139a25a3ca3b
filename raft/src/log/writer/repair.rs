//! Writing over damage. The log writer does it, so that it is ordered with truncations, votes and marks.

use std::io;

use super::Writer;
use crate::log::format::header;
use crate::log::shared::queue::Mend;

impl Writer {
    pub(super) fn mend(&mut self, what: Mend) -> io::Result<()> {
        match what {
            Mend::Entries(extent, entries) => extent.write(&entries),
            Mend::Header(extent) => {
                let active = self.active.as_ref();
                let active = active.filter(|active| active.segment.header == extent.header);
                let mark = active.map(|active| (active.mark_sequence, active.mark));
                for (offset, bytes) in header::mended(&*extent.file, &extent.header, mark)? {
                    extent.file.write_all_at(&[&bytes], offset)?;
                }
                extent.file.sync_data()
            }
            Mend::Slots(purged) => {
                self.vote.renew()?;
                self.purged.renew(purged)
            }
        }
    }
}
