//! Tests of the peer port with foreign nodes and invalid data, and of the errors of calls between
//! nodes.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::{CALLS_PER_LINK, CallError, Group, Role, StartError, WriteKind};
use quorumlog_runtime::env::{Net, seeded_tokio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::support::{Cluster, Echo, PATIENCE, Recorder, config, eventually};

/// Sends bytes to a peer port and waits until the node closes the connection.
async fn closed_after(cluster: &Cluster, address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = cluster.net.connect(address).await.unwrap();
    // The node may close before everything is written.
    let _ = stream.write_all(bytes).await;
    let mut answer = Vec::new();
    let end = timeout(PATIENCE, stream.read_to_end(&mut answer)).await;
    assert!(end.is_ok(), "the connection stays open");
    answer
}

/// Waits until node 1 is connected to node `to`. An election does not need this connection.
async fn wait_connected(cluster: &Cluster, to: u64) {
    eventually("node 1 is connected", || {
        let down = cluster.group(1).disconnected_peers();
        !down.contains(&to)
    })
    .await;
}

/// Returns deterministic pseudo-random bytes.
fn noise(bytes: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..bytes).map(|_| next()).collect()
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn invalid_data_on_the_peer_port_only_closes_that_connection() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let term = cluster.group(leader).view().borrow().term;
    let address = &cluster.peers[&leader];
    let huge = u32::MAX.to_le_bytes();
    let bits: [&[u8]; 6] = [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        &noise(1 << 20),
        &huge,
        &[0; 64],
        // An incomplete frame, which the handshake timeout ends.
        &[100, 0, 0, 0, 1, 2, 3],
        b"",
    ];
    for bytes in bits {
        assert_eq!(closed_after(&cluster, address, bytes).await, b"");
        cluster.write(leader, b"still here").await.unwrap();
    }
    // Many idle connections at the same time.
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(cluster.net.connect(address).await.unwrap());
    }
    for _ in 0..20 {
        cluster.write(leader, b"still here").await.unwrap();
    }
    cluster.all_applied(26).await;
    cluster.assert_all_the_same();
    assert_eq!(cluster.group(leader).view().borrow().term, term);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_second_process_with_the_id_of_a_connected_voter_is_rejected() {
    const TWIN: u64 = 9;
    let mut cluster = Cluster::start(3).await;
    cluster.acknowledge(b"before").await;
    eventually("all voters are connected", || {
        let down = |node| cluster.group(node).disconnected_peers();
        (1..=3).all(|node| down(node).is_empty())
    })
    .await;
    let mut twin = cluster.config(3);
    twin.dir = cluster.dir.path().join("twin");
    twin.listen = format!("127.0.0.1:{TWIN}");
    cluster.start_node_with(TWIN, twin).await;
    // The span exceeds the longest reconnect delay.
    eventually("no voter accepts the twin", || {
        let span = Duration::from_secs(1);
        cluster.group(TWIN).unreachable_peers(span).len() == 2
    })
    .await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_copy_of_a_voter_does_not_lead_while_its_original_is_down() {
    const COPY: u64 = 9;
    let mut cluster = Cluster::start(3).await;
    cluster.acknowledge(b"before").await;
    cluster.all_applied(1).await;
    let leader = cluster.leader().await;
    let mut copy = cluster.config(leader);
    let mut cp = std::process::Command::new("cp");
    let original = std::mem::replace(&mut copy.dir, cluster.dir.path().join("copy"));
    assert!(
        cp.arg("-r")
            .args([&original, &copy.dir])
            .status()
            .unwrap()
            .success()
    );
    copy.listen = format!("127.0.0.1:{COPY}");
    cluster.start_node_with(COPY, copy).await;
    sleep(Duration::from_secs(5)).await;

    // The copy is the only candidate that the other voters can reach.
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    cluster.cuts.isolate(leader);
    cluster.cuts.cut_off(others[0], others[1]);
    sleep(Duration::from_secs(15)).await;
    assert_ne!(cluster.role(COPY), Role::Leader, "the copy leads");
    cluster.cuts.heal();
    cluster.stop_node(leader).await;
    cluster.start_node(leader).await;
    cluster.stop_node(others[0]).await;
    let next = cluster.leader_among(&[leader, others[1]]).await;
    cluster.write(next, b"after").await.unwrap();
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn nodes_with_a_wrong_group_or_id_receive_no_data() {
    let mut cluster = Cluster::new(3);
    cluster.start_two_of_three().await;
    let leader = cluster.leader().await;
    let term = cluster.group(leader).view().borrow().term;

    // A node with node 3's address and id, but from another group.
    let mut stranger = cluster.config(3);
    stranger.group = "another".into();
    cluster.start_node_with(3, stranger).await;
    cluster.write(leader, b"1").await.unwrap();
    let answer = cluster
        .group(leader)
        .call(3, Bytes::from_static(b"?"), Duration::from_millis(300))
        .await;
    assert!(matches!(answer, Err(CallError::NotSent(_))), "{answer:?}");
    sleep(Duration::from_millis(1500)).await;
    let status = cluster.group(3).status().await;
    assert_eq!((status.leader, status.applied), (None, None));
    assert_ne!(status.role, Role::Leader);
    cluster.stop_node(3).await;

    // A node at node 3's address that is configured as node 4.
    let mut peers = cluster.peers.clone();
    peers.insert(4, peers[&3].clone());
    let fourth = config(cluster.dir.path(), "g", 4, &peers);
    cluster.start_node_with(4, fourth).await;
    sleep(Duration::from_millis(1500)).await;
    let status = cluster.group(4).status().await;
    assert_eq!((status.leader, status.applied), (None, None));
    cluster.stop_node(4).await;

    cluster.write(leader, b"2").await.unwrap();
    assert_eq!(cluster.group(leader).view().borrow().term, term);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn calls_reach_the_service_of_every_node() {
    let cluster = Cluster::start(3).await;
    cluster.leader().await;
    for to in 1..=3 {
        wait_connected(&cluster, to).await;
        let answer = cluster
            .group(1)
            .call(to, Bytes::from_static(b"hello"), PATIENCE)
            .await
            .unwrap();
        assert_eq!(answer, format!("1>{to}:hello"));
    }
    // Many large calls at the same time.
    let request = Bytes::from(vec![b'x'; 2 << 20]);
    let calls = (0..20).map(|_| cluster.group(1).call(2, request.clone(), PATIENCE));
    for answer in futures_util::future::join_all(calls).await {
        assert_eq!(answer.unwrap().len(), request.len() + 4);
    }
    let unknown = cluster
        .group(1)
        .call(9, Bytes::new(), Duration::from_secs(1))
        .await;
    assert!(matches!(unknown, Err(CallError::NotSent(_))), "{unknown:?}");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_call_error_reports_whether_the_call_may_have_been_executed() {
    let mut cluster = Cluster::new(3);
    cluster.start_two_of_three().await;
    cluster.leader().await;
    wait_connected(&cluster, 2).await;
    let call = |to, text: &'static [u8], ms| {
        let group = cluster.group(1).clone();
        async move {
            let bound = Duration::from_millis(ms);
            group.call(to, Bytes::from_static(text), bound).await
        }
    };
    // Node 3 is not running.
    let never = call(3, b"?", 300).await;
    assert!(matches!(never, Err(CallError::NotSent(_))), "{never:?}");
    // Node 2 is running, but responds after the deadline.
    let late = call(2, b"sleep 2000", 200).await;
    assert!(matches!(late, Err(CallError::NoAnswer(_))), "{late:?}");
    // A call to the local node also fails if the response is late.
    let late = call(1, b"sleep 2000", 200).await;
    assert!(matches!(late, Err(CallError::NoAnswer(_))), "{late:?}");
    // The peer stops during the call, which must fail before its deadline.
    let lost = tokio::spawn(call(2, b"sleep 60000", 60_000));
    sleep(Duration::from_millis(300)).await;
    cluster.stop_node(2).await;
    let lost = timeout(PATIENCE, lost).await.unwrap().unwrap();
    assert!(matches!(lost, Err(CallError::NoAnswer(_))), "{lost:?}");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn cancelled_calls_do_not_make_the_peer_refuse_later_calls() {
    let cluster = Cluster::start(3).await;
    wait_connected(&cluster, 2).await;
    let call = |text: &'static str, ms| {
        cluster
            .group(1)
            .call(2, text.into(), Duration::from_millis(ms))
    };
    let abandoned = (0..CALLS_PER_LINK).map(|_| call("sleep 20000", 100));
    for result in futures_util::future::join_all(abandoned).await {
        assert!(matches!(result, Err(CallError::NoAnswer(_))), "{result:?}");
    }
    assert_eq!(call("next", 100).await.unwrap(), "1>2:next");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn an_unresponsive_connection_is_replaced() {
    let cluster = Cluster::start(2).await;
    let leader = cluster.leader().await;
    let other = 3 - leader;
    cluster.write(leader, b"1").await.unwrap();
    // The other node's packets are dropped, and neither side closes the connection.
    cluster.cuts.cut_one_way(other, leader);
    let silent = cluster
        .group(leader)
        .call(other, Bytes::from_static(b"?"), Duration::from_secs(30))
        .await;
    assert!(matches!(silent, Err(CallError::NoAnswer(_))), "{silent:?}");
    cluster.cuts.heal();
    let leader = cluster.leader().await;
    cluster.write(leader, b"2").await.unwrap();
    cluster.all_applied(2).await;
    cluster.assert_all_the_same();
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_failed_start_reports_its_cause() {
    let cluster = Cluster::start(1).await;
    let start = |config| {
        Group::start(
            config,
            cluster.env(1),
            |_| Ok(Box::new(Recorder::default())),
            std::sync::Arc::new(Echo { node: 1 }),
            Box::new(|_| {}),
        )
    };
    let text = |started: Result<Group, StartError>| started.err().unwrap().to_string();

    let mut stranger = cluster.config(1);
    stranger.node = 7;
    assert!(text(start(stranger).await).contains("node n6"));

    let mut taken = cluster.config(1);
    taken.dir = cluster.dir.path().join("elsewhere");
    let said = text(start(taken).await);
    assert!(said.contains(&cluster.peers[&1]), "{said}");

    let said = text(start(cluster.config(1)).await);
    assert!(said.contains("in use by another process"), "{said}");
    eventually("the first node still accepts writes", || {
        cluster.group(1).gate(WriteKind::Messages).is_ok()
    })
    .await;
}

/// Such a node would elect itself whenever it has no leader, and impose its own log on the others.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_node_bootstrapped_alone_cannot_join_a_group() {
    let mut cluster = Cluster::new(3);
    let mut alone = cluster.config(3);
    alone.peers.retain(|node, _| *node == 3);
    cluster.start_node_with(3, alone).await;
    cluster.acknowledge(&[1]).await;
    cluster.stop_node(3).await;
    let joined = Group::start(
        cluster.config(3),
        cluster.env(3),
        |_| Ok(Box::new(Recorder::default())),
        std::sync::Arc::new(Echo { node: 3 }),
        Box::new(|_| {}),
    );
    let error = joined.await.err().expect("refused").to_string();
    assert!(error.contains("a single-node group"), "{error}");
}
