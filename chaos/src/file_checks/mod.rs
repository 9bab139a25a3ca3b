//! Checks that need the data directories of stopped nodes, in addition to the history.

mod directory;
mod files;

pub use directory::{RunDirError, judge, run_dir, save_options};
pub use files::{common_prefix, compare_files};
