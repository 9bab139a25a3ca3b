//! The forced rebalance of consumers that have lost their pulls behind a group address.

use std::cell::Cell;

use futures_util::future::join_all;
use quorumlog_drills::wire::HeaderKind;
use quorumlog_protocol::codes::request;
use tokio::time::{Instant, timeout_at};

use super::TOPIC;
use super::several_groups::{create_topic, single, until_routed};
use crate::common::prelude::*;
use crate::messaging::retention::{self, displace, protect};

const COMMIT: i32 = 15;
const NOTIFY: i32 = 40;
const RUNNING_INFO: i32 = 307;
/// The time within which a consumer must pull again, and after which it is left alone.
const WOKEN_WITHIN: Duration = Duration::from_secs(3);
const OBSERVED: Duration = Duration::from_secs(25);

/// A model of a push consumer with one queue, which rebalances as RocketMQ's clients do.
struct Member {
    id: String,
    queue: i32,
    is_orderly: bool,
    /// Whether the client has no such consumer, as a tool has none.
    is_tool: bool,
    /// The Go client reports only on a consumer of its own process.
    is_go: bool,
    /// The number of messages that the listener has not finished.
    unfinished: Cell<usize>,
    /// The offset that the client would commit.
    offset: Cell<i64>,
    holds_queue: Cell<bool>,
    false_lists: Cell<usize>,
    /// The offset at which the member has last taken its queue again.
    resumed_at: Cell<Option<i64>>,
}

impl Member {
    fn new(queue: i32) -> Member {
        Member {
            id: format!("c{queue}"),
            queue,
            is_orderly: false,
            is_tool: false,
            is_go: false,
            unfinished: Cell::new(0),
            offset: Cell::new(1),
            holds_queue: Cell::new(true),
            false_lists: Cell::new(0),
            resumed_at: Cell::new(None),
        }
    }

    /// Starts at the node `at`, and commits the offset 1.
    async fn start(&self, cluster: &Cluster, at: usize) -> Connection {
        let connection = cluster.connect(at).await;
        let consumer = [Consumer::new("g", TOPIC, "*", 1)];
        connection
            .heartbeat(&self.id, &[], &consumer)
            .await
            .unwrap();
        connection
            .consumer_offset("g", TOPIC, self.queue)
            .await
            .unwrap();
        connection
            .commit_offset("g", TOPIC, self.queue, 1)
            .await
            .unwrap();
        connection
    }

    /// Connects to the node `at` for the periodic commit, and has no pull in flight.
    async fn reconnect(&self, cluster: &Cluster, at: usize) -> Connection {
        let connection = cluster.connect(at).await;
        let commit = Frame::request(COMMIT)
            .with("consumerGroup", "g")
            .with("topic", TOPIC)
            .with("queueId", self.queue)
            .with("commitOffset", 1);
        let is_from_go = self.is_go;
        call_ok(
            &connection,
            Frame {
                is_from_go,
                ..commit
            },
        )
        .await;
        connection
    }

    /// Serves the broker's requests for `time`.
    async fn serve(&self, connection: &Connection, time: Duration) {
        let serve = async {
            while let Some(asked) = connection.server_request(time).await {
                match asked.code {
                    RUNNING_INFO => self.report(connection, asked).await,
                    NOTIFY => self.rebalance(connection).await,
                    code => panic!("an unexpected request {code}"),
                }
            }
        };
        let _ = timeout_at(Instant::now() + time, serve).await;
    }

    async fn report(&self, connection: &Connection, asked: Frame) {
        let queue = json!({"brokerName": BROKER, "queueId": self.queue, "topic": TOPIC});
        let row =
            json!({"cachedMsgCount": self.unfinished.get(), "commitOffset": self.offset.get()});
        let rows = self.holds_queue.get().then(|| format!("{queue}:{row}"));
        let properties = json!({
            "PROP_CONSUME_TYPE": "CONSUME_PASSIVELY",
            "PROP_CONSUMEORDERLY": self.is_orderly.to_string(),
            "PROP_CLIENT_VERSION": "v2.1.1",
        });
        let rows = rows.unwrap_or_default();
        let body = format!(r#"{{"mqTable":{{{rows}}},"properties":{properties}}}"#);
        let response = match self.is_tool || (self.is_go && asked.ext["clientId"] != self.id) {
            true => Frame::request(1),
            false => Frame::request(0).with_body(body),
        };
        let response = Frame {
            flag: 1,
            opaque: asked.opaque,
            ..response
        };
        connection
            .send_bytes(response.encode(HeaderKind::Json))
            .await
            .unwrap();
    }

    async fn rebalance(&self, connection: &Connection) {
        let members = consumer_list(connection, "g").await.unwrap();
        assert!(!members.is_empty(), "the Java client ignores an empty list");
        if !members.contains(&self.id) {
            self.false_lists.update(|count| count + 1);
            self.holds_queue.set(false);
        } else if !self.holds_queue.replace(true) {
            let offset = connection.consumer_offset("g", TOPIC, self.queue).await;
            self.resumed_at.set(offset.unwrap());
        }
    }
}

/// Starts a group whose topic has one message in each of its `queues`.
async fn start(queues: i32, setup: Setup) -> Cluster {
    let setup = setup.with("brokerGroupAddress", "balancer.example:10911");
    let cluster = setup.start(TOPIC, queues).await;
    let leader = cluster.connect_leader().await;
    for queue in 0..queues {
        put(&leader, &Message::new(TOPIC, queue, "k", "body")).await;
    }
    cluster
}

/// Moves `member` from one follower to the other, and requires that it gets only true lists.
async fn assert_left_alone(cluster: &Cluster, member: &Member) {
    let followers = cluster.followers().await;
    drop(member.start(cluster, followers[0]).await);
    let connection = member.reconnect(cluster, followers[1]).await;
    member.serve(&connection, OBSERVED).await;
    assert_eq!(member.false_lists.get(), 0, "false member lists");
}

#[apply(simulated)]
async fn the_members_of_a_dead_node_take_their_queues_again_at_their_offsets() {
    for count in [1, 3] {
        let mut cluster = start(count, Setup::default()).await;
        let (leader, survivor) = (cluster.leader().await, cluster.followers().await[0]);
        let members: Vec<_> = (0..count).map(Member::new).collect();
        let _lost = join_all(members.iter().map(|member| member.start(&cluster, leader))).await;
        cluster.kill(&[leader]);
        let resume = async |member: &Member| {
            let connection = member.reconnect(&cluster, survivor).await;
            member.serve(&connection, WOKEN_WITHIN).await;
            assert_eq!(member.resumed_at.get(), Some(1), "{}", member.id);
            assert!(member.holds_queue.get());
        };
        let tool = cluster.connect(survivor).await;
        let observe = async {
            for _ in 0..100 {
                assert_eq!(consumer_list(&tool, "g").await.unwrap()[0], "c0");
                sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::join!(join_all(members.iter().map(resume)), observe);
    }
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_thousand_consumers_that_reconnect_together_resume_within_ten_seconds() {
    let cluster = start(1000, Setup::default()).await;
    let followers = cluster.followers().await;
    let members: Vec<_> = (0..1000).map(Member::new).collect();
    for member in &members {
        member.start(&cluster, followers[0]).await;
    }
    let resume = async |member: &Member| {
        let connection = member.reconnect(&cluster, followers[1]).await;
        member.serve(&connection, Duration::from_secs(10)).await;
        assert_eq!(member.resumed_at.get(), Some(1), "{}", member.id);
    };
    join_all(members.iter().map(resume)).await;
}

#[apply(simulated)]
async fn a_connection_that_dies_with_a_false_list_leaves_no_false_list_behind() {
    let cluster = start(1, Setup::default()).await;
    let (member, node) = (Member::new(0), cluster.followers().await[0]);
    drop(member.start(&cluster, node).await);
    let connection = member.reconnect(&cluster, node).await;
    while member.holds_queue.get() {
        member.serve(&connection, Duration::from_millis(50)).await;
    }
    drop(connection);
    member.rebalance(&cluster.connect(node).await).await;
    assert_eq!(member.resumed_at.get(), Some(1));
}

/// The listener may hang, or the client may throttle its pulls.
#[apply(simulated)]
async fn a_consumer_is_woken_only_after_it_has_finished_and_committed_its_messages() {
    let cluster = start(1, Setup::default()).await;
    let member = Member::new(0);
    member.unfinished.set(1);
    let producer = cluster.connect_leader().await;
    for key in 0..110 {
        put(&producer, &Message::new(TOPIC, 0, &key.to_string(), "body")).await;
    }
    assert_left_alone(&cluster, &member).await;

    let connection = member.reconnect(&cluster, cluster.leader().await).await;
    member.serve(&connection, WOKEN_WITHIN).await;
    member.unfinished.set(0);
    member.offset.set(3_000);
    member.serve(&connection, WOKEN_WITHIN).await;
    assert_eq!(member.false_lists.get(), 0, "false member lists");
    let commit = connection.commit_offset("g", TOPIC, 0, 3_000);
    commit.await.unwrap();
    member.serve(&connection, WOKEN_WITHIN).await;
    assert_eq!(member.resumed_at.get(), Some(3_000));
}

#[apply(simulated)]
async fn a_consumer_that_keeps_up_is_woken_while_its_listeners_run() {
    let cluster = start(1, Setup::default()).await;
    let (member, node) = (Member::new(0), cluster.followers().await[0]);
    let first = member.start(&cluster, node).await;
    for key in 0..8 {
        put(&first, &Message::new(TOPIC, 0, &key.to_string(), "body")).await;
    }
    member.unfinished.set(8);
    drop(first);
    let connection = member.reconnect(&cluster, node).await;
    member.serve(&connection, WOKEN_WITHIN).await;
    assert_eq!(member.resumed_at.get(), Some(1));
}

#[apply(simulated)]
async fn an_idle_consumer_is_woken_in_two_failovers_in_a_row() {
    let mut cluster = start(1, Setup::default()).await;
    let member = Member::new(0);
    let mut connection = member.start(&cluster, cluster.leader().await).await;
    let node = cluster.followers().await[0];
    for _ in 0..2 {
        let leader = cluster.leader().await;
        let others = cluster.followers().await;
        cluster.kill(&[if leader == node { others[0] } else { leader }]);
        connection.close();
        connection = member.reconnect(&cluster, node).await;
        member.serve(&connection, WOKEN_WITHIN).await;
        assert_eq!(member.resumed_at.take(), Some(1));
        cluster.restart_dead().await;
    }
}

#[apply(simulated)]
async fn sixteen_go_members_at_one_address_are_all_woken() {
    let mut cluster = start(16, Setup::default()).await;
    let (leader, survivor) = (cluster.leader().await, cluster.followers().await[0]);
    let go = |queue| Member {
        is_go: true,
        ..Member::new(queue)
    };
    let members: Vec<_> = (0..16).map(go).collect();
    let _lost = join_all(members.iter().map(|member| member.start(&cluster, leader))).await;
    cluster.kill(&[leader]);
    let resume = async |member: &Member| {
        let connection = member.reconnect(&cluster, survivor).await;
        member.serve(&connection, 2 * WOKEN_WITHIN).await;
        assert_eq!(member.resumed_at.get(), Some(1), "{}", member.id);
    };
    join_all(members.iter().map(resume)).await;
}

/// Without an offset, the client would skip the messages of the new topic.
#[apply(simulated)]
async fn a_consumer_keeps_its_offset_if_its_topic_is_recreated_between_the_lists() {
    for is_at_leader in [true, false] {
        let setup = Setup::default().with("accessMessageInMemoryMaxRatio", "0");
        let cluster = start(1, setup).await;
        let node = match is_at_leader {
            true => cluster.leader().await,
            false => cluster.followers().await[0],
        };
        let member = Member::new(0);
        drop(member.start(&cluster, node).await);
        let connection = member.reconnect(&cluster, node).await;
        while member.holds_queue.get() {
            member.serve(&connection, Duration::from_millis(50)).await;
        }
        let admin = cluster.connect_leader().await;
        admin.delete_topic(TOPIC).await.unwrap();
        admin.create_topic(&Topic::new(TOPIC, 1)).await.unwrap();
        for _ in 0..3 {
            put(&admin, &Message::new(TOPIC, 0, "k", "body")).await;
        }
        assert_eq!(admin.consumer_offset("g", TOPIC, 0).await.unwrap(), None);
        member.serve(&connection, WOKEN_WITHIN).await;
        assert_eq!(member.resumed_at.get(), Some(1));
    }
}

/// The group has no offset in the second queue, so it starts there at the first message.
#[apply(simulated)]
async fn a_protected_group_keeps_its_backlog_while_a_forced_rebalance_meets_retention() {
    let setup = Setup::default().with_all(&retention::KEYS);
    let mut cluster = start(2, setup.with("accessMessageInMemoryMaxRatio", "0")).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let admin = cluster.connect(followers[1]).await;
    assert_eq!(protect(&admin, "g", TOPIC, false).await.code, 0);
    for (queue, key) in [(0, "unread"), (1, "also unread")] {
        put(&admin, &Message::new(TOPIC, queue, key, "body")).await;
    }
    cluster.create_topic("bulk", 1).await;
    let member = Member::new(0);
    let _lost = member.start(&cluster, leader).await;
    cluster.kill(&[leader]);
    let connection = member.reconnect(&cluster, followers[0]).await;
    until("the member drops its queue", async || {
        member.serve(&connection, Duration::from_millis(50)).await;
        !member.holds_queue.get()
    })
    .await;

    // The group has no consumer now, and the log grows far beyond its limit.
    for number in 0..15 {
        let key = number.to_string();
        put(&admin, &Message::new("bulk", 0, &key, vec![7; 300_000])).await;
    }
    sleep(Duration::from_secs(1)).await;
    member.serve(&connection, WOKEN_WITHIN).await;
    assert_eq!(member.resumed_at.get(), Some(1));
    for (queue, offset) in [(0, 1), (1, 0)] {
        let start = connection.consumer_offset("g", TOPIC, queue).await;
        assert_eq!(start.unwrap(), Some(offset));
        let pulled = connection.pull(&Pull::new("g", TOPIC, queue, offset)).await;
        assert_eq!(
            pulled.unwrap().code,
            0,
            "queue {queue} lacks its unread message"
        );
        let end = connection.max_offset(TOPIC, queue).await.unwrap();
        let commit = connection.commit_offset("g", TOPIC, queue, end);
        commit.await.unwrap();
    }
    displace(&admin).await;
}

#[apply(simulated)]
async fn a_new_consumer_and_a_consumer_that_pulls_again_get_no_false_list() {
    let cluster = start(1, Setup::default()).await;
    let (member, node) = (Member::new(0), cluster.leader().await);
    let connection = member.start(&cluster, node).await;
    member.serve(&connection, OBSERVED).await;
    let connection = member.reconnect(&cluster, node).await;
    connection.pull(&Pull::new("g", TOPIC, 0, 0)).await.unwrap();
    member.serve(&connection, OBSERVED).await;
    assert_eq!(member.false_lists.get(), 0);
}

/// The locks of an orderly consumer can have expired during the outage.
#[apply(simulated)]
async fn an_orderly_consumer_gets_no_false_list_even_without_a_lock() {
    let orderly = Member {
        is_orderly: true,
        ..Member::new(0)
    };
    assert_left_alone(&start(1, Setup::default()).await, &orderly).await;
}

#[apply(simulated)]
async fn a_group_that_holds_a_lock_gets_no_false_list() {
    let cluster = start(1, Setup::default()).await;
    let queue = json!({"brokerName": BROKER, "queueId": 0, "topic": TOPIC});
    let lock = json!({"clientId": "other", "consumerGroup": "g", "mqSet": [queue]});
    let leader = Member::new(0).start(&cluster, cluster.leader().await).await;
    let locked = json_of(
        &leader,
        Frame::request(request::LOCK_BATCH_MQ).with_body(lock.to_string()),
    )
    .await;
    assert_eq!(locked["lockOKMQSet"], json!([queue]));
    assert_left_alone(&cluster, &Member::new(0)).await;
}

#[apply(simulated)]
async fn a_group_without_an_offset_in_some_queue_gets_no_false_list() {
    assert_left_alone(&start(2, Setup::default()).await, &Member::new(0)).await;
}

#[apply(simulated)]
async fn a_tool_that_commits_for_a_group_gets_no_false_list() {
    let tool = Member {
        is_tool: true,
        ..Member::new(0)
    };
    assert_left_alone(&start(1, Setup::default()).await, &tool).await;
}

#[apply(simulated)]
async fn the_consumer_of_a_topic_in_two_broker_groups_gets_no_false_list() {
    let mut other = Pair::of_files(Vec::new()).await;
    other.add(&single("DefaultCluster", "other")).await;
    create_topic(&other, 0).await;
    let setup = Setup::default().with("namesrvAddr", &other.name_server.to_string());
    let cluster = start(1, setup).await;
    until_routed(other.name_server, &[BROKER, "other"]).await;
    assert_left_alone(&cluster, &Member::new(0)).await;
}

#[apply(simulated)]
async fn a_key_turns_the_forced_rebalance_off() {
    let setup = Setup::default().with("forceRebalanceOnReconnect", "false");
    assert_left_alone(&start(1, setup).await, &Member::new(0)).await;
}
