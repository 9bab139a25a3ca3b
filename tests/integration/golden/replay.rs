//! Replays what real clients said to RocketMQ 5.5.0 (`tests/golden`) to a group of three, and requires the same
//! reply codes, fields and bodies, but for the differences that `differences` lists with their reasons.

use std::sync::Arc;

use quorumlog_chaos::wire::Frame;
use tokio::task::JoinSet;

use super::player::{Servers, play};
use super::{differences, transcript};
use crate::common::{Cluster, Setup};

#[tokio::test(flavor = "multi_thread")]
async fn recorded_clients_get_the_replies_that_rocketmq_gave_them() {
    // A busy machine is no reason to change the leader: what is compared is what an undisturbed group says.
    let setup = Setup::default()
        .exclusive()
        .with("brokerClusterName", "GoldenCluster")
        .with("raftElectionTimeoutMin", "2000")
        .with("raftElectionTimeoutMax", "4000");
    let cluster = Cluster::start_with(setup).await;
    let leader = cluster.leader().await;
    let followers = cluster.followers().await;
    // A list of groups must have one whose members can be compared.
    let group = Frame::request(200).with_body(r#"{"groupName":"listed"}"#);
    let broker = cluster.connect(leader).await;
    broker.call(group).await.expect("a group");
    let servers = Arc::new(Servers {
        leader: cluster.address(leader),
        name_server: cluster.name_server(leader),
        followers: followers.iter().map(|at| cluster.address(*at)).collect(),
    });
    let mut playing = JoinSet::new();
    // What a pull finds of timers depends on the moment: they are played when the group has nothing else to do.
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
