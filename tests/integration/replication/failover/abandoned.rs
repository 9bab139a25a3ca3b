//! Admin requests whose client has given up.

use quorumlog_chaos::simulator::connect;
use quorumlog_chaos::wire::HeaderKind;
use tokio::io::AsyncWriteExt;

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
    assert_eq!(leader.max_offset(TOPIC, 0).await, Ok(2));
}
