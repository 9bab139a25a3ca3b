//! Groups of two data nodes and a witness (O11 to O13): kills and wipes, the size of the witness,
//! and a tail that fills its disk.

use std::os::unix::fs::MetadataExt as _;

use futures_util::future::try_join_all;
use quorumlog_drills::workload::body;

use super::{kill_one, small_segments, wipe};
use crate::scenario::prelude::*;

/// Index of the witness. The data nodes have the indexes 0 and 1.
const WITNESS: usize = 2;
const MIB: u64 = 1 << 20;
/// The default of `mappedFileSizeCommitLog`.
const SEGMENT_BYTES: u64 = 64 * MIB;
const RESIDENT_MAX: u64 = 64 * MIB;
/// The most that mapped files count. A release build maps this much, a development build more.
const MAPPED_MAX: u64 = 22 * MIB;
/// A topic whose messages are not recorded in the history.
const BULK: &str = "bulk";

async fn start(run: &mut Run, mut setup: Setup) -> Result {
    setup.witness = Some(WITNESS);
    run.start(setup).await
}

/// Waits until a data node is the leader, and returns its index.
async fn data_leader(run: &Run) -> Result<usize> {
    let leader = async || match run.cluster.leader().await? {
        WITNESS => Err(violated("the witness is still the leader")),
        leader => Ok(leader),
    };
    wait_until(RECOVERS_WITHIN, leader).await
}

async fn all_catch_up(run: &Run) -> Result {
    for at in 0..run.cluster.len() {
        run.catches_up(at, PROGRESS_TIMEOUT).await?;
    }
    Ok(())
}

/// Kills each node ten times, and wipes it once. The next kill does not wait for a restarted node
/// to catch up, unless that node was wiped.
pub async fn kills(run: &mut Run) -> Result {
    start(run, small_segments(run)).await?;
    run.begin_load_of(|load| (load.body, load.pace) = ((1_024, 4_096), ms(2)));
    run.wait_acknowledged(200).await?;
    for round in 0..10 {
        let first = run.rng.below(3);
        for at in (first..first + 3).map(|at| at % 3) {
            let is_wiped = round == 2 + 3 * at;
            if is_wiped {
                all_catch_up(run).await?;
            }
            let kill = run.inject(Fault::Kill(vec![at])).await?;
            run.wait_acknowledged_within(100, RECOVERS_WITHIN).await?;
            if is_wiped {
                wipe(run, at)?;
            }
            run.end(kill).await?;
            if is_wiped {
                all_catch_up(run).await?;
                let marker = run.cluster[at].store.join("unfilled");
                let is_refilled = async || ensure(!marker.exists(), "the wiped node is not filled");
                wait_until(PROGRESS_TIMEOUT, is_refilled).await?;
            }
        }
    }
    longest_log(run).await
}

/// Kills the leader while only the witness shares its latest acknowledged messages.
async fn longest_log(run: &mut Run) -> Result {
    all_catch_up(run).await?;
    let leader = data_leader(run).await?;
    let lag = run.inject(Fault::Kill(vec![1 - leader])).await?;
    run.wait_acknowledged(1_000).await?;
    drop(lag);
    let kill = run.inject(Fault::Kill(vec![leader])).await?;
    run.cluster.spawn(1 - leader)?;
    run.wait_acknowledged_within(100, RECOVERS_WITHIN).await?;
    run.end(kill).await
}

/// Sends `bytes` of messages, and checks the memory and the disk usage of the witness. The sender
/// waits for all nodes after every 8 MiB, because the limits assume that no data node lags.
pub async fn size(run: &mut Run, bytes: u64) -> Result {
    run.options.retention = true;
    let setup = run
        .long_timeouts()
        .with("fileReservedBytes", &(6 * SEGMENT_BYTES).to_string())
        .with("cleanResourceInterval", "1000");
    start(run, setup).await?;
    run.cluster.create_topic(BULK, 1).await?;
    run.begin_load_of(|load| load.pace = ms(20));
    run.wait_acknowledged(200).await?;
    let leader = run.cluster.connect(data_leader(run).await?).await?;
    let mut disk = 0;
    for number in 0..bytes / MIB {
        send_mebibyte(&leader, number).await?;
        disk = disk.max(allocated(&run.cluster[WITNESS].store));
        if number.is_multiple_of(8) {
            all_catch_up(run).await?;
        }
    }
    let usage = run.cluster[WITNESS].usage()?;
    let excess = usage.mapped.saturating_sub(MAPPED_MAX);
    run.measurement("MiB of mapped code not counted", excess as f64 / MIB as f64);
    let memory = usage.peak - excess;
    let limits = [
        ("memory", memory, RESIDENT_MAX),
        ("disk", disk, 4 * SEGMENT_BYTES),
    ];
    for (what, peak, limit) in limits {
        let name = format!("peak MiB of {what} on the witness");
        run.measurement(name, peak as f64 / MIB as f64);
        run.require((1..limit).contains(&peak), || {
            format!("the witness used {peak} bytes of {what}, the limit is {limit}")
        });
    }
    Ok(())
}

/// Stores 16 messages of 64 KiB concurrently. `number` makes their keys unique.
async fn send_mebibyte(leader: &Connection, number: u64) -> Result {
    let options = SendOptions::default();
    let store = async |part: u32| {
        let key = format!("{BULK}-{number}-{part}");
        let message = Message::new(BULK, 0, &key, body(&key, 64 << 10));
        let send = async || match leader.send(&message, &options).await {
            SendOutcome::Ok(_) => Ok(()),
            other => Err(format!("{key} is not stored: {other:?}")),
        };
        wait_until(PROGRESS_TIMEOUT, send).await
    };
    try_join_all((0..16).map(store)).await.map(drop)
}

/// Returns the disk space of `path` and all files below it in bytes, including preallocated space.
/// A file that is deleted meanwhile counts as empty.
fn allocated(path: &Path) -> u64 {
    let own = fs_err::metadata(path).map_or(0, |file| file.blocks() * 512);
    let children = fs_err::read_dir(path).into_iter().flatten().flatten();
    own + children.map(|child| allocated(&child.path())).sum::<u64>()
}

/// Lets the tail fill the disk of the witness while a data node is down. The scenario frees no
/// space, so writes can resume only through the return of that node.
pub async fn full(run: &mut Run) -> Result {
    run.disks = Disks::create(3, Kind::Xfs, Disk::create)?;
    start(run, small_segments(run)).await?;
    run.begin_load_of(|load| (load.body, load.pace) = ((4_096, 16_384), ms(10)));
    run.wait_acknowledged(200).await?;
    // This leaves 12 MiB above the disk reserve.
    run.disks[WITNESS].fill(44 * MIB)?;
    let leader = data_leader(run).await?;
    let down = run.fault("witness-full", format!("n{} is down", 1 - leader));
    kill_one(run, 1 - leader).await?;
    run.wait_acknowledged(200).await?;
    wait_refused(run, leader).await?;
    // Sends that were in flight may still complete.
    sleep(CLIENT_LIMIT).await;
    let acknowledged = run.acknowledged_in(secs(2)).await;
    run.require(acknowledged == 0, || {
        format!("{acknowledged} sends were acknowledged with one data node and a full witness")
    });
    let begun = Instant::now();
    run.end(down).await?;
    run.measurement_ms("writes resumed", begun.elapsed());
    all_catch_up(run).await?;
    let store = &run.cluster[WITNESS].store;
    let is_released = async || ensure(allocated(store) < 6 * MIB, "the witness keeps its tail");
    wait_until(PROGRESS_TIMEOUT, is_released).await?;
    // The group tolerates a failure again.
    let kill = run.inject(Fault::Kill(vec![leader])).await?;
    run.wait_acknowledged_within(100, RECOVERS_WITHIN).await?;
    run.end(kill).await
}

/// Waits until node `at` refuses a send, and names the full witness as the cause.
async fn wait_refused(run: &Run, at: usize) -> Result {
    let (mut client, mut number) = (run.client("probe", at), 0);
    let names_cause = |remark: &str| remark.contains("witness") && remark.contains("full");
    let is_refused = async || {
        number += 1;
        match client.send(0, &format!("probe-{number}")).await {
            SendOutcome::Fail { remark, .. } if names_cause(&remark) => Ok(()),
            other => Err(format!("no refusal names the full witness: {other:?}")),
        }
    };
    wait_until(PROGRESS_TIMEOUT, is_refused).await
}
