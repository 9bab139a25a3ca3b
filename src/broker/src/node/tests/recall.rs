//! Recall of a timer message, executed step by step so that retention moves the message in between.

use futures_util::FutureExt;
use quorumlog_api::Failure;
use quorumlog_protocol::names::TIMER_TOPIC;
use tokio::runtime::Builder;

use super::routes::{message_reference, valid};
use super::*;
use crate::routing::endpoint::{Handler, Prepared};

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_recall_of_a_message_moved_by_retention_is_busy_and_succeeds_on_retry() {
    const RECALL: i32 = code::RECALL_MESSAGE;
    let keys =
        "fileReservedBytes=1048576\ncleanResourceInterval=100\ncleanFileForciblyEnable=false";
    let server = Server::with(keys).await;
    let (node, mut client) = (&*server.node, server.client());
    client.topic("t").await;
    let (name, handle) = message_reference(RECALL, &mut client).await.unwrap();
    let fields = [("topic", "t"), (name, &handle)];

    let frame = Frame::decode_whole(encoded(RECALL, 0, &fields, "").freeze()).unwrap();
    let request = server.request(frame);
    let endpoints = server.router.endpoints();
    let route = endpoints.find(Listener::Broker, kind_of(RECALL));
    let Handler::ReadThenWrite(_, prepare, answer) = route.unwrap().handler else {
        panic!("a recall reads first");
    };
    // The first recall has read the message. The second recall starts its read on a runtime
    // that does not run yet.
    let Ok(Prepared::Write(recall)) = prepare(node, &request).await else {
        panic!("the timer message should be pending");
    };
    let busy = Builder::new_current_thread().build().unwrap();
    let mut reading = prepare(node, &request);
    {
        let _entered = busy.enter();
        assert!((&mut reading).now_or_never().is_none());
    }

    // Each message fills a segment, so retention must delete the first segment.
    let (send, _) = valid(code::SEND_MESSAGE).unwrap();
    for _ in 0..3 {
        client
            .call_ok(code::SEND_MESSAGE, &send, &"x".repeat(600_000))
            .await;
    }
    until("the message is moved and its old copy is trimmed", || {
        node.store.queue_bounds(TIMER_TOPIC, 0) == Some((1, 2))
    })
    .await;

    let (sender, receiver) = oneshot::channel();
    let proposer = server.router.proposer();
    let now = Instant::now();
    proposer.submit(recall, None, now..now + TIMEOUT, |_, written| {
        let _ = sender.send(written);
    });
    let written = receiver.await.unwrap();
    let answered = answer(node, &request, written.unwrap().outcome);
    let read = std::thread::spawn(move || busy.block_on(tokio::task::yield_now()));
    read.join().unwrap();
    let refusals = [answered.err(), reading.await.err()];
    let is_busy = |refusal: &_| matches!(refusal, Some(Failure::Busy(_)));
    assert!(refusals.iter().all(is_busy), "{refusals:?}");
    assert_eq!(node.store.pending_timers(), 1);

    let again = client.call(RECALL, &fields, "").await;
    assert_eq!(again.header.code, 0, "{:?}", again.header.remark);
    assert_eq!(node.store.pending_timers(), 0);
    node.routing.group.shutdown().await;
}
