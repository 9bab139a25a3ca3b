//! Writes whose handlers run while earlier writes are not applied yet.

use quorumlog_protocol::codes::response::RPC_TIME_OUT;
use tokio::time::sleep;

use super::at_most_once::{plain, with};
use super::group::Mode;
use super::refusals::with_topic;
use super::*;

impl Client {
    pub(super) async fn ask_commit(&mut self, offset: &str) -> i32 {
        let queue = [("topic", "t"), ("queueId", "0"), ("consumerGroup", "g")];
        let fields = [&queue[..], &[("commitOffset", offset)]].concat();
        self.ask(code::UPDATE_CONSUMER_OFFSET, &fields, "").await
    }

    pub(super) async fn ask_pull_with_offset(&mut self, offset: &str) {
        let mut fields = pull("0", "1", "5");
        fields.retain(|(name, _)| *name != "commitOffset");
        fields.push(("commitOffset", offset));
        self.ask(code::PULL_MESSAGE, &fields, "").await;
    }
}

async fn settled_offset(server: &Server) -> Option<i64> {
    sleep(ms(4000)).await;
    server.node.store.consumer_offset("g", "t", 0)
}

/// The entry that the late write would join has a time before the write's deadline.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_late_write_cannot_join_an_entry_that_waits_for_slow_disks() {
    let group = with_topic(Mode::DLedger, "").await;
    let (mut early, mut later) = (group.follower.client(), group.leader.client());
    sleep(ms(200)).await;
    group.links.pass_requests(false);
    let opaque = early.ask_commit("111").await;
    sleep(ms(2420)).await;
    for server in [&group.leader, &group.follower, &group.others[0]] {
        server.files.set_pace(ms(240), ms(241));
    }
    for offset in ["1", "2", "3"] {
        later.ask_commit(offset).await;
        sleep(ms(5)).await;
    }
    assert_eq!(early.answer(opaque).await.header.code, RPC_TIME_OUT);
    later.ask_commit("222").await;
    sleep(ms(5)).await;
    group.links.pass_requests(true);
    assert_eq!(settled_offset(&group.leader).await, Some(222));
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_latest_offset_of_a_connection_wins_although_it_equals_the_stored_one() {
    let group = with_topic(Mode::DLedger, "").await;
    for server in [&group.leader, &group.follower] {
        let mut client = server.client();
        client.ask_commit("10").await;
        assert_eq!(settled_offset(server).await, Some(10));
        client.ask_commit("5").await;
        client.ask_commit("10").await;
        assert_eq!(settled_offset(server).await, Some(10));
        client.ask_commit("5").await;
        client.ask_pull_with_offset("10").await;
        assert_eq!(settled_offset(server).await, Some(10));
        client.ask_pull_with_offset("11").await;
        client.ask_pull_with_offset("12").await;
        client.ask_commit("10").await;
        assert_eq!(settled_offset(server).await, Some(10));
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_delayed_offset_of_a_pull_does_not_undo_a_later_change() {
    let reset = [("topic", "t"), ("offset", "0")];
    let delete = with(code::DELETE_SUBSCRIPTIONGROUP, &[("groupName", "g")]);
    for (changes, expected) in [
        (vec![with(15, &[("commitOffset", "2")])], Some(2)),
        // This commit equals the stored offset.
        (vec![plain(15)], Some(1)),
        (
            vec![with(code::INVOKE_BROKER_TO_RESET_OFFSET, &reset)],
            Some(0),
        ),
        (vec![delete, plain(200)], None),
        (vec![], Some(8)),
    ] {
        let group = with_topic(Mode::DLedger, "useServerSideResetOffset=false").await;
        plain(code::UPDATE_CONSUMER_OFFSET).at(&group.leader).await;
        sleep(ms(200)).await;
        group.links.pass_requests(false);
        let mut client = group.follower.client();
        client.ask_pull_with_offset("7").await;
        client.ask_pull_with_offset("8").await;
        sleep(ms(10)).await;
        for change in &changes {
            let response = change.at(&group.leader).await;
            assert!(response.starts_with("0 "), "{response}");
        }
        group.links.pass_requests(true);
        let offset = settled_offset(&group.leader).await;
        assert_eq!(offset, expected, "wrong offset after pulls and {changes:?}");
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn repeated_commits_and_the_offsets_of_many_pulls_hardly_grow_the_log() {
    let group = with_topic(Mode::DLedger, "").await;
    let (mut client, store) = (group.follower.client(), &group.leader.node.store);
    sleep(ms(200)).await;
    group.leader.files.set_pace(ms(5), ms(6));
    let before = store.applied_index();
    for offset in 1..=200 {
        client.ask_pull_with_offset(&offset.to_string()).await;
    }
    assert_eq!(settled_offset(&group.leader).await, Some(200));
    let mut client = group.leader.client();
    for _ in 0..20 {
        client.ask_commit("200").await;
        sleep(ms(10)).await;
    }
    let entries = store.applied_index() - before;
    assert!(entries <= 3, "{entries} entries");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn pipelined_changes_of_attributes_build_on_each_other() {
    let server = Server::start().await;
    let mut client = server.client();
    for (topic, group) in [
        ("+message.type=FIFO", r#"{"+priority.factor":"1"}"#),
        ("+reserve.time=-1", "{}"),
    ] {
        let queues = [
            ("readQueueNums", "1"),
            ("writeQueueNums", "1"),
            ("perm", "6"),
        ];
        let named = [
            ("topic", "t"),
            ("topicFilterType", "SINGLE_TAG"),
            ("attributes", topic),
        ];
        client
            .ask(code::UPDATE_AND_CREATE_TOPIC, &[queues, named].concat(), "")
            .await;
        let body = format!(r#"{{"groupName":"g","attributes":{group}}}"#);
        client
            .ask(code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &[], &body)
            .await;
    }
    sleep(ms(100)).await;
    let (topic, group) = (server.node.store.topic("t"), server.node.store.group("g"));
    assert_eq!(
        topic.unwrap().attributes,
        "+message.type=FIFO,+reserve.time=-1"
    );
    assert_eq!(
        Vec::from_iter(group.unwrap().attributes.into_keys()),
        ["priority.factor"]
    );
}
