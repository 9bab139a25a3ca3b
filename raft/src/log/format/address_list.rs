//! Optional files in the data directory that hold one peer address on each line.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use bytes::BytesMut;
use quorumlog_runtime::env::Files;

const BYTES_MAX: u64 = 64 << 10;

/// A file of peer addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressList {
    /// The old members that a recovered node fences.
    Fence,
    /// The voters of the node's group. Membership entries omit their addresses.
    Voters,
}

impl AddressList {
    pub(crate) fn file_name(self) -> &'static str {
        match self {
            AddressList::Fence => "fence-list",
            AddressList::Voters => "voter-list",
        }
    }

    /// Returns the addresses in `dir`. A missing file has none. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read.
    pub fn read(self, files: &dyn Files, dir: &Path) -> io::Result<BTreeSet<String>> {
        let path = dir.join(self.file_name());
        let mut bytes = BytesMut::new();
        if files.exists(&path)? {
            let file = files.open_read_only(&path)?;
            file.read_at(&mut bytes, file.len()?.min(BYTES_MAX) as usize, 0)?;
        }
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.split_ascii_whitespace().map(String::from).collect())
    }

    /// Atomically and durably replaces the addresses in `dir`. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn write(
        self,
        files: &dyn Files,
        dir: &Path,
        addresses: &BTreeSet<String>,
    ) -> io::Result<()> {
        let mut text = String::new();
        for address in addresses {
            text.push_str(address);
            text.push('\n');
        }
        let name = self.file_name();
        let path = dir.join(format!("{name}.tmp"));
        let file = files.open(&path, true)?;
        file.set_len(0)?;
        if !text.is_empty() {
            file.write_all_at(&[text.as_bytes()], 0)?;
        }
        file.sync_data()?;
        files.rename(&path, &dir.join(name))?;
        files.sync_dir(dir)
    }
}
