//! Orderly POP consumption.

use std::collections::BTreeSet;

use quorumlog_drills::wire::Popped;

use super::steps::{
    Answered, CLOCK_ERROR, Counts, GROUP, MESSAGES, TOPIC, all_with_kill, ask, follower, sends,
    start, with_kill,
};
use crate::scenario::prelude::*;

const INVISIBLE: Duration = secs(8);

/// Tracks the messages delivered to a POP consumer group, by their queue offsets.
#[derive(Default)]
struct Pops {
    counts: Counts,
    invisible_until: BTreeMap<i64, Instant>,
    acknowledged: BTreeSet<i64>,
}

impl Pops {
    fn request() -> Frame {
        Frame::pop(GROUP, TOPIC, 20, INVISIBLE)
            .with("order", true)
            .with("pollTime", 500)
    }

    fn note(&mut self, answered: &Answered) -> Result<Vec<Popped>> {
        let popped = answered.reply.popped(GROUP).map_err(violated)?;
        let offsets: Vec<i64> = popped.iter().map(|popped| popped.record.offset).collect();
        for (at, &offset) in offsets.iter().enumerate() {
            let before = self
                .invisible_until
                .insert(offset, answered.begun + INVISIBLE);
            self.counts.early +=
                usize::from(before.is_some_and(|until| Instant::now() + CLOCK_ERROR < until));
            self.counts.repeated += usize::from(self.acknowledged.contains(&offset));
            let is_next = (0..offset).all(|earlier| {
                self.acknowledged.contains(&earlier) || offsets[..at].contains(&earlier)
            });
            self.counts.out_of_order += usize::from(!is_next);
        }
        Ok(popped)
    }

    fn note_acknowledged(&mut self, popped: &Popped, answered: &Answered) {
        if answered.reply.code == code::SUCCESS {
            self.acknowledged.insert(popped.record.offset);
        }
    }

    /// Pops and acknowledges the remaining messages, and continues until every invisible time has
    /// expired.
    async fn drain(&mut self, run: &mut Run) -> Result {
        let (to, begun) = (follower(run).await?, Instant::now());
        while begun.elapsed() < INVISIBLE + secs(1)
            || (self.acknowledged.len() < MESSAGES && begun.elapsed() < PROGRESS_TIMEOUT)
        {
            for popped in self.note(&ask(&to, Pops::request()).await?)? {
                self.note_acknowledged(&popped, &ask(&to, popped.acknowledge()).await?);
            }
        }
        self.counts.lost = MESSAGES.saturating_sub(self.acknowledged.len());
        Ok(())
    }
}

/// Of the first popped messages, a third is acknowledged, a third gets a longer invisible time, and
/// a third is left to expire.
pub async fn orderly_pop(run: &mut Run) -> Result {
    start(run, run.setup()).await?;
    all_with_kill(run, sends(|message| message)).await?;
    let mut pops = Pops::default();
    let mut popped = pops.note(&ask(&follower(run).await?, Pops::request()).await?)?;
    for answered in with_kill(run, vec![Pops::request(); MESSAGES / 3]).await? {
        popped.extend(pops.note(&answered)?);
    }
    let third = popped.len() / 3;
    if third == 0 {
        return Err(invalid("too few messages were popped before the next kill"));
    }
    let (done, slow) = popped[..2 * third].split_at(third);
    let acknowledged = with_kill(run, done.iter().map(Popped::acknowledge).collect()).await?;
    for (popped, answered) in done.iter().zip(&acknowledged) {
        pops.note_acknowledged(popped, answered);
    }
    // A change is rejected if its message has been popped again.
    let hidden = with_kill(
        run,
        slow.iter()
            .map(|popped| popped.hide_for(INVISIBLE))
            .collect(),
    )
    .await?;
    for (popped, answered) in slow.iter().zip(hidden) {
        if answered.reply.code == code::SUCCESS {
            let until = answered.begun + INVISIBLE;
            pops.invisible_until.insert(popped.record.offset, until);
        }
    }
    pops.drain(run).await?;
    pops.counts.judge(run, 0);
    Ok(())
}
