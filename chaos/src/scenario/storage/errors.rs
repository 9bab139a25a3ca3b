//! Failing system calls (D19, D20, D23, D24). A failed write or fsync makes the node exit
//! immediately without acknowledging the data. A failed read fails only one request. An interrupted
//! or short call is retried.

use quorumlog_drills::cluster::disk::DiskHome;
use quorumlog_drills::cluster::tool;

use super::readback::{read_all, read_back};
use super::{
    DIRECT_IO, exits_with_error, kill_one, may_exit, note_loss, small_segments, start_large,
    start_on_disks, wait_segments, wipe,
};
use crate::faults::fsync_fail_disk::{FsyncFailDisk, Writeback};
use crate::scenario::prelude::*;

/// The system calls that write the log.
const WRITES: &str = "pwritev,pwrite64,pwritev2";
/// The system calls that read the log.
const READS: &str = "pread64,preadv,preadv2";
/// Time allowed for a node to exit after a failed write.
const GIVES_UP_WITHIN: Duration = secs(10);

pub async fn write_or_sync(run: &mut Run) -> Result {
    // The fault names the active segment, which must therefore not be sealed before the injection.
    let setup = small_segments(run).with("mappedFileSizeCommitLog", "67108864");
    run.start_loaded(setup, 200).await?;
    for (leads, calls) in [
        (true, "fdatasync"),
        (false, "fdatasync"),
        (true, WRITES),
        (false, WRITES),
    ] {
        let at = run.leader_or_follower(leads).await?;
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
const REAL_BYTES: u64 = 192 << 20;

/// Fails an fsync of n0, restarts n0, and then drops its page cache. The disk must have every entry
/// that n0 reported durable. Six consecutive seeds cover all variants.
pub async fn fsyncgate(run: &mut Run) -> Result {
    // Buffered writes leave the lost entries in the page cache. With the default options, n0 may be
    // unable to read their blocks, so only `dioread_lock` is certain to test the truncation.
    let (is_direct, writeback) = match run.seed % 3 {
        1 => (false, Writeback::DioreadLock),
        2 => (true, Writeback::Default),
        _ => (false, Writeback::Default),
    };
    let home = DiskHome::create()?;
    let disk = Arc::new(FsyncFailDisk::create(
        home.path(),
        "n0",
        REAL_BYTES,
        writeback,
    )?);
    run.keep((Arc::clone(&disk), home));
    let mut setup = small_segments(run).with(DIRECT_IO, &is_direct.to_string());
    setup.overrides.extend(run.long_timeouts().overrides);
    let store = disk.path().join("store");
    setup.stores = vec![store.clone(), run.dir.join("n1"), run.dir.join("n2")];
    run.start(setup).await?;
    // Only the first write of a block can fail on this disk. With small messages, that is the write
    // of the zeros ahead of the log. Batches above 64 KiB have no zeros, so their entries are lost.
    let bytes = if run.seed % 2 == 1 { 66 << 10 } else { 8 << 10 };
    // The pace keeps the log within the real capacity.
    run.begin_load_of(|load| (load.body, load.pace) = ((bytes, bytes + 1024), ms(25)));
    run.wait_acknowledged(350).await?;
    let failing = run.fault("fsyncgate", "n0");
    let undo = Arc::clone(&disk);
    run.on_heal(move || undo.stop_failing());
    disk.start_failing()?;
    exits_with_error(&mut run.cluster, 0).await?;
    disk.stop_failing()?;
    run.wait_acknowledged(50).await?;
    if writeback == Writeback::Default {
        // A node gives up an unreadable newest segment, and resyncs from the leader.
        note_loss(run, 0);
    }
    // The lost pages are still in the page cache, marked as clean.
    run.end(failing).await?;
    run.catches_up(0, PROGRESS_TIMEOUT).await?;
    let promised = Some(run.durable(0).await?);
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
        let at = run.leader_or_follower(leads).await?;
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
    // Restart all nodes, so that the first entries are read from the file and not from memory.
    run.cluster.kill(&[0, 1, 2])?;
    run.cluster.restart_dead().await?;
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

/// Causes a short write, after which the node must continue.
async fn short_write(run: &mut Run, at: usize, pid: u32) -> Result {
    let injected = SyscallFault::new(WRITES, Effect::Linger(LINGER)).inject(pid)?;
    let store = &run.cluster[at].store;
    let shortened = async || shorten_next_write(store, pid);
    retry(PROGRESS_TIMEOUT, ms(20), shortened).await?;
    let short = run.fault("short-write", format!("n{at}"));
    sleep(2 * LINGER).await;
    drop((injected, short));
    run.wait_acknowledged(50).await
}

/// Sets a file size limit within the next append, and removes the limit before the node retries the
/// rest. Fails if no append was shortened. Blocks for up to four times [`LINGER`].
fn shorten_next_write(store: &Path, pid: u32) -> Result {
    let active = damage::active(store)?;
    let last = active.entries.last();
    let end = last.map_or(damage::HEADER_BYTES, |last| last.bytes.end);
    let limit = end + 60;
    let is_written = || {
        let bytes = damage::read(&active.segment.path, end..limit);
        bytes.is_ok_and(|bytes| bytes.iter().any(|byte| *byte != 0))
    };
    if is_written() {
        return Err(invalid("each append preceded the file size limit"));
    }
    limit_file_size(pid, &format!("{limit}:unlimited"))?;
    let (begun, is_in_time) = (Instant::now(), !is_written());
    while !is_written() && begun.elapsed() < 4 * LINGER {
        std::thread::sleep(ms(1));
    }
    let is_shortened = is_in_time && is_written();
    limit_file_size(pid, "unlimited:unlimited")?;
    ensure(is_shortened, invalid("no append was shortened"))
}

fn limit_file_size(pid: u32, limit: &str) -> Result<(), ClusterError> {
    let limit = format!("--pid={pid} --fsize={limit}");
    tool("prlimit", &limit).run()
}
