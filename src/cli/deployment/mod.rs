//! One description of a cluster, the files that follow from it, and their installation.
//!
//! - `description` is the file that an operator edits, and `folder` is the directory around it.
//! - `revision` detects an outdated copy of the description.
//! - `nodes`, `checks` and `files` render everything else from those two, with `template`.
//! - [`init`] writes a new folder.
//! - [`apply`] makes the machines match the description.

pub(crate) mod apply;
mod backup;
mod backup_script;
mod checks;
mod description;
mod draft;
mod error;
mod files;
mod folder;
pub(crate) mod init;
mod nodes;
mod package;
mod revision;
mod template;
