//! Nodes with too little memory or CPU time (P12), and nodes whose Raft core fails (P13).

use quorumlog_drills::cluster::cgroup::Cgroup;

use crate::scenario::prelude::*;

/// Additional memory in bytes that the leader may touch before it is killed.
const MEMORY: u64 = 3 << 20;
/// Time allowed for a failed node to exit. The guarantee is 1 s, but strace slows the node down.
const ENDS_WITHIN: Duration = secs(3);

pub async fn out_of_memory(run: &mut Run) -> Result {
    run.start(run.setup()).await?;
    run.begin_load_of(|load| {
        load.body = (16_384, 262_144);
        load.connections = 8;
    });
    run.wait_acknowledged(50).await?;
    let leader = run.cluster.leader().await?;
    let cgroup = Cgroup::memory("memory", MEMORY)?;
    let starved = run.minority_fault("out-of-memory", format!("n{leader}"));
    cgroup.take(run.cluster[leader].pid()?)?;
    let status = run.cluster.wait_end(leader, PROGRESS_TIMEOUT).await?;
    if cgroup.oom_kills()? == 0 {
        let why = format!("n{leader} exited with {status}, but not because it ran out of memory");
        return Err(invalid(why));
    }
    run.wait_acknowledged_within(50, RECOVERS_WITHIN).await?;
    run.cluster.restart_dead().await?;
    drop(starved);
    run.stop_load().await;
    run.begin_load();
    run.wait_acknowledged(200).await
}

pub async fn starved_leader(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let leader = run.cluster.leader().await?;
    let cgroup = Cgroup::processor("processor", 5)?;
    let starved = run.fault("starve-leader", format!("n{leader}"));
    cgroup.take(run.cluster[leader].pid()?)?;
    let begun = Instant::now();
    let acknowledged = run.acknowledged_in(secs(15)).await;
    let seconds = begun.elapsed().as_secs();
    let (events, until) = (run.events()?, run.now());
    let changes = leader_changes(&events, starved.since, until);
    let terms = term_growth(&events, starved.since, until);
    drop(cgroup);
    run.measurement("acknowledged while starved", acknowledged as f64);
    run.measurement("terms while starved", terms as f64);
    run.require(acknowledged > 0 || changes > 0, || {
        format!("n{leader} led for {seconds} s and acknowledged nothing")
    });
    run.require(terms <= seconds, || format!("{terms} terms in {seconds} s"));
    run.end(starved).await
}

/// Makes the Raft core fail with an fsync error. The same supervisor ends the process when the core
/// panics or hangs.
pub async fn dead_core(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let leader = run.cluster.leader().await?;
    let failed_sync = SyscallFault::new("fdatasync", Effect::Error("EIO")).when("1");
    let fault = run.minority_fault("dead-core", format!("n{leader}"));
    let injected = failed_sync.inject(run.cluster[leader].pid()?)?;
    let begun = Instant::now();
    let status = run.cluster.wait_end(leader, ENDS_WITHIN).await?;
    run.measurement_ms("the node exited after its core failed", begun.elapsed());
    drop(injected);
    let log = run.cluster[leader].log();
    let logged_cause = log.contains("quorumlog stops because of a fatal error: ");
    run.require(
        status.code().is_some_and(|code| code != 0) && logged_cause,
        || {
            format!(
                "n{leader}, whose log failed, exited with {status}; logged the cause: \
                 {logged_cause}"
            )
        },
    );
    run.wait_acknowledged_within(150, RECOVERS_WITHIN).await?;
    run.end(fault).await
}
