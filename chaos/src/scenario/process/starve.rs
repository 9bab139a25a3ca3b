//! Nodes without enough memory or processor time (P12), and nodes whose core cannot go on (P13).

use crate::cluster::cgroup::Cgroup;
use crate::scenario::prelude::*;

/// What a leader may touch anew before it is killed.
const MEMORY: u64 = 3 << 20;
/// A node that cannot go on has ended by then. The promise is a second; a tracer slows it down.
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
    let starved = run.fault_of_few("out-of-memory", format!("n{leader}"));
    cgroup.take(run.cluster[leader].pid()?)?;
    let status = run.cluster.wait_end(leader, PATIENCE).await?;
    if cgroup.oom_kills()? == 0 {
        let why = format!("n{leader} ended with {status}, but not for want of memory");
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
    run.figure("acknowledged while starved", acknowledged as f64);
    run.figure("terms while starved", terms as f64);
    run.require(acknowledged > 0 || changes > 0, || {
        format!("n{leader} led for {seconds} s and acknowledged nothing")
    });
    run.require(terms <= seconds, || format!("{terms} terms in {seconds} s"));
    run.end(starved).await
}

/// A core that cannot go on, brought about by a failed sync: the same watch ends the process when the core
/// panics or falls silent.
pub async fn dead_core(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let leader = run.cluster.leader().await?;
    let failed_sync = SyscallFault::new("fdatasync", Effect::Error("EIO")).when("1");
    let fault = run.fault_of_few("dead-core", format!("n{leader}"));
    let injected = failed_sync.inject(run.cluster[leader].pid()?)?;
    let begun = Instant::now();
    let status = run.cluster.wait_end(leader, ENDS_WITHIN).await?;
    run.figure_ms("the end of a dead core", begun.elapsed());
    drop(injected);
    let log = run.cluster[leader].log_text()?;
    let says_why = log.contains("quorumlog stops: ");
    run.require(
        status.code().is_some_and(|code| code != 0) && says_why,
        || format!("n{leader}, whose log failed, ended with {status}; says why: {says_why}"),
    );
    run.wait_acknowledged_within(150, RECOVERS_WITHIN).await?;
    run.end(fault).await
}
