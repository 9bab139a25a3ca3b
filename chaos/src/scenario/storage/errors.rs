//! Failing system calls (D19, D20, D23, D24). A failed write or fsync makes the node exit
//! immediately without acknowledging the data. A failed read fails only one request. An interrupted
//! or short call is retried.

use super::readback::{read_all, read_back};
use super::{
    DIRECT_IO, exits_with_error, kill_one, may_exit, small_segments, start, start_large,
    start_on_disks, wait_segments, wipe,
};
use crate::cluster::disk::DiskHome;
use crate::cluster::fsync_fail_disk::FsyncFailDisk;
use crate::cluster::tool;
use crate::scenario::prelude::*;

/// The system calls that write the log.
const WRITES: &str = "pwritev,pwrite64,pwritev2";
/// The system calls that read the log.
const READS: &str = "pread64,preadv,preadv2";
/// Time allowed for a node to exit after a failed write.
const GIVES_UP_WITHIN: Duration = secs(10);

/// Returns the leader if `leads` is set, and otherwise a random follower.
async fn node(run: &mut Run, leads: bool) -> Result<usize> {
    if leads {
        Ok(run.cluster.leader().await?)
    } else {
        run.some_follower().await
    }
}

pub async fn write_or_sync(run: &mut Run) -> Result {
    start(run).await?;
    for (leads, calls) in [
        (true, "fdatasync"),
        (false, "fdatasync"),
        (true, WRITES),
        (false, WRITES),
    ] {
        let at = node(run, leads).await?;
        let segment = damage::last_segment(&run.cluster[at].store)?;
        let once = SyscallFault::new(calls, Effect::Error("EIO")).when("1");
        let failed = run.minority_fault("io-error", format!("n{at}: {calls}"));
        let injected = once.on(&segment.path).inject(run.cluster[at].pid()?)?;
        let begun = Instant::now();
        let log = exits_with_error(&mut run.cluster, at).await?;
        let took = begun.elapsed();
        drop(injected);
        run.require(took < GIVES_UP_WITHIN, || {
            format!("n{at} took {took:?} to exit")
        });
        run.require(log.contains("Input/output error"), || {
            format!("n{at} did not log the cause of its exit: {log}")
        });
        run.wait_acknowledged(50).await?;
        run.end(failed).await?;
    }
    Ok(())
}

/// The real capacity of the disk, in bytes.
const REAL_BYTES: u64 = 64 << 20;

pub async fn fsyncgate(run: &mut Run) -> Result {
    let home = DiskHome::create()?;
    let disk = Arc::new(FsyncFailDisk::create(home.path(), "n0", REAL_BYTES)?);
    run.keep((Arc::clone(&disk), home));
    // Only buffered writes can leave lost data in the page cache. Even seeds use direct I/O.
    let is_direct = run.seed.is_multiple_of(2);
    let mut setup = small_segments(run).with(DIRECT_IO, &is_direct.to_string());
    setup.overrides.extend(run.long_timeouts().overrides);
    let store = disk.path().join("store");
    setup.stores = vec![store.clone(), run.dir.join("n1"), run.dir.join("n2")];
    run.start(setup).await?;
    // A failed append must lose a whole page, because the next append rewrites a partial page.
    // Large messages also soon pass the zeroed blocks, whose writes cannot fail on this disk.
    run.begin_load_of(|load| load.body = (8192, 9216));
    run.wait_acknowledged(200).await?;
    let failing = run.fault("fsyncgate", "n0");
    let undo = Arc::clone(&disk);
    run.on_heal(move || undo.stop_failing());
    disk.start_failing()?;
    exits_with_error(&mut run.cluster, 0).await?;
    disk.stop_failing()?;
    run.wait_acknowledged(50).await?;
    // The lost pages are still in the page cache, marked as clean.
    run.end(failing).await?;
    let reported = async || run.cluster.view(0).await.ok_or("n0 does not respond");
    let promised = wait_until(PROGRESS_TIMEOUT, reported).await?.durable;
    let cache_gone = run.inject(Fault::Kill(vec![0])).await?;
    disk.drop_page_cache()?;
    let has = damage::read_node(&store)?.last();
    run.require(has >= promised, || {
        format!("n0 reported entry {promised:?} durable, on its disk the log ends with {has:?}")
    });
    run.end(cache_gone).await
}

pub async fn read_error(run: &mut Run) -> Result {
    start_large(run).await?;
    wait_segments(run, 0, 3).await?;
    // Restart all nodes, so that no cache has the old entries.
    run.cluster.kill(&[0, 1, 2])?;
    run.cluster.restart_dead().await?;
    let at = run.some_follower().await?;
    let unreadable = oldest_unreadable(run, at)?;
    let back = read_back(run, at).await?;
    run.require(!back.failed.is_empty(), || {
        let whole = back.whole;
        format!("n{at} served {whole} messages of a file that cannot be read")
    });
    run.measurement("messages that could not be read", back.failed.len() as f64);
    drop(unreadable);
    read_all(run, at, "readable again,").await?;
    fills_without_gap(run).await
}

/// Makes every read of a node's oldest segment fail with EIO.
fn oldest_unreadable(run: &mut Run, at: usize) -> Result<Active> {
    let oldest = damage::segments(&run.cluster[at].store)?.swap_remove(0);
    let fault = SyscallFault::new(READS, Effect::Error("EIO")).on(&oldest.path);
    let active = run.fault("read-error", format!("n{at}"));
    Ok(active.holding(fault.inject(run.cluster[at].pid()?)?))
}

/// The leader cannot read its oldest segment while it replicates to a wiped node. The final check
/// of the files verifies that the node's log has no gap.
async fn fills_without_gap(run: &mut Run) -> Result {
    let leader = run.cluster.leader().await?;
    let filled = (leader + 1) % 3;
    kill_one(run, filled).await?;
    wipe(run, filled)?;
    let unreadable = oldest_unreadable(run, leader)?;
    run.cluster.spawn(filled)?;
    // The leader may exit once, so that a node with a readable file takes over.
    if let Some(status) = may_exit(run, leader, secs(10)).await? {
        run.require(status.code() == Some(70), || {
            format!("n{leader} exited with {status}")
        });
        run.measurement("the leader exited", 1.0);
    }
    run.wait_acknowledged(50).await?;
    drop(unreadable);
    run.cluster.restart_dead().await?;
    run.wait_acknowledged(100).await
}

pub async fn read_only(run: &mut Run) -> Result {
    start_on_disks(run, Kind::Ext4).await?;
    for leads in [true, false] {
        let at = node(run, leads).await?;
        let failed = run.minority_fault("read-only", format!("n{at}"));
        run.disks[at].fail_read_only()?;
        exits_with_error(&mut run.cluster, at).await?;
        run.wait_acknowledged(50).await?;
        run.disks[at].power_on()?;
        run.end(failed).await?;
    }
    Ok(())
}

pub async fn interrupted(run: &mut Run) -> Result {
    // A file size limit does not shorten a direct write: the kernel rejects the unaligned length.
    let setup = small_segments(run).with(DIRECT_IO, "false");
    run.start_loaded(setup, 200).await?;
    let leader = run.cluster.leader().await?;
    for at in [leader, (leader + 1) % 3] {
        let pid = run.cluster[at].pid()?;
        let calls = format!("{WRITES},{READS}");
        let interrupt = SyscallFault::new(&calls, Effect::Error("EINTR")).when("1+3");
        let fault = run.fault("interrupted", format!("n{at}"));
        let fault = fault.holding(interrupt.inject(pid)?);
        run.wait_acknowledged(50).await?;
        drop(fault);
        let would_wait = SyscallFault::new("preadv2", Effect::Error("EAGAIN"));
        let fault = run.fault("would-wait", format!("n{at}"));
        let fault = fault.holding(would_wait.inject(pid)?);
        read_all(run, at, "where reads would wait").await?;
        drop(fault);
        short_write(run, at, pid).await?;
    }
    let ended = run.cluster.unexpected_ends()?.to_vec();
    run.require(ended.is_empty(), || format!("{ended:?}"));
    Ok(())
}

/// Delay of each write's return during the short write test.
const LINGER: Duration = ms(500);

/// Causes a short write by setting a file size limit within the next write. The limit is removed
/// before the node retries the rest.
async fn short_write(run: &mut Run, at: usize, pid: u32) -> Result {
    let path = damage::last_segment(&run.cluster[at].store)?.path;
    let linger = SyscallFault::new(WRITES, Effect::Linger(LINGER)).on(&path);
    let injected = linger.inject(pid)?;
    let entries = damage::active(&run.cluster[at].store)?.entries;
    let end = entries
        .last()
        .map_or(damage::HEADER_BYTES, |last| last.bytes.end);
    let limit = end + 60;
    limit_file_size(pid, &format!("{limit}:unlimited"))?;
    let begun = Instant::now();
    let mut happened = false;
    while !happened && begun.elapsed() < secs(10) {
        let written = damage::read(&path, end..limit)?;
        happened = written.iter().any(|byte| *byte != 0);
    }
    limit_file_size(pid, "unlimited:unlimited")?;
    let short = happened.then(|| run.fault("short-write", format!("n{at}")));
    if !happened {
        run.fault_skipped("short-write", "no write began where one was expected");
    }
    sleep(2 * LINGER).await;
    drop((injected, short));
    run.wait_acknowledged(50).await
}

fn limit_file_size(pid: u32, limit: &str) -> Result<(), ClusterError> {
    let limit = format!("--pid={pid} --fsize={limit}");
    tool("prlimit", &limit).run()
}
