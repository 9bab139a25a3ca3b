//! Process pauses with SIGSTOP (P6 to P9): of the leader, the followers or all nodes, and repeated
//! short pauses of the leader. A pause simulates a suspended virtual machine.

use quorumlog_drills::workload::group;

use crate::scenario::prelude::*;
use crate::scenario::refusal::without_majority;

/// Length of a pause, in milliseconds, after which another node is certainly the leader.
const OTHERS_LEAD_AFTER: u64 = 700;

pub async fn leader_pause(run: &mut Run, pauses_ms: &[u64]) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for (round, pause_ms) in pauses_ms.iter().enumerate() {
        let leader = run.cluster.leader().await?;
        // Most requests sent during the pause are waiting in the leader's sockets when it resumes.
        let steady = run.begin_steady(leader);
        let mut woken = run.client(&format!("woken-{round}"), leader);
        woken.connect().await.map_err(invalid)?;
        let pause = run.inject(Fault::Pause(vec![leader])).await?;
        let begun = Instant::now();
        if *pause_ms >= OTHERS_LEAD_AFTER {
            // The other nodes must acknowledge writes that the paused leader does not know.
            run.wait_acknowledged_within(100, RECOVERS_WITHIN).await?;
        }
        sleep(ms(*pause_ms).saturating_sub(begun.elapsed())).await;
        // This group commits on another node, so its offset advanced during the pause.
        let group = group((leader + 1) % 3);
        let ask = async {
            let begun = Instant::now();
            while begun.elapsed() < ms(500) {
                // The checker verifies the response.
                let _answer = woken.consumer_offset(&group, 0).await;
            }
        };
        let ((), resumed) = tokio::join!(ask, async {
            sleep(ms(50)).await;
            run.cluster.resume(leader)
        });
        resumed?;
        run.end(pause).await?;
        steady.stop().await;
    }
    Ok(())
}

pub async fn majority_pause(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let leader = run.cluster.leader().await?;
    let followers = Fault::Pause(run.cluster.followers().await?);
    without_majority(run, followers, &[leader], secs(5)).await?;
    Ok(())
}

pub async fn pause_all(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for time in [secs(2), secs(30)] {
        let mut order = vec![0, 1, 2];
        let pause = run.inject(Fault::Pause(order.to_vec())).await?;
        run.quorum_lost();
        sleep(time).await;
        run.quorum_back();
        while !order.is_empty() {
            let at = order.swap_remove(run.rng.below(order.len()));
            run.cluster.resume(at)?;
            sleep(ms(run.rng.below(400) as u64)).await;
        }
        run.end(pause).await?;
    }
    Ok(())
}

pub async fn leader_stutter(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let usual = 2 * run.acknowledged_in(secs(5)).await;
    let leader = run.cluster.leader().await?;
    let stutter = run.fault("stutter", format!("n{leader}"));
    for _ in 0..2 {
        let (begun, from, before) = (Instant::now(), run.now(), run.acknowledged());
        while begun.elapsed() < secs(10) {
            run.cluster.pause(leader)?;
            sleep(ms(50 + run.rng.below(150) as u64)).await;
            run.cluster.resume(leader)?;
            sleep(ms(50 + run.rng.below(150) as u64)).await;
        }
        let acknowledged = run.acknowledged() - before;
        run.measurement(
            "acknowledged in ten seconds of stutter",
            acknowledged as f64,
        );
        let changes = leader_changes(&run.events()?, from, u64::MAX);
        run.require(acknowledged * 100 >= usual || changes > 0, || {
            format!(
                "n{leader} remained the leader and acknowledged only {acknowledged} \
                messages instead of {usual}"
            )
        });
    }
    run.end(stutter).await
}
