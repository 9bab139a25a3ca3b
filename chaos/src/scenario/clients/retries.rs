//! R9: sends whose result stays unknown, sent again under the same key: answers that come too late, a majority
//! that stands still, and a leader that dies.

use super::{message, send_until_stored};
use crate::measure::End;
use crate::scenario::prelude::*;

const CUT: usize = 200;
/// Each has one message on the way.
const PRODUCERS: usize = 40;
/// How long they send before the fault.
const UNDER_WAY: Duration = ms(500);

pub async fn retry_after_unknown(run: &mut Run) -> Result {
    run.start(run.setup()).await?;
    cut_answers(run).await?;
    for what in ["standing-a", "standing-b", "standing-c", "dying"] {
        interrupted(run, what).await?;
    }
    Ok(())
}

/// The connection is dropped before the answer comes; the retry goes to another node.
async fn cut_answers(run: &mut Run) -> Result {
    let fault = run.fault("cut-answers", CUT);
    let mut unknown = 0;
    for number in 0..CUT {
        let mut client = run.client(&format!("cut{number}"), number % 3);
        client.connect().await.map_err(invalid)?;
        // Too short for an answer most of the time: a fast server answers within half a millisecond.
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

/// Producers work until the leader's followers stand still, or until it is killed when `what` is `dying`: what is on the way
/// then is proposed and not committed in time, and they send it again.
async fn interrupted(run: &mut Run, what: &str) -> Result {
    let leader = run.cluster.leader().await?;
    run.begin_load_of(|load| {
        load.connections = PRODUCERS;
        load.attempts = u32::MAX;
    });
    sleep(UNDER_WAY).await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let fault = match what {
        "dying" => run.inject(Fault::Kill(vec![leader])).await?,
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

/// Without unknown results nothing was tried.
fn require_unknown(run: &mut Run, what: &str, unknown: usize, least: usize) -> Result {
    run.figure(format!("unknown results, {what}"), unknown as f64);
    if unknown >= least {
        Ok(())
    } else {
        Err(invalid(format!(
            "{what}: only {unknown} results were unknown"
        )))
    }
}
