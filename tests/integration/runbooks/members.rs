//! Adding and removing replicas.

use quorumlog_drills::workload::SendResult;

use super::document::Runbook;
use super::site::{Mode, PAIR, Site, controller_keys};
use crate::common::prelude::*;

/// Adds a slave to the single broker of `site`.
async fn add_slave(site: &mut Site) {
    let whitelist = format!(
        "{}=127.0.0.0/8",
        Runbook::of("Add a slave").code("adminWhitelist")
    );
    site.restart(
        0,
        &format!("{whitelist}\nbrokerId=0\nbrokerRole=SYNC_MASTER"),
    )
    .await;
    site.sends_return(10, SendResult::SlaveNotAvailable).await;
    let slave = done(site.add(&format!("{whitelist}\nbrokerId=1\nbrokerRole=SLAVE")));
    done(site.start(slave));
    site.in_sync().await;
    site.load().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn add_a_slave() {
    let mut site = Site::start(Mode::Single).await;
    add_slave(&mut site).await;
    // The slave has everything, including the messages and offsets from before it joined.
    site.lose_master(0, 1).await;
    done(site.destroy(0));
    site.run(
        1,
        Runbook::of("Promote a slave").code("quorumlog promote /"),
    )
    .await;
    done(site[0].configure("brokerId=1\nbrokerRole=SLAVE"));
    done(site.start(0));
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn grow_a_pair_into_a_group() {
    let runbook = Runbook::of("Grow a pair into a group");
    let mut site = Site::start(PAIR).await;
    site.healthy().await;
    let status = site.run(0, runbook.code("status --json")).await;
    let nodes: Vec<serde_json::Value> = serde_json::from_str(&status).expect("JSON");
    for broker in site.iter() {
        let address = broker.address.to_string();
        let node = nodes
            .iter()
            .find(|node| node["address"] == address.as_str());
        assert_eq!(node.expect("a node")["node"], broker.name.as_str());
    }
    let group = nodes[0]["group"].as_str().expect("the name of the group");

    done(site.stop(0).await);
    done(site.stop(1).await);
    done(site.add(""));
    let mut keys = runbook
        .properties()
        .replace(runbook.code("broker-a."), group);
    for at in 0..3 {
        keys = keys.replace(
            &format!("10.0.0.{}:40911", at + 1),
            &site[at].peer.to_string(),
        );
    }
    for at in [2, 1, 0] {
        done(site[at].configure(&format!("{keys}\n{}=n{at}", runbook.code("dLegerSelfId"))));
        done(site.start(at));
    }
    site.logged(2, runbook.code("resync")).await;
    site.load().await;
    // The group now tolerates the loss of the former master.
    done(site.destroy(0));
    site.load().await;
    done(site.start(0));
    site.finish().await;
}

async fn restart_all_with(site: &mut Site, nodes: [usize; 3], keys: &str) {
    for at in nodes {
        site.restart(at, keys).await;
        site.connect(at).await;
        site.healthy().await;
    }
}

async fn reload_all_with(site: &mut Site, nodes: [usize; 3], keys: &str, logged: &str) {
    for at in nodes {
        done(site[at].configure(keys));
        done(site[at].signal(rustix::process::Signal::HUP));
        site.logged(at, logged).await;
    }
    site.healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn replace_a_voter() {
    let runbook = Runbook::of("Add or remove a voter");
    let mut site = Site::start(Mode::DLedger).await;
    let file = std::fs::read_to_string(&site[2].file).expect("a file");
    let group_keys = file.lines().filter(|line| line.contains("Leger"));
    let new = done(site.add(&Vec::from_iter(group_keys).join("\n")));
    let four = format!("{}={}", runbook.code("dLegerPeers"), site.peers(0..4));
    reload_all_with(
        &mut site,
        [0, 1, 2],
        "dLegerPeers=typo",
        "rejected the configuration",
    )
    .await;
    reload_all_with(&mut site, [0, 1, 2], &four, runbook.code("reloaded")).await;
    site.restart(new, &format!("{four}\ndLegerSelfId=n3")).await;
    let added = site.run(0, runbook.code("quorumlog voter add")).await;
    assert!(!added.contains("responded with code"), "{added}");
    assert_eq!(added.matches("in progress").count(), 1, "{added}");
    site.load().await;
    let remove = format!("{} --yes --json", runbook.code("quorumlog voter remove"));
    let removed = site.run(0, &remove).await;
    assert!(
        removed.contains(r#""voters":["n0","n1","n3"]"#),
        "{removed}"
    );
    site.load().await;
    done(site.stop(2).await);
    let three = format!("dLegerPeers={}", site.peers([0, 1, new]));
    reload_all_with(&mut site, [0, 1, new], &three, "reloaded").await;
    // The new node is needed for a majority.
    site.kill(0);
    site.load().await;
    done(site.start(0));
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn replace_a_voter_by_a_witness_and_back() {
    let runbook = Runbook::of("Replace a voter by a witness");
    let mut site = Site::start(Mode::Controller).await;
    for (key, is_witness) in [("witness=true", true), ("witness=false", false)] {
        site.healthy().await;
        site.run(2, runbook.code("systemctl stop")).await;
        done(site.destroy(2));
        done(site[2].configure(runbook.code(key)));
        site.run(2, runbook.code("systemctl start")).await;
        site.logged(2, runbook.code("resync")).await;
        let status = site.healthy().await;
        assert_eq!(status.contains("witness"), is_witness, "{status}");
        // The replaced node is needed for a majority.
        site.kill(0);
        site.load().await;
        done(site.start(0));
        site.in_sync().await;
    }
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn add_a_learner() {
    let runbook = Runbook::of("Add a learner");
    let mut site = Site::start(Mode::Controller).await;
    let whitelist = format!("{}=127.0.0.0/8", runbook.code("adminWhitelist"));
    restart_all_with(&mut site, [0, 1, 2], &whitelist).await;
    let keys = format!(
        "{}\n{}",
        controller_keys(&site),
        runbook.code("slaveReadEnable")
    );
    let learner = done(site.add(&keys));
    done(site.start(learner));
    let leader = site.in_sync().await;
    site.status("learner").await;
    site.load().await;
    // The learner follows the next leader.
    site.kill(leader);
    assert_ne!(site.in_sync().await, learner);
    done(site.start(leader));
    site.in_sync().await;

    // A lost learner degrades the group until it is removed.
    let status = site.run(0, "quorumlog status --json").await;
    let nodes: Vec<serde_json::Value> = serde_json::from_str(&status).expect("JSON");
    let node = nodes.iter().find(|node| node["role"] == "learner");
    let id = node.expect("the learner")["broker_id"].to_string();
    done(site.stop(learner).await);
    site.status("degraded").await;
    let remove = format!("{} --yes", runbook.code("quorumlog replica remove"));
    site.run(0, &remove.replace("BROKER_ID", &id)).await;
    site.healthy().await;
    site.finish().await;
}
