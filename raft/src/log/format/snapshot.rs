//! Format of the snapshot files.

use std::io;
use std::path::Path;

use bincode::Options;
use bytes::{Bytes, BytesMut};

use crate::env::Files;
use crate::types::{Checkpoint, Members};

const MAGIC: &[u8; 8] = b"QLSNAP1\n";
pub(crate) const COPIES: [&str; 2] = ["snapshot.0", "snapshot.1"];
pub(crate) const RECEIVED: &str = "snapshot.received";

/// A snapshot as it is in a file and on the wire: magic, mark, the machine's bytes, CRC32C of all that.
pub(crate) fn encode(snapshot: &Checkpoint) -> Bytes {
    let mark = bincode::DefaultOptions::new().serialize(&snapshot.mark);
    let mark = mark.expect("plain data always encodes into memory");
    let mut bytes = [&MAGIC[..], &mark, &snapshot.bytes].concat();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes.into()
}

pub(crate) fn decode(bytes: &Bytes) -> Option<Checkpoint> {
    let (checked, crc) = bytes.split_last_chunk()?;
    if crc32c::crc32c(checked) != u32::from_le_bytes(*crc) {
        return None;
    }
    let mut rest = checked.strip_prefix(MAGIC)?;
    let options = bincode::DefaultOptions::new().with_limit(rest.len() as u64);
    let mark = options.deserialize_from(&mut rest).ok()?;
    let bytes = bytes.slice_ref(rest);
    Some(Checkpoint { mark, bytes })
}

/// `None`: missing or damaged.
pub(crate) fn read(files: &dyn Files, path: &Path) -> io::Result<Option<Checkpoint>> {
    if !files.exists(path)? {
        return Ok(None);
    }
    let (file, mut bytes) = (files.open(path, false)?, BytesMut::new());
    file.read_at(&mut bytes, file.len()? as usize, 0)?;
    Ok(decode(&bytes.freeze()))
}

/// The members by the snapshot of a log that need not be open.
pub(crate) fn members(files: &dyn Files, dir: &Path) -> Option<Members> {
    let whole = COPIES
        .iter()
        .find_map(|name| read(files, &dir.join(name)).ok()?);
    whole.map(|snapshot| snapshot.mark.members)
}
