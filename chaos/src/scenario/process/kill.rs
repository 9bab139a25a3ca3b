//! Process kills (P1 to P4): of one node, of all nodes, and repeatedly during startup.

use crate::scenario::prelude::*;

pub async fn leader_kill(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for _ in 0..2 {
        let leader = run.cluster.leader().await?;
        let kill = run.inject(Fault::Kill(vec![leader])).await?;
        run.wait_acknowledged_within(150, RECOVERS_WITHIN).await?;
        let next = run.cluster.leader().await?;
        run.require(next != leader, || {
            format!("n{leader} is still the leader after it was killed")
        });
        run.end(kill).await?;
    }
    Ok(())
}

/// Injects `fault` into a follower, twice. No send to another node may fail, and neither the leader
/// nor the term may change.
pub async fn fault_followers(run: &mut Run, fault: fn(usize) -> Fault) -> Result {
    run.start_loaded(run.long_timeouts(), 200).await?;
    for time in [secs(1), secs(8)] {
        let leader = run.cluster.leader().await?;
        let victim = run.some_follower().await?;
        let affected = run.inject(fault(victim)).await?;
        let begun = affected.since;
        run.wait_acknowledged_within(200, RECOVERS_WITHIN).await?;
        sleep(time).await;
        run.wait_acknowledged(50).await?;
        run.end(affected).await?;
        run.require_only_its_sends_failed(victim, begun)?;
        run.require_same_term(begun, &format!("cutting n{victim} off"))?;
        run.require_leader(leader).await?;
    }
    Ok(())
}

pub async fn kill_all(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for _ in 0..3 {
        let kill = run.inject(Fault::Kill(vec![0, 1, 2])).await?;
        run.end(kill).await?;
    }
    Ok(())
}

pub async fn kill_while_starting(run: &mut Run) -> Result {
    // With small segments, each startup has several segments to scan.
    let setup = run.setup().with("mappedFileSizeCommitLog", "4194304");
    run.start(setup).await?;
    run.begin_load_of(|load| load.body = (256, 16_384));
    run.wait_acknowledged(600).await?;
    for round in 0..12 {
        let kill = run.inject(Fault::Kill(vec![0, 1, 2])).await?;
        for at in 0..3 {
            run.cluster.spawn(at)?;
        }
        // Half of the kills happen during log recovery, and half during the first election.
        let bound = if round % 2 == 0 { 150 } else { 2_000 };
        sleep(ms(run.rng.below(bound) as u64)).await;
        drop(kill);
    }
    let kill = run.inject(Fault::Kill(vec![0, 1, 2])).await?;
    run.end(kill).await
}
