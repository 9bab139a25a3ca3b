//! Cache of topics and nodes in sled, which serves routes until the log has been replayed.
//!
//! The cache is never loaded into the replicated state. An error is logged once, and affects only
//! these early route responses.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use crate::format::codec;
use crate::format::command::{NodeInfo, TopicConfig};
use crate::state::State;
use crate::state::changes::{Changes, Rows};

const CACHE_BYTES: u64 = 8 * 1024 * 1024;
/// Number of attempts to acquire sled's file lock.
const LOCK_TRIES: usize = 50;
/// Pause between two attempts to acquire sled's file lock.
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// Keeps the latest database open until the next one is opened, which a broker never does. sled
/// panics if the fsync that closes a database fails, so a node on a failing disk would abort
/// instead of reporting its error. Closing is unnecessary, because every write is flushed.
static KEPT_OPEN: Mutex<Option<sled::Db>> = Mutex::new(None);

/// Rows to write to one table. A `None` value removes the row. If `all` is set, rows that are not
/// listed are removed too.
struct TableRows {
    all: bool,
    rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

/// The rows that changed since the cache was last written.
pub(crate) struct ChangedRows {
    topics: TableRows,
    nodes: TableRows,
}

impl State {
    /// Returns the current values of the rows listed in `changes`.
    pub(crate) fn changed_rows(&self, changes: &Changes) -> ChangedRows {
        let (topics, nodes) = (&self.topics, &self.metadata.nodes);
        let names = topics.iter().map(|topic| &topic.config.name);
        ChangedRows {
            topics: TableRows::of(&changes.topics, names, |name| {
                let config = topics.by_name(name).map(|topic| &topic.config);
                (name.as_bytes().to_vec(), config.map(codec::encode))
            }),
            nodes: TableRows::of(&changes.nodes, nodes.keys(), |id| {
                (id.to_be_bytes().to_vec(), nodes.get(id).map(codec::encode))
            }),
        }
    }
}

impl TableRows {
    /// Encodes the `changed` rows of a table that has the given `keys`.
    fn of<'a, K>(
        changed: &'a Rows<K>,
        keys: impl Iterator<Item = &'a K>,
        encode: impl Fn(&K) -> (Vec<u8>, Option<Vec<u8>>),
    ) -> TableRows {
        let (all, rows) = match changed {
            Rows::All => (true, keys.map(encode).collect()),
            Rows::Some(keys) => (false, keys.iter().map(encode).collect()),
        };
        TableRows { all, rows }
    }
}

/// The reason why the route cache cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CacheError {
    #[error("the previous process stopped or failed while using the cache")]
    Interrupted,
    #[error("sled panicked")]
    Panicked,
    #[error(transparent)]
    Sled(#[from] sled::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// The contents of the route cache when it was opened.
#[derive(Clone, Debug, Default)]
pub(crate) struct CachedRoutes {
    pub topics: Vec<TopicConfig>,
    pub nodes: Vec<NodeInfo>,
}

pub(crate) struct RouteCache {
    db: sled::Db,
    topics: sled::Tree,
    nodes: sled::Tree,
    /// Marker file that exists while a sled operation is in progress.
    mark: PathBuf,
}

impl RouteCache {
    /// Opens the cache in `<dir>/tables` and reads its contents. An unreadable cache is recreated.
    /// If that fails too, the node runs without a cache.
    pub(crate) fn open(dir: &Path) -> (Option<RouteCache>, CachedRoutes) {
        let path = dir.join("tables");
        let mark = dir.join("tables.busy");
        let first = if mark.exists() {
            Err(CacheError::Interrupted)
        } else {
            RouteCache::try_open(&path, &mark)
        };
        let opened = first.or_else(|error| {
            let shown = path.display();
            tracing::warn!("{shown}: route cache unreadable, recreating it: {error}");
            remove(&path)?;
            RouteCache::try_open(&path, &mark)
        });
        match opened {
            Ok((tables, cached_routes)) => (Some(tables), cached_routes),
            Err(error) => {
                tracing::warn!("{}: {error}; running without a route cache", path.display());
                (None, CachedRoutes::default())
            }
        }
    }

    fn try_open(path: &PathBuf, mark: &Path) -> Result<(RouteCache, CachedRoutes), CacheError> {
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
        *KEPT_OPEN.lock() = None;
        let mut opened = config.open();
        for _ in 0..LOCK_TRIES {
            if !opened.as_ref().is_err_and(is_locked) {
                break;
            }
            std::thread::sleep(LOCK_PAUSE);
            opened = config.open();
        }
        let db = opened?;
        *KEPT_OPEN.lock() = Some(db.clone());
        Ok(RouteCache {
            topics: db.open_tree("topics")?,
            nodes: db.open_tree("nodes")?,
            mark: mark.to_path_buf(),
            db,
        })
    }

    #[cfg(test)]
    pub(crate) fn database(&self) -> &sled::Db {
        &self.db
    }

    /// Writes and flushes the rows. The cache must not be used after an error.
    pub(crate) fn write(&self, rows: &ChangedRows) -> Result<(), CacheError> {
        marked(&self.mark, || {
            write_table(&self.topics, &rows.topics)?;
            write_table(&self.nodes, &rows.nodes)?;
            self.db.flush().map(drop)
        })
    }
}

/// Returns whether sled's file lock is taken. sled's threads hold the lock briefly after the
/// database is dropped.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(error) if error.to_string().contains("could not acquire lock"))
}

/// Runs a sled operation, and leaves the marker file behind unless the operation succeeds. sled
/// panics on some corruption, which aborts a release build, so the next start must not open the
/// same files again.
fn marked<T>(mark: &Path, work: impl FnOnce() -> Result<T, sled::Error>) -> Result<T, CacheError> {
    std::fs::write(mark, b"")?;
    let done = catch_unwind(AssertUnwindSafe(work)).or(Err(CacheError::Panicked))??;
    std::fs::remove_file(mark)?;
    Ok(done)
}

/// Writes only the rows that differ. No batch is used, because sled holds several KiB per batched
/// row.
fn write_table(tree: &sled::Tree, table: &TableRows) -> Result<(), sled::Error> {
    if table.all {
        for key in tree.iter().keys() {
            let key = key?;
            if !table.rows.contains_key(&*key) {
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

/// Returns all values of a table, skipping values that cannot be decoded.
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
