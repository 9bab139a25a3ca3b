//! Members whose files differ, and the group address that they check.

use quorumlog_client::status::{GroupReport, State};
use quorumlog_protocol::codes::request;

use crate::common::prelude::*;

/// The key table, as its generated page.
const REFERENCE: &str = include_str!("../../../docs/reference/configuration.md");

/// Waits until the report of node 0 has the given state, and contains `text`.
async fn reports(cluster: &Cluster, state: State, text: &str) -> GroupReport {
    let node = cluster.connect(0).await;
    until_ok(text, async || {
        let report = group_report_of(&node).await;
        let all = format!("{} {:?}", report.health, report.notes);
        let holds = report.health.state == state && all.contains(text);
        holds.then_some(report).ok_or(all)
    })
    .await
}

/// Returns lines that change `key` from `value`, including the keys that the change requires.
fn change(cluster: &Cluster, key: &str, value: &str) -> String {
    let dir = cluster.dir().display();
    let other = match key {
        "brokerClusterName" | "brokerName" | "grpcSharedNamespaces" => "other",
        "brokerGroupAddress" | "namesrvAddr" => "127.0.0.9:1",
        "brokerGroupAddressCheck" => &format!("connect\nbrokerGroupAddress={}", cluster.address(0)),
        "clientWhitelist" | "adminWhitelist" | "peerWhitelist" | "proxyProtocolFrom" => "192.0.2.1",
        "dLegerPeers" => &format!("{value};n3-127.0.0.9:1"),
        "preferredLeaderId" => "n0",
        "flushDiskType" => "ASYNC_FLUSH",
        "totalReplicas" | "authenticationWhitelist" | "authorizationWhitelist" => "3",
        "inSyncReplicas" | "minInSyncReplicas" => "2\ninSyncReplicas=2",
        "haMaxTimeSlaveNotCatchup" | "slaveTimeout" | "defaultPopShareQueueNum" => "2000",
        "messageDelayLevel" => "1s",
        "msgTraceTopicName" => "traces\ntraceTopicEnable=true",
        "defaultMessageRequestMode" => "POP",
        "brokerPermission" => "7",
        "deadLetterReservedCount" => "1",
        "disposableGroups" => "*",
        "webShowMessages" => "true\nmetricsExporterType=PROM",
        "clusterSecretMode" => "permissive",
        "authorizationEnabled" => "true\nauthenticationEnabled=true",
        "tls.server.mode" => "disabled",
        "tls.test.mode.enable" => {
            &format!("false\ntls.server.certPath={dir}/c.pem\ntls.server.keyPath={dir}/k.pem")
        }
        "tls.server.need.client.auth" => &format!("optional\ntls.server.trustCertPath={dir}/c.pem"),
        "tls.protocols" => "TLSv1.3",
        "tls.ciphers" => "TLS_AES_128_GCM_SHA256",
        "tls.enable" => "true\ntls.client.authServer=false",
        "tls.client.authServer" => "false\ntls.enable=true",
        "enableDLegerCommitLog" | "enableControllerMode" | "controllerAddr" => {
            return controller_mode(cluster);
        }
        _ => match value {
            "true" => "false",
            "false" => "true",
            "" => "1073741824",
            number => &(number.parse::<u64>().expect(key) - 1).to_string(),
        },
    };
    format!("{key}={other}")
}

fn controller_mode(cluster: &Cluster) -> String {
    let peers = cluster.setting(0, "dLegerPeers").unwrap();
    let addresses = peers.split(';').map(|peer| peer.split_once('-').unwrap().1);
    format!(
        "enableDLegerCommitLog=\ndLegerGroup=\ndLegerPeers=\ndLegerSelfId=\n\
         enableControllerMode=true\ncontrollerAddr={}",
        addresses.collect::<Vec<_>>().join(";")
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_status_names_a_difference_in_each_key_that_must_agree() {
    let mut cluster = Cluster::prepare(Setup::default()).await;
    let dir = cluster.dir().to_owned();
    let issued = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
    std::fs::write(dir.join("c.pem"), issued.cert.pem()).unwrap();
    std::fs::write(dir.join("k.pem"), issued.signing_key.serialize_pem()).unwrap();
    std::fs::write(
        dir.join("secret"),
        "planted-cluster-secret-0123456789abcdef",
    )
    .unwrap();
    cluster.configure_all(&format!("clusterSecretFile={}/secret", dir.display()));
    cluster.restart_dead().await;
    let report = reports(&cluster, State::Healthy, "settings_agree").await;
    let mut values = report.own().unwrap().settings.clone();
    let file = std::fs::read(&cluster[2].file).unwrap();

    for row in REFERENCE
        .lines()
        .filter_map(|line| line.strip_prefix("| `"))
    {
        let cells: Vec<_> = row.split(" | ").collect();
        if matches!(
            cells.get(4),
            None | Some(&("-" | "all, or they do not connect"))
        ) {
            continue;
        }
        let key = cells[0].trim_end_matches('`');
        let lines = change(&cluster, key, &values.remove(key).expect(key));
        cluster.kill(&[2]);
        std::fs::write(&cluster[2].file, &file).unwrap();
        cluster.configure(2, &lines);
        cluster.spawn(2);
        let named = format!("On n2, {key} is");
        let status = until_ok(&named, async || {
            let text = cli(&format!("status --broker {}", cluster.address(0)))
                .finish()
                .stdout;
            let is_named = text.starts_with("healthy") && text.contains(&named);
            is_named.then(|| text.clone()).ok_or(text)
        })
        .await;
        let first_line = status.lines().next().unwrap();
        assert!(first_line.contains("the nodes differ in"), "{status}");
    }
    assert!(values.is_empty(), "not in the table: {values:?}");
}

#[apply(simulated)]
async fn the_settings_of_an_absent_node_are_unknown() {
    let mut cluster = Cluster::start().await;
    cluster.restart_with(2, "fileReservedTime=1").await;
    reports(&cluster, State::Healthy, "differ in fileReservedTime").await;
    let change = Frame::request(request::UPDATE_BROKER_CONFIG).with_body("fileReservedTime=5");
    cluster.connect_leader().await.call(change).await.unwrap();
    reports(&cluster, State::Healthy, "settings_agree").await;
    cluster.kill(&[2]);
    reports(&cluster, State::Degraded, "the settings of n2 are unknown").await;
}

#[apply(simulated)]
async fn a_shorter_retention_deletes_only_when_every_file_has_it() {
    let setup = Setup::default().with("mappedFileSizeCommitLog", "1048576");
    let mut cluster = setup.start("t", 1).await;
    let broker = cluster.connect_leader().await;
    for key in 0..10 {
        put(
            &broker,
            &Message::new("t", 0, &key.to_string(), vec![7; 300_000]),
        )
        .await;
    }
    let hours: String = (0..24).map(|hour| format!("{hour};")).collect();
    let shorter = format!("fileReservedTime=0\ndeleteWhen={hours}");
    let cautious = cluster.leader().await;
    for follower in cluster.followers().await {
        cluster.restart_with(follower, &shorter).await;
    }
    cluster.kill(&[0, 1, 2]);
    for survivor in (0..3).filter(|node| *node != cautious) {
        cluster.spawn(survivor);
    }
    sleep(Duration::from_secs(15)).await;
    let broker = cluster.connect_leader().await;
    let delete_expired = quorumlog_protocol::codes::request::DELETE_EXPIRED_COMMITLOG;
    let refused = broker
        .request(Frame::request(delete_expired))
        .await
        .unwrap();
    assert!(refused.remark_text().contains("but 72 on another voter"));
    assert_eq!(min_offset(&broker, "t", 0).await.unwrap(), 0);

    cluster.configure(cautious, &shorter);
    cluster.spawn(cautious);
    until("retention proceeds", async || {
        min_offset(&broker, "t", 0).await.is_ok_and(|min| min > 0)
    })
    .await;
}

#[apply(simulated)]
async fn a_dead_group_address_degrades_the_group_but_fails_no_probe() {
    let mut cluster = Setup::default()
        .with("brokerGroupAddress", "127.0.0.9:1")
        .start("t", 1)
        .await;
    reports(&cluster, State::Healthy, "address_not_checked").await;

    cluster.configure_all("brokerGroupAddressCheck=connect");
    cluster.restart_all().await;
    sleep(Duration::from_secs(3)).await;
    let report = reports(
        &cluster,
        State::Degraded,
        "does not respond to n0, n1 and n2",
    )
    .await;
    assert!(report.is_ready_for_writes() && report.reader().is_some());

    let namesake = Cluster::start().await;
    for wrong in [
        namesake.address(0).to_string(),
        cluster.name_server(0).to_string(),
    ] {
        cluster.configure_all(&format!("brokerGroupAddress={wrong}"));
        cluster.restart_all().await;
        reports(&cluster, State::Degraded, "no data node of this group").await;
    }

    cluster.configure_all(&format!("brokerGroupAddress={}", cluster.address(1)));
    cluster.restart_all().await;
    reports(&cluster, State::Healthy, "is served by n1").await;
    cluster.pause(1);
    reports(&cluster, State::Degraded, "does not respond to n0 and n2").await;
}
