//! Limits on the state that a client can make a node store.

use super::*;

pub(super) fn lock(client: &str, group: &str) -> String {
    format!(
        "{{\"clientId\":\"{client}\",\"consumerGroup\":\"{group}\",\"mqSet\":[\
         {{\"brokerName\":\"b\",\"queueId\":0,\"topic\":\"t\"}}]}}"
    )
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_lock_needs_a_short_client_id_and_an_existing_group() {
    let (server, mut client) = Server::with_consumer().await;

    for code in [code::LOCK_BATCH_MQ, code::UNLOCK_BATCH_MQ] {
        let long = lock(&"c".repeat(1024 * 1024), "g");
        let refused = client.call(code, &[], &long).await;
        assert_eq!(refused.header.code, 1);
        let remark = refused.header.remark.unwrap();
        assert!(remark.as_str().contains("1024 bytes"), "{remark:?}");
    }

    for group in ["made-up", "g"] {
        let asked = lock("c1", group);
        let reply = client.call(code::LOCK_BATCH_MQ, &[], &asked).await;
        assert_eq!(reply.header.code, 0, "{:?}", reply.header.remark);
        let granted = reply.body[..] != b"{\"lockOKMQSet\":[]}"[..];
        let holder = server.node.store.lock_holder(group, "t", 0);
        assert_eq!((granted, holder.is_some()), (group == "g", group == "g"));
    }
    server.node.routing.group.shutdown().await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn oversized_fields_are_rejected_without_affecting_other_requests() {
    let (server, mut client) = Server::with_topic().await;
    let long = "x".repeat(7 * 1024 * 1024);
    let attributes = format!("+message.type={long}");
    let topic = [
        ("topic", "t2"),
        ("readQueueNums", "2"),
        ("writeQueueNums", "2"),
        ("perm", "6"),
        ("attributes", attributes.as_str()),
    ];
    let create = client.ask(code::UPDATE_AND_CREATE_TOPIC, &topic, "").await;
    let delete = client
        .ask(code::DELETE_TOPIC_IN_BROKER, &[("topic", &long)], "")
        .await;
    for opaque in [create, delete] {
        let refused = client.answer(opaque).await;
        assert_eq!(refused.header.code, 29, "{:?}", refused.header.remark);
    }
    client.send("t", "A").await;
    server.node.routing.group.shutdown().await;
}
