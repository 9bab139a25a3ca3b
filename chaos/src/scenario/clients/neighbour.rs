//! A well-behaved client that keeps sending while other clients misbehave. This module checks its
//! latency and that every send gets a response. The checker verifies its messages.

use quorumlog_drills::measure::{End, Measured, Sample};
use quorumlog_drills::workload::{FixedRate, Running};

use crate::scenario::prelude::*;

/// Prefix of the client's actor names.
const NAME: &str = "neighbour";
const ANSWER_WITHIN: Duration = secs(10);
/// Latency percentiles, each with its allowed slowdown relative to the fault-free part of the run.
/// The goal is a factor of 2, but latency varies more than that on a shared machine. These limits
/// catch only clear failures, and the measured factors are reported.
const FACTORS_MAX: [(usize, f64); 2] = [(50, 4.0), (99, 10.0)];
/// Number of acknowledged sends per round. They take a second, so each round includes one burst of
/// clients that reconnect every second.
const SENDS: u64 = 100;
/// Number of rounds in a comparison. The median round counts: the other clients misbehave in every
/// round, but one stall of the machine delays sends in at most two.
const ROUNDS: usize = 5;
const SENT_WITHIN: Duration = secs(90);
/// Baseline latencies below this value are rounded up to it.
const FLOOR: Duration = ms(25);

/// The running well-behaved client.
pub struct Neighbour {
    load: Running,
    /// Sorted send latencies from before the fault.
    quiet: Vec<Duration>,
}

impl Neighbour {
    /// Starts the client on node `at` and measures its baseline latency.
    pub async fn start(run: &mut Run, at: usize) -> Result<Neighbour> {
        let load = FixedRate {
            nodes: vec![run.cluster[at].node()],
            topic: TOPIC.to_owned(),
            queues: QUEUES,
            every: ms(10),
            timeout: ANSWER_WITHIN,
            prefix: NAME.to_owned(),
            linear: true,
        };
        let mut neighbour = Neighbour {
            load: load.start(&run.recorder),
            quiet: Vec::new(),
        };
        neighbour.quiet = neighbour.times(run, "before").await?;
        Ok(neighbour)
    }

    /// Requires that the client makes progress.
    pub async fn require_progress(&self, what: &str) -> Result {
        let lack =
            format!("{what}: fewer than {SENDS} sends of the other client were acknowledged");
        ensure(self.load.progress(SENDS, SENT_WITHIN).await, violated(lack))
    }

    /// Returns the sorted latencies of the client's next sends.
    async fn times(&self, run: &Run, what: &str) -> Result<Vec<Duration>> {
        let from = run.now();
        self.require_progress(what).await?;
        let mut sends = sends(run)?;
        sends.retain(|sent| sent.done >= from && sent.is_acknowledged());
        let mut times: Vec<Duration> = sends.iter().map(Sample::took).collect();
        times.sort();
        Ok(times)
    }

    /// Records the client's slowdown relative to the baseline, and requires it to be within the
    /// limits.
    pub async fn compare(&self, run: &mut Run, what: &str) -> Result {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push(self.times(run, what).await?);
        }
        for (percent, factor_max) in FACTORS_MAX {
            let at = |times: &[Duration]| times[(times.len() * percent / 100).min(times.len() - 1)];
            let mut busy = Vec::from_iter(rounds.iter().map(|times| at(times)));
            busy.sort();
            let (before, meanwhile) = (at(&self.quiet), busy[ROUNDS / 2]);
            let factor = meanwhile.as_secs_f64() / before.as_secs_f64().max(1e-6);
            let name = format!("p{percent} of the other client, factor {what}");
            run.measurement(name, (factor * 100.0).round() / 100.0);
            run.require(meanwhile <= before.max(FLOOR).mul_f64(factor_max), || {
                format!("{what}: p{percent} of the other client went from {before:?} to {busy:?}")
            });
        }
        Ok(())
    }

    /// Stops the client and requires that every send got a response. A refusal is allowed, because
    /// an election may have happened.
    pub async fn end(self, run: &mut Run) -> Result {
        let acknowledged = self.load.stop().await;
        let sends = sends(run)?;
        let refused = sends.len() as u64 - acknowledged;
        run.measurement("sends of the other client refused", refused as f64);
        let silence = |end: &End| matches!(end, End::Unreachable | End::Unknown { code: 0, .. });
        let affected = sends.iter().find(|sent| silence(&sent.end));
        run.require(affected.is_none(), || {
            format!("a send of the other client got no response: {affected:?}")
        });
        Ok(())
    }
}

fn sends(run: &Run) -> Result<Vec<Sample>> {
    let mut measured = Measured::of_actors(NAME);
    run.events()?.iter().for_each(|event| measured.add(event));
    Ok(measured.writes)
}

/// Measures the share of one CPU that node `at` uses during `time`.
pub async fn processor_share(run: &Run, at: usize, time: Duration) -> Result<f64> {
    let pid = run.cluster[at].pid()?;
    let (before, begun) = (usage::processor_time(pid)?, Instant::now());
    sleep(time).await;
    let used = usage::processor_time(pid)?.saturating_sub(before);
    Ok(used.as_secs_f64() / begun.elapsed().as_secs_f64())
}

/// Requires that the resident memory of node `at` exceeds `before` by less than `max` bytes.
pub fn bounded_growth(run: &mut Run, what: &str, at: usize, before: u64, max: u64) -> Result {
    let grown = run.cluster[at].usage()?.resident.saturating_sub(before);
    let [grown, max] = [grown, max].map(|bytes| bytes as f64 / f64::from(1 << 20));
    run.measurement(format!("MiB grown, {what}"), grown);
    run.require(grown < max, || {
        format!("{what}: the node grew by {grown} MiB, bound {max} MiB")
    });
    Ok(())
}
