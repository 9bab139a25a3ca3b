//! Reader of RocketMQ's commit log, in the layouts of `CommitLog` and `DLedgerCommitLog`.
//!
//! In a plain file, records follow each other. In a DLedger file, each record is the body of an
//! entry with a 48-byte header. A full file ends with a filler. A broker that was switched to
//! DLedger has plain files, and then DLedger files. All numbers are big-endian.

use std::fs::File;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::Buf;
use quorumlog_protocol::message::{Record, SYS_FLAG_BORN_HOST_V6, SYS_FLAG_STORE_HOST_V6};

use super::files::{self, MappedFile};
use crate::import::error::ImportError;

const PLAIN_FILLER: u32 = 0xCBD4_3194;
const DLEDGER_FILLER: u32 = u32::MAX;
const DLEDGER_MAGIC: u32 = 1;
const DLEDGER_HEADER_BYTES: usize = 48;
/// A larger size field counts as damage. It bounds the read buffer.
const RECORD_BYTES_MAX: usize = 64 << 20;
/// Bytes per read during a scan, and for the read of one record.
const SCAN_BYTES: usize = 1 << 20;
const LOOKUP_BYTES: usize = 8 << 10;

/// The files of a commit log.
pub(in crate::import) struct CommitLog {
    files: Vec<MappedFile>,
    /// The number of leading files that have the plain layout.
    plain_files: usize,
}

/// The end of a commit log.
#[derive(Clone, Debug, Default)]
pub(in crate::import) struct End {
    /// The position after the last valid record or filler.
    pub position: u64,
    /// The term and the index of the last DLedger entry.
    pub entry: Option<(i64, i64)>,
    /// The reason why the bytes at `position` are invalid. `None` if they are zeros.
    pub defect: Option<String>,
}

/// A callback for the records of a scan. The records have IPv4 hosts.
pub(in crate::import) type Visit<'a> = &'a mut dyn FnMut(&Record<'_>) -> Result<(), ImportError>;

impl CommitLog {
    /// Lists the plain files in the directories `plain`, and the DLedger files in `dledger`.
    pub fn open(plain: &[PathBuf], dledger: Option<&PathBuf>) -> Result<CommitLog, ImportError> {
        let mut files = files::mapped_files(plain)?;
        let dledger = files::mapped_files(dledger.map_or(&[], std::slice::from_ref))?;
        // The plain broker may have preallocated a file where the DLedger log starts.
        if let Some(start) = dledger.first() {
            let unused = files.split_off(files.partition_point(|file| file.first < start.first));
            if let Some(used) = first_used(&unused)? {
                let what = "the plain log overlaps the DLedger log";
                return Err(ImportError::damaged(&used.path, 0, what));
            }
        }
        let plain_files = files.len();
        files.extend(dledger);
        files::check_contiguous(&files)?;
        Ok(CommitLog { files, plain_files })
    }

    /// Returns the positions that the files cover, including their unused space.
    pub fn positions(&self) -> std::ops::Range<u64> {
        let start = self.files.first().map_or(0, |file| file.first);
        start..self.files.last().map_or(0, MappedFile::end)
    }

    /// Returns the file that holds `position`, or else the last file, and the offset in that file.
    pub fn locate(&self, position: u64) -> (PathBuf, u64) {
        let file = files::file_at(&self.files, position).map(|at| &self.files[at]);
        match file.or(self.files.last()) {
            Some(file) => (file.path.clone(), position.saturating_sub(file.first)),
            None => (PathBuf::from("commitlog"), position),
        }
    }

    /// Returns the error for damage at `position`.
    pub fn damaged(&self, position: u64, what: impl Into<String>) -> ImportError {
        let (path, byte) = self.locate(position);
        ImportError::damaged(&path, byte, what)
    }

    /// Visits all records up to the first place that has neither a record nor a filler. Fails if a
    /// later file is in use.
    pub fn scan(&self, visit: Visit<'_>) -> Result<End, ImportError> {
        self.scan_from(0, visit)
    }

    /// Finds the end of the log. Reads only the last file that is in use.
    pub fn end(&self) -> Result<End, ImportError> {
        for at in (0..self.files.len()).rev() {
            if first_used(&self.files[at..=at])?.is_some() {
                let end = self.scan_from(at, &mut |_| Ok(()))?;
                if end.position > self.files[at].first || at == 0 {
                    return Ok(end);
                }
                // The first record of the file is torn, so the last entry is in the previous file.
                return self.scan_from(at - 1, &mut |_| Ok(()));
            }
        }
        Ok(End::default())
    }

    fn scan_from(&self, first_file: usize, visit: Visit<'_>) -> Result<End, ImportError> {
        let mut end = End::default();
        for (at, file) in self.files.iter().enumerate().skip(first_file) {
            end.position = file.first;
            let mut window = Window::open(file, SCAN_BYTES)?;
            scan_file(&mut window, at >= self.plain_files, &mut end, visit)?;
            if end.position == file.end() {
                continue;
            }
            if let Some(later) = first_used(&self.files[at + 1..])? {
                let defect = end.defect.as_deref().unwrap_or("the record is missing");
                let what = format!(
                    "{defect}, and the log continues in {}",
                    later.path.display()
                );
                return Err(self.damaged(end.position, what));
            }
            break;
        }
        Ok(end)
    }

    /// Returns a reader of single records.
    pub fn lookup(&self) -> Lookup<'_> {
        Lookup {
            log: self,
            window: None,
            scratch: Vec::new(),
        }
    }
}

/// Reader of the records at given positions. Ascending positions are the cheapest.
pub(in crate::import) struct Lookup<'a> {
    log: &'a CommitLog,
    window: Option<Window<'a>>,
    scratch: Vec<u8>,
}

impl Lookup<'_> {
    /// Returns the record at `position`, or `None` if no valid record starts there.
    pub fn record(&mut self, position: u64) -> Result<Option<Record<'_>>, ImportError> {
        let Some(at) = files::file_at(&self.log.files, position) else {
            return Ok(None);
        };
        let file = &self.log.files[at];
        let window = match self.window.take() {
            Some(window) if window.of.first == file.first => window,
            _ => Window::open(file, LOOKUP_BYTES)?,
        };
        let window = self.window.insert(window);
        let size = window
            .get(position, 4)?
            .map_or(0, |mut size| size.get_u32());
        let bytes = window.get(position, size as usize)?;
        Ok(bytes.and_then(|bytes| decode(bytes, position, &mut self.scratch).ok()))
    }
}

/// Returns the first of `files` that does not start with zeros.
fn first_used(files: &[MappedFile]) -> Result<Option<&MappedFile>, ImportError> {
    for file in files {
        let mut window = Window::open(file, 0)?;
        if window
            .get(file.first, 8)?
            .is_some_and(|head| head != [0; 8])
        {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Visits the records of one file from `end.position` on, and advances `end` past them.
fn scan_file(
    window: &mut Window<'_>,
    is_dledger: bool,
    end: &mut End,
    visit: Visit<'_>,
) -> Result<(), ImportError> {
    let mut scratch = Vec::new();
    while let Some(mut head) = window.get(end.position, 8)? {
        let words = (head.get_u32(), head.get_u32());
        let (size, magic, filler) = match words {
            (0, 0) => break,
            (magic, size) if is_dledger => (size, magic, DLEDGER_FILLER),
            (size, magic) => (size, magic, PLAIN_FILLER),
        };
        if magic == filler && end.position + u64::from(size) == window.of.end() {
            end.position = window.of.end();
            break;
        }
        let decoded = match window.get(end.position, size as usize)? {
            None => Err(format!("the record size {size} is out of range")),
            Some(bytes) if is_dledger => decode_entry(bytes, end, &mut scratch),
            Some(bytes) => decode(bytes, end.position, &mut scratch).map(Some),
        };
        match decoded {
            Ok(Some(record)) => visit(&record)?,
            Ok(None) => {}
            Err(defect) => {
                end.defect = Some(defect);
                break;
            }
        }
        end.position += u64::from(size);
    }
    Ok(())
}

/// Decodes the DLedger entry that follows `end`, and records its term and index there. Returns
/// `None` for an entry without a body.
fn decode_entry<'a>(
    bytes: &'a [u8],
    end: &mut End,
    scratch: &'a mut Vec<u8>,
) -> Result<Option<Record<'a>>, String> {
    let split = bytes.split_at_checked(DLEDGER_HEADER_BYTES);
    let (mut header, body) = split.ok_or("the entry is shorter than its header")?;
    let (magic, _size) = (header.get_u32(), header.get_u32());
    let (index, term, position) = (header.get_i64(), header.get_i64(), header.get_u64());
    // The channel and two checksums are unused.
    header.advance(12);
    if (magic, position, header.get_u32() as usize) != (DLEDGER_MAGIC, end.position, body.len()) {
        return Err("the entry header is invalid".into());
    }
    if let Some((last_term, last_index)) = end.entry
        && (last_index.checked_add(1) != Some(index) || term < last_term)
    {
        return Err(format!(
            "entry {index} of term {term} follows entry {last_index} of term {last_term}"
        ));
    }
    let position = position + DLEDGER_HEADER_BYTES as u64;
    let record = (!body.is_empty()).then(|| decode(body, position, scratch));
    let record = record.transpose()?;
    end.entry = Some((term, index));
    Ok(record)
}

/// Decodes and verifies the record that fills `bytes` and is stored at `position`.
fn decode<'a>(
    bytes: &'a [u8],
    position: u64,
    scratch: &'a mut Vec<u8>,
) -> Result<Record<'a>, String> {
    if bytes.len() < 4 || (&bytes[..4]).get_u32() as usize != bytes.len() {
        return Err("the record size is wrong".into());
    }
    let bytes = with_ipv4_hosts(bytes, scratch).ok_or("the record is truncated")?;
    let record = Record::parse(bytes).map_err(|error| error.to_string())?;
    let defect = if record.physical_offset() as u64 != position {
        "the record names another position"
    } else if !record.body_matches_crc() {
        "the body does not match its checksum"
    } else if bytes.ends_with(&[0]) && !record.properties().0.is_empty() {
        // No checksum covers the properties, so this is the only sign of a torn end.
        "the properties end with a zero byte"
    } else {
        return Ok(record);
    };
    Err(defect.into())
}

/// Returns the record itself, or its copy in `scratch` if it has an IPv6 host. An address without
/// an IPv4 form becomes 0.0.0.0. Returns `None` if the record is too short.
fn with_ipv4_hosts<'a>(bytes: &'a [u8], scratch: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    const SYS_FLAG: std::ops::Range<usize> = 36..40;
    const HOSTS: [(i32, usize); 2] = [(SYS_FLAG_BORN_HOST_V6, 48), (SYS_FLAG_STORE_HOST_V6, 64)];
    let sys_flag = bytes.get(SYS_FLAG)?.get_i32();
    let cleared = sys_flag & !(SYS_FLAG_BORN_HOST_V6 | SYS_FLAG_STORE_HOST_V6);
    if sys_flag == cleared {
        return Some(bytes);
    }
    bytes.clone_into(scratch);
    for (_, at) in HOSTS.into_iter().filter(|(bit, _)| sys_flag & bit != 0) {
        let address = Ipv6Addr::from(scratch.get(at..at + 16)?.get_u128());
        let address = address.to_ipv4_mapped().unwrap_or(Ipv4Addr::UNSPECIFIED);
        scratch.splice(at..at + 16, address.octets());
    }
    let size = scratch.len() as u32;
    scratch[..4].copy_from_slice(&size.to_be_bytes());
    scratch[SYS_FLAG].copy_from_slice(&cleared.to_be_bytes());
    Some(scratch)
}

/// A buffered range of one file.
struct Window<'a> {
    of: &'a MappedFile,
    file: File,
    /// The bytes from position `first` on.
    buffer: Vec<u8>,
    first: u64,
    /// The least number of bytes per read.
    read_bytes: usize,
}

impl<'a> Window<'a> {
    fn open(of: &'a MappedFile, read_bytes: usize) -> Result<Window<'a>, ImportError> {
        Ok(Window {
            of,
            file: files::open(&of.path).map_err(ImportError::read(&of.path))?,
            buffer: Vec::new(),
            first: of.first,
            read_bytes,
        })
    }

    /// Returns `len` bytes at `position`, or `None` if they exceed the file or the size limit.
    fn get(&mut self, position: u64, len: usize) -> Result<Option<&[u8]>, ImportError> {
        let end = position + len as u64;
        if end > self.of.end() || len > RECORD_BYTES_MAX {
            return Ok(None);
        }
        if position < self.first || end > self.first + self.buffer.len() as u64 {
            let wanted = (self.of.end() - position).min(len.max(self.read_bytes) as u64);
            self.buffer.resize(wanted as usize, 0);
            self.first = position;
            let read = self
                .file
                .read_exact_at(&mut self.buffer, position - self.of.first);
            read.map_err(ImportError::read(&self.of.path))?;
        }
        let start = (position - self.first) as usize;
        Ok(Some(&self.buffer[start..start + len]))
    }
}
