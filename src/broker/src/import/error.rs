//! Obstacles to an import, and the list that collects them.

use std::io;
use std::path::{Path, PathBuf};

use quorumlog_raft::offline::OfflineError;
use quorumlog_store::StoreError;
use quorumlog_store::space::SpaceError;

/// The names of losses at either end of the log. No topic has a dot in its name.
pub(super) const LOG_START: &str = "log.start";
pub(super) const LOG_END: &str = "log.end";

/// Reason why a store cannot be imported. Each message states the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A file or directory of the source cannot be read.
    #[error("cannot read {path}: {source}. Check the path, and the permissions of this user")]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The error of the file system.
        source: io::Error,
    },
    /// A file of the source is damaged, or contradicts another file.
    #[error("{path} is damaged at {place}: {what}. Import another replica, or restore the file")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte offset or the line.
        place: String,
        /// Description of the damage.
        what: String,
    },
    /// An essential part of the store is missing.
    #[error(
        "{0} is missing. Check storePathRootDir, storePathCommitLog and --from-dir, or import \
         another replica"
    )]
    Missing(PathBuf),
    /// The directories cannot be replicas of one group.
    #[error("{0}. Pass each replica of one broker group once")]
    Replicas(&'static str),
    /// A store does not belong to the broker group that the old configuration names.
    #[error(
        "{root} belongs to another broker group: its topics.json has no topic for {key}={name}. \
         Check --from and --from-dir. If the name has changed, remove the key from a copy of the \
         old configuration file"
    )]
    OtherGroup {
        /// The store.
        root: PathBuf,
        /// `brokerName` or `brokerClusterName`.
        key: &'static str,
        /// The configured value.
        name: String,
    },
    /// The new data directory is inside this store, or contains it.
    #[error(
        "the new data directory overlaps RocketMQ's store {0}. Set storePathRootDir of the new \
         node to a separate directory"
    )]
    Overlap(PathBuf),
    /// Messages may be lost, and the operator has not accepted that.
    #[error(
        "{what}. Import another replica, restore the files, or continue without these messages \
         with --accept-loss {name}"
    )]
    Loss {
        /// A topic, `log.start` or `log.end`.
        name: String,
        /// Description of the messages.
        what: String,
    },
    /// A broker holds the lock of this store.
    #[error("a broker is running with the store {0}. Stop the followers, and then the leader")]
    Running(PathBuf),
    /// The store uses a feature that cannot be imported.
    #[error(
        "{feature} cannot be imported ({sign}). Use `quorumlog migrate` instead \
         (docs/guides/migration.md#what-cannot-be-imported)"
    )]
    Unsupported {
        /// Name of the feature.
        feature: &'static str,
        /// The file or the configuration key that shows the feature.
        sign: String,
    },
    /// One topic cannot be imported.
    #[error("topic {topic:?}: {why}. To continue without the topic, pass --exclude-topic")]
    Topic {
        /// Topic name.
        topic: String,
        /// The reason.
        why: String,
    },
    /// One consumer group cannot be imported.
    #[error("consumer group {group:?}: {why}. Change or delete the group in RocketMQ")]
    Group {
        /// Group name.
        group: String,
        /// The reason.
        why: String,
    },
    /// More popped messages are unacknowledged than a group of nodes can track.
    #[error(
        "{0} popped messages are unacknowledged, which exceeds the limit. Let the consumers \
         acknowledge them before you stop RocketMQ"
    )]
    TooManyPops(usize),
    /// The new node is configured as a slave or a learner.
    #[error(
        "the new node is configured as a slave or learner. Import into the master, or into a voter"
    )]
    NotAVoter,
    /// The disk of the new node is too small.
    #[error(transparent)]
    Space(#[from] SpaceError),
    /// The new data directory is occupied or cannot be written.
    #[error(transparent)]
    Write(#[from] OfflineError),
    /// The new data directory cannot be read back.
    #[error("cannot read the new data directory: {0}. Check its disk, and repeat the import")]
    Store(#[from] StoreError),
    /// The result differs from the source, or the import could not run.
    #[error("the import failed: {0}. Repeat the import, and report a bug if it fails again")]
    Failed(String),
}

/// The defect of a record in one of RocketMQ's own topics.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidRecord {
    #[error("the timer has no due time")]
    Timer,
    #[error("the transaction outcome is invalid")]
    Outcome,
    #[error("the POP record is invalid: {0}")]
    Pop(serde_json::Error),
}

impl ImportError {
    pub(super) fn read(path: &Path) -> impl FnOnce(io::Error) -> ImportError {
        |source| ImportError::Read {
            path: path.to_path_buf(),
            source,
        }
    }

    pub(super) fn damaged(path: &Path, byte: u64, what: impl Into<String>) -> ImportError {
        ImportError::Damaged {
            path: path.to_path_buf(),
            place: format!("byte {byte}"),
            what: what.into(),
        }
    }

    pub(super) fn topic(topic: &str, why: impl ToString) -> ImportError {
        ImportError::Topic {
            topic: topic.to_string(),
            why: why.to_string(),
        }
    }
}

/// The problems that a check has found so far.
#[derive(Debug, Default)]
pub struct Findings {
    /// The problems that prevent the import.
    pub obstacles: Vec<ImportError>,
    /// The differences that the operator must know about.
    pub warnings: Vec<String>,
    /// The names of the losses that the operator accepts.
    accepted: Vec<String>,
    /// Whether a dry run reads the files of a running broker. It reads them at different times, so
    /// the log can have records of a topic or a queue that was missing a moment earlier.
    pub(super) is_store_changing: bool,
}

impl Findings {
    pub(super) fn accepting(names: &[String]) -> Findings {
        Findings {
            accepted: names.to_vec(),
            ..Findings::default()
        }
    }

    /// Records a possible loss of messages: as a warning if the operator has accepted `name`, and
    /// otherwise as an obstacle.
    pub(super) fn lose(&mut self, name: &str, what: String) {
        let name = name.to_string();
        match self.accepted.contains(&name) {
            true => self.warn(format!("accepted loss {name}: {what}")),
            false if self.is_store_changing => self.warn(format!(
                "cannot check {name} while the broker writes, and the import will check it again. \
                 It appeared that {what}"
            )),
            false => self.obstacles.push(ImportError::Loss { name, what }),
        }
    }

    /// Returns the value of `result`, or records its error as an obstacle.
    pub(super) fn keep<T>(&mut self, result: Result<T, ImportError>) -> Option<T> {
        result.map_err(|error| self.obstacles.push(error)).ok()
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }
}
