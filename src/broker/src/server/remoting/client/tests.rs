use futures_util::FutureExt;

use super::*;

fn connection() -> Arc<Client> {
    Client::local(1)
}

fn taken(connection: &Client) -> Vec<Bytes> {
    match connection.take() {
        Outgoing::Chunks(chunks) => chunks.into(),
        Outgoing::Nothing | Outgoing::Closed => Vec::new(),
    }
}

#[test]
fn replies_leave_in_order_and_a_large_body_is_not_copied() {
    let connection = connection();
    let large = Bytes::from(vec![7_u8; COPIED_BODY_BYTES_MAX + 1]);
    let small = Bytes::from_static(b"small");
    for body in [&small, &large, &small] {
        ReplySlot::new(&connection, false, Cost::default())
            .send(Reply::new(0).answering(5).with_body(body.clone()));
    }
    let chunks = taken(&connection);
    assert_eq!(
        chunks.len(),
        3,
        "small pieces are gathered around the large one"
    );
    assert_eq!(chunks[1].as_ptr(), large.as_ptr());
    let mut expected = BytesMut::new();
    for body in [&small, &large, &small] {
        Reply::new(0)
            .answering(5)
            .with_body(body.clone())
            .encode(&mut expected);
    }
    assert_eq!(chunks.concat(), expected);
    assert!(matches!(connection.take(), Outgoing::Nothing));
}

#[test]
fn reading_pauses_until_the_backlog_of_replies_is_written() {
    let connection = connection();
    assert!(connection.may_read().now_or_never().is_some());
    let frame = Bytes::from(vec![0_u8; QUEUED_BYTES_PAUSE + 1]);
    connection.send_frame(frame.clone());
    let mut paused = Box::pin(connection.may_read());
    assert!((&mut paused).now_or_never().is_none());
    let bytes: usize = taken(&connection).iter().map(Bytes::len).sum();
    assert!(
        (&mut paused).now_or_never().is_none(),
        "taken bytes count until they are written"
    );
    connection.written(bytes);
    assert!(paused.now_or_never().is_some());
}

#[test]
fn reading_pauses_while_too_many_requests_wait_for_their_reply() {
    for one_way in [false, true] {
        let connection = connection();

        let slot = |_| ReplySlot::new(&connection, one_way, Cost::default());
        let mut slots: Vec<_> = (0..IN_FLIGHT_MAX).map(slot).collect();
        let mut paused = Box::pin(connection.may_read());
        assert!((&mut paused).now_or_never().is_none());
        connection.send_frame(Bytes::from_static(b"a push answers nothing"));
        assert!((&mut paused).now_or_never().is_none());
        taken(&connection);
        slots.pop().unwrap().send(Reply::new(0));
        assert!(paused.now_or_never().is_some());
        assert_eq!(matches!(connection.take(), Outgoing::Nothing), one_way);
    }
}

#[test]
fn a_client_that_never_reads_is_disconnected_at_the_limit() {
    let connection = connection();
    let frame = Bytes::from(vec![0_u8; QUEUED_BYTES_MAX / 4]);
    for _ in 0..4 {
        connection.send_frame(frame.clone());
        assert!(!connection.is_closed());
    }
    connection.send_frame(Bytes::from_static(b"one more"));
    assert!(connection.is_closed());
    assert!(matches!(connection.take(), Outgoing::Closed));
    assert!(connection.closing().now_or_never().is_some());
    connection.send_frame(frame);
    assert!(
        connection.lock().chunks.is_empty(),
        "a closed connection buffers nothing"
    );
}

#[test]
fn a_writer_is_woken_once_for_many_replies() {
    let connection = connection();
    assert!(matches!(connection.take(), Outgoing::Nothing));
    let mut woken = Box::pin(connection.wait_queued());
    assert!((&mut woken).now_or_never().is_none());
    for _ in 0..3 {
        connection.send_frame(Bytes::from_static(b"x"));
    }
    assert!(woken.now_or_never().is_some());
    assert_eq!(taken(&connection).len(), 1);
    assert!(
        connection.wait_queued().now_or_never().is_none(),
        "no wake-up is left over"
    );
}
