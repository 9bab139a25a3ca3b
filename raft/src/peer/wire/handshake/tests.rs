use super::*;

fn us() -> Identity {
    Identity {
        group: "g".into(),
        node: 2,
        incarnation: 7,
        lease: Duration::from_millis(300),
        history: Default::default(),
        accepts_unknown_nodes: false,
        whitelist: Vec::new(),
        address: String::new(),
    }
}

fn knows(node: NodeId) -> bool {
    node <= 3
}

fn hello() -> Hello {
    Hello {
        group: "g".into(),
        from: 1,
        to: 2,
        incarnation: 5,
        history: Summary::default(),
    }
}

#[test]
fn only_a_known_peer_of_the_group_that_addresses_this_node_is_admitted() {
    assert_eq!(admit(&Greeting::Hello(hello()), &us(), knows), Ok(()));
    let with = |change: fn(&mut Hello)| {
        let mut hello = hello();
        change(&mut hello);
        Greeting::Hello(hello)
    };
    let table = [
        (with(|hello| hello.group = "h".into()), "dLegerGroup"),
        (with(|hello| hello.to = 3), "not node n2"),
        (with(|hello| hello.from = 4), "does not know node n3"),
        (with(|hello| hello.from = 2), "same dLegerSelfId"),
        (Greeting::OtherVersion(9), "version 9"),
    ];
    for (greeting, says) in table {
        let refused = admit(&greeting, &us(), knows);
        let text = refused.expect_err("refused");
        assert!(text.contains(says), "{greeting:?}: {text}");
    }
}

/// Runs a handshake, and returns the results of the dialing side and the accepting side.
async fn shake(
    hello: Hello,
) -> (
    Result<Welcome, HandshakeError>,
    Result<Hello, HandshakeError>,
) {
    let (near, far) = tokio::io::duplex(MAX_HANDSHAKE_BYTES);
    let (near_reader, mut near_writer) = tokio::io::split(near);
    let (far_reader, mut far_writer) = tokio::io::split(far);
    let (mut near_reader, mut far_reader) = (reader(near_reader), reader(far_reader));
    let us = us();
    tokio::join!(
        greet(&mut near_reader, &mut near_writer, &hello),
        welcome(&mut far_reader, &mut far_writer, &us, knows, |_| Ok(()))
    )
}

#[tokio::test(start_paused = true)]
async fn a_handshake_identifies_each_side_to_the_other() {
    let (caller, accepting) = shake(hello()).await;
    let welcome = Welcome {
        history: Summary::default(),
        incarnation: 7,
        lease: Duration::from_millis(300),
    };
    assert_eq!(caller.unwrap(), welcome);
    assert_eq!(accepting.unwrap(), hello());
}

#[tokio::test(start_paused = true)]
async fn a_rejected_peer_receives_the_reason() {
    let mut stranger = hello();
    stranger.group = "another".into();
    let (caller, accepting) = shake(stranger).await;
    let reason = match caller {
        Err(HandshakeError::Rejected(reason)) => reason,
        other => panic!("{other:?}"),
    };
    assert!(reason.contains("another"), "{reason}");
    assert!(matches!(accepting, Err(HandshakeError::Refused(_))));
}

#[tokio::test(start_paused = true)]
async fn the_earlier_generation_learns_of_the_later_one_whichever_dials() {
    const LATER: &str = "g.recovered-5";
    for (calling, accepting) in [("g", LATER), (LATER, "g")] {
        let (near, far) = tokio::io::duplex(MAX_HANDSHAKE_BYTES);
        let (near_reader, mut near_writer) = tokio::io::split(near);
        let (far_reader, mut far_writer) = tokio::io::split(far);
        let (mut near_reader, mut far_reader) = (reader(near_reader), reader(far_reader));
        let (mut hello, mut us) = (hello(), us());
        (hello.group, us.group) = (calling.into(), accepting.into());
        let (greeted, welcomed) = tokio::join!(
            greet(&mut near_reader, &mut near_writer, &hello),
            welcome(&mut far_reader, &mut far_writer, &us, knows, |_| Ok(()))
        );
        assert!(welcomed.is_err());
        let learned = match greeted.unwrap_err() {
            HandshakeError::Mismatch(theirs) => Some(theirs.group),
            _ => futures_util::FutureExt::now_or_never(us.group.superseded()),
        };
        assert_eq!(learned.as_deref(), Some(LATER), "{calling} dials");
    }
}

/// Feeds `bytes` to the accepting side, and returns its error and its response.
async fn welcome_bytes(bytes: &[u8]) -> (HandshakeError, Vec<u8>) {
    let mut reader = reader(bytes);
    let mut answer = Vec::new();
    let error = welcome(&mut reader, &mut answer, &us(), knows, |_| Ok(()))
        .await
        .unwrap_err();
    (error, answer)
}

fn flat(frame: &OutFrame) -> Vec<u8> {
    frame.pieces.concat()
}

#[tokio::test(start_paused = true)]
async fn another_protocol_version_is_rejected_with_a_reason_whatever_its_body() {
    let mut payload = MAGIC.to_vec();
    payload.put_u16_le(FORMAT_VERSION + 1);
    payload.extend(b"something a later version says");
    let frame = OutFrame::new(Kind::Hello, 0, &payload, &[]).unwrap();
    let (error, answer) = welcome_bytes(&flat(&frame)).await;
    assert!(matches!(error, HandshakeError::Refused(_)), "{error}");
    let mut back = reader(&answer[..]);
    let answer = back.next().await.unwrap().unwrap();
    assert_eq!(answer.kind, Kind::Reject);
    let text = String::from_utf8(answer.payload.to_vec()).unwrap();
    assert!(text.contains("same version"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn an_invalid_greeting_gets_no_response() {
    let http = b"GET / HTTP/1.1\r\nHost: broker\r\n\r\n".to_vec();
    let no_magic = flat(&OutFrame::new(Kind::Hello, 0, &[0; 40], &[]).unwrap());
    let other_kind = flat(&OutFrame::new(Kind::Vote, 0, &MAGIC, &[]).unwrap());
    let mut cut_body = MAGIC.to_vec();
    cut_body.put_u16_le(FORMAT_VERSION);
    cut_body.extend([200, 200]);
    let cut_body = flat(&OutFrame::new(Kind::Hello, 0, &cut_body, &[]).unwrap());
    for bytes in [http, no_magic, other_kind, cut_body] {
        let (error, answer) = welcome_bytes(&bytes).await;
        assert!(error.is_malformed(), "{error}");
        assert_eq!(answer, b"");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_times_out() {
    let (near, _far) = tokio::io::duplex(100);
    let (near_reader, mut near_writer) = tokio::io::split(near);
    let before = tokio::time::Instant::now();
    let error = welcome(
        &mut reader(near_reader),
        &mut near_writer,
        &us(),
        knows,
        |_| Ok(()),
    )
    .await
    .unwrap_err();
    assert!(!error.is_malformed(), "{error}");
    assert!(before.elapsed() <= HANDSHAKE_TIMEOUT + Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn the_longest_history_fits_into_a_handshake() {
    let mut hello = hello();
    for id in 1 << 60..(1 << 60) + 5000 {
        hello
            .history
            .terms
            .record(id, id, Some(crate::Stamp { id, wall_ms: 0 }));
    }
    assert_eq!(shake(hello.clone()).await.1.unwrap(), hello);
}

#[test]
fn a_recovery_supersedes_only_the_log_from_which_it_started() {
    let log = |id| Some(crate::Stamp { id, wall_ms: 0 });
    for (own, theirs, stops) in [
        (log(1), log(1), true),
        (log(2), log(1), false),
        (None, log(1), true),
        (log(2), None, false),
    ] {
        let (mut recovered, us) = (hello(), us());
        (recovered.group, recovered.history.log) = ("g.recovered-5".into(), theirs);
        recovered.history.terms.record(1, 1, theirs);
        us.history.update(|summary| summary.log = own);
        assert_eq!(us.compare(&recovered).is_ok(), stops || theirs.is_none());
        let superseded = futures_util::FutureExt::now_or_never(us.group.superseded());
        assert_eq!(superseded.is_some(), stops);
    }
}

#[test]
fn a_fencing_call_stops_only_a_node_of_its_log_and_a_rehearsal_stops_none() {
    let log = |id| Some(crate::Stamp { id, wall_ms: 0 });
    for (group, from, own, stops) in [
        ("g.recovered-5", FENCING_CALLER, log(1), true),
        ("g.recovered-5", FENCING_CALLER, log(2), false),
        ("g.recovered-5", FENCING_CALLER, None, false),
        ("g.recovered-rehearsal-5", 1, log(1), false),
        ("g.recovered-rehearsal-5", 1, log(2), false),
        ("g.recovered-rehearsal-5", 1, None, false),
    ] {
        let mut caller = hello();
        caller.group = group.into();
        caller.from = from;
        caller.history.log = log(1);
        caller.history.terms.record(1, 1, log(1));
        let us = us();
        us.history.update(|summary| {
            summary.log = own;
            summary.terms.record(1, 1, own);
        });
        us.compare(&caller).unwrap();
        let superseded = futures_util::FutureExt::now_or_never(us.group.superseded());
        assert_eq!(superseded.is_some(), stops, "{group} calls {own:?}");
    }
}
