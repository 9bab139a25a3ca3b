//! Fencing and rehearsals. `recover` is a real process, so it reaches no node on virtual time.

use std::process::Command;

use quorumlog_client::status::State;
use quorumlog_protocol::codes::request::EXCHANGE_BROKER_HA_INFO;

use super::document::Runbook;
use crate::common::prelude::*;

const TOPIC: &str = "orders";
const FENCED_WITHIN: Duration = Duration::from_secs(5);
/// A peer address that the old group does not dial.
const NEW_PEERS: &str = "dLegerPeers=n0-127.0.0.1:911";

/// Runs a command of a runbook on the machine of n0. The old members are n1 and n2.
fn run(cluster: &Cluster, command: &str) -> Result<String, Finished> {
    let words = command.split_whitespace().skip(1).map(|word| match word {
        "FILE" => cluster[0].file.display().to_string(),
        "/var/lib/quorumlog/store" => cluster[0].store.display().to_string(),
        "/backup/store" => cluster.dir().join("backup").display().to_string(),
        "ADDRESSES" => format!("{},{}", cluster[1].peer, cluster[2].peer),
        word => word.to_string(),
    });
    Command::new(PROGRAM).args(words).finish().into_result()
}

/// Stores a message through the node `at`, which may still be starting.
async fn store(cluster: &Cluster, at: usize) {
    let message = Message::new(TOPIC, 0, "key", "body".to_string());
    until(
        "the node stores a message",
        async || match Connection::open(cluster[at].address, Duration::from_secs(5)).await {
            Ok(broker) => send_once(&broker, &message).await.stored().is_some(),
            Err(_) => false,
        },
    )
    .await;
}

/// Kills n0 after it has the topic. The other nodes continue.
async fn lose_first(cluster: &mut Cluster) {
    store(cluster, 0).await;
    sleep(Duration::from_secs(1)).await;
    cluster.kill(&[0]);
}

/// Makes n0 a new group that fences the other nodes. Does not start it.
async fn fail_over(cluster: &mut Cluster) {
    lose_first(cluster).await;
    cluster.configure(0, NEW_PEERS);
    run(cluster, "quorumlog recover -c FILE --yes --fence").unwrap();
}

async fn assert_both_groups_continue(cluster: &Cluster) {
    store(cluster, 0).await;
    sleep(FENCED_WITHIN).await;
    store(cluster, 1).await;
}

async fn assert_old_group_stops(cluster: &mut Cluster) {
    sleep(FENCED_WITHIN).await;
    for at in [1, 2] {
        assert!(cluster[at].store.join("fenced").exists());
        assert_eq!(cluster.wait_end(at).await.code(), Some(70));
    }
    store(cluster, 0).await;
}

#[apply(simulated)]
async fn a_backup_names_the_old_voters_or_the_operator_must_choose() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    lose_first(&mut cluster).await;
    let backup = "quorumlog backup /var/lib/quorumlog/store /backup/store";
    run(&cluster, backup).unwrap();
    std::fs::remove_dir_all(&cluster[0].store).unwrap();
    cluster.configure(0, NEW_PEERS);
    let restore = "quorumlog recover -c FILE --from /backup/store --dry-run";
    let output = run(&cluster, restore).unwrap();
    assert!(output.contains(&cluster[1].peer.to_string()), "{output}");

    // A backup of 1.0.0-rc.1 lacks this file.
    std::fs::remove_file(cluster.dir().join("backup/voter-list")).unwrap();
    for (options, is_accepted) in [
        ("", false),
        ("--fence", false),
        ("--accept-loss", false),
        ("--fence --old-peers ADDRESSES", true),
        ("--ignore-unknown-peers", true),
    ] {
        match run(&cluster, &format!("{restore} {options}")) {
            Ok(output) => assert!(is_accepted, "{output}"),
            Err(error) => assert!(!is_accepted && error.contains("--old-peers"), "{error}"),
        }
    }
}

#[apply(simulated)]
async fn a_running_node_repairs_the_addresses_of_the_voters() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let path = cluster[0].store.join("voter-list");
    let intact = std::fs::read(&path).unwrap();
    // The first flip leaves a valid address, and the second makes a vertical tab of a line feed.
    for from_end in [2, 1] {
        let mut damaged = intact.clone();
        damaged[intact.len() - from_end] ^= 1;
        std::fs::write(&path, damaged).unwrap();
        sleep(Duration::from_secs(6)).await;
        assert_eq!(std::fs::read(&path).unwrap(), intact);
    }
}

#[apply(simulated)]
async fn the_old_group_stays_stopped_unless_it_was_dismissed() {
    let runbook = Runbook::of("Fence the old group");
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    fail_over(&mut cluster).await;
    let (add, dismiss) = (runbook.code("--add"), runbook.code("--dismiss"));
    run(&cluster, &format!("{dismiss} --yes")).unwrap();
    assert!(run(&cluster, add).unwrap_err().contains("--yes"));
    run(&cluster, &format!("{add} --dry-run")).unwrap();
    cluster.spawn(0);
    assert_both_groups_continue(&cluster).await;
    run(&cluster, &format!("{add} --yes")).unwrap();
    assert_old_group_stops(&mut cluster).await;

    cluster.kill(&[0]);
    cluster.spawn(1);
    assert_eq!(cluster.wait_end(1).await.code(), Some(1));
    assert!(cluster[1].log().contains("names both generations"));
}

#[apply(simulated)]
async fn a_group_that_the_old_machines_form_with_empty_disks_is_reported() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    lose_first(&mut cluster).await;
    cluster.kill(&[1, 2]);
    cluster.configure(0, NEW_PEERS);
    run(&cluster, "quorumlog recover -c FILE --yes --fence").unwrap();
    cluster.spawn(0);
    for at in [1, 2] {
        std::fs::remove_dir_all(&cluster[at].store).unwrap();
        cluster.spawn(at);
    }
    store(&cluster, 0).await;
    let new_site = cluster.connect(0).await;
    let health = async || {
        sleep(FENCED_WITHIN).await;
        group_report_of(&new_site).await.health
    };
    // The empty nodes wait for n0, so they have no log yet.
    assert_eq!(health().await.state, State::Healthy);

    cluster.kill(&[1, 2]);
    cluster.configure(1, &format!("dLegerPeers=n1-{}", cluster[1].peer));
    cluster.spawn(1);
    let beside = health().await;
    assert_eq!(beside.state, State::Degraded, "{beside}");
    let finding = format!("with another log runs at {}", cluster[1].peer);
    assert!(beside.summary.contains(&finding), "{beside}");
    assert_eq!(cluster[0].log().matches(&finding).count(), 1);
    create_topic(&cluster.connect(1).await, TOPIC).await;
    assert_both_groups_continue(&cluster).await;

    cluster.kill(&[1]);
    assert_eq!(health().await.state, State::Healthy);
}

#[apply(simulated)]
async fn elections_at_the_old_site_do_not_take_the_route_of_a_shared_name_server() {
    let shared = Pair::of_files(Vec::new()).await;
    let setup = Setup::default().with("namesrvAddr", &shared.name_server.to_string());
    let mut cluster = setup.start(TOPIC, 1).await;
    fail_over(&mut cluster).await;
    // Without the calls, the sites behave as if they could not reach each other.
    std::fs::remove_file(cluster[0].store.join("fence-list")).unwrap();
    cluster.spawn(0);
    for _ in 0..5 {
        cluster.kill(&[1, 2]);
        cluster.spawn(1);
        cluster.spawn(2);
        store(&cluster, 1).await;
    }
    assert_both_groups_continue(&cluster).await;
    let naming = Connection::open(shared.name_server, Duration::from_secs(5)).await;
    let route = naming.unwrap().route(TOPIC).await.unwrap();
    let addresses = &route.broker(BROKER).unwrap().broker_addrs;
    let master = addresses.values().next();
    assert_eq!(master, Some(&cluster.address(0).to_string()), "{route:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs the executable"]
async fn status_names_two_generations_that_do_not_know_of_each_other() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    lose_first(&mut cluster).await;
    cluster.configure(0, &format!("dLegerPeers=n0-127.0.0.1:{}", free_port()));
    let recover = "quorumlog recover -c FILE --yes";
    let refusal = run(&cluster, recover).unwrap_err();
    assert!(refusal.contains("running"), "{refusal}");
    cluster.kill(&[1, 2]);
    run(&cluster, recover).unwrap();
    (0..3).for_each(|at| cluster.spawn(at));
    let status = format!("quorumlog status --namesrv {}", cluster.name_servers());
    until_ok("status names both generations", async || {
        let printed = run(&cluster, &status).unwrap_or_else(|failed| failed.stdout);
        let expected = ["degraded", ".recovered-", "Both generations"];
        let names_both = expected.iter().all(|words| printed.contains(words));
        names_both.ok_or(printed)
    })
    .await;
}

#[apply(simulated)]
async fn the_recovery_of_a_fenced_node_needs_the_addresses_of_the_later_group() {
    let runbook = Runbook::of("Undo a mistaken failover");
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    lose_first(&mut cluster).await;
    let marker = cluster[0].store.join("fenced");
    std::fs::write(&marker, "").unwrap();
    let error = run(&cluster, "quorumlog recover -c FILE --yes --fence").unwrap_err();
    assert!(error.contains("was fenced"), "{error}");
    let moved = cluster.dir().join("backup");
    std::fs::rename(&cluster[0].store, &moved).unwrap();
    let salvage = "quorumlog recover -c FILE --from /backup/store --accept-loss --dry-run";
    let error = run(&cluster, salvage).unwrap_err();
    assert!(error.contains("was fenced"), "{error}");
    std::fs::rename(&moved, &cluster[0].store).unwrap();
    let command = format!("{} --yes", runbook.code("quorumlog recover -c"));
    run(&cluster, &command).unwrap();
    assert!(!marker.exists());
}

#[apply(simulated)]
async fn a_caller_without_the_cluster_secret_cannot_fence() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let [right, wrong] = ["right", "wrong"].map(|name| {
        let file = cluster.dir().join(name);
        std::fs::write(&file, format!("{name}-planted-cluster-secret-0123456789\n")).unwrap();
        format!("clusterSecretFile={}", file.display())
    });
    cluster.kill(&[0, 1, 2]);
    cluster.configure_all(&right);
    cluster.restart_dead().await;
    fail_over(&mut cluster).await;
    for key in ["clusterSecretFile=", wrong.as_str()] {
        cluster.configure(0, key);
        cluster.spawn(0);
        assert_both_groups_continue(&cluster).await;
        cluster.kill(&[0]);
    }
    cluster.configure(0, &right);
    cluster.spawn(0);
    assert_old_group_stops(&mut cluster).await;
}

#[apply(simulated)]
async fn a_rehearsal_at_the_address_of_a_member_stops_no_node() {
    let runbook = Runbook::of("Rehearse a recovery");
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    lose_first(&mut cluster).await;
    run(&cluster, runbook.code("quorumlog backup")).unwrap();
    std::fs::remove_dir_all(&cluster[0].store).unwrap();
    let command = format!("{} --yes", runbook.code("quorumlog recover -c"));
    assert!(
        run(&cluster, &command)
            .unwrap_err()
            .contains("has one node")
    );
    let peers = format!("dLegerPeers=n0-{}", cluster[0].peer);
    cluster.configure(0, &peers);
    let output = run(&cluster, &command).unwrap();
    assert!(output.contains(runbook.code(".recovered-")), "{output}");
    cluster.spawn(0);
    assert_both_groups_continue(&cluster).await;
    let join = Frame::request(EXCHANGE_BROKER_HA_INFO);
    let refusal = cluster.connect(0).await.call(join).await.unwrap_err();
    assert!(refusal.to_string().contains("is a rehearsal"), "{refusal}");

    cluster.kill(&[0]);
    cluster.configure(0, "namesrvAddr=127.0.0.1:9876");
    cluster.spawn(0);
    assert_eq!(cluster.wait_end(0).await.code(), Some(1));
    assert!(cluster[0].log().contains("must not register"));
}

#[apply(simulated)]
async fn a_rehearsal_in_master_slave_mode_accepts_writes() {
    let runbook = Runbook::of("Rehearse a recovery");
    let mut cluster = Setup::single().start(TOPIC, 1).await;
    lose_first(&mut cluster).await;
    run(&cluster, runbook.code("quorumlog backup")).unwrap();
    std::fs::remove_dir_all(&cluster[0].store).unwrap();
    let keys = "enableDLegerCommitLog=\ndLegerGroup=\ndLegerPeers=\ndLegerSelfId=";
    cluster.configure(0, keys);
    cluster.configure(0, "haListenPort=911");
    cluster.configure(0, runbook.code("brokerRole="));
    let command = format!("{} --yes", runbook.code("quorumlog recover -c"));
    run(&cluster, &command).unwrap();
    cluster.spawn(0);
    store(&cluster, 0).await;
}
