//! Connections to the peer port from non-members: handshakes with wrong identities, requests
//! without a handshake, and random bytes. All must be rejected.

use crate::requests::peer_handshake::{Answer, HELLO, Hello, VERSION, call, frame};
use crate::scenario::prelude::*;

/// Frame types of requests: vote, pre-vote, append, stream append, transfer and call.
const REQUESTS: [u8; 6] = [16, 18, 20, 21, 23, 32];
const PING: u8 = 4;

/// Returns a valid hello from a member to node `at`, whose id is `at + 1`.
pub fn member(at: usize) -> Hello<'static> {
    let to = at as u8 + 1;
    Hello {
        version: VERSION,
        group: BROKER,
        from: to % 3 + 1,
        to,
    }
}

/// Returns well-formed hellos with a wrong identity, which the node must reject explicitly.
fn wrong_hellos(at: usize) -> [(&'static str, Hello<'static>); 6] {
    let right = member(at);
    let (group, version) = ("other-group", VERSION + 1);
    [
        ("a second process of a running member", member(at)),
        ("a node of another group", Hello { group, ..right }),
        ("another version", Hello { version, ..right }),
        ("a hello for another node", Hello { to: 99, ..right }),
        ("an unknown node", Hello { from: 77, ..right }),
        (
            "the node itself",
            Hello {
                from: right.to,
                ..right
            },
        ),
    ]
}

/// Returns invalid inputs, which the node may reject or answer by closing the connection.
fn nonsense(at: usize, rng: &mut Rng) -> Vec<(String, Vec<u8>)> {
    let mut random = |len: usize| {
        let mut bytes = vec![0; len];
        rng.fill(&mut bytes);
        bytes
    };
    let mut damaged = member(at).frame();
    damaged[30] ^= 1;
    let mut calls = vec![
        ("a damaged hello".to_owned(), damaged),
        (
            "a hello without its magic".to_owned(),
            frame(HELLO, &[0; 40]),
        ),
        ("an empty hello".to_owned(), frame(HELLO, &[])),
        ("a ping without a hello".to_owned(), frame(PING, &[])),
        ("1 MiB of noise".to_owned(), random(1 << 20)),
        (
            "HTTP".to_owned(),
            b"GET / HTTP/1.1\r\nHost: broker\r\nAccept: */*\r\n\r\n".to_vec(),
        ),
    ];
    let stranger = Hello {
        from: 77,
        ..member(at)
    }
    .frame();
    for kind in REQUESTS {
        let request = frame(kind, &random(64));
        let behind = [&stranger[..], &request].concat();
        calls.push((format!("request {kind} without a hello"), request));
        calls.push((
            format!("request {kind} after a hello from an unknown node"),
            behind,
        ));
    }
    for length in [0, 13, 0x7fff_ffff, u32::MAX] {
        let bytes = [&u32::to_le_bytes(length)[..], &[0; 60]].concat();
        calls.push((format!("a length of {length:#x}"), bytes));
    }
    calls
}

/// Sends all invalid hellos and inputs to the peer port of node `at`, and requires rejections.
pub async fn require_refusals(run: &mut Run, at: usize) {
    let to = run.cluster[at].peer;
    for (what, hello) in wrong_hellos(at) {
        let _fault = run.fault("stranger", what);
        let (answer, _) = call(to, &hello.frame()).await;
        let rejected = matches!(&answer, Answer::Reject(why) if !why.is_empty());
        run.require(rejected, || {
            format!("n{at} answered {what} with {answer:?}")
        });
    }
    for (what, bytes) in nonsense(at, &mut run.rng) {
        let _fault = run.fault("stranger", &what);
        let (answer, _) = call(to, &bytes).await;
        let refused = matches!(answer, Answer::Reject(_) | Answer::Closed);
        run.require(refused, || format!("n{at} answered {what} with {answer:?}"));
    }
}
