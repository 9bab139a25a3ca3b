//! A follower that is held far behind. Each of its responses is the leader's, or an error that
//! sends the client elsewhere.

use quorumlog_chaos::requests::Subject;
use quorumlog_client::status::{GroupReport, State};
use quorumlog_protocol::codes::request;
use quorumlog_protocol::grpc::Code;
use tokio::task::JoinSet;

use crate::common::grpc;
use crate::common::prelude::*;
use crate::security::fixture::{
    add_user, connect, http, identity, named, password, prepare, secure, web,
};
use crate::security::walk::grpc::{methods, response_code};

const TOPIC: &str = "changed";
const BALLAST: &str = "ballast";
/// The rate limit does not apply to the last 32 MiB, so the catch-up takes about 40 s.
const BACKLOG_MIB: usize = 80;
/// The requests whose responses describe the node itself, or its own name server.
const OF_NODE: [i32; 7] = [
    request::GET_BROKER_CONFIG,
    request::GET_BROKER_RUNTIME_INFO,
    request::GET_BROKER_HA_STATUS,
    request::GET_NAMESRV_CONFIG,
    request::GET_SYSTEM_TOPIC_LIST_FROM_NS,
    request::CONTROLLER_GET_BROKER_EPOCH_CACHE,
    request::REGISTER_BROKER,
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Absence {
    Killed,
    Wiped,
    /// The process continues afterwards, and has caught up once before.
    Paused,
}

/// A group in which a follower lacks the growth of [`TOPIC`], its group, the user `late`, and the
/// deletion of the user `gone`.
struct Held {
    cluster: Cluster,
    leader: usize,
    follower: usize,
    /// The sends that keep the rate limit of the catch-up in effect.
    load: JoinSet<()>,
}

impl Held {
    async fn start(absence: Absence, has_users: bool) -> Held {
        let setup = Setup::default()
            .with("catchUpBytesPerSecond", "1048576")
            .with("autoCreateSubscriptionGroup", "false");
        let mut cluster = prepare(setup.with_slow_elections()).await;
        if has_users {
            secure(&mut cluster);
        }
        cluster.restart_dead().await;
        cluster.create_topic(BALLAST, 1).await;
        cluster.create_topic(TOPIC, 4).await;
        let leader = cluster.leader().await;
        let follower = cluster.followers().await[0];
        let to = cluster.connect(leader).await;
        put(&to, &keyed("old")).await;
        add_user(&to, "gone", Some(TOPIC)).await;
        sleep(Duration::from_secs(2)).await;
        match absence {
            Absence::Killed | Absence::Wiped => cluster.kill(&[follower]),
            Absence::Paused => cluster.pause(follower),
        }
        sleep(Duration::from_secs(4)).await;
        for _ in 0..BACKLOG_MIB {
            put(&to, &Message::new(BALLAST, 0, "b", vec![0; 1 << 20])).await;
        }
        to.create_topic(&Topic::new(TOPIC, 16)).await.unwrap();
        to.create_topic(&Topic::new("late", 1)).await.unwrap();
        call_ok(&to, named(TOPIC).request(200)).await;
        add_user(&to, "late", Some(TOPIC)).await;
        let delete = Frame::request(request::AUTH_DELETE_USER).with("username", "gone");
        call_ok(&to, delete).await;
        put(&to, &keyed("new")).await;
        let load = JoinSet::from_iter([async move {
            loop {
                send_once(&to, &Message::new(BALLAST, 0, "b", "load")).await;
                sleep(Duration::from_millis(20)).await;
            }
        }]);
        match absence {
            Absence::Killed => cluster.spawn(follower),
            Absence::Wiped => {
                std::fs::remove_dir_all(cluster.store(follower)).unwrap();
                cluster.spawn(follower);
            }
            Absence::Paused => cluster.resume(follower),
        }
        sleep(Duration::from_secs(4)).await;
        Held {
            cluster,
            leader,
            follower,
            load,
        }
    }

    async fn report(&self) -> GroupReport {
        report(&self.cluster, self.leader).await
    }

    /// Checks that the follower is still far behind, and that the status says so.
    async fn assert_behind(&self) {
        let report = self.report().await;
        let position = |at: usize| {
            report.members[at]
                .report
                .as_ref()
                .unwrap()
                .log
                .applied_position
        };
        let lag = position(self.leader) - position(self.follower);
        assert!(lag > 16 << 20, "the catch-up has ended early");
        let problem = format!("n{} is behind", self.follower);
        assert!(
            report.health.summary.contains(&problem),
            "{}",
            report.health
        );
        assert_eq!(report.health.state, State::Degraded);
    }

    async fn release(&mut self) {
        self.load.shutdown().await;
        let is_healthy = async || self.report().await.health.state == State::Healthy;
        until("the group is healthy", is_healthy).await;
    }
}

async fn report(cluster: &Cluster, at: usize) -> GroupReport {
    let request = Frame::request(request::GET_BROKER_RUNTIME_INFO).with("report", "group");
    serde_json::from_value(json_of(&cluster.connect(at).await, request).await).unwrap()
}

fn keyed(id: &str) -> Message {
    Message::new(TOPIC, 0, id, "text").with_property("KEYS", "k")
}

/// Returns the parts of a response that come from the replicated state.
async fn content(cluster: &Cluster, at: usize, request: &Frame) -> String {
    // A connection that has sent a heartbeat would have to answer the broker's requests.
    let to = cluster.connect(at).await;
    let response = to.request(request.clone()).await.unwrap();
    let offsets = ["offset", "maxOffset"].map(|name| response.ext.get(name));
    let body = String::from_utf8_lossy(&response.body);
    // Rates change with the time of the request.
    let is_rate = |field: &&str| field.to_lowercase().contains("tps\":");
    let body: String = body
        .split_inclusive(',')
        .filter(|field| !is_rate(field))
        .collect();
    format!("{} {offsets:?} {body}", response.code)
}

/// Sends every request to the leader, to the follower, and to the leader again.
async fn walk_remoting(absence: Absence) {
    let held = Held::start(absence, false).await;
    let subject = Subject {
        key: "k".into(),
        user: "late".into(),
        ..named(TOPIC)
    };
    let mut differences = Vec::new();
    for (code, name) in request::ALL {
        // These requests would end the load.
        if [
            request::WIPE_WRITE_PERM_OF_BROKER,
            request::CONTROLLER_ELECT_MASTER,
        ]
        .contains(code)
        {
            continue;
        }
        let request = subject.request(*code);
        let before = content(&held.cluster, held.leader, &request).await;
        let own = content(&held.cluster, held.follower, &request).await;
        let after = content(&held.cluster, held.leader, &request).await;
        if own != before && own != after && !OF_NODE.contains(code) {
            differences.push(format!("{name}: {own:.300} instead of {after:.300}"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
    held.assert_behind().await;
}

#[apply(simulated)]
async fn a_restarted_follower_responds_like_the_leader() {
    walk_remoting(Absence::Killed).await;
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_resumed_follower_responds_like_the_leader() {
    walk_remoting(Absence::Paused).await;
}

#[apply(simulated)]
async fn the_name_server_returns_the_current_route_without_its_own_node() {
    let mut held = Held::start(Absence::Killed, false).await;
    let name_server = held.cluster.connect_name_server(held.follower).await;
    let route = name_server.route(TOPIC).await.unwrap();
    assert_eq!(route.queues(BROKER).unwrap().write_queue_nums, 16);
    let own = held.cluster.address(held.follower).to_string();
    assert!(!format!("{route:?}").contains(&own), "{route:?}");

    let others = Vec::from_iter((0..3).filter(|at| *at != held.follower));
    held.cluster.kill(&others);
    sleep(Duration::from_secs(3)).await;
    let route = name_server.route(TOPIC).await.unwrap();
    assert_eq!(route.queues(BROKER).unwrap().write_queue_nums, 16);
    let refused = send_once(&held.cluster.connect(held.follower).await, &keyed("late")).await;
    let text = format!("{refused:?}");
    assert!(text.contains("in-sync replicas not enough"), "{text}");
}

#[apply(simulated)]
async fn relayed_routes_include_the_own_registrants_and_revive_no_deleted_topic() {
    let mut held = Held::start(Absence::Killed, false).await;
    let name_server = held.cluster.connect_name_server(held.follower).await;
    let queues = json!({"readQueueNums": 2, "writeQueueNums": 2, "perm": 6});
    let table = json!({"topicConfigTable": {"foreign": queues, TOPIC: queues}});
    let registration = Frame::request(request::REGISTER_BROKER)
        .with("clusterName", "other")
        .with("brokerName", "other")
        .with("brokerId", 0)
        .with("brokerAddr", "192.0.2.1:10911")
        .with_body(json!({"topicConfigSerializeWrapper": table}).to_string());
    call_ok(&name_server, registration).await;
    for topic in ["foreign", TOPIC] {
        let route = name_server.route(topic).await.unwrap();
        assert!(route.has_master("other"), "{route:?}");
        assert_eq!(route.has_master(BROKER), topic == TOPIC);
    }

    name_server.route("late").await.unwrap();
    let leader = held.cluster.connect(held.leader).await;
    leader.delete_topic("late").await.unwrap();
    name_server.route("late").await.unwrap_err();
    let others = Vec::from_iter((0..3).filter(|at| *at != held.follower));
    held.cluster.kill(&others);
    sleep(Duration::from_secs(3)).await;
    name_server.route("late").await.unwrap_err();
}

#[apply(simulated)]
async fn the_group_is_degraded_and_grpc_clients_are_turned_away_until_the_replay_ends() {
    let mut held = Held::start(Absence::Killed, false).await;
    let address = grpc::address(&held.cluster, held.follower);
    assert!(grpc::Client::try_connect(address, "c").await.is_none());
    held.assert_behind().await;
    held.release().await;
    grpc::Client::connect(address, "c").await;
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn the_grpc_port_of_a_resumed_follower_responds_like_the_leader() {
    let held = Held::start(Absence::Paused, false).await;
    let subjects = [named(TOPIC), named(TOPIC), named(TOPIC)];
    for method in methods() {
        let code_at = async |at| {
            let client = grpc::Client::connect(grpc::address(&held.cluster, at), "c").await;
            response_code(&client, method, "late", TOPIC, &subjects).await
        };
        // The first call can change the state, for example by receiving the only message.
        code_at(held.leader).await;
        let own = code_at(held.follower).await;
        if method == "Telemetry" {
            // The settings of a group come from the node's own state.
            assert!(
                own >= Code::InternalServerError as i32,
                "{own} is not temporary"
            );
        } else {
            assert_eq!(own, code_at(held.leader).await, "{method}");
        }
    }
    held.assert_behind().await;
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_new_user_gets_a_temporary_error() {
    let mut held = Held::start(Absence::Paused, true).await;
    let late = connect(&identity("late"), held.cluster.address(held.follower)).await;
    let refused = format!("{:?}", send_once(&late, &keyed("early")).await);
    assert!(refused.contains("until it has caught up"), "{refused}");
    held.release().await;
    sleep(Duration::from_secs(1)).await;
    let late = connect(&identity("late"), held.cluster.address(held.follower)).await;
    put(&late, &keyed("later")).await;
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_follower_without_the_user_denies_no_reply_to_a_client_of_another_node() {
    let held = Held::start(Absence::Wiped, true).await;
    let requester = held.cluster.connect(3 - held.leader - held.follower).await;
    requester.heartbeat("c", &["p"], &[]).await.unwrap();
    add_user(&requester, "replier", Some("DefaultCluster_REPLY_TOPIC")).await;
    let replier = connect(&identity("replier"), held.cluster.address(held.leader)).await;
    let send = send_request(&keyed("reply").with_property("REPLY_TO_CLIENT", "c"));
    let (response, pushed) = tokio::join!(
        replier.request(Frame {
            code: request::SEND_REPLY_MESSAGE_V2,
            ..send
        }),
        requester.server_request(Duration::from_secs(1))
    );
    assert!(pushed.is_some(), "{response:?}");
    held.assert_behind().await;
}

#[apply(simulated)]
async fn the_last_node_returns_routes_and_refusals_after_a_restart() {
    let mut cluster = prepare(Setup::default()).await;
    secure(&mut cluster);
    cluster.restart_dead().await;
    cluster.create_topic(TOPIC, 4).await;
    sleep(Duration::from_secs(2)).await;
    cluster.kill(&[0, 1, 2]);
    cluster.spawn(0);
    sleep(Duration::from_secs(4)).await;

    let route = cluster.connect_name_server(0).await.route(TOPIC).await;
    assert!(route.unwrap().has_master(BROKER));
    let refused = format!(
        "{:?}",
        send_once(&cluster.connect(0).await, &keyed("late")).await
    );
    assert!(refused.contains("in-sync replicas not enough"), "{refused}");
    let client = grpc::Client::connect(grpc::address(&cluster, 0), "c").await;
    let client = client.signed("root", &password("root"));
    let code = response_code(&client, "QueryRoute", TOPIC, TOPIC, &[named(TOPIC)]).await;
    assert_eq!(code, Code::Ok as i32);
}

#[apply(simulated)]
async fn the_last_node_revives_no_deleted_user_if_it_knows_that_its_log_is_incomplete() {
    for absence in [Absence::Wiped, Absence::Killed, Absence::Paused] {
        let mut held = Held::start(absence, true).await;
        let third = 3 - held.leader - held.follower;
        held.cluster.kill(&[held.leader, third]);
        // Only the marker of a refill outlasts a restart.
        if absence == Absence::Wiped {
            held.cluster.kill(&[held.follower]);
            held.cluster.spawn(held.follower);
        }
        sleep(Duration::from_secs(20)).await;
        let gone = connect(&identity("gone"), held.cluster.address(held.follower)).await;
        let found = format!("{:?}", gone.query_messages(TOPIC, "k").await);
        assert!(found.contains("cannot verify the credentials"), "{found}");
    }
}

#[apply(simulated)]
async fn a_restarted_node_remembers_that_a_peer_had_more_entries() {
    let mut held = Held::start(Absence::Killed, true).await;
    let third = 3 - held.leader - held.follower;
    held.cluster.kill(&[held.leader, held.follower]);
    // The peer's reports no longer count as those of a follower with a leader.
    sleep(Duration::from_secs(20)).await;
    held.cluster.spawn(held.follower);
    sleep(Duration::from_secs(1)).await;
    held.cluster.kill(&[third]);
    sleep(Duration::from_secs(20)).await;
    let gone = connect(&identity("gone"), held.cluster.address(held.follower)).await;
    let found = format!("{:?}", gone.query_messages(TOPIC, "k").await);
    assert!(found.contains("cannot verify the credentials"), "{found}");
}

/// The Java client 4.9 would take the error for a missing offset, and skip its backlog.
#[apply(simulated)]
async fn a_node_that_cannot_verify_a_login_lets_the_offset_query_of_java_4_time_out() {
    let held = Held::start(Absence::Wiped, true).await;
    let late = connect(&identity("late"), held.cluster.address(held.follower)).await;
    for (version, has_response) in [(413, true), (409, false)] {
        let query = Frame {
            version,
            ..named(TOPIC).request(request::QUERY_CONSUMER_OFFSET)
        };
        let response = late.request_within(query, Duration::from_secs(5)).await;
        assert_eq!(response.is_ok(), has_response, "{response:?}");
    }
}

#[apply(simulated)]
async fn a_login_at_a_node_that_catches_up_reports_no_missing_replicas() {
    let held = Held::start(Absence::Wiped, true).await;
    let late = connect(&identity("late"), held.cluster.address(held.follower)).await;
    let found = format!("{:?}", send_once(&late, &keyed("late")).await);
    assert!(
        found.contains("code: 1, remark: \"[REFUSED] node not ready"),
        "{found}"
    );
}

/// A refilling node votes only if all nodes have responded since its start, so no leader follows.
#[apply(simulated)]
async fn a_refill_without_a_leader_revives_no_deleted_user() {
    let mut held = Held::start(Absence::Wiped, true).await;
    held.cluster.kill(&[held.leader, held.follower]);
    held.cluster.spawn(held.follower);
    sleep(Duration::from_secs(20)).await;
    let gone = connect(&identity("gone"), held.cluster.address(held.follower)).await;
    let found = format!("{:?}", gone.query_messages(TOPIC, "k").await);
    assert!(found.contains("cannot verify the credentials"), "{found}");

    let third = 3 - held.leader - held.follower;
    let summary = report(&held.cluster, third).await.health.summary;
    let reason = format!(
        "n{} does not vote for n{third}: it has not finished",
        held.follower
    );
    assert!(summary.contains(&reason), "{summary}");
}

#[apply(simulated)]
async fn the_followers_are_ready_as_soon_as_a_paused_leader_resumes() {
    let setup = Setup::default()
        .with("raftElectionTimeoutMin", "3000")
        .with("raftElectionTimeoutMax", "5000");
    let mut cluster = setup.start(TOPIC, 1).await;
    let leader = cluster.leader().await;
    cluster.pause(leader);
    sleep(Duration::from_millis(1800)).await;
    cluster.resume(leader);
    sleep(Duration::from_millis(200)).await;
    for follower in cluster.followers().await {
        assert!(report(&cluster, follower).await.is_ready_for_writes());
    }
}

/// The HTTP port is not simulated.
#[tokio::test]
#[ignore]
async fn the_http_port_fails_its_probes_and_shows_no_old_state() {
    let mut held = Held::start(Absence::Killed, false).await;
    let address = web(&held.cluster, held.follower);
    let of_state = [
        "/readyz?for=write",
        "/readyz?for=read",
        "/readyz?for=replica",
        "/page/topics",
        "/page/groups",
        "/page/topic?topic=changed",
        "/page/group?group=changed",
        "/page/queue?topic=changed&queue=0",
        "/page/messages?q=k",
        "/page/matches?topic=changed&key=k",
        "/page/tracking?topic=changed&id=0",
    ];
    for path in of_state {
        let (status, text) = http(address, path, None).await;
        assert!(
            status == 503 && text.contains("is behind"),
            "{path}: {text}"
        );
    }
    let of_node = [
        "/",
        "/livez",
        "/metrics",
        "/status.json",
        "/page/now",
        "/page/cluster",
    ];
    for path in of_node {
        assert_eq!(http(address, path, None).await.0, 200, "{path}");
    }
    held.release().await;
    for path in of_state {
        // Without authentication the content is hidden, and no message has the id 0.
        let expected = match path.split('?').next() {
            Some("/page/matches") => 403,
            Some("/page/tracking") => 404,
            _ => 200,
        };
        until(path, async || http(address, path, None).await.0 == expected).await;
    }
}

#[tokio::test]
#[ignore]
async fn status_fails_if_the_leader_refuses_sends() {
    let setup = Setup::default()
        .with("inSyncReplicas", "3")
        .with("totalReplicas", "3");
    let mut cluster = setup.with_slow_elections().start(TOPIC, 1).await;
    let words = format!("status -n {}", cluster.name_server(cluster.leader().await));
    cluster.kill(&cluster.followers().await[..1]);
    let status = until_ok("the group is unavailable", async || {
        let status = cli(&words).finish();
        match status.stdout.starts_with("unavailable") {
            true => Ok(status),
            false => Err(status),
        }
    });
    assert_eq!(status.await.code, Some(1));
}

#[apply(simulated)]
#[ignore = "refills more than 60 MiB of log"]
async fn the_status_has_the_remaining_time_of_a_refill() {
    let mut held = Held::start(Absence::Wiped, false).await;
    let estimates = |report: GroupReport| -> Vec<u64> {
        let replicas = report.leader_report().unwrap().leading.replicas.iter();
        replicas
            .filter_map(|replica| replica.catch_up_seconds)
            .collect()
    };
    sleep(Duration::from_secs(15)).await;
    // About 60 MiB are left, at 1 MiB/s.
    let seconds = estimates(held.report().await);
    assert!(matches!(seconds[..], [30..=90]), "{seconds:?}");
    held.release().await;
    assert!(estimates(held.report().await).is_empty());
}
