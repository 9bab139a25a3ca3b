//! Timer messages and their recall.

use std::collections::BTreeSet;

use quorumlog_drills::wire::Record;
use tokio::sync::watch;

use super::steps::{
    Answered, CLOCK_ERROR, Counts, GROUP, MESSAGES, TOPIC, all_with_kill, kill_leader, number_of,
    sends, start,
};
use crate::scenario::prelude::*;

/// Delivery delay. It is long enough for the kills that must precede the delivery.
const DELAY: Duration = secs(10);

/// For each message, the earliest delivery time and its rank in the delivery order. `None` means
/// that the message must not be delivered.
type Expected = Vec<Option<(Instant, i64)>>;

/// A consumer that records when it receives each message.
struct Reader {
    got: watch::Receiver<Vec<(Instant, Record)>>,
    _task: JoinSet<()>,
}

impl Reader {
    fn start(run: &Run, topic: &str) -> Reader {
        let nodes: Vec<SocketAddr> = run.cluster.iter().map(|node| node.address).collect();
        let mut pull = Pull {
            suspend: Some(ms(500)),
            ..Pull::new(GROUP, topic, 0, 0)
        };
        let (tell, got) = watch::channel(Vec::new());
        let mut task = JoinSet::new();
        task.spawn(async move {
            for node in nodes.into_iter().cycle() {
                let connection = Connection::open(node, CLIENT_LIMIT).await;
                while let Ok(connection) = &connection
                    && let Ok(pulled) = connection.pull(&pull).await
                {
                    pull.offset = pulled.next;
                    tell.send_modify(|got| {
                        got.extend(
                            pulled
                                .records
                                .into_iter()
                                .map(|record| (Instant::now(), record)),
                        )
                    });
                }
                sleep(ms(20)).await;
            }
        });
        Reader { got, _task: task }
    }

    /// Waits for `messages` distinct messages. A timeout is recorded as a finding, because a later
    /// leader could still deliver the messages.
    async fn wait_for(&mut self, run: &mut Run, messages: usize) {
        let enough = self.got.wait_for(|got| {
            BTreeSet::from_iter(got.iter().map(|(_, record)| record.key())).len() >= messages
        });
        let arrived = tokio::time::timeout(PROGRESS_TIMEOUT, enough).await;
        run.require_in_time(matches!(arrived, Ok(Ok(_))), || {
            format!("fewer than {messages} messages arrived within {PROGRESS_TIMEOUT:?}")
        });
    }

    async fn judge(mut self, run: &mut Run, expected: &Expected, sent: &[Answered]) -> Result {
        let wanted = expected.iter().flatten().count();
        self.wait_for(run, wanted).await;
        // The next leader must not redeliver any message.
        kill_leader(run).await?;
        sleep(secs(2)).await;
        let mut counts = Counts {
            lost: wanted,
            ..Counts::default()
        };
        let (mut seen, mut last_place) = ([false; MESSAGES], i64::MIN);
        for (at, record) in self.got.borrow().iter() {
            let number = number_of(record)?;
            match expected[number] {
                _ if std::mem::replace(&mut seen[number], true) => counts.repeated += 1,
                // The recall applied only to the copy that was acknowledged to the sender.
                None if sent[number].unknown > 0 => counts.repeated += 1,
                None => counts.early += 1,
                Some((due, place)) => {
                    counts.lost -= 1;
                    counts.early += usize::from(*at + CLOCK_ERROR < due);
                    counts.out_of_order +=
                        usize::from(place < std::mem::replace(&mut last_place, place));
                }
            }
        }
        counts.judge(run, sent.iter().map(|sent| sent.unknown).sum());
        Ok(())
    }

    /// Kills the leader once while the messages are pending, and once during their delivery.
    async fn kill_before_and_while_due(&mut self, run: &mut Run) -> Result {
        if !self.got.borrow().is_empty() {
            return Err(invalid(
                "messages were delivered before the kill that should have found them pending",
            ));
        }
        kill_leader(run).await?;
        self.wait_for(run, 1).await;
        kill_leader(run).await
    }
}

/// All messages have the same delay, so they must arrive in the order of their acknowledged
/// offsets.
fn after_delay(sent: &[Answered]) -> Expected {
    sent.iter()
        .map(|sent| {
            Some((
                sent.begun + DELAY,
                sent.reply.number("queueOffset").unwrap_or(0),
            ))
        })
        .collect()
}

pub async fn timers(run: &mut Run) -> Result {
    start(run, run.setup().with("recallMessageEnable", "true")).await?;
    let mut reader = Reader::start(run, TOPIC);
    let delay = DELAY.as_millis().to_string();
    let sent = all_with_kill(
        run,
        sends(|message| message.with_property("TIMER_DELAY_MS", &delay)),
    )
    .await?;
    let recalls = sent.iter().step_by(3).map(|sent| sent.reply.recall(TOPIC));
    all_with_kill(run, recalls.collect()).await?;
    let mut expected = after_delay(&sent);
    expected
        .iter_mut()
        .step_by(3)
        .for_each(|recalled| *recalled = None);
    reader.kill_before_and_while_due(run).await?;
    reader.judge(run, &expected, &sent).await
}
