//! Retries after an unknown outcome (R9). A send is retried with the same key after a timeout, a
//! paused majority or a leader kill.

use quorumlog_drills::measure::End;

use super::{message, send_until_stored};
use crate::scenario::prelude::*;

const CUT: usize = 200;
/// Number of producers. Each has one send in flight.
const PRODUCERS: usize = 40;
/// How long the producers send before the fault.
const UNDER_WAY: Duration = ms(500);

pub async fn retry_after_unknown(run: &mut Run) -> Result {
    run.start(run.setup()).await?;
    cut_answers(run).await?;
    for what in ["pause-a", "pause-b", "pause-c", "kill"] {
        interrupted(run, what).await?;
    }
    Ok(())
}

/// Abandons sends before their response arrives, and retries them on all nodes in turn.
async fn cut_answers(run: &mut Run) -> Result {
    let fault = run.fault("cut-answers", CUT);
    let mut unknown = 0;
    for number in 0..CUT {
        let mut client = run.client(&format!("cut{number}"), number % 3);
        client.connect().await.map_err(invalid)?;
        // This timeout usually expires first. A fast server responds within half a millisecond.
        let cut_after = Duration::from_micros(250 * (1 + number as u64 % 4));
        client.options.timeout = Some(cut_after);
        let message = message(&format!("cut-{number}"), number, 200);
        let outcome = client.attempt(&message, 1).await;
        if outcome.stored().is_none() {
            unknown += usize::from(matches!(outcome, SendOutcome::Info { .. }));
            client.options.timeout = Some(secs(3));
            send_until_stored(&mut client, &message, &run.cluster.nodes()).await?;
        }
    }
    drop(fault);
    require_unknown(run, "cut", unknown, 50)
}

/// Interrupts running producers by pausing both followers, or by killing the leader if `what` is
/// `kill`. The sends in flight are proposed but not committed in time, so the producers retry them.
async fn interrupted(run: &mut Run, what: &str) -> Result {
    let leader = run.cluster.leader().await?;
    run.begin_load_of(|load| {
        load.connections = PRODUCERS;
        load.attempts = u32::MAX;
    });
    sleep(UNDER_WAY).await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let fault = match what {
        "kill" => run.inject(Fault::Kill(vec![leader])).await?,
        _ => run.inject(Fault::Pause(followers.to_vec())).await?,
    };
    let from = fault.since - nanos(UNDER_WAY);
    sleep(CLIENT_LIMIT).await;
    run.end(fault).await?;
    run.stop_load().await;
    let sends = sends(&run.events()?, from, u64::MAX);
    let unknown = sends
        .iter()
        .filter(|sent| matches!(sent.end, End::Unknown { .. }));
    require_unknown(run, what, unknown.count(), 1)
}

/// Makes the run inconclusive if fewer than `least` sends had an unknown outcome.
fn require_unknown(run: &mut Run, what: &str, unknown: usize, least: usize) -> Result {
    run.measurement(format!("unknown results, {what}"), unknown as f64);
    let why = format!("{what}: only {unknown} results were unknown");
    ensure(unknown >= least, invalid(why))
}
