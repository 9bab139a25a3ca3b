//! Tests of three copies of the member records, which exchange changes by explicit steps.

use quorumlog_api::Listener;
use quorumlog_limits::Limits;
use quorumlog_protocol::body::ConsumerData;
use tokio::time::advance;

use super::*;
use crate::server::remoting::client::Client;

struct Nodes(Vec<SharedMembers>);

fn node(node: NodeId, incarnation: u64) -> SharedMembers {
    let clients = Registry::new(Limits::new(&Default::default()).registrations.clone());
    SharedMembers::new(Process { node, incarnation }, Arc::new(clients))
}

fn caller(host: u8) -> Caller {
    Caller {
        address: ([10, 0, 0, host], 1).into(),
        listener: Listener::Broker,
        ..Caller::NODE
    }
}

impl Nodes {
    /// Returns three nodes. The client `a` is on connection 1 of the first node.
    fn new() -> Nodes {
        let mut nodes = Nodes(Vec::from_iter((0..3).map(|id| node(id, 1))));
        nodes.heartbeat(0, 1, "a");
        nodes.exchange(&[0, 1, 2]);
        nodes
    }

    fn heartbeat(&mut self, at: usize, connection: u64, client: &str) {
        let consumer = ConsumerData {
            group: "g".into(),
            ..Default::default()
        };
        let heartbeat = Heartbeat {
            client_id: client.into(),
            consumers: vec![consumer],
            ..Default::default()
        };
        let channel: Channel = Client::local(connection);
        self.0[at]
            .clients
            .heartbeat(&channel, &caller(1), &heartbeat)
            .unwrap();
        self.0[at].heartbeat(connection, &caller(1), &heartbeat, 0);
    }

    /// Closes a connection, and waits until its client should have reconnected.
    async fn abandon(&mut self, at: usize, connection: u64) {
        self.close(at, connection);
        advance(RECONNECT_GRACE).await;
    }

    fn close(&mut self, at: usize, connection: u64) {
        let consumers = self.0[at].clients.consumers_on(connection);
        self.0[at].clients.closed(Local(connection));
        self.0[at].closed(connection, consumers);
    }

    fn pull(&mut self, at: usize, connection: u64, host: u8) {
        let channel: Channel = Client::local(connection);
        self.0[at].reconnected(&channel, &caller(host), "g", None);
    }

    /// Lets the running nodes poll all nodes until they agree, and returns the members.
    fn exchange(&mut self, running: &[usize]) -> String {
        for &at in running.repeat(3).iter() {
            for peer in (0..3).filter(|peer| *peer != at) {
                let cursor = self.0[at].cursor(peer as NodeId);
                let response = running
                    .contains(&peer)
                    .then(|| self.0[peer].changes_after(cursor));
                self.0[at].polled(peer as NodeId, response);
            }
            self.0[at].expire();
        }
        let members = |at: &usize| self.0[*at].clients.members("g").join(" ");
        assert!(running.iter().all(|at| members(at) == members(&running[0])));
        members(&running[0])
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_outlives_its_node_until_its_heartbeat_is_overdue() {
    let mut nodes = Nodes::new();
    advance(ORPHAN_AGE_MAX - Duration::from_secs(1)).await;
    assert_eq!(nodes.exchange(&[1, 2]), "a");
    nodes.0[0] = node(0, 2);
    assert_eq!(nodes.exchange(&[0, 1, 2]), "a");
    advance(Duration::from_secs(1)).await;
    assert_eq!(nodes.exchange(&[0, 1, 2]), "");
}

#[tokio::test(start_paused = true)]
async fn a_closed_connection_ends_the_membership_until_its_client_reconnects() {
    let mut nodes = Nodes::new();
    nodes.close(0, 1);
    assert_eq!(nodes.exchange(&[0, 1, 2]), "a");
    advance(RECONNECT_GRACE).await;
    assert_eq!(nodes.exchange(&[0, 1, 2]), "");
    nodes.pull(1, 2, 9);
    assert_eq!(nodes.exchange(&[0, 1, 2]), "", "another machine");
    nodes.pull(1, 3, 1);
    assert_eq!(nodes.exchange(&[0, 1, 2]), "a");
    nodes.abandon(1, 3).await;
    assert_eq!(nodes.exchange(&[0, 1, 2]), "");
}

#[tokio::test(start_paused = true)]
async fn the_successor_of_a_crashed_client_does_not_keep_it_in_the_group() {
    let mut nodes = Nodes::new();
    nodes.abandon(0, 1).await;
    nodes.exchange(&[0, 1, 2]);
    nodes.pull(1, 2, 1);
    nodes.heartbeat(1, 2, "successor");
    advance(RECONNECT_GRACE).await;
    assert_eq!(nodes.exchange(&[0, 1, 2]), "successor");
}

#[tokio::test(start_paused = true)]
async fn a_group_that_a_heartbeat_repeats_yields_one_record() {
    let consumer = ConsumerData {
        group: "g".into(),
        ..Default::default()
    };
    let heartbeat = Heartbeat {
        consumers: vec![consumer; 1000],
        ..Default::default()
    };
    assert_eq!(node(0, 1).heartbeat(1, &caller(1), &heartbeat, 0).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_paused_node_does_not_remove_a_member_that_has_moved() {
    let mut nodes = Nodes::new();
    nodes.exchange(&[1, 2]);
    nodes.pull(1, 2, 1);
    nodes.abandon(0, 1).await;
    assert_eq!(nodes.exchange(&[0, 1, 2]), "a");
}

#[tokio::test(start_paused = true)]
async fn an_ambiguous_match_is_corrected_by_the_next_heartbeats() {
    let mut nodes = Nodes::new();
    nodes.heartbeat(0, 2, "b");
    nodes.exchange(&[0, 1, 2]);
    nodes.exchange(&[1, 2]);
    nodes.pull(1, 3, 1);
    nodes.exchange(&[1, 2]);
    nodes.pull(2, 4, 1);
    assert_eq!(nodes.exchange(&[1, 2]), "a b");
    assert_eq!(nodes.0[2].clients.consumers_on(4).len(), 2);
    nodes.heartbeat(1, 3, "a");
    nodes.heartbeat(2, 4, "b");
    nodes.exchange(&[1, 2]);
    assert_eq!(
        nodes.0[2].clients.consumers_on(4),
        [("g".into(), "b".into())]
    );
    nodes.abandon(1, 3).await;
    assert_eq!(nodes.exchange(&[1, 2]), "b");
}

#[tokio::test(start_paused = true)]
async fn a_member_stays_while_it_has_a_connection_and_not_after_it_has_left() {
    let mut nodes = Nodes::new();
    nodes.heartbeat(1, 2, "a");
    nodes.exchange(&[0, 1, 2]);
    nodes.abandon(1, 2).await;
    assert_eq!(nodes.exchange(&[0, 1, 2]), "a");
    nodes.exchange(&[1, 2]);
    nodes.0[2].leave("g", "a");
    nodes.pull(2, 3, 1);
    assert_eq!(nodes.exchange(&[1, 2]), "");
}

#[tokio::test(start_paused = true)]
async fn repeated_heartbeats_and_departed_clients_leave_nothing_behind() {
    let mut nodes = Nodes::new();
    for connection in 2..1000 {
        nodes.heartbeat(0, 1, "a");
        nodes.heartbeat(1, connection, &format!("c{connection}"));
        nodes.close(1, connection);
    }
    assert_eq!(nodes.0[0].changes.len(), 1);
    nodes.close(0, 1);
    nodes.exchange(&[0, 1, 2]);
    advance(EXPIRE_AFTER).await;
    assert_eq!(nodes.exchange(&[0, 1, 2]), "");
    assert!(
        nodes
            .0
            .iter()
            .all(|node| node.entries.is_empty() && node.changes.is_empty())
    );
}
