//! Tests of installing a saved or received snapshot at startup, with a power loss at each step.

use std::path::Path;

use quorumlog_runtime::env::faulty::FaultyFiles;

use super::support::{DIR, append_all, contents, open, three_segments};
use crate::log::Log;
use crate::log::format::codec::framed;
use crate::types::{AppliedMark, Checkpoint, EntryId, Members};

fn snapshot(term: u64, index: u64, end: u64) -> Checkpoint {
    let mark = AppliedMark {
        terms: Default::default(),
        id: EntryId { term, index },
        end,
        members_id: None,
        members: Members::default(),
    };
    Checkpoint {
        mark,
        bytes: "state".into(),
    }
}

async fn start(files: &FaultyFiles) -> Result<Log, String> {
    let log = open(files, 120).map_err(|error| error.to_string())?;
    log.begin_at_snapshot()
        .await
        .map_err(|error| error.to_string())?;
    Ok(log)
}

#[tokio::test(start_paused = true)]
async fn startup_completes_a_snapshot_installation_interrupted_by_power_loss() {
    let entry = framed(2);
    // Columns: received from a leader, the snapshot, expected entry count, expected first position.
    for (received, snapshot, left, first) in [
        (false, snapshot(1, 3, 4 * entry), 2, 4 * entry),
        (true, snapshot(1, 3, 4 * entry), 6, 0),
        (true, snapshot(2, 9, 5_000), 0, 5_000),
        (true, snapshot(2, 3, 5_000), 0, 5_000),
        (true, snapshot(2, 9, 2 * entry), 0, 2 * entry),
    ] {
        let before = three_segments().await;
        let log = start(&before).await.unwrap();
        if received {
            log.save_received(snapshot.clone()).await.unwrap()
        } else {
            log.save_snapshot(snapshot.clone()).await.unwrap()
        }
        for seed in 0.. {
            let files = before.fork();
            files.reseed(seed);
            files.cut_after(seed / 8);
            if start(&files).await.is_ok() && !files.is_off() {
                break;
            }
            files.power_cycle();
            let log = start(&files)
                .await
                .unwrap_or_else(|error| panic!("{snapshot:?}, seed {seed}: {error}"));
            append_all(&log, 2, log.appended().unwrap().index + 1, &["new"]).await;
            files.power_cycle();
            let log = start(&files).await.unwrap();
            assert_eq!(
                (
                    contents(&log).await.len() - 1,
                    log.reader().first_position()
                ),
                (left, first),
                "{snapshot:?}, seed {seed}"
            );
            assert_eq!(
                log.snapshot().await.unwrap(),
                (first > 0).then(|| snapshot.clone())
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_intact_snapshot_copy_is_enough() {
    let files = three_segments().await;
    start(&files)
        .await
        .unwrap()
        .save_snapshot(snapshot(1, 1, 2 * framed(2)))
        .await
        .unwrap();
    for names in [
        &["snapshot.0"][..],
        &["snapshot.1"],
        &["snapshot.0", "snapshot.1"],
    ] {
        files.power_cycle();
        for name in names {
            files.put(&Path::new(DIR).join(name), b"damaged".to_vec());
        }
        assert_eq!(start(&files).await.is_ok(), names.len() == 1, "{names:?}");
    }
}
