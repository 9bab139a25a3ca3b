//! Judges what a run left behind: a directory with its history, what it is held to, and its nodes' own
//! directories. The run itself is judged by the same function, before it ends.

use std::collections::BTreeSet;
use std::path::Path;

use super::files::compare_files;
use super::{Options, Report, check};
use crate::history::{self, Event, HistoryError, What};
use crate::offline::{self, NodeFiles, OfflineError};

/// The history in a run's directory.
pub(crate) const HISTORY: &str = "history.jsonl";
/// What the run was held to, as JSON; the defaults where it is missing, or lacks a field.
pub(crate) const OPTIONS: &str = "options.json";
/// Says in a node's directory whose it is.
const NODE_ID: &str = "node.id";

/// Why a run cannot be judged.
#[derive(Debug, thiserror::Error)]
pub enum RunDirError {
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    Files(#[from] OfflineError),
}

/// Keeps what a run is held to beside its history.
pub fn save_options(dir: &Path, options: &Options) -> std::io::Result<()> {
    fs_err::write(dir.join(OPTIONS), serde_json::to_vec_pretty(options)?)
}

/// Checks the history in `dir`, and the files of its nodes, which must stand still: those of each node that the
/// history names lie in a directory of its name. What else lies there is nobody's.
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

/// Checks a history together with the files that its nodes had at its end, as far as they are known.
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
    use super::super::{Verdict, tests::options};
    use super::*;

    /// A run that is valid.
    fn write(dir: &Path) {
        fs_err::write(dir.join(HISTORY), include_str!("tests/good.jsonl")).unwrap();
        save_options(dir, &options()).unwrap();
    }

    #[test]
    fn a_directory_is_judged_by_the_options_it_keeps() {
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
    fn only_the_directories_of_the_historys_nodes_are_nodes() {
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
