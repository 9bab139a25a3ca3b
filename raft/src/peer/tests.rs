//! Tests of links against sessions, over in-memory pipes and with a fake node.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, BoxStream};
use openraft::entry::EntryPayload;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::vote::{RaftLeaderId, RaftVote as _};
use quorumlog_runtime::begin;
use quorumlog_runtime::env::memory::MemoryNet;
use quorumlog_runtime::env::{Net, PeerListener, PeerStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::network::Network;
use super::wire::handshake;
use super::*;
use crate::log::tests::support::{self, until};
use crate::storage::entry::{
    AppendEntriesRequest, LogEntry, Payload, RaftVote, StreamAppendResult, TypeConfig, VoteRequest,
    VoteResponse, raft_log_id,
};
use crate::types::{EntryId, NodeId, Peer, WriteKind};

/// A fake node. It acknowledges streamed appends only while `open` is true, grants votes, and
/// denies pre-votes. It echoes calls, and delays `[b'w', n]` by `n` tenths of a second.
struct FakeNode {
    open: watch::Receiver<bool>,
    /// The delay of the response to the next heartbeat.
    heartbeat_delay: Mutex<Option<Duration>>,
    streamed: AtomicUsize,
    lost: AtomicUsize,
    called: Mutex<Vec<Bytes>>,
}

fn matched(request: &AppendEntriesRequest) -> StreamAppendResult {
    let last = request.entries.last().map(|entry| entry.id);
    Ok(last.or(request.prev_log_id))
}

/// The node behind the listener, shared with the test.
struct Shared(Arc<FakeNode>);

impl Inbound for Shared {
    fn vote(&self, request: VoteRequest) -> Response<VoteResponse> {
        Box::pin(async move { Ok(VoteResponse::new(request.vote, None, true)) })
    }

    fn pre_vote(&self, request: VoteRequest) -> Response<VoteResponse> {
        Box::pin(async move { Ok(VoteResponse::new(request.vote, None, false)) })
    }

    fn append(&self, request: AppendEntriesRequest) -> Response<StreamAppendResult> {
        let delay = self.0.heartbeat_delay.lock().unwrap().take();
        Box::pin(async move {
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            Ok(matched(&request))
        })
    }

    fn stream(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest>,
    ) -> Responses<StreamAppendResult> {
        let fake = self.0.clone();
        let open = fake.open.clone();
        requests
            .map(move |request| {
                fake.streamed.fetch_add(1, Ordering::SeqCst);
                request
            })
            // Like the Raft core, accept requests ahead of their responses.
            .map(move |request| {
                let mut open = open.clone();
                async move {
                    let _ = open.wait_for(|open| *open).await.is_ok();
                    Ok(matched(&request))
                }
            })
            .buffered(64)
            .boxed()
    }

    fn copies(&self, _: crate::log::Wanted) -> Response<Vec<u8>> {
        InboundError::Starting.response()
    }

    fn peer_status(&self) -> Option<PeerStatus> {
        Some(PeerStatus {
            incarnation: 4,
            is_founder: false,
            slowness: Default::default(),
            needs_resync: true,
            voted: Some((3, 1)),
            last: None,
            leads: None,
            disk_percent: 0,
            is_witness: false,
            stored: None,
            levels: Default::default(),
            contacts: Default::default(),
            accepts: Some(WriteKind::Messages),
            config: ConfigChecksum::of(&BTreeMap::new(), &[]),
        })
    }

    fn entries(&self, _: Option<u64>, _: bool) -> Response<AppendEntriesRequest> {
        InboundError::Starting.response()
    }

    fn call(&self, _from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        let fake = self.0.clone();
        Box::pin(async move {
            fake.called.lock().unwrap().push(request.clone());
            if let [b'w', tenths] = request[..] {
                tokio::time::sleep(Duration::from_millis(100) * tenths.into()).await;
            }
            request
        })
    }

    fn lost(&self, from: NodeId) {
        assert_eq!(from, 1);
        self.0.lost.fetch_add(1, Ordering::SeqCst);
    }
}

/// Lease duration of both nodes.
const LEASE: Duration = Duration::from_millis(300);

struct Pair {
    fake: Arc<FakeNode>,
    gate: watch::Sender<bool>,
    network: Network,
    server: tokio::task::JoinHandle<()>,
}

/// A network whose first connection leads to the address `two`, and all others to `later`.
struct Redirected {
    net: Arc<MemoryNet>,
    later: &'static str,
    connections: AtomicUsize,
}

impl Net for Redirected {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        self.net.listen(address)
    }

    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        let is_first = self.connections.fetch_add(1, Ordering::SeqCst) == 0;
        self.net.connect(if is_first { "two" } else { self.later })
    }
}

/// Returns node 1's network, connected to a fake node 2.
async fn pair() -> Pair {
    pair_with_spare_at("two").await
}

/// A second process of node 2 listens at the address `twin`.
async fn pair_with_spare_at(address: &'static str) -> Pair {
    let net = Arc::new(MemoryNet::default());
    let (gate, open) = watch::channel(false);
    let fake = Arc::new(FakeNode {
        open,
        heartbeat_delay: Mutex::default(),
        streamed: AtomicUsize::new(0),
        lost: AtomicUsize::new(0),
        called: Mutex::default(),
    });
    let peers: BTreeMap<NodeId, String> = [(1, "one".into()), (2, "two".into())].into();
    let identity = |node| Identity {
        group: "g".into(),
        node,
        incarnation: node,
        lease: LEASE,
        history: Default::default(),
        accepts_unknown_nodes: false,
        whitelist: Vec::new(),
        address: String::new(),
    };
    let listener = net.listen("two").await.unwrap();
    let inbound = Arc::new(Shared(fake.clone()));
    let links = || Links::start(&identity(2), &peers, net.clone());
    let server = tokio::spawn(serve(listener, identity(2), links(), inbound.clone()));
    let twin = Identity {
        incarnation: 9,
        ..identity(2)
    };
    tokio::spawn(serve(
        net.listen("twin").await.unwrap(),
        twin,
        links(),
        inbound,
    ));
    let redirected = Redirected {
        net,
        later: address,
        connections: AtomicUsize::new(0),
    };
    let links = Links::start(&identity(1), &peers, Arc::new(redirected));
    links.get(2).unwrap().connected().await.unwrap();
    let log = support::open(&quorumlog_runtime::env::faulty::FaultyFiles::new(1), 1000).unwrap();
    Pair {
        fake,
        gate,
        network: Network {
            timeout: Duration::from_millis(300),
            may_campaign: Arc::new(|_| Ok(())),
            has_yielded: Arc::new(|_| false),
            catch_up: Arc::new(super::CatchUp::new(log, 1 << 20)),
            links,
            is_master_slave: false,
            saved_term: Arc::new(|| 1),
        },
        server,
    }
}

fn leader_vote() -> RaftVote {
    RaftVote::from_leader_id(RaftLeaderId::new(1, 1), true)
}

fn request(index: u64, bytes: usize) -> AppendEntriesRequest {
    let id = |index| raft_log_id(EntryId { term: 1, index });
    AppendEntriesRequest {
        vote: leader_vote(),
        prev_log_id: index.checked_sub(1).map(id),
        entries: vec![LogEntry {
            stamp: None,
            id: id(index),
            content: EntryPayload::Normal(Payload(Bytes::from(vec![7; bytes]).into())),
            position: 0,
        }],
        leader_commit: None,
    }
}

fn option() -> RPCOption {
    RPCOption::new(Duration::from_millis(50))
}

#[tokio::test(start_paused = true)]
async fn a_node_reports_its_status() {
    let pair = pair().await;
    let link = pair.network.links.get(2).unwrap();
    let asked = link.peer_status(Duration::from_secs(20));
    assert_eq!(asked.await, Shared(pair.fake.clone()).peer_status());
}

#[tokio::test(start_paused = true)]
async fn appends_are_pipelined_up_to_the_window_and_answered_in_order() {
    let mut pair = pair().await;
    let mut client = pair.network.new_client(2, &Peer::default()).await;
    let requests = stream::iter((0..200).map(|index| request(index, 100)));
    let mut answers = client.stream_append(requests, option()).await.unwrap();
    let mut got = Vec::new();
    let all = async {
        while let Some(answer) = answers.next().await {
            got.push(answer.unwrap().unwrap().unwrap().index());
        }
    };
    let opened = async {
        until(|| pair.fake.streamed.load(Ordering::SeqCst) == 64).await;
        // Wait, so that a window larger than 64 would show.
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(pair.fake.streamed.load(Ordering::SeqCst), 64);
        pair.gate.send_replace(true);
    };
    tokio::join!(all, opened);
    assert_eq!(got, (0..200).collect::<Vec<u64>>());
}

#[tokio::test(start_paused = true)]
async fn heartbeats_and_votes_pass_while_appends_are_stuck() {
    let mut pair = pair().await;
    let mut bulk = pair.network.new_client(2, &Peer::default()).await;
    let requests = stream::iter((0..64).map(|index| request(index, 300_000)));
    let mut stuck = bulk.stream_append(requests, option()).await.unwrap();
    let waiting = tokio::time::timeout(Duration::from_millis(200), stuck.next()).await;
    assert!(waiting.is_err());
    let mut heart = pair.network.new_heartbeat_client(2, &Peer::default()).await;
    let mut beat = request(0, 0);
    beat.entries.clear();
    let beats = stream::iter([beat]);
    let option = RPCOption::new(Duration::from_secs(5));
    let mut answers = heart.stream_append(beats, option.clone()).await.unwrap();
    assert_eq!(answers.next().await.unwrap().unwrap().unwrap(), None);
    assert!(answers.next().await.is_none());
    let vote = RaftVote::from_leader_id(RaftLeaderId::new(2, 1), false);
    let asked = VoteRequest::new(vote, None);
    let voted = bulk_client(&mut pair)
        .await
        .vote(asked.clone(), option.clone())
        .await;
    assert!(voted.unwrap().vote_granted);
    let voted = bulk_client(&mut pair).await.pre_vote(asked, option).await;
    assert!(
        !voted.unwrap().vote_granted,
        "a pre-vote must be sent as a pre-vote"
    );
}

#[tokio::test(start_paused = true)]
async fn a_path_of_unknown_rate_gets_only_the_initial_window() {
    let mut pair = pair().await;
    let mut client = bulk_client(&mut pair).await;
    let requests = stream::iter((0..64).map(|index| request(index, 100 << 10)));
    let mut answers = client.stream_append(requests, option()).await.unwrap();
    let waiting = tokio::time::timeout(Duration::from_millis(500), answers.next()).await;
    assert!(waiting.is_err());
    let streamed = pair.fake.streamed.load(Ordering::SeqCst);
    assert_eq!(streamed, 3, "requests in flight");
}

#[tokio::test(start_paused = true)]
async fn a_slow_heartbeat_is_repeated_only_at_the_same_process() {
    for (address, expected_ms) in [("two", 10), ("twin", 200)] {
        let mut pair = pair_with_spare_at(address).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        *pair.fake.heartbeat_delay.lock().unwrap() = Some(Duration::from_millis(200));
        let mut heart = pair.network.new_heartbeat_client(2, &Peer::default()).await;
        let mut beat = request(0, 0);
        beat.entries.clear();
        let begun = tokio::time::Instant::now();
        let option = RPCOption::new(Duration::from_secs(5));
        heart.append_entries(beat, option).await.unwrap().unwrap();
        assert_eq!(
            begun.elapsed().as_millis(),
            expected_ms,
            "spare at {address}"
        );
    }
}

/// The replica still reads each request, as it does with a stuck disk.
#[tokio::test(start_paused = true)]
async fn later_requests_do_not_keep_a_stream_without_responses_open() {
    let mut pair = pair().await;
    let mut client = bulk_client(&mut pair).await;
    let requests = stream::iter(0..).then(|index| async move {
        tokio::time::sleep(Duration::from_millis(300)).await;
        request(index, 10)
    });
    let requests = Box::pin(requests);
    let mut answers = client.stream_append(requests, option()).await.unwrap();
    let answer = tokio::time::timeout(Duration::from_secs(5), answers.next()).await;
    assert!(answer.expect("the stream fails").unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_request_that_exceeds_the_window_is_split_and_the_rest_of_a_probe_is_not_sent() {
    for (is_probe, last_matched) in [(false, 3), (true, 0)] {
        let mut pair = pair().await;
        pair.gate.send_replace(true);
        let mut large = request(0, 100 << 10);
        for index in 1..4 {
            let mut entry = request(index, 100 << 10).entries.remove(0);
            entry.position = large.entries.last().unwrap().end();
            large.entries.push(entry);
        }
        let rest = stream::pending().take(usize::from(!is_probe));
        let requests = stream::iter([large]).chain(rest);
        let mut client = bulk_client(&mut pair).await;
        let answers = client.stream_append(requests, option()).await.unwrap();
        let answers = answers.take_until(tokio::time::sleep(Duration::from_secs(1)));
        let indexes = answers.map(|answer| answer.unwrap().unwrap().unwrap().index());
        let matched: Vec<u64> = indexes.collect().await;
        assert_eq!((matched[0], matched.last()), (0, Some(&last_matched)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_started_read_of_the_log_completes_while_the_window_is_full() {
    let mut pair = pair().await;
    let mut large = request(0, 100 << 10);
    for index in 1..20 {
        let mut entry = request(index, 100 << 10).entries.remove(0);
        entry.position = large.entries.last().unwrap().end();
        large.entries.push(entry);
    }
    let (read, has_read) = tokio::sync::oneshot::channel();
    let slow = async move {
        tokio::time::sleep(Duration::from_millis(10)).await;
        _ = read.send(());
        request(20, 10)
    };
    let requests = Box::pin(stream::iter([large]).chain(stream::once(slow)));
    let mut client = bulk_client(&mut pair).await;
    let mut answers = client.stream_append(requests, option()).await.unwrap();
    tokio::select! {
        answer = answers.next() => panic!("the stream ended first: {answer:?}"),
        read = has_read => read.unwrap(),
    }
}

async fn bulk_client(pair: &mut Pair) -> <Network as RaftNetworkFactory<TypeConfig>>::Network {
    pair.network.new_client(2, &Peer::default()).await
}

#[tokio::test(start_paused = true)]
async fn a_stream_without_progress_ends_with_an_error() {
    let mut pair = pair().await;
    let mut client = pair.network.new_client(2, &Peer::default()).await;
    let requests = stream::iter([request(0, 10)]).chain(stream::pending());
    let mut answers = client.stream_append(requests, option()).await.unwrap();
    let before = tokio::time::Instant::now();
    let answer = answers.next().await.unwrap();
    assert!(answer.is_err(), "{answer:?}");
    assert!(before.elapsed() < Duration::from_secs(4));
    assert!(answers.next().await.is_none());
    drop(answers);
    // The abandoned stream must not block the next one.
    pair.gate.send_replace(true);
    let requests = stream::iter([request(0, 10)]);
    let mut answers = client.stream_append(requests, option()).await.unwrap();
    assert!(answers.next().await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_empty_request_is_delayed_briefly_and_then_sent() {
    let mut pair = pair().await;
    pair.gate.send_replace(true);
    let mut empty = request(1, 0);
    empty.entries.clear();
    let ends = stream::iter([empty.clone()]).boxed();
    let pauses = stream::iter([empty.clone()])
        .chain(stream::pending())
        .boxed();
    let continues = stream::iter([empty, request(1, 10)])
        .chain(stream::pending())
        .boxed();
    for (requests, answered, waited_ms) in [(ends, 0, 0), (pauses, 0, 3), (continues, 1, 0)] {
        let before = pair.fake.streamed.load(Ordering::SeqCst);
        let begun = tokio::time::Instant::now();
        let mut client = pair.network.new_client(2, &Peer::default()).await;
        let mut answers = client.stream_append(requests, option()).await.unwrap();
        let matched = answers.next().await.unwrap().unwrap().unwrap();
        assert_eq!(matched.map(|id| id.index()), Some(answered));
        assert_eq!(begun.elapsed(), Duration::from_millis(waited_ms));
        assert_eq!(pair.fake.streamed.load(Ordering::SeqCst) - before, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_grant_starts_when_its_own_request_was_sent() {
    let mut pair = pair().await;
    let link = pair.network.links.get(2).unwrap();
    let mut client = pair.network.new_client(2, &Peer::default()).await;
    let pause = Duration::from_millis(100);
    // The second request adds no entries, so both responses look the same.
    let mut second = request(1, 0);
    second.entries.clear();
    let second = stream::once(Box::pin(async move {
        tokio::time::sleep(pause).await;
        second
    }));
    let requests = stream::iter([request(0, 10)]).chain(second);
    let begun = tokio::time::Instant::now();
    let mut answers = client.stream_append(requests, option()).await.unwrap();
    let waiting = tokio::time::timeout(3 * pause, answers.next()).await;
    assert!(waiting.is_err());
    assert_eq!(link.lease_grant(1), None);
    pair.gate.send_replace(true);
    for sent in [Duration::ZERO, pause] {
        assert!(answers.next().await.unwrap().is_ok());
        let grant = link.lease_grant(1).unwrap();
        assert_eq!((grant.sent - begun, grant.lease), (sent, LEASE));
    }
    assert_eq!(
        link.lease_grant(2),
        None,
        "a grant is valid only in its own term"
    );
    let mut heart = pair.network.new_heartbeat_client(2, &Peer::default()).await;
    let mut beat = request(1, 0);
    beat.entries.clear();
    let now = tokio::time::Instant::now();
    heart.append_entries(beat, option()).await.unwrap().unwrap();
    assert_eq!(link.lease_grant(1).unwrap().sent, now);
}

#[tokio::test(start_paused = true)]
async fn a_closed_connection_fails_pending_requests_immediately() {
    let mut pair = pair().await;
    let mut client = pair.network.new_client(2, &Peer::default()).await;
    let requests = stream::iter([request(0, 10)]).chain(stream::pending());
    let mut answers = client.stream_append(requests, option()).await.unwrap();
    let waiting = tokio::time::timeout(Duration::from_millis(100), answers.next()).await;
    assert!(waiting.is_err());
    pair.server.abort();
    let answer = tokio::time::timeout(Duration::from_millis(1), answers.next()).await;
    assert!(answer.unwrap().unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn the_listener_reports_a_disconnected_node() {
    let pair = pair().await;
    assert_eq!(pair.fake.lost.load(Ordering::SeqCst), 0);
    let link = pair.network.links.get(2).unwrap();
    let answer = link
        .call(Bytes::from_static(b"echo"), Duration::from_secs(5))
        .await;
    assert_eq!(answer.unwrap(), "echo");
    link.stop();
    until(|| pair.fake.lost.load(Ordering::SeqCst) == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_carries_only_responses_stays_open() {
    let pair = pair().await;
    let link = pair.network.links.get(2).unwrap();
    let call = |tenths| link.call(vec![b'w', tenths].into(), Duration::from_secs(20));
    for response in join_all((0..100).map(call)).await {
        response.expect("the connection stays open");
    }
}

/// Only the multi-threaded scheduler reorders tasks, and it cannot pause time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_arrive_in_the_order_in_which_they_started() {
    /// A number of calls that exceeds the capacity of a connection's queue for calls.
    const CALLS: u32 = 1_000;
    let pair = pair().await;
    let mut calls = JoinSet::new();
    for call in 0..CALLS {
        let link = pair.network.links.get(2).unwrap();
        let request = Bytes::copy_from_slice(&call.to_be_bytes());
        let call = async move { link.call(request, Duration::from_secs(20)).await };
        calls.spawn(begin(call));
    }
    while let Some(answer) = calls.join_next().await {
        answer.unwrap().unwrap();
    }
    let called = pair.fake.called.lock().unwrap();
    let late = called.windows(2).find(|pair| pair[0] > pair[1]);
    assert_eq!((called.len(), late), (CALLS as usize, None));
}

#[tokio::test(start_paused = true)]
async fn a_caller_with_an_unknown_address_receives_no_byte() {
    let net = Arc::new(MemoryNet::default());
    let us = Identity {
        group: "secret".into(),
        node: 2,
        incarnation: 2,
        lease: LEASE,
        history: Default::default(),
        accepts_unknown_nodes: true,
        whitelist: vec!["10.1.0.0/16".parse().unwrap()],
        address: String::new(),
    };
    let fake = Arc::new(FakeNode {
        heartbeat_delay: Mutex::default(),
        open: watch::channel(false).1,
        streamed: AtomicUsize::new(0),
        lost: AtomicUsize::new(0),
        called: Mutex::default(),
    });
    let peers = [(1, "10.0.0.1:1".to_string())].into();
    let links = Links::start(&us, &peers, Arc::new(MemoryNet::default()));
    let listener = net.listen("two").await.unwrap();
    tokio::spawn(serve(listener, us, links, Arc::new(Shared(fake))));
    let greet = async |from: [u8; 4], group: &str| {
        let stream = net.dial((from, 1).into(), "two").unwrap();
        let (reader, mut writer) = tokio::io::split(stream);
        let hello = handshake::Hello {
            history: Default::default(),
            group: group.into(),
            from: 1,
            to: 2,
            incarnation: 1,
        };
        handshake::greet(&mut handshake::reader(reader), &mut writer, &hello).await
    };
    for group in ["guess", "secret"] {
        let outcome = greet([10, 0, 0, 9], group).await;
        assert!(
            matches!(outcome, Err(handshake::HandshakeError::Closed)),
            "{outcome:?}"
        );
    }
    // A member and a whitelisted caller still get the reason for a mismatch.
    for from in [[10, 0, 0, 1], [10, 1, 0, 1]] {
        let reason = greet(from, "guess").await.unwrap_err().to_string();
        assert!(reason.contains("secret"), "{reason}");
        greet(from, "secret").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_closed_stream_that_connects_late_does_not_replace_its_successor() {
    let mut pair = pair().await;
    pair.gate.send_replace(true);
    let mut earlier = pair.network.new_client(2, &Peer::default()).await;
    let mut later = pair.network.new_client(2, &Peer::default()).await;
    let closed = earlier.stream_append(stream::empty(), option()).await;
    let requests = stream::iter([0, 1]).then(|index| async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        request(index, 10)
    });
    let mut answers = later
        .stream_append(requests.boxed(), option())
        .await
        .unwrap();
    answers.next().await.unwrap().unwrap().unwrap();
    assert_eq!(closed.unwrap().count().await, 0);
    answers.next().await.unwrap().unwrap().unwrap();
}
