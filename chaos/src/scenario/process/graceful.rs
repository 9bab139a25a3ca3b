//! Graceful shutdown with SIGTERM: of the leader (P10), of all nodes in turn (P11), and during a
//! rolling upgrade (O8).

use crate::cluster::doctor::older_program;
use crate::measure::{End, recovery_after, unavailable};
use crate::scenario::operator::hand_over;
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

/// Bootstraps the group with the older binary, then upgrades and downgrades it node by node. In
/// every mix of versions, each node becomes the leader once.
pub async fn rolling_upgrade(run: &mut Run) -> Result {
    let programs = [run.server.clone(), older_program()?];
    if fs_err::read(&programs[0])? == fs_err::read(&programs[1])? {
        return Err(invalid("QUORUMLOG_OLDER is the same binary as the server"));
    }
    let mut setup = run.setup().with("mappedFileSizeCommitLog", "1048576");
    setup.server = programs[1].clone();
    run.start_loaded(setup, 200).await?;
    for program in programs {
        run.cluster.server = program;
        for (at, fault) in [Fault::Stop(0), Fault::Kill(vec![1]), Fault::Stop(2)]
            .into_iter()
            .enumerate()
        {
            let fault = run.inject(fault).await?;
            run.wait_acknowledged(100).await?;
            run.end(fault).await?;
            run.catches_up(at, PROGRESS_TIMEOUT).await?;
            for to in 0..3 {
                let leads = hand_over(run, to, "hand-over", &mut Vec::new()).await?;
                run.require_in_time(leads, || format!("n{to} did not take over"));
            }
        }
    }
    Ok(())
}
