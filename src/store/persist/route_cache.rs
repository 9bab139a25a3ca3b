//! Topics and nodes of the running node in sled, for routes before the log has been replayed.
//!
//! Never read into the state. Whatever goes wrong here is said once and costs nothing but those answers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::store::format::codec;
use crate::store::format::command::{NodeInfo, TopicConfig};
use crate::store::state::State;
use crate::store::state::changes::{Changes, Rows};

const CACHE_BYTES: u64 = 8 * 1024 * 1024;
/// How often a lock that is held is tried again, and the pause between.
const LOCK_TRIES: usize = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// Rows of one table to write: `None` removes one. `all`: the table has no other rows.
struct TableRows {
    all: bool,
    /// Sorted.
    rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// What changed since the tables were last written.
pub(crate) struct ChangedRows {
    topics: TableRows,
    nodes: TableRows,
}

impl State {
    /// The rows that `changes` names, as they are now: what has changed since then is written again later.
    pub(crate) fn changed_rows(&self, changes: &Changes) -> ChangedRows {
        ChangedRows {
            topics: self.topic_rows(changes),
            nodes: self.node_rows(changes),
        }
    }

    fn topic_rows(&self, changes: &Changes) -> TableRows {
        let value = |topic: &TopicConfig| codec::encode(topic);
        match &changes.topics {
            Rows::All => TableRows::all(
                self.topics
                    .sorted()
                    .into_iter()
                    .map(|topic| (topic.name.as_bytes().to_vec(), value(&topic.config))),
            ),
            Rows::Some(names) => TableRows::some(names.iter().map(|name| {
                let topic = self.topics.by_name(name);
                (
                    name.as_bytes().to_vec(),
                    topic.map(|topic| value(&topic.config)),
                )
            })),
        }
    }

    fn node_rows(&self, changes: &Changes) -> TableRows {
        let value = |node: &NodeInfo| codec::encode(node);
        let nodes = &self.metadata.nodes;
        match &changes.nodes {
            Rows::All => TableRows::all(
                nodes
                    .iter()
                    .map(|(id, node)| (id.to_be_bytes().to_vec(), value(node))),
            ),
            Rows::Some(ids) => TableRows::some(
                ids.iter()
                    .map(|id| (id.to_be_bytes().to_vec(), nodes.get(id).map(value))),
            ),
        }
    }
}

impl TableRows {
    fn all(rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> TableRows {
        TableRows {
            all: true,
            rows: rows.map(|(key, value)| (key, Some(value))).collect(),
        }
    }

    fn some(rows: impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)>) -> TableRows {
        TableRows {
            all: false,
            rows: rows.collect(),
        }
    }
}

/// What the tables said when they were opened.
#[derive(Clone, Debug, Default)]
pub(crate) struct CachedRoutes {
    pub topics: Vec<TopicConfig>,
    pub nodes: Vec<NodeInfo>,
}

pub(crate) struct RouteCache {
    db: sled::Db,
    topics: sled::Tree,
    nodes: sled::Tree,
    /// Is there while sled works.
    mark: PathBuf,
}

impl RouteCache {
    /// Opens `<dir>/tables` and reads what is warm. Tables that cannot be opened are removed and begun
    /// anew; where that fails too there are none.
    pub(crate) fn open(dir: &Path) -> (Option<RouteCache>, CachedRoutes) {
        let path = dir.join("tables");
        let mark = dir.join("tables.busy");
        let first = if mark.exists() {
            Err("the process before this one ended, or failed, while it used them".to_string())
        } else {
            RouteCache::try_open(&path, &mark)
        };
        let error = match first {
            Ok((tables, cached_routes)) => return (Some(tables), cached_routes),
            Err(error) => error,
        };
        tracing::warn!(
            "{}: route cache unreadable, recreating it: {error}",
            path.display()
        );
        if let Err(error) = remove(&path) {
            tracing::warn!("{}: {error}: there are no tables", path.display());
            return (None, CachedRoutes::default());
        }
        match RouteCache::try_open(&path, &mark) {
            Ok((tables, cached_routes)) => (Some(tables), cached_routes),
            Err(error) => {
                tracing::warn!("{}: {error}: there are no tables", path.display());
                (None, CachedRoutes::default())
            }
        }
    }

    fn try_open(path: &PathBuf, mark: &Path) -> Result<(RouteCache, CachedRoutes), String> {
        marked(mark, || {
            let tables = RouteCache::open_at(path, mark)?;
            let cached_routes = CachedRoutes {
                topics: values(&tables.topics)?,
                nodes: values(&tables.nodes)?,
            };
            Ok((tables, cached_routes))
        })
    }

    fn open_at(path: &PathBuf, mark: &Path) -> Result<RouteCache, sled::Error> {
        let config = sled::Config::new()
            .path(path)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None);
        let mut opened = config.open();
        for _ in 0..LOCK_TRIES {
            if !opened.as_ref().is_err_and(is_locked) {
                break;
            }
            std::thread::sleep(LOCK_PAUSE);
            opened = config.open();
        }
        let db = opened?;
        Ok(RouteCache {
            topics: db.open_tree("topics")?,
            nodes: db.open_tree("nodes")?,
            mark: mark.to_path_buf(),
            db,
        })
    }

    /// Writes the rows. After an error the tables are of no more use.
    pub(crate) fn write(&self, rows: &ChangedRows) -> Result<(), String> {
        marked(&self.mark, || self.try_write(rows))
    }

    fn try_write(&self, rows: &ChangedRows) -> Result<(), sled::Error> {
        write_table(&self.topics, &rows.topics)?;
        write_table(&self.nodes, &rows.nodes)?;
        self.db.flush()?;
        Ok(())
    }
}

/// sled's threads hold the lock of a database for a moment after its last user has gone.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(error) if error.to_string().contains("could not acquire lock"))
}

/// Lets sled work, and leaves the mark there unless all went well: the next start must not open the same tables again.
/// sled panics at some damage, which ends the process in a release build.
fn marked<T>(mark: &Path, work: impl FnOnce() -> Result<T, sled::Error>) -> Result<T, String> {
    std::fs::write(mark, b"").map_err(|error| error.to_string())?;
    let done = match catch_unwind(AssertUnwindSafe(work)) {
        Ok(done) => done.map_err(|error| error.to_string())?,
        Err(_) => return Err("a panic".to_string()),
    };
    std::fs::remove_file(mark).map_err(|error| error.to_string())?;
    Ok(done)
}

/// Only what differs, and in no batch: sled keeps some KiB for each row of a batch.
fn write_table(tree: &sled::Tree, table: &TableRows) -> Result<(), sled::Error> {
    if table.all {
        for key in tree.iter().keys() {
            let key = key?;
            if table
                .rows
                .binary_search_by(|(kept, _)| kept[..].cmp(&key))
                .is_err()
            {
                tree.remove(key)?;
            }
        }
    }
    for (key, value) in &table.rows {
        match value {
            _ if tree.get(key)?.as_deref() == value.as_deref() => None,
            Some(value) => tree.insert(key, &value[..])?,
            None => tree.remove(key)?,
        };
    }
    Ok(())
}

/// All values of a table; those that cannot be read are left out.
fn values<T: serde::de::DeserializeOwned>(tree: &sled::Tree) -> Result<Vec<T>, sled::Error> {
    let mut values = Vec::new();
    for row in tree.iter() {
        values.extend(codec::decode(&row?.1).ok());
    }
    Ok(values)
}

fn remove(path: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
