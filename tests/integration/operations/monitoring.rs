//! Operator-visible state during failures: the cluster table, send results, the time without
//! writes, audit records, and the terms of master/slave mode.

mod losses;

use std::net::SocketAddr;

use quorumlog_drills::wire::{SendForm, batch_body};
use quorumlog_protocol::codes::request;
use tokio::time::Instant;

use crate::common::prelude::*;
use crate::security::fixture::http;

const TOPIC: &str = "watched";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the sum of the series of a metric that contain `label`.
async fn metric(web: SocketAddr, name: &str, label: &str) -> f64 {
    let (_, text) = http(web, "/metrics", None).await;
    let lines = text.lines();
    let series =
        lines.filter(|line| line.starts_with(&format!("{name}{{")) && line.contains(label));
    let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
    series.map(value).sum()
}

/// Returns the address of the HTTP port of a broker, and the configuration line that selects it.
fn web_port(pair: &Pair, at: usize) -> (SocketAddr, String) {
    let mut address = pair.address(at);
    address.set_port(address.port() + 3);
    (
        address,
        format!("metricsPromExporterPort={}", address.port()),
    )
}

async fn send(to: &Connection) -> SendOutcome {
    let message = Message::new(TOPIC, 0, "", "text");
    send_once(to, &message).await
}

/// Returns the broker ids that `mqadmin clusterList` prints.
async fn listed_ids(name_server: &Connection) -> Vec<i64> {
    let reply = name_server.call(Frame::request(code::CLUSTER_INFO)).await;
    let body = String::from_utf8(reply.unwrap().body.to_vec()).unwrap();
    let (_, clusters) = body.split_once("clusterAddrTable").unwrap();
    let brokers = name_server.cluster().await.unwrap().broker_addr_table;
    let listed = brokers.into_values();
    let listed = listed.filter(|data| clusters.contains(&format!("\"{}\"", data.broker_name)));
    listed
        .flat_map(|data| data.broker_addrs.into_keys())
        .collect()
}

async fn seconds_without_writes(node: &Connection) -> Option<f64> {
    let info = node.runtime_info().await.ok()?;
    info["secondsWithoutWrites"].parse().ok()
}

#[apply(simulated)]
async fn a_surviving_leader_is_not_listed_as_broker_0() {
    check_majority_loss(true).await;
}

#[apply(simulated)]
async fn a_surviving_follower_is_not_listed_as_broker_0() {
    check_majority_loss(false).await;
}

async fn check_majority_loss(leader_survives: bool) {
    let standalone = Pair::of_files(Vec::new()).await;
    let setup = Setup::default().with("namesrvAddr", &standalone.name_server.to_string());
    let mut cluster = setup.start(TOPIC, 1).await;
    let left = (cluster.leader().await + usize::from(!leader_survives)) % 3;
    let standalone = Connection::open(standalone.name_server, TIMEOUT).await;
    let name_servers = [cluster.connect_name_server(left).await, standalone.unwrap()];
    for name_server in &name_servers {
        let all_listed = async || {
            let ids = listed_ids(name_server).await;
            ids.contains(&0) && ids.iter().filter(|id| **id > 0).count() == 2
        };
        until("all nodes are listed", all_listed).await;
        let is_routed = async || {
            let route = name_server.route(TOPIC).await;
            route.is_ok_and(|route| route.broker_datas.len() == 4)
        };
        until("the topic and its write fronts are routed", is_routed).await;
    }

    let before = seconds_without_writes(&cluster.connect(left).await).await;
    cluster.kill(&[(left + 1) % 3, (left + 2) % 3]);
    let killed = Instant::now();
    for name_server in &name_servers {
        let only_survivor = async || listed_ids(name_server).await == [left as i64 + 1];
        until("the survivor is listed under its own id", only_survivor).await;
        // Producers still find a broker that refuses their sends.
        let route = name_server.route(TOPIC).await.unwrap();
        let front = route.broker(&format!("{BROKER}-front-n{left}")).unwrap();
        let front = Connection::open(front.broker_addrs[&0].parse().unwrap(), TIMEOUT).await;
        let refused = send(&front.unwrap()).await;
        let refused = format!("{refused:?}");
        assert!(refused.contains("in-sync replicas not enough"), "{refused}");
    }

    sleep(Duration::from_secs(2)).await;
    (1..3).for_each(|step| cluster.spawn((left + step) % 3));
    cluster.wait_serving().await;
    let outage = killed.elapsed().as_secs_f64();
    for name_server in &name_servers {
        let has_leader = async || listed_ids(name_server).await.contains(&0);
        until("a leader is listed again", has_leader).await;
    }
    // The new leader merges the ledgers, and the followers copy the result.
    sleep(Duration::from_millis(300)).await;
    // The old leader accepts sends until its lease expires. A follower's copy of the ledger is up
    // to 200 ms old.
    for at in 0..3 {
        let total = seconds_without_writes(&cluster.connect(at).await).await;
        let reported = total.unwrap() - before.unwrap();
        let error = (reported - outage).abs();
        assert!(error <= 0.3, "n{at} reports {reported} s of {outage} s");
    }
}

#[apply(simulated)]
async fn a_forwarded_send_is_counted_once_where_its_producer_is_connected() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let at = cluster.followers().await[0];
    let follower = cluster.connect(at).await;
    let half = Message::new(TOPIC, 0, "half", "text").half("producers");
    let stored = follower.send_reply(&half, &SendOptions::default()).await;
    // The end of a transaction is not a send.
    let commit = stored.unwrap().end_transaction("producers", true);
    follower.call(commit).await.unwrap();
    let invalid = Message::new("no such name", 0, "invalid", "text");
    send_once(&follower, &invalid).await;
    for node in 0..3 {
        let info = cluster.connect(node).await.runtime_info().await.unwrap();
        let counted = info["sendResults"].split(';');
        let counted = Vec::from_iter(counted.filter(|result| !result.ends_with("=0")));
        let expected: &[&str] = if node == at {
            &["OTHER=1", "SEND_OK=1"]
        } else {
            &[]
        };
        assert_eq!(counted, expected, "n{node}");
    }
}

/// Starts a master and a slave with a topic, and restarts the broker `at` with `lines`.
async fn pair_with(at: usize, lines: &str) -> (Pair, SocketAddr) {
    let mut pair = Pair::start(1, "slaveTimeout=200").await;
    pair.until_filled(1).await;
    let topic = Topic::new(TOPIC, 1);
    pair.connect(0).await.create_topic(&topic).await.unwrap();
    until_send_ok(&pair).await;
    let (web, port_line) = web_port(&pair, at);
    // Only a broker that has announced its settings can have a change audited.
    let announced = async || {
        let info = pair.connect(0).await.runtime_info().await.unwrap();
        info["raftAddresses"].split(';').count() == 2
    };
    until("both brokers are announced", announced).await;
    pair.restart_with(at, &format!("{port_line}\n{lines}"));
    pair.until_filled(at).await;
    until_send_ok(&pair).await;
    (pair, web)
}

async fn until_send_ok(pair: &Pair) {
    until("a send returns SEND_OK", async || {
        let sent = send(&pair.connect(0).await).await;
        matches!(sent, SendOutcome::Ok(stored) if stored.code == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn sends_that_lack_a_slave_are_counted_and_fail_the_send_command() {
    let (mut pair, web) = pair_with(0, "").await;
    let master = pair.connect(0).await;
    let unknown = async |reason| metric(web, "quorumlog_writes_unknown_total", reason).await;
    let before = (unknown("flush_slave").await, unknown("").await);

    pair.pause(1);
    let SendOutcome::Ok(first) = send(&master).await else {
        panic!("the master stores a message without its slave");
    };
    let timed_out = f64::from(first.code == code::FLUSH_SLAVE_TIMEOUT);
    pair.kill(1);
    let is_alone = async || metric(web, "quorumlog_replicas_in_sync", "").await == 1.0;
    until("the slave is out of sync", is_alone).await;

    let message = |key| Message::new(TOPIC, 0, key, "text");
    let options = SendOptions::default();
    let batch = Message::new(TOPIC, 0, "", batch_body(&[message("a"), message("b")]));
    let as_batch = SendOptions {
        form: SendForm::Batch,
        ..SendOptions::default()
    };
    let one_way = options.request(&message("one-way"));
    master.one_way(one_way).await.unwrap();
    for request in [
        as_batch.request(&batch),
        options.request(&message("half").half("producers")),
        options.request(&message("timer").with_property("TIMER_DELAY_SEC", "100")),
    ] {
        let reply = master.request(request).await.unwrap();
        assert_eq!(reply.code, code::SLAVE_NOT_AVAILABLE, "{reply:?}");
    }
    let broker = format!("--broker {}", pair.address(0));
    let sent = cli(&format!("send {TOPIC} text {broker}")).finish();

    let counted = (unknown("flush_slave").await, unknown("").await);
    assert_eq!(counted, (before.0 + timed_out, before.1 + 6.0));
    let failed = metric(web, "quorumlog_sends_total", "SLAVE_NOT_AVAILABLE").await;
    assert_eq!(failed, unknown("slave_not_available").await);
    let error = sent.into_result().unwrap_err();
    assert!(error.contains("SLAVE_NOT_AVAILABLE"), "{error}");
    let status = cli(&format!("status --verbose {broker}")).finish();
    for expected in [
        "sends return SLAVE_NOT_AVAILABLE".to_string(),
        format!("{failed} SLAVE_NOT_AVAILABLE"),
    ] {
        assert!(status.contains(&expected), "{status}");
    }
}

/// Asserts that operator output contains no Raft term and no internal node name.
fn assert_master_slave_terms(text: &str) {
    let foreign = ["leader", "learner", "follower", "term", "n0", "n1", "n2"];
    for line in text.lines() {
        let mut words = line.split(|c: char| !c.is_alphanumeric());
        let found = words.find(|word| foreign.contains(&word.to_lowercase().as_str()));
        assert_eq!(found, None, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_manual_switch_is_measured_audited_and_shown_in_master_slave_terms() {
    let (mut pair, web) = pair_with(1, "").await;
    let (old, new) = (pair.address(0), pair.address(1));
    let words = format!("status --verbose --broker {old},{new}");
    let status = || cli(&words).finish().to_string();
    let total = async || metric(web, "quorumlog_unwritable_seconds_total", "").await;
    // An idle group is not an outage, and neither is the restart of its slave.
    let before = seconds_without_writes(&pair.connect(0).await)
        .await
        .unwrap();
    sleep(Duration::from_secs(4)).await;
    let mut shown = vec![status()];
    let before = before.max(total().await);

    // The master is down for 5 s. Then the operator edits the slave's file and restarts it.
    let failed = Instant::now();
    pair.kill(0);
    sleep(Duration::from_secs(5)).await;
    shown.push(status());
    pair.set_master(1, true);
    pair.restart_with(1, "changedBy=ann\nchangeReason=quarterly drill");
    let at_least = failed.elapsed().as_secs_f64() - 0.5;
    let accepts =
        async |pair: &Pair| matches!(send(&pair.connect(1).await).await, SendOutcome::Ok(_));
    until("the new master accepts sends", async || {
        accepts(&pair).await
    })
    .await;
    let at_most = failed.elapsed().as_secs_f64() + 2.0;
    let is_counted = async || total().await - before >= at_least;
    until("the whole switch is counted", is_counted).await;
    let switch = total().await;
    assert!(
        switch - before <= at_most,
        "{switch} - {before} > {at_most}"
    );

    let is_audited = async || status().contains("brokerRole: SLAVE -> SYNC_MASTER");
    until("the promotion is audited", is_audited).await;
    pair.spawn(0);
    until("the old master follows", async || {
        status().starts_with("healthy")
    })
    .await;
    shown.push(status());
    let promoted = &shown[2];
    assert!(
        promoted.contains("by ann, reason: quarterly drill"),
        "{promoted}"
    );
    assert!(promoted.contains(&format!("the master at {new} is in epoch ")));
    assert!(shown[0].contains(&format!("slave 1 at {new}")), "{shown:?}");
    shown
        .iter()
        .for_each(|text| assert_master_slave_terms(text));
    check_logs_and_reports(&pair).await;

    // A restart of the master is an outage too.
    pair.kill(1);
    sleep(Duration::from_secs(2)).await;
    pair.spawn(1);
    until("the master accepts sends", async || accepts(&pair).await).await;
    let is_counted = async || total().await >= switch + 2.0;
    until("the restart is counted", is_counted).await;
}

/// Checks the terms and the broker ids after the promotion of broker 1.
async fn check_logs_and_reports(pair: &Pair) {
    for at in 0..2 {
        assert_master_slave_terms(&pair.log(at));
    }
    let request = Frame::request(request::CONTROLLER_GET_SYNC_STATE_DATA)
        .with_body(format!("[\"{BROKER}\"]"));
    let states = json_of(&pair.connect(1).await, request).await;
    let state = &states["replicasInfoTable"][BROKER];
    assert_eq!(state["masterBrokerId"], 0, "{state}");
    assert!(state["masterEpoch"].as_u64().unwrap() < 32, "{state}");
    let request = Frame::request(request::GET_BROKER_RUNTIME_INFO).with("report", "node");
    let report = json_of(&pair.connect(1).await, request).await;
    assert_eq!(report["broker_id"], 0);
}
