//! Consumers whose progress the broker replicates: POP, orderly POP, and orderly consumers with
//! queue locks.

use std::collections::BTreeSet;

use quorumlog_drills::wire::Popped;

use super::steps::{
    Answered, CLOCK_ERROR, Counts, GROUP, MESSAGES, TOPIC, all_with_kill, ask, follower,
    kill_leader, number_of, sends, start, with_kill,
};
use crate::scenario::prelude::*;

const INVISIBLE: Duration = secs(8);

/// Tracks the messages delivered to a POP consumer group, by the result of [`Pops::id`].
#[derive(Default)]
struct Pops {
    orderly: bool,
    counts: Counts,
    invisible_until: BTreeMap<i64, Instant>,
    acknowledged: BTreeSet<i64>,
    /// The messages that were acknowledged before they could be copied to the retry queue.
    settled: BTreeSet<i64>,
}

impl Pops {
    /// Identifies a message. An unordered retry has a new offset, so it is known by its key.
    fn id(&self, popped: &Popped) -> Result<i64> {
        if self.orderly {
            return Ok(popped.record.offset);
        }
        number_of(&popped.record).map(|number| number as i64)
    }

    fn request(&self) -> Frame {
        Frame::pop(GROUP, TOPIC, if self.orderly { 20 } else { 2 }, INVISIBLE)
            .with("order", self.orderly)
            .with("pollTime", 500)
    }

    fn note(&mut self, answered: &Answered) -> Result<Vec<Popped>> {
        let popped = answered.reply.popped(GROUP).map_err(violated)?;
        let offsets = popped.iter().map(|popped| self.id(popped));
        let offsets = offsets.collect::<Result<Vec<i64>>>()?;
        for (at, &offset) in offsets.iter().enumerate() {
            let before = self
                .invisible_until
                .insert(offset, answered.begun + INVISIBLE);
            self.counts.early +=
                usize::from(before.is_some_and(|until| Instant::now() + CLOCK_ERROR < until));
            self.counts.repeated += usize::from(self.settled.contains(&offset));
            let is_next = (0..offset).all(|earlier| {
                self.acknowledged.contains(&earlier) || offsets[..at].contains(&earlier)
            });
            self.counts.out_of_order += usize::from(self.orderly && !is_next);
        }
        Ok(popped)
    }

    fn note_acknowledged(&mut self, popped: &Popped, answered: &Answered) -> Result {
        let id = self.id(popped)?;
        if answered.reply.code == code::SUCCESS {
            self.acknowledged.insert(id);
            if self.orderly || Instant::now() + CLOCK_ERROR < self.invisible_until[&id] {
                self.settled.insert(id);
            }
        }
        Ok(())
    }

    /// Pops and acknowledges the remaining messages, and continues until every invisible time has
    /// expired.
    async fn drain(&mut self, run: &mut Run) -> Result {
        let (to, begun) = (follower(run).await?, Instant::now());
        while begun.elapsed() < INVISIBLE + secs(1)
            || (self.acknowledged.len() < MESSAGES && begun.elapsed() < PROGRESS_TIMEOUT)
        {
            for popped in self.note(&ask(&to, self.request()).await?)? {
                self.note_acknowledged(&popped, &ask(&to, popped.acknowledge()).await?)?;
            }
        }
        self.counts.lost = MESSAGES.saturating_sub(self.acknowledged.len());
        Ok(())
    }
}

/// Of the first popped messages, a third is acknowledged, a third gets a longer invisible time, and
/// a third is left to expire.
pub async fn pop(run: &mut Run, orderly: bool) -> Result {
    start(run, run.setup()).await?;
    all_with_kill(run, sends(|message| message)).await?;
    let mut pops = Pops {
        orderly,
        ..Pops::default()
    };
    let mut popped = pops.note(&ask(&follower(run).await?, pops.request()).await?)?;
    for answered in with_kill(run, vec![pops.request(); MESSAGES / 3]).await? {
        popped.extend(pops.note(&answered)?);
    }
    let third = popped.len() / 3;
    if third == 0 {
        return Err(invalid("too few messages were popped before the next kill"));
    }
    let (done, slow) = popped[..2 * third].split_at(third);
    let acknowledged = with_kill(run, done.iter().map(Popped::acknowledge).collect()).await?;
    for (popped, answered) in done.iter().zip(&acknowledged) {
        pops.note_acknowledged(popped, answered)?;
    }
    // A change is rejected if its message has already been copied to the retry queue.
    let hidden = with_kill(
        run,
        slow.iter()
            .map(|popped| popped.hide_for(INVISIBLE))
            .collect(),
    )
    .await?;
    for (popped, answered) in slow.iter().zip(hidden) {
        if answered.reply.code == code::SUCCESS {
            let id = pops.id(popped)?;
            pops.invisible_until.insert(id, answered.begun + INVISIBLE);
        }
    }
    pops.drain(run).await?;
    pops.counts.judge(run, 0);
    Ok(())
}

/// Two members take turns on one queue: lock, read, commit, unlock. A lock granted while the other
/// member holds it counts as `early`.
pub async fn orderly(run: &mut Run) -> Result {
    start(run, run.setup()).await?;
    all_with_kill(run, sends(|message| message)).await?;
    // This pull creates the group.
    ask(
        &follower(run).await?,
        Pull::new(GROUP, TOPIC, 0, 0).request(),
    )
    .await?;
    let (mut counts, mut consumed) = (Counts::default(), Vec::new());
    for (member, other) in [("first", "second"), ("second", "first")] {
        let locked = all_with_kill(run, vec![lock(code::LOCK, member); 20]).await?;
        run.require(locked.iter().all(is_granted), || {
            format!("the {member} member was refused a free lock")
        });
        let to = follower(run).await?;
        let offset = wait_until(PROGRESS_TIMEOUT, async || {
            to.consumer_offset(GROUP, TOPIC, 0).await
        })
        .await?
        .unwrap_or(0);
        let pull = Pull {
            max_messages: 20,
            ..Pull::new(GROUP, TOPIC, 0, offset)
        };
        let end = offset + MESSAGES as i64 / 2;
        let records = wait_until(PROGRESS_TIMEOUT, async || {
            to.pull_up_to(pull.clone(), end).await
        })
        .await?;
        consumed.extend(
            records
                .iter()
                .map(|record| record.offset)
                .filter(|offset| *offset < end),
        );
        kill_leader(run).await?;
        let contested = ask(&follower(run).await?, lock(code::LOCK, other)).await?;
        run.require(contested.reply.code == code::SUCCESS, || {
            format!("a lock request failed: {:?}", contested.reply)
        });
        counts.early += usize::from(is_granted(&contested));
        let commit = Frame::request(code::UPDATE_OFFSET)
            .with("consumerGroup", GROUP)
            .with("topic", TOPIC);
        all_with_kill(
            run,
            vec![commit.with("queueId", 0).with("commitOffset", end); 20],
        )
        .await?;
        all_with_kill(run, vec![lock(code::UNLOCK, member); 20]).await?;
    }
    let different = BTreeSet::from_iter(&consumed).len();
    counts.lost = MESSAGES - different;
    counts.repeated = consumed.len() - different;
    counts.out_of_order = consumed.windows(2).filter(|pair| pair[0] > pair[1]).count();
    counts.judge(run, 0);
    Ok(())
}

fn lock(code: i32, member: &str) -> Frame {
    let queue = serde_json::json!({"brokerName": BROKER, "queueId": 0, "topic": TOPIC});
    let body = serde_json::json!({"clientId": member, "consumerGroup": GROUP, "mqSet": [queue]});
    Frame::request(code).with_body(body.to_string())
}

fn is_granted(answered: &Answered) -> bool {
    String::from_utf8_lossy(&answered.reply.body).contains("queueId")
}
