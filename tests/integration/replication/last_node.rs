//! Behaviour of the last reachable node of three. It serves committed data, rejects sends with a
//! reason, and never reports a topic or offset as nonexistent.

use tokio::time::Instant;

use crate::common::prelude::*;
use crate::messaging::semantics::send;

const TOPIC: &str = "one_left";
const GROUP: &str = "readers";
const MESSAGES: usize = 3;
const PATIENCE: Duration = Duration::from_secs(20);
/// Acceptable latency of an offset query. A starting consumer sends one per queue.
const QUERY_MAX: Duration = Duration::from_millis(250);

/// Starts a cluster with a topic, and waits until each node knows all client addresses.
async fn start(setup: Setup) -> Cluster {
    let cluster = setup.start(TOPIC, 2).await;
    for at in 0..3 {
        // The route lists the group's broker name and three write fronts.
        cluster
            .wait_route_where(at, TOPIC, |route| route.broker_datas.len() == 4)
            .await;
    }
    cluster
}

#[apply(simulated)]
async fn a_surviving_leader_serves_committed_data() {
    check_last_node(true).await;
}

#[apply(simulated)]
async fn a_surviving_follower_serves_committed_data() {
    check_last_node(false).await;
}

async fn check_last_node(leader_survives: bool) {
    let mut cluster = start(Setup::default()).await;
    let leader = cluster.leader().await;
    let connection = cluster.connect(leader).await;
    subscribe(&connection, "c", GROUP, TOPIC).await;
    for number in 0..MESSAGES {
        send(
            &connection,
            &Message::new(TOPIC, 0, &format!("{number}"), "text"),
        )
        .await;
    }
    let committed = connection.commit_offset(GROUP, TOPIC, 0, 2).await;
    committed.expect("a commit");
    let left = if leader_survives {
        leader
    } else {
        (leader + 1) % 3
    };
    let node = cluster.connect(left).await;
    read_at_least(&node, Pull::new(GROUP, TOPIC, 0, 0), MESSAGES, PATIENCE).await;
    // A follower learns from the next heartbeat that the offset is committed.
    sleep(Duration::from_millis(100)).await;
    let others: Vec<usize> = (0..3).filter(|at| *at != left).collect();
    cluster.kill(&others);
    sleep(Duration::from_secs(1)).await;

    // The group of the tools has never been used, and cannot be created now.
    for group in [GROUP, "TOOLS_CONSUMER"] {
        let pulled = node.pull(&Pull::new(group, TOPIC, 0, 0)).await;
        assert_eq!(pulled.map(|pulled| pulled.records.len()), Ok(MESSAGES));
    }
    let begun = Instant::now();
    assert_eq!(node.consumer_offset(GROUP, TOPIC, 0).await, Ok(Some(2)));
    assert!(begun.elapsed() < QUERY_MAX, "{:?}", begun.elapsed());
    let unknown = node.consumer_offset(GROUP, TOPIC, 1).await;
    assert!(unknown.is_err(), "{unknown:?}");
    // Every broker name in the route points to the surviving node.
    let own = cluster.address(left).to_string();
    let routed = cluster.wait_route_where(left, TOPIC, |route| {
        let first = |name: &str| route.broker(name)?.broker_addrs.get(&0).cloned();
        let front = |at| first(&format!("{BROKER}-front-n{at}"));
        first(BROKER).as_ref() == Some(&own) && (0..3).all(|at| front(at) == front(left))
    });
    routed.await;
    let refused = send_once(&node, &Message::new(TOPIC, 0, "late", "text")).await;
    assert!(
        matches!(refused, SendOutcome::Fail { code: 1, .. }),
        "{refused:?}"
    );
}

#[apply(simulated)]
async fn a_node_that_restarts_without_a_majority_serves_committed_data() {
    let mut cluster = start(Setup::default()).await;
    let node = cluster.connect(0).await;
    send(&node, &Message::new(TOPIC, 0, "key", "text")).await;
    read_at_least(&node, Pull::new(GROUP, TOPIC, 0, 0), 1, PATIENCE).await;
    // A node records its commit index with later entries, so add one before the node stops.
    send(&node, &Message::new(TOPIC, 1, "later", "text")).await;
    read_at_least(&node, Pull::new(GROUP, TOPIC, 1, 0), 1, PATIENCE).await;
    cluster.kill(&[1, 2]);
    assert!(cluster.terminate(0).await.success());
    cluster.spawn(0);
    let open = async || Connection::open(cluster.address(0), PATIENCE).await;
    let node = retry(PATIENCE, Duration::from_millis(20), open).await;
    let node = node.expect("the node accepts connections");
    read_at_least(&node, Pull::new(GROUP, TOPIC, 0, 0), 1, PATIENCE).await;
}

/// The other nodes may have elected a new leader.
#[apply(simulated)]
async fn an_isolated_leader_does_not_list_itself_as_master() {
    for slave_read in ["true", "false"] {
        let setup = Setup::default().with("slaveReadEnable", slave_read);
        let mut cluster = start(setup).await;
        let leader = cluster.leader().await;
        let own = cluster.address(leader).to_string();
        let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
        others.iter().for_each(|at| cluster.pause(*at));
        let route = cluster.wait_route_where(leader, TOPIC, |route| {
            let group = route.broker(BROKER).expect("the group's own name");
            group.broker_addrs.get(&0) != Some(&own)
        });
        route.await;
        others.iter().for_each(|at| cluster.resume(*at));
    }
}

/// A client that gets TOPIC_NOT_EXIST (17) gives up or recreates the topic. A client whose
/// connection is closed tries the next name server.
#[apply(simulated)]
async fn a_wiped_name_server_does_not_report_topics_as_missing() {
    let mut cluster = start(Setup::default()).await;
    let (emptied, off, left) = (0, 1, 2);
    cluster.kill(&[emptied, off]);
    let dir = cluster.dir().join(format!("n{emptied}"));
    std::fs::remove_dir_all(&dir).expect("the node's directory");
    cluster.spawn(emptied);
    until("the wiped node forwards the query", async || {
        let Ok(name_server) = Connection::open(cluster.name_server(emptied), PATIENCE).await else {
            return false;
        };
        let route = name_server.route(TOPIC).await;
        let brokers = route.map(|route| route.broker_datas.len());
        let is_expected = matches!(brokers, Ok(1..) | Err(WireError::Closed(_)));
        assert!(is_expected, "{brokers:?}");
        brokers.is_ok()
    })
    .await;
    cluster.kill(&[left]);
    let name_server = cluster.connect_name_server(emptied).await;
    let route = name_server.route(TOPIC).await;
    assert!(
        matches!(route, Err(WireError::Closed(_))),
        "no peer is running: {route:?}"
    );
}

/// Operators copy from this log line, so no log field may look like a part of the command.
#[apply(simulated)]
async fn a_node_waiting_for_peers_logs_a_usable_command_and_claims_no_resync() {
    let mut cluster = Cluster::prepare(Setup::default()).await;
    cluster.spawn(0);
    let is_logged = async || cluster[0].log().contains("`quorumlog recover`");
    until("the node logs the command", is_logged).await;
    let status = cluster.terminate(0).await;
    assert!(status.success());
    let lines = cluster[0].log();
    assert!(!lines.contains("quorumlog recover node="), "{lines}");
    assert!(!lines.contains("resyncing from the leader"), "{lines}");
}
