//! The `node.id` file, which records the group and node that own a data directory.
//!
//! The file holds two copies of the record, each in its own block. Its layout is the same at
//! every format level.

use std::path::Path;

use bytes::BytesMut;
use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::{Env, Files, LogFile, open_for_check};

use super::codec::{u32_at, u64_at};
use super::slots::BLOCK;
use crate::log::error::OpenError;
use crate::types::{Level, NodeId, NodeName};

const MAGIC: &[u8; 8] = b"QLNODE01";
/// The magic number of all builds before the first release.
const UNRELEASED_MAGIC: &[u8; 8] = b"QLNODEID";
const FIXED: usize = 28;
const MAX_NAME: usize = 255;

/// The owner of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Name of the group (`dLegerGroup`).
    pub group: String,
    /// Id of the node within the group.
    pub node: NodeId,
    /// Whether the directory is that of a witness. The role of a directory never changes.
    pub is_witness: bool,
    /// The highest format level that the directory may contain.
    pub level: Level,
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} of group {}", NodeName(self.node), self.group)
    }
}

/// Returns the owner of the data directory `dir`, or `None` if `node.id` is missing or unreadable.
pub fn identity_of(dir: &Path) -> Option<Identity> {
    identity_in(&*Env::real().files, dir)
}

/// Returns the owner of a data directory on the given file system, or `None` if `node.id` is
/// missing or unreadable.
pub fn identity_in(files: &dyn Files, dir: &Path) -> Option<Identity> {
    read(files, &dir.join(super::names::NODE_ID)).ok()?
}

/// Checks that a program that reads the levels up to `max` may use the data directory `dir`.
/// Changes nothing.
///
/// # Errors
///
/// Fails if the directory has a later level, or the format of an unreleased build. A missing or
/// damaged `node.id` is not an error.
pub fn check_readable(files: &dyn Files, dir: &Path, max: Level) -> Result<(), OpenError> {
    match read(files, &dir.join(super::names::NODE_ID)) {
        Ok(Some(identity)) => OpenError::check_level(dir, identity.level, max),
        Err(error @ OpenError::Unreleased(_)) => Err(error),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Reads the identity file, of any level. Returns `Ok(None)` if the file does not exist.
pub(crate) fn read(files: &dyn Files, path: &Path) -> Result<Option<Identity>, OpenError> {
    let io = |source| OpenError::io(path, source);
    if !files.exists(path).map_err(io)? {
        return Ok(None);
    }
    let file = files.open_read_only(path).map_err(io)?;
    let bytes = read_bytes(&*file).map_err(io)?;
    let mut copies = bytes.chunks(BLOCK as usize);
    let is_unreleased = copies.any(|copy| copy.starts_with(UNRELEASED_MAGIC));
    match decode(&bytes) {
        Some(identity) => Ok(Some(identity)),
        None if is_unreleased => Err(OpenError::Unreleased(path.parent().unwrap_or(path).into())),
        None => Err(OpenError::Damaged {
            path: path.to_path_buf(),
            offset: 0,
            entry: "the node identity".to_string(),
            durable: 0,
        }),
    }
}

fn read_bytes(file: &dyn LogFile) -> std::io::Result<BytesMut> {
    let mut bytes = BytesMut::new();
    file.read_at(&mut bytes, BLOCK as usize + FIXED + MAX_NAME, 0)?;
    Ok(bytes)
}

/// Returns the identity from the first intact copy.
fn decode(bytes: &[u8]) -> Option<Identity> {
    bytes.chunks(BLOCK as usize).find_map(|block| {
        let len = usize::from(u32_at(block.get(..FIXED)?, 24) as u16);
        let copy = block.get(..FIXED + len)?;
        let is_intact = &copy[..8] == MAGIC && crc32c(&copy[12..]) == u32_at(copy, 8);
        let group = String::from_utf8(copy[FIXED..].to_vec()).ok()?;
        let identity = Identity {
            group,
            node: u64_at(copy, 16),
            is_witness: copy[26] == 1,
            level: Level(u16::try_from(u32_at(copy, 12)).unwrap_or(u16::MAX)),
        };
        is_intact.then_some(identity)
    })
}

/// Rewrites the identity file if it is damaged, and returns whether it did. A file that names
/// another node is left unchanged.
pub(crate) fn repair(files: &dyn Files, path: &Path, own: &Identity) -> std::io::Result<bool> {
    let found = read_bytes(&*open_for_check(files, path)?)?;
    if found == encode(own) || decode(&found).is_some_and(|found| found != *own) {
        return Ok(false);
    }
    write(files, path, own).map_err(std::io::Error::other)?;
    Ok(true)
}

/// Durably records that `dir` may contain data of `level`. The log must not be open.
pub(crate) fn raise_level(files: &dyn Files, dir: &Path, level: Level) -> Result<(), OpenError> {
    let path = dir.join(super::names::NODE_ID);
    match read(files, &path)? {
        Some(own) if own.level < level => write(files, &path, &Identity { level, ..own }),
        _ => Ok(()),
    }
}

/// Writes the identity file atomically and durably.
pub(crate) fn write(files: &dyn Files, path: &Path, identity: &Identity) -> Result<(), OpenError> {
    let io = |source| OpenError::io(path, source);
    let bytes = encode(identity);
    let temporary = path.with_extension("tmp");
    let file = files.open(&temporary, true).map_err(io)?;
    file.set_len(0).map_err(io)?;
    file.write_all_at(&[&bytes], 0).map_err(io)?;
    file.sync_data().map_err(io)?;
    files.rename(&temporary, path).map_err(io)?;
    match path.parent() {
        Some(dir) => files.sync_dir(dir).map_err(io),
        None => Ok(()),
    }
}

fn encode(identity: &Identity) -> Vec<u8> {
    let name = identity.group.as_bytes();
    let mut bytes = vec![0; FIXED];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[12..16].copy_from_slice(&u32::from(identity.level.0).to_le_bytes());
    bytes[16..24].copy_from_slice(&identity.node.to_le_bytes());
    bytes[24..26].copy_from_slice(&(name.len() as u16).to_le_bytes());
    bytes[26] = u8::from(identity.is_witness);
    bytes.extend_from_slice(name);
    let crc = crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    bytes.resize(BLOCK as usize, 0);
    bytes.extend_from_within(..FIXED + name.len());
    bytes
}
