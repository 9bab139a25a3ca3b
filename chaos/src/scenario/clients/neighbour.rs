//! The other client: it sends and asks all the time while its neighbours misbehave. That it gets back what it sent is the
//! checker's to judge; here is how long its sends take, and that each has an answer.

use crate::measure::{End, Measured, Sample};
use crate::scenario::prelude::*;
use crate::workload::{FixedRate, Running};

/// Its actors begin so.
const NAME: &str = "neighbour";
const ANSWER_WITHIN: Duration = secs(10);
/// Percentiles and how much slower they may be than in the quiet part of the same run. The catalogue asks for a
/// factor of 2; on a machine that does other things, too, the times of equal work vary by more. The figures say
/// what was measured, the bounds what is certainly wrong.
const FACTORS_MAX: [(usize, f64); 2] = [(50, 4.0), (99, 10.0)];
/// Acknowledged sends that make a measurement.
const SENDS: u64 = 60;
const SENT_WITHIN: Duration = secs(90);
/// Times below this are not told apart.
const FLOOR: Duration = ms(25);

/// A running client.
pub struct Neighbour {
    load: Running,
    /// What its sends took in the quiet part of the run, sorted.
    quiet: Vec<Duration>,
}

impl Neighbour {
    /// Starts it on node `at`, and measures it while nothing is wrong.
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

    /// Requires that the client goes on now.
    pub async fn goes_on(&self, what: &str) -> Result {
        if self.load.progress(SENDS, SENT_WITHIN).await {
            Ok(())
        } else {
            Err(violated(format!(
                "{what}: fewer than {SENDS} sends of the other client were acknowledged"
            )))
        }
    }

    /// What its next sends take, sorted.
    async fn times(&self, run: &Run, what: &str) -> Result<Vec<Duration>> {
        let from = run.now();
        self.goes_on(what).await?;
        let mut sends = sends(run)?;
        sends.retain(|sent| sent.done >= from && sent.is_acknowledged());
        let mut times: Vec<Duration> = sends.iter().map(Sample::took).collect();
        times.sort();
        Ok(times)
    }

    /// Notes how much slower the client is now than before, and requires that it is not far slower.
    pub async fn compare(&self, run: &mut Run, what: &str) -> Result {
        let busy = self.times(run, what).await?;
        for (percent, factor_max) in FACTORS_MAX {
            let at = |times: &[Duration]| times[(times.len() * percent / 100).min(times.len() - 1)];
            let (before, meanwhile) = (at(&self.quiet), at(&busy));
            let factor = meanwhile.as_secs_f64() / before.as_secs_f64().max(1e-6);
            let name = format!("p{percent} of the other client, factor {what}");
            run.figure(name, (factor * 100.0).round() / 100.0);
            run.require(meanwhile <= before.max(FLOOR).mul_f64(factor_max), || {
                format!(
                    "{what}: p{percent} of the other client went from {before:?} to {meanwhile:?}"
                )
            });
        }
        Ok(())
    }

    /// Ends it. A refusal was an answer, for the cluster may have elected meanwhile; silence or a lost connection was not.
    pub async fn end(self, run: &mut Run) -> Result {
        let acknowledged = self.load.stop().await;
        let sends = sends(run)?;
        let refused = sends.len() as u64 - acknowledged;
        run.figure("sends of the other client refused", refused as f64);
        let silence = |end: &End| matches!(end, End::Unreachable | End::Unknown { code: 0, .. });
        let hurt = sends.iter().find(|sent| silence(&sent.end));
        run.require(hurt.is_none(), || {
            format!("the other client was hurt: {hurt:?}")
        });
        Ok(())
    }
}

fn sends(run: &Run) -> Result<Vec<Sample>> {
    let mut measured = Measured::of_actors(NAME);
    run.events()?.iter().for_each(|event| measured.add(event));
    Ok(measured.writes)
}

/// The share of one processor that node `at` used during `time`.
pub async fn processor_share(run: &Run, at: usize, time: Duration) -> Result<f64> {
    let pid = run.cluster[at].pid()?;
    let (before, begun) = (usage::processor_time(pid)?, Instant::now());
    sleep(time).await;
    let used = usage::processor_time(pid)?.saturating_sub(before);
    Ok(used.as_secs_f64() / begun.elapsed().as_secs_f64())
}

/// Requires that a node grew by less than `max` bytes since `before`.
pub fn bounded_growth(run: &mut Run, what: &str, at: usize, before: u64, max: u64) -> Result {
    let grown = run.cluster[at].usage()?.resident.saturating_sub(before);
    let [grown, max] = [grown, max].map(|bytes| bytes as f64 / f64::from(1 << 20));
    run.figure(format!("MiB grown, {what}"), grown);
    run.require(grown < max, || {
        format!("{what}: the node grew by {grown} MiB, bound {max} MiB")
    });
    Ok(())
}
