//! Registrations with RocketMQ's name server.

use quorumlog_raft::Role;

use super::group::{Group, Mode};
use super::*;
use crate::handlers::naming::{BrokerName, ServerKind, registration};

fn registers(server: &Server) -> bool {
    registration(&server.node, BrokerName::Group, ServerKind::RocketMq, None)
        .is_some_and(|sent| sent.id == 0 && sent.address == "mq:10911")
}

async fn start_with_group_address() -> Group {
    let group = Group::start(Mode::DLedger, "brokerGroupAddress=mq:10911").await;
    until("all nodes register", || group.servers().all(registers)).await;
    group
}

/// Begins or ends the maintenance of `group.follower`.
async fn set_maintenance(group: &Group, begins: &str) {
    let follower = &group.follower.node;
    let name = follower.config.group.names[&follower.id()].as_str();
    let fields = [("node", name), ("begins", begins)];
    let mut admin = group.leader.client();
    admin.call_ok(code::SET_MAINTENANCE, &fields, "").await;
}

/// The name server drops the address when the node that registered it last is stopped.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn only_nodes_outside_a_maintenance_register_the_group_address() {
    let group = start_with_group_address().await;
    // The order of the nodes is: the leader, the follower in maintenance, the other follower.
    for (begins, expected) in [("true", [true, false, true]), ("false", [true; 3])] {
        set_maintenance(&group, begins).await;
        until("the expected nodes register", || {
            group.servers().map(registers).eq(expected)
        })
        .await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_stopping_node_does_not_register_the_group_address() {
    let group = start_with_group_address().await;
    // The last commit index reaches the follower with a heartbeat.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(registers(&group.follower));
    group.follower.node.routing.group.shutdown().await;
    assert!(!registers(&group.follower));
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_node_in_maintenance_registers_only_as_leader_or_without_a_majority() {
    let group = start_with_group_address().await;
    let follower = &group.follower;
    set_maintenance(&group, "true").await;
    until("the follower stops registering", || !registers(follower)).await;

    group.isolate(&group.leader);
    until("the other follower leads", || {
        let leads = follower.node.routing.group.view().borrow().role == Role::Leader;
        assert!(leads || !registers(follower));
        group.others[0].node.routing.accepts(WriteKind::State)
    })
    .await;

    // Clients need the route to receive the refusal of their sends.
    for server in [&group.leader, &group.others[0]] {
        server.node.routing.group.shutdown().await;
    }
    until("the last node registers", || registers(follower)).await;
}
