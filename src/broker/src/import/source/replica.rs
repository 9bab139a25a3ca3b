//! One store directory of a broker group, and the choice among several.
//!
//! The log comes from the replica that the group itself would elect: the one with the highest term
//! or epoch, and then the longest log. Among a majority of the directories, that replica has every
//! acknowledged message. Topics and consumer offsets are not in the log, and followers copy them
//! late or never. They therefore come from the last leader.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorumlog_client::rocketmq::BrokerConf;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::commit_log::CommitLog;
use super::conf::load_if_present;
use super::files::{self, list, read_small};
use super::metadata;
use crate::import::error::{Findings, ImportError, LOG_END, LOG_START};

/// The store directory of one broker.
pub(in crate::import) struct Replica {
    pub root: PathBuf,
    pub log: CommitLog,
    /// Whether the broker is running or has crashed, so that its files may be incomplete.
    pub is_unclean: bool,
    dledger: Option<DLedger>,
}

/// The state files of a DLedger node.
struct DLedger {
    id: String,
    voted_for: Option<String>,
    committed: Option<i64>,
}

impl Replica {
    /// Opens the store in `dir`, or else at the paths in `conf`.
    pub(super) fn open(conf: &BrokerConf, dir: Option<&Path>) -> Result<Replica, ImportError> {
        let root = dir.map_or_else(|| conf.root(), Path::to_path_buf);
        let configured = |key| conf.value(key).filter(|_| dir.is_none());
        if !root.join("config").exists() {
            return Err(ImportError::Missing(root.join("config")));
        }
        let paths =
            |list: &str| Vec::from_iter(list.split(',').map(|path| PathBuf::from(path.trim())));
        let mut plain =
            configured("storePathCommitLog").map_or(vec![root.join("commitlog")], paths);
        let read_only = configured("readOnlyCommitLogStorePaths").filter(|list| !list.is_empty());
        for dir in read_only.map(paths).unwrap_or_default() {
            if !dir.exists() {
                return Err(ImportError::Missing(dir));
            }
            if !plain.contains(&dir) {
                plain.push(dir);
            }
        }
        let dledger = DLedger::read(&root, configured("dLegerSelfId"))?;
        let data = match configured("storePathDLedgerCommitLog") {
            Some(path) => Some(PathBuf::from(path)),
            None => dledger
                .as_ref()
                .map(|node| root.join(format!("dledger-{}/data", node.id))),
        };
        let log = CommitLog::open(&plain, data.as_ref())?;
        let queues = root.join("consumequeue");
        match (log.positions().is_empty(), list(&queues)?.is_empty()) {
            (true, false) => Err(ImportError::Missing(data.unwrap_or(plain[0].clone()))),
            (false, true) if log.end()?.position > 0 => Err(ImportError::Missing(queues)),
            _ => Ok(Replica {
                is_unclean: root.join("abort").exists(),
                root,
                log,
                dledger,
            }),
        }
    }

    /// Takes a shared POSIX lock on the file that a running broker locks. No broker can start with
    /// the store while the result exists.
    pub(super) fn lock(&self) -> Result<Option<File>, ImportError> {
        let path = self.root.join("lock");
        let file = match files::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(ImportError::read(&path))?,
        };
        match fcntl_lock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => Ok(Some(file)),
            Err(Errno::AGAIN | Errno::ACCESS) => Err(ImportError::Running(self.root.clone())),
            Err(error) => Err(ImportError::read(&path)(error.into())),
        }
    }

    /// Returns the highest DLedger index that this replica has recorded as committed.
    pub(super) fn committed(&self) -> Option<i64> {
        self.dledger.as_ref()?.committed
    }

    /// Returns the last epoch of a broker in controller mode.
    fn epoch(&self) -> Result<Option<i64>, ImportError> {
        let bytes = read_small(&self.root.join("epochFileCheckpoint"))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        // The number of epochs and a checksum precede the lines `epoch-firstPosition`.
        let epochs = text.lines().skip(2);
        Ok(epochs
            .filter_map(|line| line.split_once('-')?.0.parse().ok())
            .max())
    }

    fn rank(&self, votes: usize, findings: &mut Findings) -> Result<Rank, ImportError> {
        let end = self.log.end()?;
        if let Some(defect) = &end.defect {
            let (path, byte) = self.log.locate(end.position);
            let what = format!(
                "the comparison of the replicas ignores {} from byte {byte} on ({defect}). Unless \
                 a crash explains that, the chosen replica may lack messages",
                path.display()
            );
            match self.is_unclean {
                true => findings.warn(what),
                false => findings.lose(LOG_END, what),
            }
        }
        let by_epoch = (self.epoch()?.unwrap_or(-1), end.position as i64);
        let in_dledger = self.dledger.as_ref().map(|_| (-1, by_epoch.1));
        Ok(Rank {
            log: end.entry.or(in_dledger).unwrap_or(by_epoch),
            votes,
            consumed: metadata::consumed(&self.root),
            start: Reverse(self.log.positions().start),
        })
    }
}

impl DLedger {
    /// Reads the directory `dledger-<id>` in `root`, or without `id` the only such directory.
    fn read(root: &Path, id: Option<&str>) -> Result<Option<DLedger>, ImportError> {
        let names = list(root)?;
        let found = names
            .iter()
            .filter_map(|name| name.strip_prefix("dledger-"));
        let mut found: Vec<_> = found.collect();
        if found.len() > 1 {
            found.retain(|name| Some(*name) == id);
            if found.is_empty() {
                return Err(ImportError::Replicas("a store has several DLedger logs"));
            }
        }
        let Some(id) = found.pop() else {
            return Ok(None);
        };
        let read = |name| {
            let path = root.join(format!("dledger-{id}/{name}"));
            load_if_present(&path).map(Option::unwrap_or_default)
        };
        Ok(Some(DLedger {
            id: id.to_string(),
            voted_for: read("currterm")?.value("voteLeader").map(String::from),
            committed: read("checkpoint")?.number("committedIndex"),
        }))
    }
}

/// The standing of a replica. The order of the fields is their precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The term and the index of the last entry, or else the epoch (or -1) and the end position.
    log: (i64, i64),
    /// The number of replicas whose last DLedger vote was for this replica.
    votes: usize,
    /// The sum of all consumer offsets. A slave's copy is never ahead of its master's.
    consumed: i128,
    /// The position at which the log starts. A rebuilt replica may have only the last file.
    start: Reverse<u64>,
}

/// Returns the indexes of the replicas that provide the log and the metadata.
fn best(ranks: &[Rank]) -> (usize, usize) {
    let all = || (0..ranks.len()).rev();
    let log = all().max_by_key(|at| (ranks[*at].log, ranks[*at].start, ranks[*at]));
    let metadata = all().max_by_key(|at| (ranks[*at].votes, ranks[*at]));
    (log.unwrap_or(0), metadata.unwrap_or(0))
}

/// The replicas from which an import reads.
pub(super) struct Choice {
    /// Index of the replica that provides the log and the consume queues.
    pub log: usize,
    /// Index of the replica that provides topics, groups and consumer offsets.
    pub metadata: usize,
    /// The explanation for the operator.
    pub reason: String,
}

/// Chooses among `replicas`, which must not be empty, and warns if the best may not be among them.
pub(super) fn choose(
    replicas: &[Replica],
    conf: &BrokerConf,
    findings: &mut Findings,
) -> Result<Choice, ImportError> {
    let nodes = Vec::from_iter(
        replicas
            .iter()
            .filter_map(|replica| replica.dledger.as_ref()),
    );
    let ids = BTreeSet::from_iter(nodes.iter().map(|node| &node.id));
    if !nodes.is_empty() && ids.len() != replicas.len() {
        let why = "the stores do not belong to different DLedger nodes";
        return Err(ImportError::Replicas(why));
    }
    let votes = |at: usize| {
        let id = nodes.get(at).map(|node| &node.id);
        nodes
            .iter()
            .filter(|node| node.voted_for.as_ref() == id)
            .count()
    };
    let mut choice = Choice {
        log: 0,
        metadata: 0,
        reason: "it is the only store that was given".to_string(),
    };
    if replicas.len() > 1 {
        check_epochs(replicas, conf)?;
        let ranks = (0..replicas.len()).map(|at| replicas[at].rank(votes(at), findings));
        let ranks = ranks.collect::<Result<Vec<_>, _>>()?;
        (choice.log, choice.metadata) = best(&ranks);
        choice.reason = reason(replicas, &ranks);
        report_omissions(replicas, &ranks, &choice, findings);
    }
    let peers = conf
        .value("dLegerPeers")
        .map_or(0, |peers| peers.split(';').count());
    let is_minority = !nodes.is_empty() && replicas.len() <= peers / 2;
    if is_minority || (replicas.len() == 1 && replicas[0].epoch()?.is_some()) {
        findings.warn(
            "too few replicas were given to compare their logs, so this store may lack \
             acknowledged messages. Pass every replica with --from-dir"
                .to_string(),
        );
    }
    let is_slave = conf.value("brokerRole") == Some("SLAVE") && !conf.is_on("enableControllerMode");
    let is_follower = !nodes.is_empty() && votes(choice.metadata) == 0;
    if is_follower || (nodes.is_empty() && replicas.len() == 1 && is_slave) {
        findings.warn(
            "the store of the last leader or master was not given. Consumer groups may receive \
             messages again, and deleted topics may reappear"
                .to_string(),
        );
    }
    Ok(choice)
}

/// Checks that all logs have an epoch, or none. Otherwise a deposed master could be chosen.
fn check_epochs(replicas: &[Replica], conf: &BrokerConf) -> Result<(), ImportError> {
    let (mut has_epochs, mut lacking) = (conf.is_on("enableControllerMode"), None);
    for replica in replicas {
        match replica.epoch()? {
            Some(_) => has_epochs = true,
            None if replica.log.positions().is_empty() => {}
            None => lacking = Some(replica.root.join("epochFileCheckpoint")),
        }
    }
    let lacking = lacking.filter(|_| has_epochs);
    lacking.map_or(Ok(()), |path| Err(ImportError::Missing(path)))
}

/// Reports the old messages and the consumer offsets that only other replicas have.
fn report_omissions(
    replicas: &[Replica],
    ranks: &[Rank],
    choice: &Choice,
    findings: &mut Findings,
) {
    for (replica, rank) in replicas.iter().zip(ranks) {
        let root = replica.root.display();
        if rank.start > ranks[choice.log].start && !replica.log.positions().is_empty() {
            findings.lose(
                LOG_START,
                format!("{root} has older messages than the chosen replica"),
            );
        }
        if rank.consumed > ranks[choice.metadata].consumed {
            findings.warn(format!(
                "{root} has later consumer offsets than the last leader or master. If it led the \
                 group until the shutdown began, import only that store"
            ));
        }
    }
}

fn reason(replicas: &[Replica], ranks: &[Rank]) -> String {
    let described = replicas.iter().zip(ranks).map(|(replica, rank)| {
        let end = match (&replica.dledger, rank.log) {
            (_, (-1, position)) => format!("position {position}"),
            (Some(_), (term, index)) => format!("term {term}, index {index}, {} votes", rank.votes),
            (None, (epoch, position)) => format!("epoch {epoch}, position {position}"),
        };
        format!("{}: {end}", replica.root.display())
    });
    format!(
        "no log is more recent, and no equally recent log starts earlier. The votes and then the \
         consumer offsets identify the last leader ({})",
        Vec::from_iter(described).join("; ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_recent_log_and_the_metadata_of_the_last_leader_are_chosen() {
        // Each replica has a term or epoch, a log end, votes, and a sum of consumer offsets.
        for (replicas, expected) in [
            ([(1, 5, 0, 0), (1, 9, 0, 0), (1, 9, 3, 0)], (2, 2)),
            // A former leader has a longer tail, which the group has discarded.
            ([(1, 9, 1, 9), (2, 7, 2, 0), (2, 6, 0, 0)], (1, 1)),
            // The last leader wrote nothing in its term.
            ([(1, 9, 1, 0), (1, 7, 2, 0), (1, 7, 0, 0)], (0, 1)),
            // A master and its slaves have equal logs.
            ([(2, 9, 0, 3), (2, 9, 0, 8), (1, 12, 0, 9)], (1, 1)),
            ([(-1, 9, 0, 3), (-1, 9, 0, 3), (-1, 9, 0, 3)], (0, 0)),
        ] {
            let ranks = replicas.map(|(term, end, votes, consumed)| Rank {
                log: (term, end),
                votes,
                consumed,
                start: Reverse(0),
            });
            assert_eq!(best(&ranks), expected, "{replicas:?}");
        }
    }
}
