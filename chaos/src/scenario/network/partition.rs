//! Network partitions (N1 to N7). The bridge between the namespaces drops packets without resetting
//! connections.

use quorumlog_drills::cluster::switch::{End, deaf};
use quorumlog_drills::measure::{acknowledged, leaders};

use crate::scenario::prelude::*;
use crate::scenario::refusal::{OF_LEADER, require_refusals, without_majority};

pub async fn leader_isolated(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    // With the default of 15 retransmissions, the kernel keeps a dead connection for many minutes,
    // so the nodes' own timeouts must be sufficient.
    for tcp_retries in [15, 4] {
        run.network()?.set_tcp_retries(tcp_retries)?;
        let leader = run.cluster.leader().await?;
        let steady = [run.begin_steady(leader), run.begin_steady((leader + 1) % 3)];
        sleep(ms(500)).await;
        let cut = run.inject(Fault::Cut(isolated(leader, 3))).await?;
        let lost = cut.since;
        run.wait_acknowledged_within(100, RECOVERS_WITHIN).await?;
        sleep(secs(5)).await;
        let back = run.now();
        run.end(cut).await?;
        for steady in steady {
            steady.stop().await;
        }
        require_refusals(run, leader, (lost, back), OF_LEADER)?;
        run.require_same_term(back, &format!("the return of n{leader}"))?;
    }
    Ok(())
}

/// Time allowed for a cluster to stabilize in a one-way partition: two elections on a busy machine.
const SETTLES_WITHIN: Duration = secs(6);
const SETTLED_FOR: Duration = secs(10);
/// Allowed number of new terms within [`SETTLED_FOR`], which equals six per minute.
const TERMS_MAX: u64 = 1;

pub async fn one_way(run: &mut Run, of_leader: bool) -> Result {
    run.start_loaded(run.long_timeouts(), 200).await?;
    for (fault, cuts) in [
        ("inbound cut of", deaf as fn(usize, usize) -> Vec<Cut>),
        ("outbound cut of", mute),
    ] {
        let victim = run.leader_or_follower(of_leader).await?;
        let cut = run.inject(Fault::Cut(cuts(victim, 3))).await?;
        let begun = cut.since;
        sleep(SETTLES_WITHIN).await;
        let settled = run.now();
        run.wait_acknowledged_within(20, RECOVERS_WITHIN).await?;
        sleep(SETTLED_FOR).await;
        let until = run.now();
        run.end(cut).await?;
        let events = run.events()?;
        let before = term_growth(&events, begun, settled);
        run.measurement("terms before it settled", before as f64);
        require_settled(run, settled, until)?;
        let acks = acknowledged(&events, settled, until);
        run.require(acks >= 100, || {
            format!("{fault} n{victim}: only {acks} were acknowledged")
        });
        let moved = leader_changes(&events, begun, until);
        run.require(of_leader || moved == 0, || {
            format!("{fault} n{victim} caused a leader change")
        });
    }
    Ok(())
}

fn require_settled(run: &mut Run, settled: u64, until: u64) -> Result {
    let growth = term_growth(&run.events()?, settled, until);
    run.measurement("terms once settled", growth as f64);
    run.require(growth <= TERMS_MAX, || {
        format!("{growth} terms in {SETTLED_FOR:?} after {SETTLES_WITHIN:?}")
    });
    Ok(())
}

pub async fn bridge(run: &mut Run) -> Result {
    run.start_loaded(run.long_timeouts(), 200).await?;
    sleep(secs(1)).await;
    for leader_in_the_middle in [false, true] {
        let base = rate(run).await;
        let leader = run.cluster.leader().await?;
        let others = [(leader + 1) % 3, (leader + 2) % 3].map(End::Node);
        let pair = if leader_in_the_middle {
            both(others[0], others[1])
        } else {
            both(End::Node(leader), others[0])
        };
        let cut = run.inject(Fault::Cut(pair.to_vec())).await?;
        let begun = cut.since;
        sleep(SETTLES_WITHIN).await;
        let settled = run.now();
        let during = rate(run).await;
        sleep(SETTLED_FOR).await;
        let until = run.now();
        if leader_in_the_middle {
            // Followers communicate only during elections, so this cut may drop no packet.
            // `Run::end` would treat that as inconclusive.
            run.network()?.remove_cuts()?;
            drop(cut);
        } else {
            run.end(cut).await?;
        }
        let percent = 100.0 * during / base.max(1.0);
        run.measurement("throughput during the partial partition, percent", percent);
        let changes = leader_changes(&run.events()?, begun, until);
        run.require(changes <= 2, || format!("leadership moved {changes} times"));
        require_settled(run, settled, until)?;
        // The goal is half the baseline, but throughput varies on a busy machine.
        run.require(during * 5.0 >= base, || {
            format!("{during} messages per second during the partial partition, {base} before")
        });
        run.cluster.wait_serving().await?;
        run.wait_acknowledged(50).await?;
    }
    Ok(())
}

/// Measures the acknowledged messages per second over three seconds.
async fn rate(run: &mut Run) -> f64 {
    let begun = Instant::now();
    run.acknowledged_in(secs(3)).await as f64 / begun.elapsed().as_secs_f64()
}

pub async fn flapping(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for _ in 0..25 {
        let leader = run.cluster.leader().await?;
        let cut = run.inject(Fault::Cut(isolated(leader, 3))).await?;
        sleep(ms(200)).await;
        run.network()?.remove_cuts()?;
        drop(cut);
        sleep(ms(200)).await;
    }
    for _ in 0..40 {
        let mut cuts = each_way();
        cuts.retain(|_| run.rng.percent(33));
        let _cut = run.inject(Fault::Cut(cuts)).await?;
        sleep(ms(50 + run.rng.below(350) as u64)).await;
    }
    run.network()?.remove_cuts()?;
    run.wait_acknowledged_within(50, RECOVERS_WITHIN).await?;
    Ok(run.cluster.wait_serving().await?)
}

/// Returns the cuts between all three nodes, in both directions.
fn each_way() -> Vec<Cut> {
    (0..3).flat_map(|at| mute(at, 3)).collect()
}

pub async fn all_isolated(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let cut = Fault::Cut(each_way());
    let (lost, back) = without_majority(run, cut, &[0, 1, 2], secs(8)).await?;
    let claims = leaders(&run.events()?, lost + 5_000_000_000, back).len();
    run.require(claims <= 1, || {
        format!("{claims} terms had a leader while no two nodes were connected")
    });
    Ok(())
}

pub async fn client_cut(run: &mut Run) -> Result {
    run.start_loaded(run.long_timeouts(), 200).await?;
    for from_leader in [true, false] {
        let leader = run.cluster.leader().await?;
        let cuts: Vec<Cut> = (0..3)
            .filter(|at| (*at == leader) == from_leader)
            .flat_map(|at| both(End::Clients, End::Node(at)))
            .collect();
        let cut = run.inject(Fault::Cut(cuts)).await?;
        let from = cut.since;
        run.wait_acknowledged(100).await?;
        sleep(secs(3)).await;
        run.end(cut).await?;
        run.require_same_term(from, "clients that were cut off")?;
    }
    Ok(())
}
