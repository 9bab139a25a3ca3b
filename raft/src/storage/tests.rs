//! Runs openraft's storage conformance suite against the log on real files.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, StorageError, StoredMembership};
use quorumlog_runtime::env::{Env, WriterMode};

use super::entry::{RaftLogId, RaftMembership, TermId, TypeConfig, entry_id};
use super::{LogStore, MachineAdapter, SnapshotData};
use crate::log::{FlushMode, Log, Options};
use crate::types::{AppliedMark, Committed, StateMachine};

struct Stateless;

impl StateMachine for Stateless {
    fn restored(&self) -> Option<AppliedMark> {
        None
    }

    fn apply(&mut self, entry: &Committed) -> Bytes {
        entry.payload.clone()
    }

    fn advance(&mut self, _: &Committed) {}
}

/// Adapts [`MachineAdapter`] to the suite.
///
/// The suite applies entries that were never in a log, so this wrapper assigns their positions and
/// commits them. The suite also builds and installs snapshots at run time, which a node never does,
/// so the wrapper emulates that. The retention scenarios test real snapshot installation.
struct Positioned(MachineAdapter, Option<SnapshotData>);

impl RaftStateMachine<TypeConfig> for Positioned {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotData;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<RaftLogId>, StoredMembership<TermId, RaftMembership>), io::Error> {
        self.0.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let entries: Vec<_> = entries.collect().await;
        for item in entries {
            let committed = self.0.log.committed();
            let item = item.map(|(mut entry, responder)| {
                entry.position = self.0.applied().borrow().position;
                self.0.log.set_committed(Some(entry_id(&entry.id)));
                (entry, responder)
            });
            self.0.apply(futures_util::stream::iter([item])).await?;
            self.0.log.set_committed(committed);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotData {
        self.1.insert(SnapshotData(self.0.mark.clone())).clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &openraft::SnapshotMeta<TermId, RaftMembership>,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        self.1 = Some(snapshot.clone());
        self.0.take_over(snapshot.0.unwrap())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<openraft::Snapshot<TermId, RaftMembership, SnapshotData>>, io::Error> {
        self.1.clone().map(SnapshotData::with_meta).transpose()
    }
}

struct Fresh {
    segment_bytes: u64,
    cache_bytes: usize,
}

impl StoreBuilder<TypeConfig, LogStore, Positioned, tempfile::TempDir> for Fresh {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, Positioned), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let options = Options {
            dir: dir.path().to_path_buf(),
            group: "suite".to_string(),
            node: 0,
            is_witness: false,
            level_max: crate::Level::FIRST,
            segment_bytes: self.segment_bytes,
            trim_position: |_| 0,
            cache_bytes: self.cache_bytes,
            direct_io: true,
            reserve: 0,
            flush: FlushMode::Sync,
        };
        let env = Env {
            writer: WriterMode::Task,
            ..Env::real()
        };
        let log = Log::open(options, &env).expect("a fresh directory opens");
        let machine = MachineAdapter::new(log.clone(), Box::new(Stateless))
            .expect("an empty state machine is accepted");
        let store = LogStore {
            node: 0,
            log,
            applied: machine.applied(),
            has_sole_voter: false,
            is_master_slave: false,
            history: Default::default(),
            clock: env.clock,
        };
        Ok((dir, store, Positioned(machine, None)))
    }
}

async fn run(segment_bytes: u64, cache_bytes: usize) {
    let fresh = Fresh {
        segment_bytes,
        cache_bytes,
    };
    if let Err(error) = Suite::test_all(fresh).await {
        panic!("{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_suite_passes_from_memory() {
    run(1 << 20, 1 << 20).await;
}

#[tokio::test(start_paused = true)]
async fn the_suite_passes_with_tiny_segments_and_no_cache() {
    run(200, 0).await;
}

/// openraft wraps its state in `Valid`, which validates only if its own crate has debug assertions.
#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "a broken invariant")]
fn the_state_validation_of_openraft_is_compiled_in() {
    struct Invalid;
    impl validit::Validate for Invalid {
        fn validate(&self) -> Result<(), Box<dyn std::error::Error>> {
            Err("a broken invariant".into())
        }
    }
    let _: &Invalid = &validit::Valid::new(Invalid);
}
