//! Groups of two data nodes and a witness, and the conversions from other deployments.

mod faults;

use quorumlog_client::status::{GroupReport, State};
use quorumlog_drills::wire::{Identity, Signer};
use quorumlog_protocol::codes::request;
use quorumlog_raft::log::identity_of;

use super::{BROKER, Sent, TOPIC, first_message, group_keys};
use crate::common::prelude::*;
use crate::common::test_dir;

const WITNESS: &str = "witness=true\n";
const NOT_SUPPORTED: i32 = 3;
const NO_PERMISSION: i32 = 16;

fn group_report() -> Frame {
    Frame::request(code::RUNTIME_INFO).with("report", "group")
}

/// Waits until node `at` reports a healthy group of three with this number of witnesses.
async fn until_healthy(brokers: &Pair, at: usize, witnesses: usize) {
    until_ok("the group is healthy", async || {
        let response = brokers.connect(at).await.call(group_report()).await;
        let body = response.map_err(|error| error.to_string())?.body;
        let group: GroupReport = serde_json::from_slice(&body).expect("a report");
        let tails = group.reports().filter_map(|node| node.witness).count();
        let holds = group.health.state == State::Healthy
            && (group.members.len(), tails) == (3, witnesses)
            && group.reports().all(|node| node.ready && !node.needs_resync);
        holds.ok_or(group.health.to_string())
    })
    .await;
}

/// Kills each of the data nodes 0 and 1 in turn, and uses the other data node meanwhile.
async fn fail_over_twice(brokers: &mut Pair, sent: &mut Sent) {
    for (lost, survivor) in [(0, 1), (1, 0)] {
        until_healthy(brokers, survivor, 1).await;
        brokers.kill(lost);
        let survivor = brokers.connect(survivor).await;
        sent.add(&survivor, &format!("without-{lost}")).await;
        sent.are_served_by(&survivor).await;
        brokers.spawn(lost);
    }
    until_healthy(brokers, 0, 1).await;
}

fn dledger_files(lines: &str) -> Vec<String> {
    let port = free_port();
    let file = |at| format!("{BROKER}{}{lines}\n", group_keys("g", port, at));
    (0..3).map(file).collect()
}

#[apply(simulated)]
async fn two_unchanged_controller_files_fail_over_with_a_witness() {
    // The witness counts for the in-sync policies.
    let file = controller_file() + "brokerIP1=127.0.0.1\n";
    let data = format!("{file}allAckInSyncStateSet=true\nminInSyncReplicas=2\n");
    let mut brokers = Pair::of_files(vec![data.clone(), data, file + WITNESS]).await;
    let mut sent = first_message(&brokers.connect(0).await).await;
    fail_over_twice(&mut brokers, &mut sent).await;

    // The witness reports the group's status, but it is not registered and stores no send.
    until_healthy(&brokers, 2, 1).await;
    assert_ne!(brokers.master_of(2).await, 2);
    let send = send_request(&Message::new(TOPIC, 0, "refused", "refused"));
    let witness = brokers.connect(2).await;
    assert_eq!(code_of(&witness, send).await, NOT_SUPPORTED);

    // After a restart of all nodes, the leader needs the witness's clock for a majority.
    (0..3).for_each(|at| brokers.kill(at));
    brokers.spawn(0);
    brokers.spawn(2);
    sent.add(&brokers.connect(0).await, "restarted").await;
}

#[apply(simulated)]
async fn every_controller_address_directs_mqadmin_to_the_leader() {
    let port = free_port();
    let controllers = [1, 2, 3].map(|host| format!("127.0.0.{host}:{port}"));
    let list = controllers.join(";");
    let file = format!(
        "{}brokerIP1=127.0.0.1\ncontrollerAddr={list}\n",
        controller_file()
    );
    let brokers = Pair::of_files(vec![file.clone(), file.clone(), file + WITNESS]).await;
    until_healthy(&brokers, 0, 1).await;
    let leader = brokers.address(brokers.master_of(2).await).to_string();
    sleep(Duration::from_secs(1)).await;
    for controller in controllers {
        let address: std::net::SocketAddr = controller.parse().expect("an address");
        let connection = Connection::open(address, Duration::from_secs(3)).await;
        let reply = connection
            .unwrap()
            .call(Frame::request(request::CONTROLLER_GET_METADATA_INFO))
            .await
            .unwrap();
        assert_eq!(reply.ext["controllerLeaderAddress"], leader, "{controller}");
    }
}

#[apply(simulated)]
async fn a_voter_is_replaced_by_a_witness_and_back() {
    let (mut files, port) = (dledger_files(""), free_port());
    files[0] += &format!("namesrvListenPort={port}\n");
    let mut brokers = Pair::of_files(files).await;
    let mut sent = first_message(&brokers.connect(0).await).await;
    let third = brokers.address(2).to_string();
    let is_routed = async || {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], port));
        let naming = Connection::open(address, Duration::from_secs(1)).await;
        let route = format!("{:?}", naming.ok()?.route(TOPIC).await.ok()?);
        Some(route.contains(&third) || route.contains("-front-n2"))
    };
    until("n2 is routed", async || is_routed().await == Some(true)).await;
    until_healthy(&brokers, 0, 0).await;

    brokers.empty(2);
    brokers.restart_with(2, WITNESS);
    fail_over_twice(&mut brokers, &mut sent).await;
    until("n2 has left", async || is_routed().await == Some(false)).await;

    // An orderly Go consumer sends a message back to the address from which it has pulled it.
    let witness = brokers.connect(2).await;
    let mut back = Frame::request(code::SEND_BACK);
    assert_eq!(code_of(&witness, back.clone()).await, NOT_SUPPORTED);
    back.is_from_go = true;
    let response = witness.request_within(back, Duration::from_secs(3)).await;
    assert!(response.is_err(), "the message is skipped: {response:?}");

    brokers.empty(2);
    brokers.restart_with(2, "witness=false");
    until_healthy(&brokers, 0, 0).await;
    until("n2 is back", async || is_routed().await == Some(true)).await;
    brokers.kill(0);
    let restored = brokers.connect(2).await;
    sent.add(&restored, "three copies").await;
    sent.are_served_by(&restored).await;
}

#[apply(simulated)]
async fn a_pair_becomes_a_group_with_a_witness_and_keeps_its_messages() {
    let mut brokers = Pair::start(1, "").await;
    let mut sent = first_message(&brokers.connect(0).await).await;
    brokers.until_filled(1).await;
    let identity = identity_of(&brokers.store(0)).expect("a used directory");
    let port = free_port();
    let keys = |at| group_keys(&identity.group, port, at);
    for at in [0, 1] {
        brokers.restart_with(at, &keys(at));
    }
    brokers.add(&format!("{BROKER}{}{WITNESS}", keys(2))).await;
    fail_over_twice(&mut brokers, &mut sent).await;
}

#[apply(simulated)]
async fn with_authentication_users_see_the_witness_only_through_a_data_node() {
    const PASSWORD: &str = "planted-password-of-root";
    let dir = test_dir();
    let secret = dir.path().join("cluster.secret");
    std::fs::write(&secret, "planted-cluster-secret-0123456789abcdef\n").expect("a file");
    let root = json!({"username": "root", "password": PASSWORD});
    let mut files = dledger_files(&format!(
        "clusterSecretFile={}\nclusterSecretForNamesrv=false\nauthenticationEnabled=true\n\
         initAuthenticationUser={root}",
        secret.display()
    ));
    files[2] += WITNESS;
    let brokers = Pair::of_files(files).await;
    let stranger = brokers.connect(2).await;
    assert_eq!(code_of(&stranger, group_report()).await, NO_PERMISSION);
    Identity::set_for_thread(Identity {
        signer: Some(Signer::new("root", PASSWORD.as_bytes())),
        tls: None,
    });
    until_healthy(&brokers, 0, 1).await;
}
