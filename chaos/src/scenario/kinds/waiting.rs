//! Pending messages: transactional, delayed, timer and retry messages.

use std::collections::BTreeSet;

use quorumlog_drills::wire::Record;
use tokio::sync::watch;

use super::steps::{
    Answered, CLOCK_ERROR, Counts, GROUP, MESSAGES, TOPIC, all_with_kill, follower, kill_leader,
    number_of, sends, start, with_kill,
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

fn with_one_level(run: &Run) -> Setup {
    run.setup()
        .with("messageDelayLevel", &format!("{}s", DELAY.as_secs()))
}

pub async fn delays(run: &mut Run) -> Result {
    start(run, with_one_level(run)).await?;
    let mut reader = Reader::start(run, TOPIC);
    let sent = all_with_kill(run, sends(|message| message.with_property("DELAY", "1"))).await?;
    reader.kill_before_and_while_due(run).await?;
    reader.judge(run, &after_delay(&sent), &sent).await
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

pub async fn retries(run: &mut Run) -> Result {
    start(run, with_one_level(run)).await?;
    let mut first = Reader::start(run, TOPIC);
    all_with_kill(run, sends(|message| message)).await?;
    first.wait_for(run, MESSAGES).await;
    let mut second = Reader::start(run, &format!("%RETRY%{GROUP}"));
    let sent_back = all_with_kill(run, send_back(&first)?).await?;
    second.kill_before_and_while_due(run).await?;
    second.wait_for(run, MESSAGES).await;
    let dead_letters = Reader::start(run, &format!("%DLQ%{GROUP}"));
    let given_up = all_with_kill(run, send_back(&second)?).await?;
    second
        .judge(run, &after_delay(&sent_back), &sent_back)
        .await?;
    let at_once = given_up.iter().map(|sent| Some((sent.begun, 0))).collect();
    dead_letters.judge(run, &at_once, &given_up).await
}

/// Builds a send-back request for each received message. The second send-back makes a message a
/// dead letter.
fn send_back(reader: &Reader) -> Result<Vec<Frame>> {
    let mut requests = BTreeMap::new();
    for (_, record) in reader.got.borrow().iter() {
        let request = Frame::request(code::SEND_BACK)
            .with("group", GROUP)
            .with("offset", record.position);
        requests.insert(
            number_of(record)?,
            request.with("delayLevel", 1).with("maxReconsumeTimes", 1),
        );
    }
    match requests.len() {
        MESSAGES => Ok(requests.into_values().collect()),
        came => Err(violated(format!(
            "only {came} of {MESSAGES} messages arrived"
        ))),
    }
}

/// Commits even message numbers and rolls back odd numbers. The producer ends the first half of the
/// transactions directly, and the rest when the broker checks them.
pub async fn transactions(run: &mut Run) -> Result {
    let setup = run
        .setup()
        .with("transactionTimeOut", "500")
        .with("transactionCheckInterval", "500");
    start(run, setup).await?;
    let reader = Reader::start(run, TOPIC);
    let sent = all_with_kill(run, sends(|message| message.half(GROUP))).await?;
    let end = |(number, of): (usize, &Frame)| of.end_transaction(GROUP, number.is_multiple_of(2));
    let own = sent[..MESSAGES / 2]
        .iter()
        .map(|sent| &sent.reply)
        .enumerate();
    let mut ended = with_kill(run, own.map(end).collect()).await?;
    // The producer ignores the first checks, so the next leader must check again.
    checks(run).await?;
    kill_leader(run).await?;
    let asked = checks(run).await?;
    ended.extend(
        with_kill(
            run,
            asked
                .iter()
                .map(|(number, check)| end((*number, check)))
                .collect(),
        )
        .await?,
    );
    let expected = ended
        .iter()
        .enumerate()
        .map(|(number, end)| number.is_multiple_of(2).then_some((end.begun, 0)));
    reader.judge(run, &expected.collect(), &sent).await
}

/// Connects as a producer, and collects the check requests for the second half of the messages.
async fn checks(run: &mut Run) -> Result<BTreeMap<usize, Frame>> {
    let producer = follower(run).await?;
    producer
        .heartbeat("producer", &[GROUP], &[])
        .await
        .map_err(violated)?;
    let mut checks = BTreeMap::new();
    while checks.len() < MESSAGES / 2 {
        let Some(check) = producer.server_request(PROGRESS_TIMEOUT).await else {
            return Err(violated(format!(
                "only {} open transactions were checked",
                checks.len()
            )));
        };
        let number = check.number("msgId").unwrap_or(0) as usize;
        if number >= MESSAGES / 2 {
            checks.insert(number, check);
        }
    }
    Ok(checks)
}
