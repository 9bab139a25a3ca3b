//! The ids and the descriptions of the backups in both kinds of storage.

use std::collections::BTreeSet;
use std::path::Path;

use crate::error::CliError;

/// The part of a copy's name before its id.
pub(super) const PREFIX: &str = "backup-";

/// A verified backup in the list for `quorumlog restore`.
pub(super) struct Listed {
    pub id: String,
    /// The start, in seconds since the Unix epoch.
    pub begun: i64,
    pub bytes: u64,
    /// The JSON of its record. It is empty if the record is unreadable.
    pub record: Vec<u8>,
    /// The text of its file [`VOTERS`].
    pub voters: String,
}

/// The file of a backup with the peer addresses of the voters, one in each line.
pub(super) const VOTERS: &str = "voter-list";

/// Fails unless each of the `ids` is `known`.
pub(super) fn check_ids(ids: &BTreeSet<String>, known: &[String]) -> Result<(), CliError> {
    match ids.iter().find(|id| !known.contains(id)) {
        Some(id) => Err(CliError::new(format!(
            "no backup has the id {id:?}. See quorumlog restore --list"
        ))),
        None => Ok(()),
    }
}

/// Returns the id of a full copy, or of the snapshot whose record is in `dir`.
pub(super) fn id_of(dir: &Path) -> String {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    name.trim_prefix(PREFIX).to_string()
}
