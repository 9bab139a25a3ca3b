//! Degraded links (N8 to N11): delayed, lost, reordered or duplicated packets, low bandwidth,
//! connection resets and half-open connections.

use quorumlog_drills::cluster::switch::End;

use crate::faults::nfq::{Queued, Treatment};
use crate::scenario::prelude::*;

/// Duration of a link fault.
const FOR: Duration = secs(8);
/// Time allowed for a follower to catch up after a fault ends.
const CAUGHT_UP_WITHIN: Duration = secs(10);
const RESIDENT_MAX: u64 = 512 << 20;

/// Applies `treatment` to all packets between nodes for [`FOR`], and returns the number of messages
/// acknowledged meanwhile.
async fn under(run: &mut Run, treatment: Treatment) -> Result<u64> {
    let fault = run.fault("treated-packets", format!("{treatment:?}"));
    let mut queues = Vec::new();
    for at in 0..3 {
        let (seed, others) = (run.rng.next_u64(), [(at + 1) % 3, (at + 2) % 3]);
        queues.push(Queued::start(run.network()?, at, &others, treatment, seed)?);
    }
    let acks = run.acknowledged_in(FOR).await;
    let sum = |count: fn(&Queued) -> u64| queues.iter().map(count).sum::<u64>();
    let took_hold = sum(Queued::passed) > 0
        && (treatment.jitter.is_zero() || sum(Queued::overtaken) > 0)
        && (treatment.loss_percent == 0 || sum(Queued::lost) > 0);
    drop(queues);
    if !took_hold {
        run.fault_indeterminate("treated-packets", "no packet was delayed or lost");
    }
    drop(fault);
    run.measurement(format!("acknowledged with {treatment:?}"), acks as f64);
    Ok(acks)
}

async fn recovers(run: &mut Run) -> Result {
    run.wait_acknowledged_within(50, RECOVERS_WITHIN).await?;
    Ok(run.cluster.wait_serving().await?)
}

pub async fn late_packets(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for (delay, jitter) in [(50, 0), (20, 80), (200, 0), (1_000, 200)] {
        let treatment = Treatment {
            delay: ms(delay),
            jitter: ms(jitter),
            ..Treatment::default()
        };
        let from = run.now();
        let acks = under(run, treatment).await?;
        // A heartbeat round trip takes about 100 ms here, which is well within the lease of 300 ms.
        if delay + jitter <= 100 {
            let moved = leader_changes(&run.events()?, from, u64::MAX);
            run.require(moved == 0 && acks > 0, || {
                format!("{treatment:?}: {moved} changes of leader, {acks} acknowledged")
            });
        }
        recovers(run).await?;
    }
    Ok(())
}

pub async fn lost_packets(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for loss_percent in [1, 5, 20] {
        let treatment = Treatment {
            loss_percent,
            ..Treatment::default()
        };
        let from = run.now();
        let acks = under(run, treatment).await?;
        let terms = run.terms_since(from)?;
        run.measurement(
            format!("terms with {loss_percent} percent lost"),
            terms as f64,
        );
        run.require(acks > 0, || {
            format!("nothing was acknowledged with {loss_percent} percent lost")
        });
        recovers(run).await?;
    }
    let doubled = run.fault("doubled-packets", "all");
    for from in 0..3 {
        for to in [(from + 1) % 3, (from + 2) % 3] {
            run.network()?.duplicate(from, to)?;
        }
    }
    run.wait_acknowledged(100).await?;
    sleep(secs(3)).await;
    run.network()?.heal()?;
    run.end(doubled).await
}

pub async fn thin_link(run: &mut Run) -> Result {
    run.start(run.long_timeouts()).await?;
    // This load far exceeds the link's bandwidth.
    run.begin_load_of(|load| load.body = (2_048, 8_192));
    run.wait_acknowledged(100).await?;
    for of_leader in [false, true] {
        let leader = run.cluster.leader().await?;
        let victim = if of_leader { leader } else { (leader + 1) % 3 };
        let thin = run.fault("thin-link", format!("n{victim}"));
        run.network()?.limit(victim, "1mbit")?;
        let acks = run.acknowledged_in(2 * FOR).await;
        run.measurement("acknowledged during the bandwidth limit", acks as f64);
        run.require(acks >= 20, || {
            format!(
                "only {acks} messages were acknowledged while the bandwidth of n{victim} \
                was limited"
            )
        });
        run.require_resident_below(RESIDENT_MAX)?;
        let moved = leader_changes(&run.events()?, thin.since, u64::MAX);
        run.require(of_leader || moved == 0, || {
            format!("the bandwidth limit on follower n{victim} caused a leader change")
        });
        run.network()?.heal()?;
        run.end(thin).await?;
        // The follower's backlog must not use up the leader's bandwidth in the next round.
        run.catches_up(victim, PROGRESS_TIMEOUT).await?;
    }
    Ok(())
}

pub async fn reset_storm(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let port = run.cluster[0].peer.port();
    let storm = run.fault("reset-storm", port);
    let (begun, before, mut resets) = (Instant::now(), run.acknowledged(), 0);
    while begun.elapsed() < secs(10) {
        for at in 0..3 {
            resets += run.network()?.reset_connections(at, port)?;
        }
        sleep(ms(100)).await;
    }
    drop(storm);
    let acks = run.acknowledged() - before;
    run.measurement("resets", resets as f64);
    run.measurement("acknowledged in the storm", acks as f64);
    if resets < 50 {
        run.fault_indeterminate("reset-storm", "fewer than 50 connections were reset");
    }
    run.require(acks > 0, || {
        format!("nothing was acknowledged between {resets} resets")
    });
    // A link can still be in its backoff, although a majority already acknowledges.
    for at in 0..3 {
        run.catches_up(at, CAUGHT_UP_WITHIN).await?;
    }
    run.wait_acknowledged_within(100, RECOVERS_WITHIN).await
}

pub async fn half_open(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for retries in [15, 3] {
        run.network()?.set_tcp_retries(retries)?;
        run.stop_load().await;
        let leader = run.cluster.leader().await?;
        let victim = (leader + 1) % 3;
        let pair = both(End::Node(leader), End::Node(victim));
        let cut = run.inject(Fault::Cut(pair.to_vec())).await?;
        sleep(FOR).await;
        // Write through the other nodes, so that the victim has entries to catch up on.
        run.begin_load();
        run.wait_acknowledged(100).await?;
        run.stop_load().await;
        let healed = Instant::now();
        run.end(cut).await?;
        run.catches_up(victim, CAUGHT_UP_WITHIN).await?;
        run.measurement_ms("the follower caught up", healed.elapsed());
        run.begin_load();
        run.wait_acknowledged(100).await?;
    }
    Ok(())
}
