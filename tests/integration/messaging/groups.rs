//! Consumer groups: membership, change notifications and queue locks.

mod order;

use quorumlog_chaos::requests::frame_bytes;
use quorumlog_protocol::codes::request;
use tokio::time::Instant;

use crate::common::prelude::*;

const GROUP: &str = "members";
const TOPIC: &str = "groups";
const PATIENCE: Duration = Duration::from_secs(10);

async fn join(connection: &Connection, client: &str) {
    let consumer = Consumer::new(GROUP, TOPIC, "*", 1);
    connection
        .heartbeat(client, &["producers"], &[consumer])
        .await
        .expect("a heartbeat");
}

/// Waits for the notification that the group has changed.
async fn told(connection: &Connection, why: &str) {
    let pushed = connection
        .server_request(PATIENCE)
        .await
        .unwrap_or_else(|| panic!("no notification: {why}"));
    assert_eq!(pushed.code, code::NOTIFY_CONSUMERS_CHANGED, "{why}");
    assert_eq!(
        pushed.ext.get("consumerGroup").map(String::as_str),
        Some(GROUP)
    );
}

#[apply(simulated)]
async fn members_are_notified_of_joins_and_departures() {
    let cluster = Setup::default().start(TOPIC, 4).await;
    // A node notifies only its own clients, so all members use the same node.
    let leader = cluster.leader().await;
    let first = cluster.connect(leader).await;
    assert_eq!(consumer_list(&first, GROUP).await, Ok(vec![]));
    join(&first, "c1").await;
    assert_eq!(
        consumer_list(&first, GROUP).await,
        Ok(vec!["c1".to_owned()])
    );
    told(&first, "c1 joined").await;

    let second = cluster.connect(leader).await;
    join(&second, "c2").await;
    told(&first, "c2 joined").await;
    let both = vec!["c1".to_owned(), "c2".to_owned()];
    assert_eq!(consumer_list(&first, GROUP).await, Ok(both.clone()));
    join(&second, "c2").await;
    let again = first.server_request(Duration::from_millis(300)).await;
    assert_eq!(again, None, "a repeated heartbeat changes nothing");

    unregister(&second, "c2", GROUP).await.expect("an answer");
    told(&first, "c2 unregistered").await;
    assert_eq!(
        consumer_list(&first, GROUP).await,
        Ok(vec!["c1".to_owned()])
    );

    let third = cluster.connect(leader).await;
    join(&third, "c3").await;
    told(&first, "c3 joined").await;
    drop(third);
    told(&first, "c3's connection closed").await;
    assert_eq!(
        consumer_list(&first, GROUP).await,
        Ok(vec!["c1".to_owned()])
    );
}

#[apply(simulated)]
async fn notifications_for_200_joins_are_coalesced() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let (begun, mut members) = (Instant::now(), Vec::new());
    for number in 0..200 {
        members.push(cluster.connect(leader).await);
        join(&members[number], &format!("c{number}")).await;
    }
    told(&members[199], "the last member joined").await;
    let mut times = 0;
    while members[0]
        .server_request(Duration::from_millis(100))
        .await
        .is_some()
    {
        times += 1;
    }
    // The first four joins are announced immediately, and the others once a second.
    assert_eq!(times, 4 + begun.elapsed().as_secs());
}

/// Sends a v2 heartbeat, with a subscription of `version` or with none. Returns whether the broker
/// requests the subscriptions in the next heartbeat.
async fn asks_for_subscriptions(connection: &Connection, version: Option<i64>) -> bool {
    let subscription =
        version.map(|version| json!({"topic": TOPIC, "subString": "*", "subVersion": version}));
    let body = json!({"clientID": "c1", "heartbeatFingerprint": 7, "withoutSub": version.is_none(),
        "consumerDataSet": [{"groupName": GROUP,
            "subscriptionDataSet": Vec::from_iter(subscription)}]});
    let reply = connection
        .call(Frame::request(request::HEART_BEAT).with_body(body.to_string()))
        .await;
    reply.expect("a heartbeat").ext["IS_SUB_CHANGE"] == "true"
}

#[apply(simulated)]
async fn omitted_subscriptions_are_requested_when_unknown_or_outdated() {
    // Use one node: a group of nodes serves any pull during its first minute.
    let cluster = Setup::single().start(TOPIC, 1).await;
    let client = cluster.connect_leader().await;
    let pull = async |subscription_version| {
        let pull = Pull {
            subscription: None,
            subscription_version,
            ..Pull::new(GROUP, TOPIC, 0, 0)
        };
        code_of(&client, pull.request()).await
    };
    assert!(asks_for_subscriptions(&client, None).await, "unknown");
    assert_eq!(pull(1).await, code::PULL_NOT_FOUND, "served meanwhile");
    assert!(!asks_for_subscriptions(&client, Some(1)).await);
    assert!(!asks_for_subscriptions(&client, None).await);
    assert_eq!(pull(1).await, code::PULL_NOT_FOUND, "it is kept");
    assert_eq!(pull(2).await, 25);
    assert!(asks_for_subscriptions(&client, None).await, "old");
    asks_for_subscriptions(&client, Some(2)).await;
    assert!(!asks_for_subscriptions(&client, None).await);
}

/// Consumers divide the queues according to the member list of any node. An incomplete list would
/// leave queues unassigned or assign them twice.
#[apply(simulated)]
async fn a_restarted_node_lists_all_members_immediately() {
    let mut cluster = Setup::default().start(TOPIC, 4).await;
    let restarted = (cluster.leader().await + 1) % 3;
    let mut kept = Vec::new();
    for at in (0..3).filter(|at| *at != restarted) {
        for client in ["c1", "c2"] {
            let connection = cluster.connect(at).await;
            join(&connection, client).await;
            kept.push(connection);
        }
    }
    cluster.kill(&[restarted]);
    cluster.restart_dead().await;
    let first = cluster.connect(restarted).await;
    let members = async || consumer_list(&first, GROUP).await.unwrap();
    assert_eq!(members().await, ["c1", "c2"], "before any heartbeat");
    join(&first, "c2").await;
    assert_eq!(members().await, ["c1", "c2"], "after one heartbeat");
    // Java's push consumer sends its subscription only in heartbeats, not in pulls.
    let unheard = Pull {
        subscription: None,
        subscription_version: 1,
        ..Pull::new("not_heard_of", TOPIC, 0, 0)
    };
    let pulled = first.pull(&unheard).await.expect("not refused");
    assert_eq!(pulled.code, code::PULL_NOT_FOUND);
}

/// The C++ client may miss the first notification while it is still connecting.
#[apply(simulated)]
async fn a_cpp_consumer_is_notified_twice_after_it_joins() {
    let cluster = Cluster::start().await;
    let consumer = cluster.connect_leader().await;
    let header = br#"{"code":34,"flag":2,"language":"CPP","opaque":1,"version":253}"#;
    let body = format!(
        r#"{{"clientID":"cpp","consumerDataSet":[{{"groupName":"{GROUP}","consumeType":"CONSUME_PASSIVELY",
            "messageModel":"CLUSTERING",
            "subscriptionDataSet":[{{"topic":"{TOPIC}","subString":"*"}}]}}]}}"#
    );
    let heartbeat = frame_bytes(0, header, body.as_bytes());
    consumer
        .send_bytes(heartbeat.into())
        .await
        .expect("a heartbeat");
    told(&consumer, "the consumer joined").await;
    told(&consumer, "once more").await;
    let third = consumer.server_request(Duration::from_secs(2)).await;
    assert_eq!(third, None);
}

#[apply(simulated)]
async fn a_queue_is_locked_by_one_client_until_it_unlocks() {
    let cluster = Setup::default().start(TOPIC, 4).await;
    let leader = cluster.connect_leader().await;
    let queue = |queue_id| QueueRef::new(TOPIC, queue_id);
    let (low, all) = ([queue(0), queue(1)], [queue(0), queue(1), queue(2)]);
    let held = lock(&leader, GROUP, "c1", &low).await;
    assert_eq!(held, Ok(vec![]), "an unknown group gets no lock");
    // Like a real consumer, send a heartbeat before the first lock. It creates the group.
    let groups = [GROUP, "other_group"].map(|group| Consumer::new(group, TOPIC, "*", 1));
    let joined = leader.heartbeat("c1", &[], &groups).await;
    joined.expect("a heartbeat");
    for what in ["locks", "renews"] {
        let held = lock(&leader, GROUP, "c1", &low).await;
        assert_eq!(held.as_deref(), Ok(&low[..]), "c1 {what}");
    }
    let held = lock(&leader, GROUP, "c2", &all).await;
    assert_eq!(held, Ok(vec![queue(2)]), "only free queues are locked");
    let held = lock(&leader, "other_group", "c2", &low).await;
    assert_eq!(held.as_deref(), Ok(&low[..]), "locks are per group");
    unlock(&leader, GROUP, "c2", &low).await.expect("an answer");
    let held = lock(&leader, GROUP, "c2", &low).await;
    assert_eq!(
        held,
        Ok(vec![]),
        "a client cannot release the lock of another client"
    );
    unlock(&leader, GROUP, "c1", &low).await.expect("an answer");
    let held = lock(&leader, GROUP, "c2", &all).await;
    assert_eq!(held.as_deref(), Ok(&all[..]));
}

#[apply(simulated)]
async fn a_follower_forwards_the_release_of_many_locks() {
    let cluster = Cluster::start().await;
    let topic = "t".repeat(127);
    cluster.create_topic(&topic, 600).await;
    let queues = Vec::from_iter((0..600).map(|queue_id| QueueRef::new(&topic, queue_id)));
    let follower = cluster.connect_follower().await;
    subscribe(&follower, "c1", GROUP, &topic).await;
    let holds_all = async |client| lock(&follower, GROUP, client, &queues).await.unwrap() == queues;
    until("c1 holds the locks", async || holds_all("c1").await).await;
    // The follower releases the locks that it has applied. A heartbeat reports their commit.
    sleep(Duration::from_millis(60)).await;
    unregister(&follower, "c1", GROUP).await.unwrap();
    assert!(holds_all("c2").await, "the locks were not released");
}
