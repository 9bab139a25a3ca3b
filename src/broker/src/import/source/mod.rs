//! Read-only access to the store directories of a RocketMQ broker group.

pub(super) mod commit_log;
pub(super) mod conf;
pub(super) mod consume_queue;
pub(super) mod features;
pub(super) mod files;
pub(super) mod metadata;
mod replica;

use std::fs::File;
use std::path::{Component, Path, PathBuf};

use quorumlog_client::rocketmq::BrokerConf;
use quorumlog_client::rocketmq::tables::Tables;

use self::metadata::TimerCheckpoint;
use self::replica::Replica;
use super::error::{Findings, ImportError};

/// The chosen replica of a broker group, and the metadata of its last leader.
pub(super) struct Source {
    pub replica: Replica,
    /// The explanation of the choice.
    pub reason: String,
    /// The store that provided the metadata.
    pub metadata_root: PathBuf,
    pub tables: Tables,
    pub timers: TimerCheckpoint,
    pub static_topics: Vec<String>,
    /// The highest DLedger index that any replica has recorded as committed.
    pub committed: Option<i64>,
    /// The stores of all replicas.
    roots: Vec<PathBuf>,
    _locks: Vec<File>,
}

impl Source {
    /// Opens the stores in `dirs`, or the store that `conf` names if `dirs` is empty.
    ///
    /// With `is_dry_run`, a running broker causes only a warning. Otherwise the stores stay locked.
    pub fn open(
        conf: &BrokerConf,
        dirs: &[PathBuf],
        is_dry_run: bool,
        findings: &mut Findings,
    ) -> Result<Source, ImportError> {
        let given = dirs.iter().map(|dir| Some(dir.as_path()));
        let given = given.chain(dirs.is_empty().then_some(None));
        let replicas = given.map(|dir| Replica::open(conf, dir));
        let mut replicas = replicas.collect::<Result<Vec<_>, _>>()?;
        let mut locks = Vec::new();
        for replica in &replicas {
            metadata::check_group(&replica.root, conf)?;
            match replica.lock() {
                Err(ImportError::Running(root)) if is_dry_run => {
                    findings.is_store_changing = true;
                    findings.warn(format!(
                        "a broker is running with the store {}. Stop it before the import",
                        root.display()
                    ));
                }
                lock => locks.extend(lock?.filter(|_| !is_dry_run)),
            }
        }
        let choice = replica::choose(&replicas, conf, findings)?;
        let metadata_root = replicas[choice.metadata].root.clone();
        features::check(&replicas[choice.log].root, conf, findings)?;
        Ok(Source {
            tables: metadata::tables(&metadata_root, findings)?,
            // The timer offsets refer to the log, whose tail may differ between the replicas.
            timers: metadata::timer_checkpoint(&replicas[choice.log].root)?,
            static_topics: features::static_topics(&metadata_root)?,
            committed: replicas.iter().filter_map(Replica::committed).max(),
            roots: replicas
                .iter()
                .map(|replica| replica.root.clone())
                .collect(),
            replica: replicas.swap_remove(choice.log),
            reason: choice.reason,
            metadata_root,
            _locks: locks,
        })
    }

    /// Checks that `target` is in no store and contains none.
    pub fn check_apart(&self, target: &Path) -> Result<(), ImportError> {
        let target = resolved(target);
        let mut roots = self.roots.iter().map(|root| resolved(root));
        let overlapping = roots.find(|root| root.starts_with(&target) || target.starts_with(root));
        overlapping.map_or(Ok(()), |root| Err(ImportError::Overlap(root)))
    }
}

/// Returns the absolute path that `path` has once its missing directories are created. The result
/// has no symbolic links and no `..`, so its prefix shows whether it is inside another directory.
pub fn resolved(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let mut result = PathBuf::new();
    for component in absolute.components() {
        if component == Component::ParentDir {
            result.pop();
        } else {
            result.push(component);
            result = result.canonicalize().unwrap_or(result);
        }
    }
    result
}
