//! Replays the recorded client traffic against a group of three. Response codes, fields and bodies
//! must match RocketMQ 5.5.0, except for the entries in `differences`.

use std::sync::Arc;

use quorumlog_protocol::codes::request;
use quorumlog_sim::scripted::is_real_time;
use tokio::task::JoinSet;

use super::player::{Servers, play};
use super::{differences, transcript};
use crate::common::prelude::*;

#[apply(simulated)]
async fn responses_match_the_rocketmq_recordings() {
    let mut setup = Setup::default().with("brokerClusterName", "GoldenCluster");
    if is_real_time() {
        // Long election timeouts prevent a leader change on a busy machine.
        setup = setup
            .with("raftElectionTimeoutMin", "2000")
            .with("raftElectionTimeoutMax", "4000");
    }
    let cluster = Cluster::start_with(setup).await;
    let leader = cluster.leader().await;
    let followers = cluster.followers().await;
    // The list of groups needs one entry, so that its JSON fields can be compared.
    let group = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_body(r#"{"groupName":"listed"}"#);
    let broker = cluster.connect(leader).await;
    broker.call(group).await.expect("a group");
    let servers = Arc::new(Servers {
        leader: cluster.address(leader),
        name_server: cluster.name_server(leader),
        followers: followers.iter().map(|at| cluster.address(*at)).collect(),
    });
    let mut playing = JoinSet::new();
    // The timer transcript depends on timing, so it runs last, while the group is idle.
    let (timed, others): (Vec<_>, _) = transcript::load()
        .into_iter()
        .partition(|transcript| transcript.scenario == "j55_timer");
    for transcript in others {
        let servers = servers.clone();
        playing.spawn(async move { play(&transcript, &servers).await });
    }
    let mut compared = 0;
    let mut found = Vec::new();
    let mut played = playing.join_all().await;
    played.push(play(&timed[0], &servers).await);
    for (replies, differences) in played {
        compared += replies;
        found.extend(differences);
    }
    println!("{compared} replies compared, {} differences", found.len());
    assert_eq!(cluster.leader().await, leader, "the leader changed");
    differences::check(&found);
}
