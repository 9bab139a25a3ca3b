//! Wall clock jumps (C1, C4). No election, lease or acknowledgement may depend on the wall clock,
//! and a jump must not lose or duplicate a delayed message. The simulation covers monotonic clock
//! drift (C3).

use quorumlog_drills::wire::Record;

use crate::faults::clock::WallClock;
use crate::scenario::prelude::*;

const HOUR: Duration = secs(3600);
const TEN_YEARS: Duration = secs(10 * 365 * 24 * 3600);

/// Starts a cluster in which each node has its own wall clock.
async fn start(run: &mut Run, mut setup: Setup) -> Result<Vec<Arc<WallClock>>> {
    let mut clocks = Vec::new();
    for at in 0..3 {
        let clock = Arc::new(WallClock::create(&run.dir.join(format!("n{at}.clock")))?);
        let mut launch = Launch::default();
        clock.apply(&mut launch);
        setup.launch.push(launch);
        let undo = Arc::clone(&clock);
        run.on_heal(move || undo.right());
        clocks.push(clock);
    }
    run.start_loaded(setup, 200).await?;
    Ok(clocks)
}

pub async fn jumps(run: &mut Run) -> Result {
    let clocks = start(run, run.setup()).await?;
    let before = run.cluster.leader_and_term().await?;
    for at in [before.0, (before.0 + 1) % 3] {
        for by in [HOUR, TEN_YEARS] {
            for ahead in [true, false] {
                let jump = run.fault("clock", format!("n{at} by {by:?}, ahead: {ahead}"));
                if ahead {
                    clocks[at].ahead(by)?
                } else {
                    clocks[at].behind(by)?
                }
                if ahead {
                    require_seen(run, at).await?;
                }
                // Wait longer than any lease or election timeout.
                sleep(ms(1500)).await;
                run.wait_acknowledged(50).await?;
                clocks[at].right()?;
                drop(jump);
            }
        }
        let swing = run.fault("clock-swing", format!("n{at}"));
        for _ in 0..20 {
            clocks[at].ahead(HOUR)?;
            sleep(ms(50)).await;
            clocks[at].behind(HOUR)?;
            sleep(ms(50)).await;
        }
        clocks[at].right()?;
        run.end(swing).await?;
    }
    let after = run.cluster.leader_and_term().await?;
    run.require(after == before, || {
        format!("leader and term were {before:?}, after jumps of the wall clock they are {after:?}")
    });
    let records = records(run, TOPIC).await?;
    let times = records.iter().map(|record| record.store_ms);
    let (Some(earliest), Some(latest)) = (times.clone().min(), times.max()) else {
        return Err(violated("the leader returned no messages"));
    };
    let span = latest - earliest;
    run.require(span < HOUR.as_millis() as i64, || {
        format!("the stored times jumped, too: they span {span} ms")
    });
    Ok(())
}

/// Verifies that the node sees the jump, using its reported uptime, which follows the wall clock.
async fn require_seen(run: &Run, at: usize) -> Result {
    let connection = run.cluster.connect(at).await?;
    let table = connection.runtime_info().await.map_err(violated)?;
    match table.get("runtime") {
        Some(reported) if !reported.starts_with("[ 0 days, 0 hours") => Ok(()),
        reported => Err(invalid(format!(
            "n{at} does not see the jump: {reported:?}"
        ))),
    }
}

/// Returns all records in the first queue of a topic.
async fn records(run: &Run, topic: &str) -> Result<Vec<Record>> {
    // Retry, because the leader refuses reads whenever it briefly has no lease.
    wait_until(PROGRESS_TIMEOUT, async || {
        let connection = run.cluster.connect_leader().await?;
        let end = connection.max_offset(topic, 0).await.map_err(violated)?;
        let pull = Pull::new("chaos_clock", topic, 0, 0);
        connection.pull_up_to(pull, end).await.map_err(violated)
    })
    .await
}

/// A separate topic for delayed messages, so that they do not mix with the workload.
const DELAYED: &str = "chaos_delayed";
const LEVELS: &str = "2s 4s";
/// The delay of the first level.
const DELAY: Duration = secs(2);

pub async fn delayed(run: &mut Run) -> Result {
    let clocks = start(run, run.setup().with("messageDelayLevel", LEVELS)).await?;
    run.cluster.create_topic(DELAYED, 1).await?;
    // Delay levels follow log time, which wall clock jumps do not affect.
    let first = send_delayed(run, "forward", 2).await?;
    let ahead = run.fault("clock", "all ahead");
    clocks.iter().try_for_each(|clock| clock.ahead(HOUR))?;
    let early = delivered_after(run, "forward", first).await?;
    run.require(early >= DELAY * 3 / 2, || {
        format!(
            "a message delayed by 4 s came {early:?} after it was sent: the clock had jumped ahead"
        )
    });
    let second = send_delayed(run, "backward", 1).await?;
    // Give the leader time to compute the delivery time.
    sleep(ms(200)).await;
    drop(ahead);
    let back = run.fault("clock", "all back");
    clocks.iter().try_for_each(|clock| clock.right())?;
    drop(back);
    // The previous message was sent while the clocks were ahead. That must delay neither it nor
    // later messages.
    let third = send_delayed(run, "plain", 1).await?;
    let late = delivered_after(run, "backward", second).await?;
    run.measurement("delivered after a jump back, of 2 s", late.as_secs_f64());
    run.require_in_time(late < 5 * DELAY, || {
        format!("a message delayed by {DELAY:?} came {late:?} after the clock jumped back")
    });
    delivered_after(run, "plain", third).await?;
    let fourth = send_delayed(run, "later", 1).await?;
    let later = delivered_after(run, "later", fourth).await?;
    run.require(later >= DELAY * 3 / 4, || {
        format!("a message delayed by {DELAY:?} came after {later:?}")
    });
    // A duplicate delivery would arrive within this time.
    sleep(secs(1)).await;
    for key in ["forward", "backward", "plain", "later"] {
        let count = found(run, key).await?;
        run.require(count == 1, || format!("{key} was delivered {count} times"));
    }
    Ok(())
}

async fn send_delayed(run: &Run, key: &str, level: u32) -> Result<Instant> {
    let message = Message::new(DELAYED, 0, key, key.as_bytes().to_vec())
        .with_property("DELAY", &level.to_string());
    let begun = Instant::now();
    loop {
        let connection = run.cluster.connect_leader().await?;
        // Delayed messages are not deduplicated, so retry only after a definite refusal.
        match connection.send(&message, &SendOptions::default()).await {
            SendOutcome::Ok(_) => return Ok(Instant::now()),
            SendOutcome::Fail { .. } if begun.elapsed() < PROGRESS_TIMEOUT => sleep(ms(50)).await,
            outcome => return Err(invalid(format!("a delayed message: {outcome:?}"))),
        }
    }
}

async fn delivered_after(run: &Run, key: &str, sent: Instant) -> Result<Duration> {
    wait_until(2 * PROGRESS_TIMEOUT, async || match found(run, key).await {
        Ok(0) => Err(violated(format!("{key} is not delivered"))),
        other => other,
    })
    .await?;
    Ok(sent.elapsed())
}

/// Counts the deliveries of a delayed message.
async fn found(run: &Run, key: &str) -> Result<usize> {
    let records = records(run, DELAYED).await?;
    let same = records
        .iter()
        .filter(|record| record.body == key.as_bytes());
    Ok(same.count())
}
