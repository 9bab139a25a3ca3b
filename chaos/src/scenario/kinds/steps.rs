//! Helpers for the message type scenarios: request batches interrupted by a leader kill, and
//! delivery counts.

use quorumlog_drills::wire::Record;

use crate::scenario::prelude::*;

pub const TOPIC: &str = "kinds";
pub const GROUP: &str = "kinds_group";
pub const MESSAGES: usize = 120;
/// Tolerance for delivery times. The state machine's clock counts whole milliseconds and is
/// corrected by 1 ms per second.
pub const CLOCK_ERROR: Duration = ms(10);
const APART: Duration = ms(2);

/// A request with its final response.
pub struct Answered {
    pub begun: Instant,
    pub reply: Frame,
    /// Number of earlier attempts with an unknown outcome.
    pub unknown: usize,
}

#[derive(Debug, Default)]
pub struct Counts {
    pub lost: usize,
    /// Messages delivered too early, or delivered despite a recall.
    pub early: usize,
    pub repeated: usize,
    pub out_of_order: usize,
}

pub async fn start(run: &mut Run, setup: Setup) -> Result {
    // With small segments, a restarted node restores pending messages from its checkpoint and index
    // files.
    run.start(setup.with("mappedFileSizeCommitLog", "1048576"))
        .await?;
    Ok(run.cluster.create_topic(TOPIC, 1).await?)
}

/// Builds one send request for each message number.
pub fn sends(kind: impl Fn(Message) -> Message) -> Vec<Frame> {
    let message = |number: usize| Message::new(TOPIC, 0, &number.to_string(), vec![b'k'; 10_000]);
    (0..MESSAGES)
        .map(|number| SendOptions::default().request(&kind(message(number))))
        .collect()
}

pub fn number_of(record: &Record) -> Result<usize> {
    let number = record.key().and_then(|key| key.parse().ok());
    number
        .filter(|number| *number < MESSAGES)
        .ok_or_else(|| violated(format!("no client sent {:?}", record.key())))
}

/// Sends a request, and retries while it is refused or its outcome is unknown.
pub async fn ask(to: &Connection, request: Frame) -> Result<Answered> {
    let (begun, mut unknown) = (Instant::now(), 0);
    let reply = wait_until(PROGRESS_TIMEOUT, async || {
        match to.request(request.clone()).await {
            Ok(reply) if reply.remark_text().starts_with("[REFUSED]") => {
                Err(reply.remark_text().to_owned())
            }
            Ok(reply) if !reply.remark_text().starts_with("[UNKNOWN]") => Ok(reply),
            other => {
                unknown += 1;
                Err(format!("{other:?}"))
            }
        }
    });
    let reply = reply.await?;
    Ok(Answered {
        begun,
        reply,
        unknown,
    })
}

/// Connects to a follower, which forwards requests to the leader.
pub async fn follower(run: &mut Run) -> Result<Connection> {
    let at = run.some_follower().await?;
    Ok(run.cluster.connect(at).await?)
}

/// Kills the leader, and restarts it once another node leads. After an earlier restart, it could
/// win the election itself.
pub async fn kill_leader(run: &mut Run) -> Result {
    let leader = run.cluster.leader().await?;
    let kill = run.inject(Fault::Kill(vec![leader])).await?;
    run.cluster.leader().await?;
    run.end(kill).await
}

/// Sends the requests through a follower at short intervals, and kills the leader while they are in
/// flight.
pub async fn with_kill(run: &mut Run, requests: Vec<Frame>) -> Result<Vec<Answered>> {
    let leader = run.cluster.leader().await?;
    let to = &run
        .cluster
        .connect((leader + 1) % run.cluster.len())
        .await?;
    let kill_at = APART * (requests.len() / 4 + run.rng.below(requests.len() / 2 + 1)) as u32;
    let asking = join_all((0..).zip(requests).map(|(number, request)| async move {
        sleep(APART * number).await;
        ask(to, request).await
    }));
    let killing = async {
        sleep(kill_at).await;
        run.inject(Fault::Kill(vec![leader])).await
    };
    let (answered, kill) = tokio::join!(asking, killing);
    run.end(kill?).await?;
    answered.into_iter().collect()
}

/// Like [`with_kill`], but every request must succeed.
pub async fn all_with_kill(run: &mut Run, requests: Vec<Frame>) -> Result<Vec<Answered>> {
    let answered = with_kill(run, requests).await?;
    match answered
        .iter()
        .find(|answered| answered.reply.code != code::SUCCESS)
    {
        Some(failed) => Err(violated(format!("a request failed: {:?}", failed.reply))),
        None => Ok(answered),
    }
}

impl Counts {
    /// Records the counts and checks them. Each of the `unknown` retried requests may explain one
    /// duplicate or reordered message.
    pub fn judge(self, run: &mut Run, unknown: usize) {
        let Counts {
            lost,
            early,
            repeated,
            out_of_order,
        } = self;
        for (name, count) in [
            ("lost", lost),
            ("early", early),
            ("repeated", repeated),
            ("out of order", out_of_order),
        ] {
            run.measurement(format!("messages {name}"), count as f64);
        }
        let holds = lost == 0 && early == 0 && repeated <= unknown && out_of_order <= unknown;
        run.require(holds, || {
            format!("{self:?}, with {unknown} retried requests")
        });
    }
}
