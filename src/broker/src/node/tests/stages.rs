//! A delay in one stage of a write appears in that stage's histogram and in the warning.

use futures_util::FutureExt;
use quorumlog_store::Command;
use tokio::time::{advance, sleep};

use super::group::Mode;
use super::refusals::with_topic;
use super::*;

const DELAY: Duration = ms(120);

/// Lets [`DELAY`] pass without running other tasks, as a blocking call does.
fn block() {
    let _ = advance(DELAY).now_or_never();
}

/// Checks that `writes` causes exactly one warning, which names `stage` and `background`.
async fn assert_blames(server: &Server, stage: &str, background: &str, writes: impl Future) {
    let stages = &server.node.routing.stages;
    let (_, seconds) = stages
        .histograms()
        .find(|(name, _)| *name == stage)
        .unwrap();
    sleep(ms(1500)).await;
    stages.warnings.lock().clear();
    let before = seconds.get_sample_sum();
    writes.await;
    sleep(ms(1)).await;
    assert_eq!(*stages.warnings.lock(), [(stage, background.to_string())]);
    let added_ms = ((seconds.get_sample_sum() - before) * 1000.0).round();
    assert!(added_ms >= DELAY.as_millis() as f64, "{added_ms} ms");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_queue_starts_with_the_arrival_of_the_request() {
    let (server, _client) = Server::with_topic().await;
    let write = async {
        let (fields, _) = routes::valid(code::SEND_MESSAGE).unwrap();
        let frame = Frame::decode(&mut encoded(code::SEND_MESSAGE, 1, &fields, "body"));
        let request = server.request(frame.unwrap().unwrap());
        sleep(DELAY).await;
        server.call(request).await.unwrap();
    };
    assert_blames(&server, "queue", "none", write).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn several_slow_appends_cause_one_warning() {
    let (server, mut client) = Server::with_topic().await;
    let writes = async {
        server.files.set_pace(DELAY, DELAY);
        for _ in 0..3 {
            client.send("t", "a").await;
        }
    };
    assert_blames(&server, "append", "none", writes).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_slow_fsync_is_attributed_by_the_purpose_of_its_file() {
    for (suffix, stage, background) in [
        (".seg", "fsync", "none"),
        ("next.tmp", "append", "roll 120 ms"),
        // On virtual time, the checkpointer runs within apply.
        (".index.tmp", "apply", "checkpoint 120 ms"),
    ] {
        let (server, mut client) = Server::with_topic().await;
        let fill_segment = async {
            server.files.during_next_sync(suffix, block);
            let (fields, _) = routes::valid(code::SEND_MESSAGE).unwrap();
            for _ in 0..12 {
                client
                    .call_ok(code::SEND_MESSAGE, &fields, &"x".repeat(100_000))
                    .await;
            }
        };
        assert_blames(&server, stage, background, fill_segment).await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn slow_followers_and_slaves_delay_replication() {
    for mode in [Mode::DLedger, Mode::MasterSlave] {
        let group = with_topic(mode, "").await;
        let write = async {
            for server in group.servers().skip(1) {
                server.files.set_pace(DELAY, DELAY);
            }
            group.leader.client().send("t", "a").await;
        };
        assert_blames(&group.leader, "replication", "none", write).await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_slow_callback_delays_the_response() {
    let server = Server::start().await;
    let write = async {
        let (proposer, now) = (server.router.proposer(), Instant::now());
        proposer.submit(Command::Noop.into(), None, now..now + TIMEOUT, |_, _| {
            block()
        });
        sleep(DELAY).await;
    };
    assert_blames(&server, "response", "none", write).await;
}
