//! Members of one consumer group that have different filters, as in a rolling deployment.

use quorumlog_protocol::codes::request;
use quorumlog_protocol::grpc::{FilterExpression, FilterType, ReceiveMessageRequest};
use tokio::time::Instant;

use super::assert_elapsed;
use super::subscriptions::places;
use crate::common::grpc::{self, Client};
use crate::common::prelude::*;

const POLL: Duration = Duration::from_secs(15);
const SECOND: Duration = Duration::from_secs(1);

/// A push consumer of the group `g` that behaves like the Java client: it sends heartbeats to every
/// node, and its pulls have a version in place of its filter.
struct Member {
    connections: Vec<Connection>,
    at: usize,
    version: i64,
}

impl Member {
    async fn join(cluster: &Cluster, at: usize, model: &str, filter: &str, version: i64) -> Member {
        let mut connections = Vec::new();
        for node in 0..cluster.len() {
            let to = cluster.connect(node).await.with_timeout(2 * POLL);
            call_ok(&to, heartbeat(model, filter, version)).await;
            connections.push(to);
        }
        Member {
            connections,
            at,
            version,
        }
    }

    /// Returns the keys of the messages of one long poll, and the next offset.
    async fn pull(&self, from: i64) -> (String, i64) {
        let pull = Pull {
            subscription: None,
            subscription_version: self.version,
            suspend: Some(POLL),
            ..Pull::new("g", "t", 0, from)
        };
        let pulled = self.connections[self.at].pull(&pull).await.unwrap();
        (keys(&pulled.records), pulled.next)
    }

    async fn pop(&self, tags: &str) -> String {
        let pop = Frame::pop("g", "t", 32, 100 * POLL).with("pollTime", POLL.as_millis());
        let pop = pop
            .with("expType", "TAG")
            .with("exp", tags)
            .with("initMode", 0);
        let response = self.connections[self.at].request(pop).await.unwrap();
        keys(
            &response
                .popped("g")
                .unwrap_or_default()
                .into_iter()
                .map(|popped| popped.record)
                .collect::<Vec<_>>(),
        )
    }
}

fn heartbeat(model: &str, filter: &str, version: i64) -> Frame {
    let kind = if filter.contains('=') { "SQL92" } else { "TAG" };
    let heartbeat = json!({"clientID": filter, "consumerDataSet": [{"groupName": "g",
        "consumeType": "CONSUME_PASSIVELY", "messageModel": model,
        "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET", "subscriptionDataSet": [
            {"topic": "t", "expressionType": kind, "subString": filter, "subVersion": version},
            {"topic": "%RETRY%g", "subString": "*", "subVersion": version}]}]});
    Frame::request(code::HEARTBEAT).with_body(heartbeat.to_string())
}

async fn join(cluster: &Cluster, at: usize, filter: &str, version: i64) -> Member {
    Member::join(cluster, at, "CLUSTERING", filter, version).await
}

fn keys(records: &[Record]) -> String {
    records.iter().filter_map(|record| record.key()).collect()
}

/// Sends one message for each letter, which is its tag and its key.
async fn send(cluster: &Cluster, letters: &str) {
    let to = cluster.connect_leader().await;
    for (number, letter) in letters.matches(char::is_alphabetic).enumerate() {
        put(
            &to,
            &Message::new("t", 0, letter, number.to_string()).with_tag(letter),
        )
        .await;
    }
    sleep(SECOND).await;
}

async fn is_reported(cluster: &Cluster) -> bool {
    let to = cluster.connect_leader().await;
    let report = group_report_of(&to).await;
    let mut warnings = report.reports().flat_map(|node| &node.warnings);
    let is_in_status = warnings.any(|text| text.contains("g (t)"));
    let members = Frame::request(request::GET_CONSUMER_CONNECTION_LIST);
    let members = json_of(&to, members.with("consumerGroup", "g")).await;
    assert_eq!(members["conflictingTopics"] == json!(["t"]), is_in_status);
    is_in_status
}

#[apply(simulated)]
async fn a_deployment_that_adds_a_tag_skips_nothing_and_resumes_when_it_ends() {
    for (old, new) in [("A", "A || B"), ("TAGS = 'A'", "TAGS = 'A' OR TAGS = 'B'")] {
        // A rebalance can give either member the newer version.
        for (follower_reads, versions) in [(false, [1, 2]), (true, [2, 1])] {
            for (cluster, at) in places(follower_reads).await {
                let sql = Frame::request(request::UPDATE_BROKER_CONFIG)
                    .with_body("enablePropertyFilter=true");
                call_ok(&cluster.connect_leader().await, sql).await;
                let old = join(&cluster, at, old, versions[0]).await;
                let new = join(&cluster, at, new, versions[1]).await;
                assert!(is_reported(&cluster).await);
                send(&cluster, "ACBA").await;
                assert_eq!(old.pull(0).await, ("A".into(), 2), "a skipped message");
                let begun = Instant::now();
                assert_eq!(old.pull(2).await, (String::new(), 2), "a skipped message");
                assert_elapsed(begun, 14_000..=16_000);

                let leave = async {
                    sleep(SECOND).await;
                    drop(old);
                };
                let resume = async {
                    let mut found = new.pull(2).await;
                    while found == (String::new(), 2) {
                        found = new.pull(2).await;
                    }
                    found
                };
                let begun = Instant::now();
                assert_eq!(tokio::join!(resume, leave).0, ("BA".into(), 4));
                assert_elapsed(begun, 1_000..=1_500);
                assert_eq!(new.pull(2).await, ("BA".into(), 4));
                assert!(!is_reported(&cluster).await);
            }
        }
    }
}

#[apply(simulated)]
async fn a_deployment_that_removes_a_tag_pauses_only_the_new_members_until_it_ends() {
    let cluster = Setup::single().start("t", 1).await;
    let old = join(&cluster, 0, "A || B", 1).await;
    let new = join(&cluster, 0, "A", 2).await;
    send(&cluster, "BA").await;
    assert_eq!(old.pull(0).await, ("BA".into(), 2));
    let leave = async {
        sleep(SECOND).await;
        drop(old);
    };
    let begun = Instant::now();
    assert_eq!(tokio::join!(new.pull(0), leave).0, (String::new(), 0));
    assert_eq!(new.pull(0).await, ("A".into(), 2));
    assert_elapsed(begun, 1_000..=1_100);
}

#[apply(simulated)]
async fn two_spellings_broadcasting_members_and_the_attribute_pause_nothing() {
    for (model, other, attribute, expected) in [
        ("CLUSTERING", "C||A", "wait", "AC"),
        ("BROADCASTING", "B", "wait", "AC"),
        // RocketMQ applies the newest filter to every member.
        ("CLUSTERING", "B", "skip", "B"),
    ] {
        let cluster = Setup::single().start("t", 1).await;
        let settings = json!({"groupName": "g", "attributes": {"+filter.conflict": attribute}});
        let update = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        call_ok(
            &cluster.connect(0).await,
            update.with_body(settings.to_string()),
        )
        .await;
        let first = Member::join(&cluster, 0, model, "A || C", 1).await;
        let _second = Member::join(&cluster, 0, model, other, 2).await;
        send(&cluster, "ABC").await;
        assert_eq!(first.pull(0).await, (expected.into(), 3), "{model} {other}");
        assert!(!is_reported(&cluster).await);
    }
}

#[apply(simulated)]
async fn a_pop_leaves_a_message_to_the_member_that_matches_it() {
    for (cluster, at) in places(false).await {
        let first = join(&cluster, at, "A", 1).await;
        let second = join(&cluster, at, "B", 2).await;
        send(&cluster, "ACBAD").await;
        assert_eq!(first.pop("A").await, "A");
        let commits = async || {
            cluster.connect_leader().await.runtime_info().await.unwrap()["commitLogMaxOffset"]
                .parse::<u64>()
                .unwrap()
        };
        let before = commits().await;
        assert_eq!(first.pop("A").await, "", "a skipped message");
        assert!(
            commits().await - before < 4_096,
            "a paused pop writes to the log"
        );
        // The paused pop is first in line, and must neither block the other nor miss its turn.
        let later = async {
            sleep(SECOND).await;
            second.pop("B").await
        };
        let begun = Instant::now();
        assert_eq!(
            tokio::join!(first.pop("A"), later),
            ("A".into(), "B".into())
        );
        assert_elapsed(begun, 1_000..=1_600);
    }
}

/// The Java client acknowledges a popped message that its own tags do not match.
#[apply(simulated)]
async fn a_retry_waits_for_a_member_that_matches_it() {
    let cluster = Setup::single().start("t", 1).await;
    let narrow = join(&cluster, 0, "A", 1).await;
    let wide = join(&cluster, 0, "A || B", 2).await;
    send(&cluster, "B").await;
    let fail = Frame::pop("g", "t", 32, SECOND).with("initMode", 0);
    let failed = wide.connections[0].request(fail).await.unwrap().popped("g");
    assert_eq!(failed.unwrap().len(), 1);
    assert_eq!(narrow.pop("A").await, "", "a skipped retry");
    assert_eq!(wide.pop("A || B").await, "B");
}

#[apply(simulated)]
async fn a_pull_before_the_first_heartbeat_skips_nothing_by_the_filter_of_another_member() {
    let cluster = Setup::single().start("t", 1).await;
    let _narrow = join(&cluster, 0, "A", 2).await;
    send(&cluster, "AB").await;
    let connections = vec![cluster.connect(0).await];
    let wide = Member {
        connections,
        at: 0,
        version: 1,
    };
    let (keys, next) = wide.pull(0).await;
    assert_eq!(keys.len() as i64, next, "a skipped message");
}

/// Behind a group address, a node matches a new connection to a member that has lost its own.
#[apply(simulated)]
async fn a_connection_that_is_taken_for_the_wider_member_skips_nothing() {
    let setup = Setup::default().with("brokerGroupAddress", "balancer.example:10911");
    let mut cluster = setup.start("t", 1).await;
    let (at, dying) = (cluster.leader().await, cluster.followers().await[0]);
    let (wide, first) = (cluster.connect(dying).await, cluster.connect(at).await);
    call_ok(&wide, heartbeat("CLUSTERING", "A || B", 1)).await;
    call_ok(&first, heartbeat("CLUSTERING", "A", 1)).await;
    send(&cluster, "ABA").await;
    cluster.kill(&[dying]);
    sleep(3 * SECOND).await;

    let second = cluster.connect(at).await;
    let pull = async || {
        let pulled = call_ok(&second, registered_pull("g", "t", "TAG")).await;
        pulled.number("nextBeginOffset")
    };
    assert_eq!(pull().await, Some(1), "a skipped message");
    call_ok(&second, heartbeat("CLUSTERING", "A", 1)).await;
    assert_eq!(pull().await, Some(1), "a skipped message");
    sleep(10 * SECOND).await;
    assert_eq!(pull().await, Some(3), "the wider member has not returned");
}

/// A gRPC client sends its heartbeats to only one node, and the leader serves its pops.
#[apply(simulated)]
async fn grpc_members_at_different_followers_skip_nothing() {
    let (cluster, _) = places(false).await.remove(0);
    let receive = async |client: &Client, tags: &str| {
        let filter = FilterExpression {
            r#type: FilterType::Tag.into(),
            expression: tags.into(),
        };
        let poll = ReceiveMessageRequest {
            filter_expression: Some(filter),
            ..grpc::poll("g", "t")
        };
        let messages = client.try_receive(&poll).await.1;
        for message in &messages {
            client.ack("g", message).await;
        }
        String::from_iter(messages.iter().map(|message| grpc::system(message).tag()))
    };
    let followers = cluster.followers().await;
    let new = Client::connect(grpc::address(&cluster, followers[0]), "new").await;
    let old = Client::connect(grpc::address(&cluster, followers[1]), "old").await;
    assert_eq!(receive(&old, "A || B").await, "");
    send(&cluster, "BA").await;
    assert_eq!(receive(&new, "A").await, "", "a skipped message");
    assert_eq!(receive(&old, "A || B").await, "BA");

    send(&cluster, "CBA").await;
    drop(old);
    let begun = Instant::now();
    while receive(&new, "A").await != "A" {
        assert_elapsed(begun, 0..=5_000);
    }
    assert_elapsed(begun, 0..=5_000);
}
