//! Graceful shutdown with SIGTERM: of the leader (P10), and of all nodes in turn (P11).

use quorumlog_drills::measure::{End, recovery_after, unavailable};

use crate::scenario::prelude::*;

/// Time allowed from SIGTERM to the next acknowledgement. The goal on an idle machine is 500 ms.
const HANDS_OVER_WITHIN: Duration = secs(5);
/// A longer gap between acknowledgements counts as an outage.
const OUTAGE_MIN: Duration = ms(250);

pub async fn leader_stop(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for _ in 0..3 {
        let leader = run.cluster.leader().await?;
        let stop = run.inject(Fault::Stop(leader)).await?;
        run.wait_acknowledged(100).await?;
        let events = run.events()?;
        let took = recovery_after(&events, stop.since);
        run.require_in_time(took.is_some_and(|took| took <= HANDS_OVER_WITHIN), || {
            format!("{took:?} from the stop of n{leader} to the next acknowledged message")
        });
        let unknown = sends(&events, stop.since, u64::MAX)
            .iter()
            .filter(|sent| matches!(sent.end, End::Unknown { .. }))
            .count();
        run.measurement("unknown results of a hand-over", unknown as f64);
        run.end(stop).await?;
    }
    Ok(())
}

pub async fn rolling_restart(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let begun = run.now();
    for at in 0..3 {
        let stop = run.inject(Fault::Stop(at)).await?;
        sleep(ms(500)).await;
        run.end(stop).await?;
    }
    let outage = unavailable(&run.events()?, begun, run.now(), OUTAGE_MIN);
    run.measurement(
        "ms unavailable in a rolling restart",
        outage.as_millis() as f64,
    );
    run.require_in_time(outage <= 3 * HANDS_OVER_WITHIN, || {
        format!("writes were unavailable for {outage:?}")
    });
    Ok(())
}
