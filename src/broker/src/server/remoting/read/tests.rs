use futures_util::poll;
use quorumlog_limits::{Limits, Resource};
use tokio::io::{AsyncWriteExt, duplex};

use super::*;
use crate::server::gateway::Gateway;
use crate::server::handshake::identified;

#[tokio::test(start_paused = true)]
async fn a_wait_for_the_end_counts_all_bytes_and_loses_none() {
    let limits = Arc::new(Limits::new(&Default::default()));
    let gateway = Gateway::for_test(Default::default(), limits.clone());
    let identity = identified(1, ([127, 0, 0, 1], 1).into(), None, &gateway);
    let connection = Client::of(identity, &limits.buffers);
    let (mut client, socket) = duplex(4 * READ_BYTES_MAX);
    let mut input = Input::new(socket);
    client.write_all(&vec![0; READ_BYTES_MAX]).await.unwrap();
    while input.buffer.len() < READ_BYTES_MAX {
        input.fill(&connection).await.unwrap();
    }
    let _frame = input.buffer.split();
    let later = Vec::from_iter((0..2 * READ_BYTES_MAX).map(|at| (at / 7) as u8));
    client.write_all(&later).await.unwrap();
    drop(client);
    assert!(!input.has_ended(&connection).await);
    let memory = limits.gauges().find(|it| it.resource == Resource::Buffers);
    assert_eq!(memory.unwrap().used(), 2 * READ_BYTES_MAX as u64);
    while input.fill(&connection).await.unwrap() > 0 {}
    assert!(input.buffer == later);
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_process_repeats_the_wait_for_the_end() {
    let connection = Client::local(1);
    let (client, socket) = duplex(1);
    let mut input = Input::new(socket);
    assert!(!input.has_ended(&connection).await);
    tokio::time::advance(CLOSE_CHECK_VALID).await;
    let mut has_ended = pin!(input.has_ended(&connection));
    assert!(poll!(&mut has_ended).is_pending(), "a pause after a wait");
    tokio::time::advance(CLOSE_CHECK_VALID).await;
    assert!(poll!(&mut has_ended).is_pending(), "a pause during a wait");
    drop(client);
    assert!(has_ended.await);
}

#[test]
fn a_read_ends_with_a_large_frame() {
    for (announced, received, expected) in [
        (0, 3, READ_BYTES_MAX),
        (LARGE_FRAME_BYTES, 100, READ_BYTES_MAX),
        (LARGE_FRAME_BYTES + 1, LARGE_FRAME_BYTES, 1),
        (4 << 20, 1 << 20, 3 << 20),
    ] {
        assert_eq!(read_limit(announced, received), expected, "{announced}");
    }
}
