//! Topic routes from the name servers: new topics, and nodes that are unresponsive without closing
//! their connections, as after a power cut.

mod agreement;
mod conflicts;
mod fronts;
mod group_address;
mod lost_pulls;
mod several_groups;

use std::net::SocketAddr;
use std::pin::pin;

use quorumlog_drills::wire::Route;
use tokio::time::{Instant, timeout};

use super::assert_elapsed;
use crate::common::prelude::*;

const TOPIC: &str = "routes";
const PATIENCE: Duration = Duration::from_secs(20);

/// Asks a name server over a new connection, because one that has just started closes connections.
async fn route_at(server: SocketAddr, topic: &str) -> Result<Route, WireError> {
    Connection::open(server, PATIENCE).await?.route(topic).await
}

/// Returns the address of the write front that points at `node` while all nodes serve.
fn front(route: &Route, leader: usize, node: usize) -> Option<&String> {
    let number = match node {
        0 => leader,
        _ if node == leader => 0,
        _ => node,
    };
    let name = format!("{BROKER}-front-n{number}");
    let mut brokers = route.broker_datas.iter();
    let broker = brokers.find(|broker| broker.broker_name == name)?;
    broker.broker_addrs.get(&0)
}

/// A client that connects to an unresponsive node would use up its whole send timeout.
#[apply(simulated)]
async fn the_write_front_of_an_unresponsive_node_moves_to_a_live_node() {
    let mut cluster = Setup::default().start(TOPIC, 4).await;
    let leader = cluster.leader().await;
    let silent = (leader + 1) % 3;
    let own = cluster.wait_route_where(leader, TOPIC, |route| {
        (0..3).all(|at| front(route, leader, at).is_some())
    });
    let own = own.await;
    cluster.pause(silent);
    let moved = |route: &Route| front(route, leader, silent) != front(&own, leader, silent);
    let route = cluster.wait_route_where(leader, TOPIC, moved).await;
    let living = [
        front(&own, leader, leader),
        front(&own, leader, (leader + 2) % 3),
    ];
    assert!(living.contains(&front(&route, leader, silent)), "{route:?}");
    assert_eq!(front(&route, leader, leader), living[0]);
    cluster.resume(silent);
    let back = |route: &Route| front(route, leader, silent) == front(&own, leader, silent);
    cluster.wait_route_where(leader, TOPIC, back).await;
}

#[apply(simulated)]
async fn a_standalone_name_server_moves_write_fronts_to_live_nodes() {
    let apart = Pair::of_files(Vec::new()).await;
    let setup = Setup::default().with("namesrvAddr", &apart.name_server.to_string());
    let mut cluster = setup.start(TOPIC, 4).await;

    let own =
        Vec::from_iter((0..3).map(|at| format!("127.0.0.1:{}", cluster.address(at).port() + 1)));
    let leader = cluster.leader().await;
    let served_by = async |nodes: [usize; 3]| {
        until(&format!("the fronts are at {nodes:?}"), async || {
            let route = route_at(apart.name_server, TOPIC).await;
            route.is_ok_and(|route| {
                (0..3).all(|at| front(&route, leader, at) == Some(&own[nodes[at]]))
            })
        })
        .await;
    };
    served_by([0, 1, 2]).await;
    // The other follower is the substitute.
    let followers = cluster.followers().await;
    let moved = |from: usize, to: usize| [0, 1, 2].map(|at| if at == from { to } else { at });
    cluster.pause(followers[0]);
    served_by(moved(followers[0], followers[1])).await;
    cluster.resume(followers[0]);
    cluster.kill(&followers[1..]);
    served_by(moved(followers[1], followers[0])).await;
}

/// A client has time for the next name server only if the first one fails quickly.
#[apply(simulated)]
async fn a_node_outside_the_group_fails_a_route_request_quickly() {
    let mut cluster = Cluster::prepare(Setup::default()).await;
    cluster.spawn(0);
    let is_listening = async || {
        Connection::open(cluster.name_server(0), PATIENCE)
            .await
            .is_ok()
    };
    until("the name server listens", is_listening).await;
    let (naming, begun) = (cluster.connect_name_server(0).await, Instant::now());
    let route = naming.route(TOPIC).await;
    assert!(route.is_err() && naming.closed().is_some(), "{route:?}");
    // The node first waits 200 ms for connections to its peers.
    assert_elapsed(begun, 0..=210);
}

/// RocketMQ's tools look up each broker name of a route in the cluster table.
#[apply(simulated)]
async fn every_name_of_a_route_is_in_the_cluster_table_and_the_group_is_listed_once() {
    let apart = Pair::of_files(Vec::new()).await;
    let cluster =
        Cluster::start_with(Setup::default().with("namesrvAddr", &apart.name_server.to_string()))
            .await;
    for server in [cluster.name_server(0), apart.name_server] {
        let mut table = String::new();
        until("the table has the group and three fronts", async || {
            let Ok(naming) = Connection::open(server, PATIENCE).await else {
                return false;
            };
            let reply = naming.call(Frame::request(code::CLUSTER_INFO)).await;
            table = reply.map_or(String::new(), |reply| {
                String::from_utf8_lossy(&reply.body).into()
            });
            table.matches("brokerAddrs").count() == 4
        })
        .await;
        assert!(table.ends_with(&format!("[\"{BROKER}\"]}}}}")), "{table}");
    }
}

/// A client that gets TOPIC_NOT_EXIST retries only after 30 s.
#[apply(simulated)]
async fn a_lagging_name_server_still_routes_new_topics() {
    let mut cluster = Cluster::start().await;
    let behind = cluster.followers().await[0];
    // The reserve exceeds the disk size, so this node appends no entries.
    let reserve = format!("diskReserveBytes={}", 1u64 << 60);
    cluster.restart_with(behind, &reserve).await;

    let leader = cluster.connect_leader().await;
    let made = leader.create_topic(&Topic::new("new", 1)).await;
    made.expect("a topic");
    let server = cluster.connect_name_server(behind).await;
    server.route("new").await.expect("a route");
    let missing = server.route("never-made").await;
    assert_code(missing, 17);
}

/// Matches RocketMQ's name server. Some older clients can parse only unquoted broker IDs.
#[apply(simulated)]
async fn broker_ids_are_quoted_only_for_clients_that_support_it() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let server = cluster.connect_name_server(0).await;
    // The Go client, the last Java client before 4.9.4, Java 4.9.4, and an old client that requests
    // standard JSON.
    for (version, asks, quoted) in [
        (317, false, false),
        (400, false, false),
        (401, false, true),
        (317, true, true),
    ] {
        for (request, quoted) in [(code::ROUTE, quoted), (code::CLUSTER_INFO, false)] {
            let mut frame = Frame::request(request).with("topic", TOPIC);
            if asks {
                frame = frame.with("acceptStandardJsonOnly", true);
            }
            let reply = call_ok(&server, Frame { version, ..frame }).await;
            let body = String::from_utf8_lossy(&reply.body);
            let first = body.split("\"brokerAddrs\":{").nth(1).expect("a broker");
            assert_eq!(
                first.starts_with("\"0\":"),
                quoted,
                "{version} {asks} {request}: {body}"
            );
        }
    }
}

#[apply(simulated)]
async fn a_leader_reports_a_missing_topic_once_its_lease_is_renewed() {
    let mut cluster = Cluster::start().await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let naming = cluster.connect_name_server(leader).await;
    // Two voters remain, and the paused one cannot be elected without the leader's vote.
    cluster.kill(&followers[..1]);
    cluster.pause(followers[1]);
    sleep(Duration::from_millis(450)).await;
    let mut route = pin!(naming.route("absent"));
    let early = timeout(Duration::from_millis(50), &mut route).await;
    assert!(early.is_err(), "a response without a lease: {early:?}");
    cluster.resume(followers[1]);
    let resumed = Instant::now();
    let route = route.await;
    // The lease lapsed 200 ms before the follower resumed. A leader without a lease pauses its
    // heartbeats for 750 ms. The next heartbeat and the next check of the lease take 50 ms each.
    assert_elapsed(resumed, 0..=660);
    assert_code(route, 17);
}
