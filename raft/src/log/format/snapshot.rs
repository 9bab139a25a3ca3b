//! Encoding of snapshots, which is the same in files and on the wire.

use std::io;
use std::path::Path;

use bincode::Options;
use bytes::{Bytes, BytesMut};
use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::Files;

use crate::types::{AppliedMark, Checkpoint, Members};

const MAGIC: &[u8; 8] = b"QLSNAPS\n";
/// The CRC32C of any bytes that end with their own CRC32C, such as an intact snapshot.
pub(crate) const CRC_RESIDUE: u32 = 0x4867_4bc7;
pub(crate) const COPIES: [&str; 2] = ["snapshot.0", "snapshot.1"];
pub(crate) const RECEIVED: &str = "snapshot.received";

/// Encodes a snapshot: magic number, applied mark, state machine image, and a CRC32C of all three.
pub(crate) fn encode(snapshot: &Checkpoint) -> Bytes {
    let mark = bincode::DefaultOptions::new().serialize(&snapshot.mark);
    let mark = mark.expect("serializing to memory cannot fail");
    let mut bytes = [&MAGIC[..], &mark, &snapshot.bytes].concat();
    bytes.extend(crc32c(&bytes).to_le_bytes());
    bytes.into()
}

pub(crate) fn decode(bytes: &Bytes) -> Option<Checkpoint> {
    let (checked, crc) = bytes.split_last_chunk()?;
    if crc32c(checked) != u32::from_le_bytes(*crc) {
        return None;
    }
    let (mark, rest) = split_mark(checked)?;
    let bytes = bytes.slice_ref(rest);
    Some(Checkpoint { mark, bytes })
}

/// Decodes the first chunk of a snapshot as a snapshot without an image, for a witness. The
/// snapshot's checksum is not verified.
pub(crate) fn decode_without_image(chunk: &[u8]) -> Option<Checkpoint> {
    let (mark, bytes) = (split_mark(chunk)?.0, Bytes::new());
    Some(Checkpoint { mark, bytes })
}

fn split_mark(bytes: &[u8]) -> Option<(AppliedMark, &[u8])> {
    let mut rest = bytes.strip_prefix(MAGIC)?;
    let options = bincode::DefaultOptions::new().with_limit(rest.len() as u64);
    let mark = options.deserialize_from(&mut rest).ok()?;
    Some((mark, rest))
}

/// Reads a snapshot file. Returns `Ok(None)` if the file is missing or damaged.
pub(crate) fn read(files: &dyn Files, path: &Path) -> io::Result<Option<Checkpoint>> {
    if !files.exists(path)? {
        return Ok(None);
    }
    let (file, mut bytes) = (files.open_read_only(path)?, BytesMut::new());
    file.read_at(&mut bytes, file.len()? as usize, 0)?;
    Ok(decode(&bytes.freeze()))
}

/// Atomically and durably writes `snapshot` to each of the named files in `dir`.
pub(crate) fn write(
    files: &dyn Files,
    dir: &Path,
    names: &[&str],
    snapshot: &Checkpoint,
) -> io::Result<()> {
    let bytes = encode(snapshot);
    for name in names {
        let temporary = dir.join(format!("{name}.tmp"));
        let file = files.open(&temporary, true)?;
        file.set_len(0)?;
        file.write_all_at(&[&bytes], 0)?;
        file.sync_data()?;
        files.rename(&temporary, &dir.join(name))?;
    }
    files.sync_dir(dir)
}

/// Returns the membership in the snapshot of the data directory `dir`. The log need not be open.
pub(crate) fn members(files: &dyn Files, dir: &Path) -> Option<Members> {
    let whole = COPIES
        .iter()
        .find_map(|name| read(files, &dir.join(name)).ok()?);
    whole.map(|snapshot| snapshot.mark.members)
}
