//! Ordering of pipelined writes on one connection: the later request takes effect last.
//!
//! The races run on real time, because only the multi-threaded scheduler reorders tasks.

use super::*;

/// Number of repetitions of each race. An ordering bug fails about half of the rounds.
const ROUNDS: i64 = 200;

fn commit(opaque: i32, offset: i64, out: &mut BytesMut) {
    let offset = offset.to_string();
    let queue = [("consumerGroup", "g"), ("topic", "t"), ("queueId", "0")];
    let fields = [&queue[..], &[("commitOffset", &offset)]].concat();
    out.extend(encoded(code::UPDATE_CONSUMER_OFFSET, opaque, &fields, ""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_second_of_two_pipelined_offset_commits_wins() {
    let (server, mut client) = Server::with_consumer().await;
    for round in 0..ROUNDS {
        // The second offset alternates, so it sometimes equals the stored offset. It must still
        // override the first.
        let (first, second) = (1_000 + round, 1_000 + round % 2);
        let mut frames = BytesMut::new();
        commit(-1, first, &mut frames);
        commit(-2, second, &mut frames);
        if round % 4 == 0 {
            // Both commits must then wait for the next leader.
            server.router.proposer().lose_leadership_once();
        }
        client.stream.write_all(&frames).await.unwrap();
        for _ in 0..2 {
            let reply = client.frame().await;
            assert_eq!(reply.header.code, 0, "{:?}", reply.header.remark);
        }
        let stored = client.offset(code::QUERY_CONSUMER_OFFSET, &[]).await;
        assert_eq!(stored, (0, Some(second)), "round {round}");
    }
    server.node.routing.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_is_not_undone_by_those_of_earlier_pulls() {
    let (server, mut client) = Server::with_consumer().await;
    client.send("t", "A").await;
    for round in 1..ROUNDS {
        let offset = |n: i64| (round * 10 + n).to_string();
        let pulls = [offset(1), offset(2), offset(3)];
        for commit_offset in &pulls {
            client.ask_pull_with_offset(commit_offset).await;
        }
        client.ask_commit(&offset(4)).await;
        for _ in 0..=pulls.len() {
            assert_eq!(client.frame().await.header.code, 0);
        }
        // Give any remaining commit of a pull the time to be proposed.
        tokio::time::sleep(Duration::from_millis(2)).await;
        let stored = client.offset(code::QUERY_CONSUMER_OFFSET, &[]).await;
        assert_eq!(stored, (0, Some(round * 10 + 4)), "round {round}");
    }
    server.node.routing.group.shutdown().await;
}

fn lock(code: i32, client: &str, flag: i32, out: &mut BytesMut) {
    let body = limits::lock(client, "g");
    encode_request(code, -1, flag, &SentExt::new(), body.as_bytes(), out);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_pipelined_unlock_and_lock_leave_the_queue_locked() {
    const ONE_WAY: i32 = 2;
    let (server, mut client) = Server::with_consumer().await;
    for round in 0..ROUNDS {
        let mut frames = BytesMut::new();
        lock(code::UNLOCK_BATCH_MQ, "c1", ONE_WAY, &mut frames);
        lock(code::LOCK_BATCH_MQ, "c1", 0, &mut frames);
        client.stream.write_all(&frames).await.unwrap();
        let mine = client.frame().await;
        assert!(mine.body.ends_with(b"\"topic\":\"t\"}]}"), "round {round}");
        let mut frames = BytesMut::new();
        lock(code::LOCK_BATCH_MQ, "c2", 0, &mut frames);
        client.stream.write_all(&frames).await.unwrap();
        let theirs = client.frame().await;
        assert_eq!(&theirs.body[..], b"{\"lockOKMQSet\":[]}", "round {round}");
    }
    server.node.routing.group.shutdown().await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn unregistering_a_consumer_releases_its_locks() {
    let (server, mut client) = Server::with_consumer().await;
    let mut frames = BytesMut::new();
    lock(code::LOCK_BATCH_MQ, "c1", 0, &mut frames);
    client.stream.write_all(&frames).await.unwrap();
    client.frame().await;
    let holder = || server.node.store.lock_holder("g", "t", 0);
    assert_eq!(holder().map(|(client, _)| client).as_deref(), Some("c1"));
    let leave = [("clientID", "c1"), ("consumerGroup", "g")];
    client.call(code::UNREGISTER_CLIENT, &leave, "").await;
    assert_eq!(holder(), None);
    server.node.routing.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_pipelined_create_and_delete_leave_no_topic() {
    let server = Server::start().await;
    let mut client = server.client();
    for round in 0..ROUNDS {
        let made = [
            ("topic", "brief"),
            ("readQueueNums", "1"),
            ("writeQueueNums", "1"),
            ("perm", "6"),
            ("topicFilterType", "SINGLE_TAG"),
        ];
        let mut frames = encoded(code::UPDATE_AND_CREATE_TOPIC, -1, &made, "");
        frames.extend(encoded(code::DELETE_TOPIC_IN_BROKER, -2, &made[..1], ""));
        client.stream.write_all(&frames).await.unwrap();
        for _ in 0..2 {
            let reply = client.frame().await;
            assert_eq!(reply.header.code, 0, "{:?}", reply.header.remark);
        }
        assert!(server.node.store.topic("brief").is_none(), "round {round}");
    }
    server.node.routing.group.shutdown().await;
}
