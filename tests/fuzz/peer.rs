//! Fuzzes the peer port with frames of every kind, and with well-formed forwarded requests.

use std::time::Duration;

use bincode::Options;
use quorumlog_api::{Caller, ClientRequest, ProposeRequest};
use quorumlog_broker::server::remoting::decode;
use quorumlog_chaos::requests::peer_handshake::{self, Hello, frame};
use quorumlog_store::{Command, Deadline, ForwardedId, WriteId};
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;

use crate::input::Input;
use crate::node::{Node, received, with_node};
use crate::requests;

const STEPS_MAX: usize = 24;
const CALL: u8 = 32;
const FORWARDING_VERSION: u8 = 1;
const COMMAND_VERSION: u8 = 1;
/// The variants of the calls that open a pass, and that hold a batch of writes.
const OPEN_PASS: u32 = 1;
const BATCH: u32 = 5;
/// The session and the number of the only pass.
const PASS: (u64, u64) = (7, 1);

/// The routing state of a forwarded read: caller, id and time budget.
type Forwarded = (Caller, Option<ForwardedId>, u32);

pub fn run(data: &[u8]) {
    let input = &mut Input(data);
    with_node(async |node| {
        let mut link = None;
        for _ in 0..STEPS_MAX {
            if input.0.is_empty() {
                break;
            }
            let bytes = next_frame(node, input).unwrap_or_default();
            // The node closes the connection after an invalid frame.
            for is_open in [link.is_some(), false] {
                if !is_open {
                    let mut stream = node.connect_as_peer();
                    let _ = stream.write_all(&hello(node)).await;
                    link = Some(stream);
                }
                if link.as_mut().unwrap().write_all(&bytes).await.is_ok() {
                    break;
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
    });
}

fn hello(node: &Node) -> Vec<u8> {
    let group = &node.running.router().node.routing.group;
    let hello = Hello {
        version: peer_handshake::VERSION,
        group: &group.name(),
        from: 2,
        to: group.node() as u8,
    };
    hello.frame()
}

fn next_frame(node: &Node, input: &mut Input<'_>) -> Option<Vec<u8>> {
    Some(match input.byte() {
        kind @ ..50 => frame(kind, input.bytes()),
        // Control messages consist of variable-length integers.
        kind @ ..100 => {
            let numbers = (0..input.below(16)).flat_map(|_| encoded(&(input.number() as u64)));
            frame(kind - 50, &Vec::from_iter(numbers))
        }
        100..110 => input.bytes().to_vec(),
        110..140 => {
            let command = [&[COMMAND_VERSION][..], &encoded(&input.value::<Command>()?)].concat();
            batch(
                &ClientRequest::Propose(ProposeRequest(command)),
                Caller::NODE,
                &[],
                1,
                input,
            )
        }
        140..150 => call(&(input.below(8) as u32, input.number() as u64), &[]),
        150..200 => call(
            &(0u32, input.value::<(ClientRequest, Forwarded)>()?),
            input.bytes(),
        ),
        kind => {
            let request = received(&requests::request(&node.subject, input))?;
            let body = request.body.clone();
            let (request, forwarded) = (decode(request).ok()?, input.value::<Forwarded>()?);
            if kind < 230 {
                return Some(call(&(0u32, request, forwarded), &body));
            }
            batch(&request, forwarded.0, &body, usize::from(kind % 4), input)
        }
    })
}

/// Returns the calls that open a new pass, and send `count` writes in it. The numbers of the writes
/// can repeat, and the length of each body may be wrong by one byte.
fn batch(
    request: &ClientRequest,
    caller: Caller,
    body: &[u8],
    count: usize,
    input: &mut Input<'_>,
) -> Vec<u8> {
    let (first, is_retry, is_longer) = (
        u64::from(input.byte()),
        input.byte() > 128,
        input.byte() == 255,
    );
    let write = |number| {
        let deadline = Deadline {
            generation: 1,
            ms: 1 << 40,
        };
        let id = WriteId {
            session: PASS.0,
            number: first + number,
            lowest: 1,
            deadline,
        };
        (
            request,
            caller,
            id,
            is_retry,
            1000u32,
            body.len() + usize::from(is_longer),
        )
    };
    let writes = Vec::from_iter((1..=count as u64).map(write));
    let open = call(&(OPEN_PASS, PASS, None::<u64>), &[]);
    [
        open,
        call(&(BATCH, PASS, 0u64, writes), &body.repeat(count)),
    ]
    .concat()
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    bincode::DefaultOptions::new().serialize(value).unwrap()
}

fn call(header: &impl Serialize, payload: &[u8]) -> Vec<u8> {
    let header = encoded(header);
    let length = (header.len() as u64).to_be_bytes();
    frame(
        CALL,
        &[&[FORWARDING_VERSION], &length[..], &header, payload].concat(),
    )
}

/// The target has its own copy of the formats. It would test nothing if they were out of date.
#[test]
fn a_forwarded_send_is_stored() {
    with_node(async |node| {
        let send = decode(received(&node.subject.request(310)).unwrap()).unwrap();
        let caller = Input(&[]).value().unwrap();
        let batch = batch(&send, caller, b"text", 2, &mut Input(&[]));
        let bytes = [hello(node), batch].concat();
        let mut link = node.connect_as_peer();
        link.write_all(&bytes).await.unwrap();
        sleep(Duration::from_millis(100)).await;
        let response = node.call(node.subject.request(30)).await.unwrap();
        assert_eq!(response.number("offset"), Some(3));
    });
}
