//! Subscription group settings: set by request, replicated in the log, and applied to pulls.

use quorumlog_protocol::codes::request;

use crate::common::pair::send;
use crate::common::prelude::*;

async fn update(broker: &Connection, settings: &Value) -> Frame {
    let request = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_body(settings.to_string());
    broker.request(request).await.expect("a reply")
}

#[apply(simulated)]
async fn the_topics_of_a_group_are_those_in_which_it_has_offsets() {
    let cluster = Setup::default().start("t", 1).await;
    cluster.create_topic("u", 1).await;
    let broker = cluster.connect_follower().await;
    for (group, topic) in [("g", "u"), ("g", "t"), ("h", "u")] {
        assert_eq!(update(&broker, &json!({"groupName": group})).await.code, 0);
        let commit = Frame::request(request::UPDATE_CONSUMER_OFFSET)
            .with("consumerGroup", group)
            .with("topic", topic)
            .with("queueId", 0)
            .with("commitOffset", 0);
        call_ok(&broker, commit).await;
    }
    for (group, topics) in [("g", &["t", "u"][..]), ("h", &["u"]), ("unknown", &[])] {
        let body = json_of(
            &broker,
            Frame::request(request::QUERY_TOPICS_BY_CONSUMER).with("group", group),
        )
        .await;
        assert_eq!(body["topicList"], json!(topics), "{group}");
    }
}

#[apply(simulated)]
async fn group_settings_are_validated_and_survive_a_failover() {
    let mut cluster = Setup::default().start("t", 1).await;
    let broker = cluster.connect_follower().await;
    let mut settings = json!({
        "attributes": {"+priority.factor": "1"}, "brokerId": 2,
        "consumeBroadcastEnable": false,
        "consumeEnable": false, "consumeFromMinEnable": false, "consumeMessageOrderly": true,
        "consumeTimeoutMinute": 4, "groupName": "g", "groupRetryPolicy": {"type": "EXPONENTIAL"},
        "groupSysFlag": 5, "notifyConsumerIdsChangedEnable": false, "retryMaxTimes": 6,
        "retryQueueNums": 7, "whichBrokerWhenConsumeSlowly": 3,
    });
    assert_eq!(update(&broker, &settings).await.code, 0);
    assert_eq!(update(&broker, &json!({"groupName": "h"})).await.code, 0);
    for (member, value) in [
        ("brokerId", json!(-1)),
        ("retryQueueNums", json!(20_000)),
        ("attributes", json!({"+priority.factor": "0".repeat(5000)})),
    ] {
        let refused = update(&broker, &json!({"groupName": "g", member: value})).await;
        assert!(
            refused.code == 29 && refused.remark_text().contains(member),
            "{refused:?}"
        );
    }
    for (key, attributes) in [
        ("no.such.key", json!({"+no.such.key": "1"})),
        ("no.such.key", json!({"-no.such.key": ""})),
        ("priority.factor", json!({"+priority.factor": "101"})),
        (
            "twice",
            json!({"+priority.factor": "1", "-priority.factor": ""}),
        ),
    ] {
        let refused = update(
            &broker,
            &json!({"groupName": "g", "attributes": attributes}),
        )
        .await;
        assert!(
            refused.code == 1 && refused.remark_text().contains(key),
            "{refused:?}"
        );
    }
    // A tool repeats this deletion at each node, so the key is absent at the second one.
    let repeated = json!({"groupName": "h", "attributes": {"-lite.bind.topic": ""}});
    assert_eq!(update(&broker, &repeated).await.code, 0);
    cluster.kill(&[cluster.leader().await]);
    let broker = cluster.connect_leader().await;
    settings["attributes"] = json!({"priority.factor": "1"});
    assert_eq!(
        json_of(
            &broker,
            Frame::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with("group", "g")
        )
        .await,
        settings
    );
    let pulled = broker.request(Pull::new("g", "t", 0, 0).request()).await;
    assert_eq!(pulled.expect("a reply").code, 16);

    assert_eq!(update(&broker, &json!({"groupName": "i"})).await.code, 0);
    let page = |at| {
        Frame::request(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG)
            .with("groupSeq", at)
            .with("maxGroupNum", 1)
    };
    let first = json_of(&broker, page(0)).await;
    cluster.create_topic("between", 1).await;
    let second = json_of(&broker, page(1)).await;
    assert_eq!(first["subscriptionGroupTable"], json!({"g": settings}));
    // Java's admin client would not ask for a last page with one row.
    assert_eq!(second["subscriptionGroupTable"]["i"]["retryMaxTimes"], 16);
    assert_eq!(second["subscriptionGroupTable"]["h"]["retryMaxTimes"], 16);
    assert_eq!(first["dataVersion"], second["dataVersion"]);
    let topics = json_of(&broker, Frame::request(request::GET_ALL_TOPIC_CONFIG)).await;
    let change = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_body(r#"{"groupName":"between"}"#);
    call_ok(&broker, change).await;
    assert_eq!(
        json_of(&broker, Frame::request(request::GET_ALL_TOPIC_CONFIG)).await,
        topics
    );
}

#[apply(simulated)]
async fn pulls_suggest_the_brokers_in_the_group_settings() {
    let lines = "slaveReadEnable=true\naccessMessageInMemoryMaxRatio=0";
    let mut pair = Pair::start(2, lines).await;
    let (master, slave) = (pair.connect(0).await, pair.connect(2).await);
    master
        .create_topic(&Topic::new("t", 1))
        .await
        .expect("a topic");
    for key in ["a", "b"] {
        assert!(send(&master, "t", key).await.is_some());
    }
    // Checks the suggested broker after the first message (a lagging consumer) and after the last.
    let suggests = async |broker: &Connection, expected: [i64; 2]| {
        for (offset, expected) in (0..).zip(expected) {
            let mut pull = Pull::new("g", "t", 0, offset);
            pull.max_messages = 1;
            until(&format!("broker {expected} after {offset}"), async || {
                let reply = broker.request(pull.request()).await.expect("a reply");
                reply.code == 0 && reply.number("suggestWhichBrokerId") == Some(expected)
            })
            .await;
        }
    };
    suggests(&master, [1, 0]).await;
    for [slow, usual] in [[2, 0], [0, 2], [2, 2]] {
        let settings =
            json!({"groupName": "g", "brokerId": usual, "whichBrokerWhenConsumeSlowly": slow});
        assert_eq!(update(&master, &settings).await.code, 0);
        suggests(&master, [slow, usual]).await;
        suggests(&slave, [slow, usual]).await;
    }
    pair.kill(2);
    suggests(&master, [1, 0]).await;
}

#[apply(simulated)]
async fn lists_of_topics_and_groups_are_deleted_through_a_follower() {
    let cluster = Setup::default().start("kept", 1).await;
    let broker = cluster.connect_follower().await;
    let names: Vec<_> = (0..300).map(|number| format!("n{number}")).collect();
    for name in &names {
        broker.create_topic(&Topic::new(name, 1)).await.unwrap();
        assert_eq!(update(&broker, &json!({"groupName": name})).await.code, 0);
        broker.commit_offset(name, "kept", 0, 0).await.unwrap();
    }
    let topics = |list| {
        Frame::request(request::DELETE_TOPIC_IN_BROKER_LIST)
            .with_body(json!({"topicList": list}).to_string())
    };
    let exists = async |name| {
        code_of(
            &broker,
            Frame::request(request::GET_TOPIC_CONFIG).with("topic", name),
        )
        .await
            == 0
    };
    for invalid in [json!([]), json!(["n0", "TBW102"])] {
        assert_eq!(code_of(&broker, topics(invalid)).await, 29);
    }
    assert!(exists("n0").await);

    let again = Topic::new("n299", 1).request();
    tokio::join!(biased; call_ok(&broker, topics(json!(names))), call_ok(&broker, again));
    assert_eq!(
        [
            exists("n0").await,
            exists("n298").await,
            exists("n299").await
        ],
        [false, false, true]
    );

    let groups = json!({"groupNameList": names[1..], "cleanOffset": true});
    call_ok(
        &broker,
        Frame::request(request::DELETE_SUBSCRIPTION_GROUP_LIST).with_body(groups.to_string()),
    )
    .await;
    until("no node lists a deleted group", async || {
        let readers = json_of(
            &broker,
            Frame::request(request::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", "kept"),
        )
        .await;
        readers["groupList"] == json!(["n0"])
    })
    .await;
}
