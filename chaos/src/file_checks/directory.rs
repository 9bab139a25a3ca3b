//! Checks the directory of a finished run: its history, its options and its nodes' data
//! directories. A live run is checked by the same function, [`judge`].

use std::collections::BTreeSet;
use std::path::Path;

use quorumlog_drills::checker::{Options, Report, check};
use quorumlog_drills::history::{self, Event, HistoryError, What};

use super::files::compare_files;
use crate::offline::{self, NodeFiles, OfflineError};

/// File name of the history in a run directory.
pub(crate) const HISTORY: &str = "history.jsonl";
/// File name of the run's [`Options`], as JSON. A missing file or field means the default.
pub(crate) const OPTIONS: &str = "options.json";
/// File that identifies the node to which a data directory belongs.
const NODE_ID: &str = "node.id";

/// An error in reading a run directory.
#[derive(Debug, thiserror::Error)]
pub enum RunDirError {
    /// The history or the checker's options could not be read.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// A node's data directory could not be read.
    #[error(transparent)]
    Files(#[from] OfflineError),
}

/// Writes `options` into the run directory `dir`.
///
/// # Errors
///
/// Fails if the file cannot be written.
pub fn save_options(dir: &Path, options: &Options) -> std::io::Result<()> {
    fs_err::write(dir.join(OPTIONS), serde_json::to_vec_pretty(options)?)
}

/// Checks the history in `dir` and the files of its nodes, which must not be running. Each node in
/// the history has a subdirectory with its name. Other subdirectories are ignored.
///
/// # Errors
///
/// Fails if the options, the history or a node's identity file cannot be read.
pub fn run_dir(dir: &Path) -> Result<Report, RunDirError> {
    let options = options(&dir.join(OPTIONS))?;
    let events = history::read(&dir.join(HISTORY))?;
    let mut files = Vec::new();
    for name in nodes(&events) {
        let place = dir.join(name);
        if place.join(NODE_ID).is_file() {
            files.push(offline::read(&place)?);
        }
    }
    Ok(judge(&events, &options, &files))
}

/// Checks a history together with the final files of its nodes. `files` may be incomplete.
pub fn judge(events: &[Event], options: &Options, files: &[NodeFiles]) -> Report {
    let mut report = check(events, options);
    report.extend(compare_files(files));
    report
}

fn nodes(events: &[Event]) -> BTreeSet<&str> {
    let names = events.iter().filter_map(|event| match &event.what {
        What::Boot { node } | What::Obs { node, .. } => Some(node.as_str()),
        _ => None,
    });
    names.collect()
}

fn options(path: &Path) -> Result<Options, HistoryError> {
    let text = match fs_err::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(Options::default());
        }
        text => text?,
    };
    serde_json::from_slice(&text).map_err(|source| HistoryError::Line {
        path: path.to_owned(),
        line: source.line(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorumlog_drills::checker::Verdict;

    use super::*;

    const VALID_HISTORY: &str = include_str!("../../drills/src/checker/tests/good.jsonl");

    /// Returns the options with which [`VALID_HISTORY`] was recorded.
    fn options() -> Options {
        Options {
            recovers_within: Duration::from_secs(5),
            goes_on_acks: 3,
            ..Options::default()
        }
    }

    /// Writes a valid run into `dir`.
    fn write(dir: &Path) {
        fs_err::write(dir.join(HISTORY), VALID_HISTORY).unwrap();
        save_options(dir, &options()).unwrap();
    }

    #[test]
    fn a_directory_is_checked_with_its_saved_options() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(
            run_dir(dir.path()),
            Err(RunDirError::History(HistoryError::Io(_)))
        ));
        write(dir.path());
        assert_eq!(run_dir(dir.path()).unwrap().verdict(), Verdict::Held);
        let mut options = options();
        options.floor.refused = 50;
        save_options(dir.path(), &options).unwrap();
        let verdict = run_dir(dir.path()).unwrap().verdict();
        assert!(matches!(verdict, Verdict::Unjudged), "{verdict}");
        fs_err::write(dir.path().join(OPTIONS), r#"{"goes_on_acks": 3}"#).unwrap();
        assert_eq!(run_dir(dir.path()).unwrap().verdict(), Verdict::Held);
        fs_err::write(dir.path().join(OPTIONS), r#"{"deduplicate": true}"#).unwrap();
        let error = run_dir(dir.path()).unwrap_err().to_string();
        assert!(error.contains("options.json"), "{error}");
    }

    #[test]
    fn only_directories_of_nodes_in_the_history_are_read() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path());
        for other in ["foreign", "older-copy", "nodes/n0"] {
            let other = dir.path().join(other);
            fs_err::create_dir_all(&other).unwrap();
            fs_err::write(other.join(NODE_ID), "QLNODEID").unwrap();
        }
        assert_eq!(run_dir(dir.path()).unwrap().verdict(), Verdict::Held);
    }

    #[test]
    fn a_node_that_cannot_be_read_is_named() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path());
        let node = dir.path().join("n0");
        fs_err::create_dir_all(&node).unwrap();
        fs_err::write(node.join(NODE_ID), "QLNODEID").unwrap();
        let error = run_dir(dir.path()).unwrap_err().to_string();
        assert!(error.contains("n0/node.id"), "{error}");
    }
}
