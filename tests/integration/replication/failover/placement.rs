//! Preferred leaders and maintenance. The `links` simulation covers handicapped nodes.

use quorumlog_client::status::placement::{StopError, may_stop};
use quorumlog_drills::workload::Producers;
use quorumlog_protocol::codes::{request, response};

use crate::common::grpc;
use crate::common::prelude::*;

const TOPIC: &str = "placed";

async fn verdict(cluster: &Cluster, at: usize) -> Result<usize, StopError> {
    let members = group_report_of(&cluster.connect_leader().await)
        .await
        .members;
    may_stop(&members[at], &members)
}

fn maintenance(at: usize, begins: bool) -> Frame {
    let request = Frame::request(request::SET_MAINTENANCE);
    request
        .with("node", format!("n{at}"))
        .with("begins", begins)
}

async fn until_leads(cluster: &Cluster, at: usize) {
    until(&format!("n{at} leads"), async || {
        cluster.leader().await == at
    })
    .await;
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn the_best_running_preferred_leader_gets_the_leadership() {
    let setup = Setup::default().with("preferredLeaderIds", "n2; n0");
    let mut cluster = setup.start(TOPIC, 1).await;
    let recorder = cluster.recorder();
    let load = Producers {
        connections: 3,
        pace: Duration::from_millis(100),
        ..cluster.producers(TOPIC, 1)
    };
    let load = load.start(&recorder);
    until_leads(&cluster, 2).await;
    cluster.kill(&[2]);
    until_leads(&cluster, 0).await;
    cluster.restart_dead().await;
    until_leads(&cluster, 2).await;
    load.stop().await;
    cluster.drain_and_check(&recorder, TOPIC, 1).await;
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn maintenance_moves_the_leadership_and_the_routes_until_it_ends() {
    let mut cluster = Setup::default()
        .with("slaveReadEnable", "true")
        .start(TOPIC, 1)
        .await;
    let at = cluster.leader().await;
    let addresses = async |cluster: &Cluster, server| {
        let brokers = cluster
            .wait_route(server, TOPIC)
            .await
            .broker_datas
            .into_iter();
        let all = brokers.flat_map(|broker| broker.broker_addrs.into_values());
        all.collect::<std::collections::BTreeSet<_>>()
    };
    until("all are routed", async || {
        addresses(&cluster, at).await.len() == 6
    })
    .await;
    assert_eq!(verdict(&cluster, at).await, Err(StopError::InService));
    call_ok(&cluster.connect_follower().await, maintenance(at, true)).await;
    sleep(Duration::from_secs(3)).await;
    assert!(matches!(
        verdict(&cluster, at).await,
        Err(StopError::Routed(_))
    ));
    assert!(
        group_report_of(&cluster.connect(at).await)
            .await
            .is_drained()
    );
    let elect = Frame::request(request::CONTROLLER_ELECT_MASTER).with("brokerId", at + 1);
    let refused = code_of(&cluster.connect_leader().await, elect).await;
    assert_eq!(refused, response::CONTROLLER_ELECT_MASTER_FAILED);

    cluster.restart_all().await;
    assert_eq!(
        until_ok("it may stop", async || verdict(&cluster, at).await).await,
        2
    );
    for server in 0..3 {
        let routed = addresses(&cluster, server).await;
        assert_eq!(routed.len(), 4, "{routed:?}");
        assert!(!routed.contains(&cluster.address(at).to_string()));
    }

    // The node in maintenance still votes, and may lead.
    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    until_stored(&cluster.connect(at).await, TOPIC).await;
    assert!(verdict(&cluster, at).await.is_err());
    cluster.restart_dead().await;
    call_ok(&cluster.connect(at).await, maintenance(at, false)).await;
    until("all are routed", async || {
        addresses(&cluster, at).await.len() == 6
    })
    .await;
}

#[apply(simulated)]
async fn only_one_of_two_concurrent_maintenances_begins() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    let begin = |at| code_of(&leader, maintenance(at, true));
    assert_eq!(
        tokio::join!(begin(0), begin(1)),
        (0, response::INVALID_PARAMETER)
    );
    assert_eq!(begin(7).await, response::INVALID_PARAMETER);
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn restarts_of_a_stable_preferred_leader_cause_no_back_off() {
    let mut cluster = Setup::default()
        .with("preferredLeaderId", "n2")
        .start(TOPIC, 1)
        .await;
    until_leads(&cluster, 2).await;
    for round in 0..4 {
        sleep(Duration::from_secs(62)).await;
        cluster.kill(&[2]);
        cluster.leader().await;
        cluster.restart_dead().await;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(cluster.leader().await, 2, "round {round}");
    }
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_node_must_keep_running_for_a_slow_producer_or_an_idle_consumer() {
    let mut cluster = grpc::prepare(Setup::default()).await;
    cluster.restart_dead().await;
    let (leader, at) = (cluster.connect_leader().await, cluster.followers().await[0]);
    create_topic(&leader, TOPIC).await;
    let port = grpc::address(&cluster, at);
    grpc::Client::connect(port, "c").await;
    call_ok(&leader, maintenance(at, true)).await;
    sleep(Duration::from_secs(1)).await;
    assert!(grpc::Client::try_connect(port, "c").await.is_none());
    for polls in [true, false] {
        assert_eq!(
            until_ok("it may stop", async || verdict(&cluster, at).await).await,
            2
        );
        if polls {
            let client = grpc::Client::connect(port, "c").await;
            assert!(client.receive(&grpc::poll("g", TOPIC)).await.is_empty());
        } else {
            until_stored(&cluster.connect(at).await, TOPIC).await;
        }
        sleep(Duration::from_secs(20)).await;
        let found = verdict(&cluster, at).await;
        assert!(matches!(found, Err(StopError::Used(_))), "{found:?}");
    }
}

#[apply(simulated)]
async fn a_slave_in_maintenance_is_routed_only_without_its_master() {
    let mut pair = Pair::start(1, "").await;
    pair.until_filled(1).await;
    let (master, server) = (pair.connect(0).await, pair.name_server);
    create_topic(&master, TOPIC).await;
    let until_routed = async |expected: &[i64]| {
        until("the route has the expected brokers", async || {
            let naming = Connection::open(server, Duration::from_secs(3))
                .await
                .unwrap();
            let brokers = naming.route(TOPIC).await.unwrap_or_default().broker_datas;
            let ids = brokers.iter().flat_map(|broker| broker.broker_addrs.keys());
            ids.eq(expected)
        })
        .await;
    };
    until_routed(&[0, 1]).await;
    let members = group_report_of(&master).await.members;
    let slave = members.iter().find(|member| !member.votes).unwrap();
    let request = Frame::request(request::SET_MAINTENANCE).with("node", &slave.name);
    call_ok(&master, request.with("begins", true)).await;
    until_routed(&[0]).await;
    assert_eq!(pair.ids().await.len(), 2);
    pair.kill(0);
    until_routed(&[1]).await;
}

#[apply(simulated)]
async fn only_a_voter_can_become_preferred_at_run_time() {
    let cluster = Cluster::start().await;
    let follower = cluster.connect_follower().await;
    for (list, expected) in [
        ("n7", response::INVALID_PARAMETER),
        ("n1; n3", response::INVALID_PARAMETER),
        ("n2; n0", response::SUCCESS),
        ("", response::SUCCESS),
    ] {
        let change = Frame::request(request::UPDATE_BROKER_CONFIG);
        let change = change.with_body(format!("preferredLeaderId={list}"));
        assert_eq!(code_of(&follower, change).await, expected, "{list}");
    }
}
