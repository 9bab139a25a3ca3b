//! Assertions on a node without a majority: it must soon refuse every send with a definite refusal.

use super::prelude::*;

/// The default `raftElectionTimeoutMax`, which bounds the leader's lease.
const LEASE: Duration = Duration::from_millis(300);
/// Margin beyond the lease for a round trip on a busy machine. The goal is 100 ms.
const GRACE: Duration = Duration::from_millis(1_200);
/// How long a node without a leader holds a send before refusing it (`writeHoldTimeout`).
const HOLD: Duration = Duration::from_millis(1_000);
/// A follower forwards sends until it considers its link to the leader dead. Until then, their
/// outcome is unknown.
const LINK_IS_DEAD_AFTER: Duration = Duration::from_millis(2_500);

/// Time limits for refusals.
#[derive(Clone, Copy)]
pub struct Bounds {
    /// Time allowed from the loss of the majority to the first refusal.
    first: Duration,
    /// Time from the loss of the majority after which every new send must be refused.
    certain_from: Duration,
    /// Time allowed for each refusal once every new send must be refused.
    each: Duration,
}

/// Limits for a former leader, which must refuse every send once its lease has expired.
pub const OF_LEADER: Bounds = Bounds {
    first: LEASE.saturating_add(GRACE),
    certain_from: LEASE.saturating_add(GRACE),
    each: HOLD.saturating_add(GRACE),
};

/// Limits for a follower, which needs time to detect that the leader is unreachable.
const OF_FOLLOWER: Bounds = Bounds {
    first: LINK_IS_DEAD_AFTER
        .saturating_add(GRACE)
        .saturating_add(CLIENT_LIMIT),
    certain_from: LINK_IS_DEAD_AFTER.saturating_add(GRACE),
    each: CLIENT_LIMIT,
};

/// Injects a fault that removes the majority for `time`. Each node in `asked` must refuse sends
/// meanwhile, and the cluster must recover soon afterwards. Returns the start and end of the
/// interval without a majority.
pub async fn without_majority(
    run: &mut Run,
    fault: Fault,
    asked: &[usize],
    time: Duration,
) -> Result<(u64, u64)> {
    let leader = run.cluster.leader().await?;
    let steady: Vec<_> = asked.iter().map(|at| run.begin_steady(*at)).collect();
    sleep(ms(500)).await;
    let fault = run.inject(fault).await?;
    let lost = run.quorum_lost();
    sleep(time).await;
    let back = run.quorum_back();
    let healed = Instant::now();
    run.end(fault).await?;
    let took = healed.elapsed();
    run.require_in_time(took <= RECOVERS_WITHIN, || {
        format!("with a majority again it took {took:?} until messages were acknowledged")
    });
    for steady in steady {
        steady.stop().await;
    }
    for at in asked {
        let bounds = if *at == leader {
            OF_LEADER
        } else {
            OF_FOLLOWER
        };
        require_refusals(run, *at, (lost, back), bounds)?;
    }
    Ok((lost, back))
}

/// Requires that node `at`, which had no majority from `lost` to `back`, refused the probe's sends
/// within `bounds`.
pub fn require_refusals(
    run: &mut Run,
    at: usize,
    (lost, back): (u64, u64),
    bounds: Bounds,
) -> Result {
    let name = format!("n{at}");
    let events = run.events()?;
    let mut all = sends(&events, lost, back);
    all.retain(|sent| *sent.to == *name);
    let refusals = all.iter().filter(|sent| sent.is_refused_by_the_gate());
    let Some(first) = refusals.map(|sent| sent.done).min() else {
        let count = all.len();
        run.require(false, || {
            format!("{name} refused none of {count} sends without a majority")
        });
        return Ok(());
    };
    let first = Duration::from_nanos(first - lost);
    run.measurement_ms("the first refusal", first);
    run.require_in_time(first <= bounds.first, || {
        let most = bounds.first;
        format!("{name} refused for the first time after {first:?}, at most {most:?} are allowed")
    });
    let certain = lost + nanos(bounds.certain_from);
    all.retain(|sent| sent.begun >= certain && sent.begun + nanos(bounds.each) <= back);
    if all.is_empty() {
        return Err(invalid(format!(
            "no send to {name} began while its refusal was certain"
        )));
    }
    for sent in all {
        let fits = sent.is_refused_by_the_gate() && sent.took() <= bounds.each;
        run.require(fits, || {
            format!("a send to {name} without a majority was not refused in time: {sent:?}")
        });
    }
    Ok(())
}
