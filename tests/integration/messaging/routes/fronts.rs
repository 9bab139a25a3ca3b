//! The limits on the harm of write fronts, and the moves between the kinds of routes.

use std::net::SocketAddr;

use quorumlog_drills::wire::Route;
use quorumlog_protocol::codes::request::SET_MAINTENANCE;

use super::agreement::{start, until_agreed};
use super::{PATIENCE, TOPIC, front, route_at};
use crate::common::prelude::*;

const QUEUES: i32 = 4;
/// The time in which all name servers reflect a maintenance.
const DRAINED_WITHIN: Duration = Duration::from_secs(4);

/// Returns the address of each broker name with write queues. Asserts that a key keeps its queue.
fn write_targets(route: &Route) -> Vec<SocketAddr> {
    let mut targets = Vec::new();
    for data in route
        .queue_datas
        .iter()
        .filter(|data| data.write_queue_nums > 0)
    {
        assert_eq!(data.write_queue_nums, QUEUES, "{route:?}");
        let broker = route.broker(&data.broker_name).expect("a broker");
        targets.push(broker.broker_addrs[&0].parse().expect("an address"));
    }
    assert!(!targets.is_empty(), "{route:?}");
    targets
}

/// Sends once to each target, without a retry, as an ordered producer does.
async fn send_to_all(targets: &[SocketAddr]) {
    for target in targets {
        let connection = Connection::open(*target, PATIENCE).await;
        let connection = connection.unwrap_or_else(|error| panic!("{target}: {error}"));
        let outcome = send_once(&connection, &Message::new(TOPIC, 0, "key", "body")).await;
        assert!(outcome.stored().is_some(), "{target}: {outcome:?}");
    }
}

/// Returns the write targets in the routes of all name servers.
async fn all_targets(apart: &Pair, cluster: &Cluster) -> Vec<SocketAddr> {
    let built_in = (0..cluster.len()).map(|at| cluster.name_server(at));
    let mut targets = Vec::new();
    for server in built_in.chain([apart.name_server]) {
        let route = route_at(server, TOPIC).await.expect("a route");
        targets.extend(write_targets(&route));
    }
    targets.sort_unstable();
    targets.dedup();
    targets
}

async fn set_maintenance(cluster: &Cluster, at: usize, begins: bool) {
    let request = Frame::request(SET_MAINTENANCE)
        .with("node", format!("n{at}"))
        .with("begins", begins);
    call_ok(&cluster.connect_leader().await, request).await;
    sleep(DRAINED_WITHIN).await;
}

/// Restarts each node by the runbook with changed `keys`. Every route must stay usable.
async fn restart_each_with(apart: &Pair, cluster: &mut Cluster, keys: &str) {
    for at in 0..cluster.len() {
        set_maintenance(cluster, at, true).await;
        let cached = all_targets(apart, cluster).await;
        cluster.terminate(at).await;
        send_to_all(&cached).await;
        cluster.configure(at, keys);
        cluster.restart_dead().await;
        set_maintenance(cluster, at, false).await;
        send_to_all(&all_targets(apart, cluster).await).await;
    }
}

fn sorted(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.sort_unstable();
    addresses
}

/// Returns the client port of the leader, and the write fronts of the followers.
async fn one_port_of_each(cluster: &Cluster) -> Vec<SocketAddr> {
    let leader = cluster.leader().await;
    let port_of = |at| {
        let mut address = cluster.address(at);
        address.set_port(address.port() + u16::from(at != leader));
        address
    };
    sorted((0..cluster.len()).map(port_of).collect())
}

/// RocketMQ's proxy and EMQX hash the names of the queues.
#[apply(simulated)]
async fn an_election_changes_no_name_that_offers_write_queues() {
    let (apart, mut cluster) = start(3).await;
    let servers = [apart.name_server, cluster.name_server(0)];
    let names_at = async |server| {
        let mut offers = route_at(server, TOPIC).await.expect("a route").queue_datas;
        offers.retain(|data| data.write_queue_nums > 0);
        Vec::from_iter(offers.into_iter().map(|data| data.broker_name))
    };
    let names = names_at(apart.name_server).await;
    for _ in 0..4 {
        let leader = cluster.leader().await;
        cluster.kill(&[leader]);
        let survivor = cluster.name_server((leader + 1) % 3);
        for _ in 0..20 {
            sleep(Duration::from_millis(250)).await;
            for server in [apart.name_server, survivor] {
                assert_eq!(names_at(server).await, names, "keys change their queues");
            }
        }
        cluster.restart_dead().await;
        until_agreed(&apart, &cluster, 3).await;
        sleep(DRAINED_WITHIN).await;
        for server in servers {
            assert_eq!(names_at(server).await, names, "keys change their queues");
            let targets = write_targets(&route_at(server, TOPIC).await.expect("a route"));
            assert_eq!(sorted(targets), one_port_of_each(&cluster).await);
        }
    }
}

/// RocketMQ Connect's replicator reads `readQueueNums` queues of every name in the route.
#[apply(simulated)]
async fn each_queue_is_read_under_one_name_and_written_under_one_name_of_each_node() {
    let (apart, cluster) = start(3).await;
    let route = route_at(apart.name_server, TOPIC).await.expect("a route");
    let readable = route.queue_datas.iter().map(|data| data.read_queue_nums);
    assert_eq!(readable.sum::<i32>(), QUEUES);

    let leader = cluster.leader().await;
    let front_of = |at| -> SocketAddr { front(&route, leader, at).unwrap().parse().unwrap() };
    assert_eq!(
        sorted(write_targets(&route)),
        one_port_of_each(&cluster).await
    );
    for at in 0..3 {
        let connection = Connection::open(front_of(at), PATIENCE).await.unwrap();
        assert_code(
            connection.pull(&Pull::new("readers", TOPIC, 0, 0)).await,
            16,
        );
    }
}

/// The standalone name server still has the topic in the registration of the dead node's front.
#[apply(simulated)]
async fn an_ordered_topic_depends_on_no_follower() {
    let (apart, mut cluster) = start(3).await;
    let follower = cluster.followers().await[0];
    cluster.kill(&[follower]);
    let leader = cluster.connect_leader().await;
    for (attributes, fronts) in [("+message.type=FIFO", 0), ("+message.type=MIXED", 3)] {
        let request = Topic::new(TOPIC, QUEUES).request();
        call_ok(&leader, request.with("attributes", attributes)).await;
        until_agreed(&apart, &cluster, fronts).await;
    }
}

#[apply(simulated)]
#[ignore]
async fn fronts_are_turned_off_and_on_without_a_failed_send() {
    let (apart, mut cluster) = start(3).await;
    for (keys, fronts) in [("writeFronts=false", 0), ("writeFronts=true", 3)] {
        restart_each_with(&apart, &mut cluster, keys).await;
        until_agreed(&apart, &cluster, fronts).await;
    }
}

#[apply(simulated)]
#[ignore]
async fn a_group_address_replaces_the_fronts_and_back_without_a_failed_send() {
    let (apart, mut cluster) = start(3).await;
    // A separate broker stands for the load balancer, which is always reachable.
    let balancer = Setup::single().start(TOPIC, QUEUES).await;
    let with_address = format!(
        "writeFronts=false\nbrokerGroupAddress={}",
        balancer.address(0)
    );
    for (keys, fronts) in [
        (with_address.as_str(), 0),
        ("writeFronts=\nbrokerGroupAddress=", 3),
    ] {
        restart_each_with(&apart, &mut cluster, keys).await;
        until_agreed(&apart, &cluster, fronts).await;
    }
}
