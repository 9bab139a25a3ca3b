//! Admin requests whose client has given up.

use quorumlog_drills::simulator::connect;
use quorumlog_drills::wire::HeaderKind;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use crate::common::prelude::*;
use crate::messaging::semantics::send;

const TOPIC: &str = "reborn";
/// Longer than a node holds a write.
const SETTLED: Duration = Duration::from_secs(5);

fn deletion() -> Frame {
    Frame::request(code::DELETE_TOPIC).with("topic", TOPIC)
}

#[apply(simulated)]
async fn a_deletion_that_timed_out_at_a_paused_node_spares_the_next_topic() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    for pauses_leader in [false, true] {
        let (leader, followers) = (cluster.leader().await, cluster.followers().await);
        let paused = if pauses_leader { leader } else { followers[0] };
        let tool = cluster.connect(paused).await.with_timeout(SETTLED);
        tool.max_offset(TOPIC, 0).await.expect("an offset");
        cluster.pause(paused);
        tool.call(deletion()).await.expect_err("a timeout");
        drop(tool);

        let other = cluster.connect(followers[1]).await;
        call_ok(&other, deletion()).await;
        create_topic(&other, TOPIC).await;
        let stored = send(&other, &Message::new(TOPIC, 0, "kept", "body")).await;
        cluster.resume(paused);
        sleep(SETTLED).await;
        let end = other.max_offset(TOPIC, 0).await;
        assert_eq!(end, Ok(stored.offset + 1), "the late deletion took effect");
    }
}

#[apply(simulated)]
async fn a_late_close_drops_a_deletion_but_not_the_sends_around_it() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.leader().await;
    let send = |key| send_request(&Message::new(TOPIC, 0, key, key.to_owned()));
    let frames = [send("before"), deletion(), deletion(), send("after")];
    let bytes = frames.map(|frame| frame.encode(HeaderKind::Json)).concat();
    let mut stream = connect(cluster.address(leader)).await.unwrap();
    stream.write_all(&bytes).await.expect("a write");
    sleep(Duration::from_millis(2)).await;
    drop(stream);
    sleep(SETTLED).await;
    let leader = cluster.connect(leader).await;
    let end = leader.max_offset(TOPIC, 0).await;
    assert_eq!(end, Ok(2), "the deletion took effect");
}

#[apply(simulated)]
async fn a_paused_node_refuses_a_deletion_whose_connection_stays_open() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    for (pauses_leader, is_one_way) in [(false, false), (true, false), (false, true)] {
        let (leader, followers) = (cluster.leader().await, cluster.followers().await);
        let paused = if pauses_leader { leader } else { followers[0] };
        let tool = cluster.connect(paused).await.with_timeout(10 * SETTLED);
        tool.max_offset(TOPIC, 0).await.expect("an offset");
        let other = cluster.connect(followers[1]).await;
        cluster.pause(paused);
        let delete = async {
            if is_one_way {
                tool.one_way(deletion()).await.expect("a write");
                return None;
            }
            Some(tool.request(deletion()).await.expect("a response"))
        };
        let create_again = async {
            sleep(SETTLED).await;
            call_ok(&other, deletion()).await;
            create_topic(&other, TOPIC).await;
            send(&other, &Message::new(TOPIC, 0, "kept", "body")).await;
            let end = other.max_offset(TOPIC, 0).await;
            cluster.resume(paused);
            end
        };
        let (response, end) = tokio::join!(delete, create_again);
        sleep(SETTLED).await;
        let later = other.max_offset(TOPIC, 0).await;
        assert_eq!(later, end, "the late deletion took effect");
        if let Some(response) = response {
            let remark = response.remark_text();
            assert!(remark.starts_with("[REFUSED]"), "{remark}");
            assert!(remark.contains("was paused"), "{remark}");
        }
        call_ok(&tool, deletion()).await;
        create_topic(&tool, TOPIC).await;
    }
}

#[apply(simulated)]
async fn a_short_pause_only_shortens_the_time_of_an_admin_request() {
    const PAUSE: Duration = Duration::from_millis(1500);
    let mut cluster = Setup::default().with_slow_elections().start(TOPIC, 1).await;
    for has_majority in [true, false] {
        let (leader, followers) = (cluster.leader().await, cluster.followers().await);
        let tool = cluster.connect(followers[0]).await.with_timeout(SETTLED);
        tool.max_offset(TOPIC, 0).await.expect("an offset");
        cluster.pause(followers[0]);
        let sent = Instant::now();
        let resume = async {
            sleep(PAUSE).await;
            cluster.resume(followers[0]);
            if !has_majority {
                cluster.pause(leader);
                cluster.pause(followers[1]);
            }
        };
        let (outcome, ()) = tokio::join!(tool.call(Topic::new(TOPIC, 2).request()), resume);
        assert_eq!(outcome.is_ok(), has_majority, "{outcome:?}");
        let time = sent.elapsed();
        assert!(time < Duration::from_secs(3), "a response after {time:?}");
    }
}
