//! `quorumlog dead-letter`, and the dead letters in the output of other commands.

use std::net::SocketAddr;

use super::{PATIENCE, Shell, UNKNOWN, deployment};
use crate::common::prelude::*;

/// Stores dead letters of the group `g`, whose push consumer then disconnects.
async fn fail(broker: SocketAddr, key: &str, bytes: usize, count: usize) {
    let broker = Connection::open(broker, PATIENCE).await.unwrap();
    let message = Message::new("t", 0, key, vec![b'x'; bytes]).with_property("KEYS", key);
    let offset = put(&broker, &message).await;
    let found = read_at_least(&broker, Pull::new("g", "t", 0, offset), 1, PATIENCE).await;
    for _ in 0..count {
        send_back(&broker, &SendBack::new("g", &found[0], -1))
            .await
            .unwrap();
    }
    subscribe(&broker, "d", "g", "t").await;
    subscribe(&broker, "c", "g", "%RETRY%g").await;
    broker.commit_offset("g", "%RETRY%g", 0, 0).await.unwrap();
    broker.commit_offset("g", "t", 0, offset + 1).await.unwrap();
}

#[tokio::test]
#[ignore]
async fn dead_letters_are_shown_resent_and_purged_in_all_broker_groups() {
    let (_dir, mut brokers) = deployment();
    let shell = Shell::of(brokers.name_server);
    // The dead letters of `b` need several pages and several requests.
    for (name, bytes, count) in [("a", 3, 2), ("b", 400_000, 5)] {
        let at = brokers.add(&format!("brokerName={name}")).unwrap();
        brokers.start(at).unwrap();
        shell
            .until(&format!("topic create t --broker-name {name}"), 0, &[])
            .await;
        fail(brokers[at].address, name, bytes, count).await;
    }
    for words in ["group list", "dead-letter list"] {
        assert_eq!(shell.json(words, 0, "/0/dead_letters").await, json!([7]));
    }
    let id = shell.json("dead-letter list g", 0, "/letters/0/id").await;
    let show = format!("dead-letter show g {}", id[0].as_str().unwrap());
    for (words, status, expected) in [
        ("status", 0, "5 dead letters"),
        ("group lag g", 0, "7 dead letters"),
        (&show, 0, "body: xxx"),
        ("dead-letter list g --count 6", 0, "--count"),
        ("dead-letter list g --until 1h", 0, "none of them"),
        ("dead-letter list --key a", 2, "<GROUP>"),
        ("dead-letter list typo", 1, "does not exist"),
        ("dead-letter purge g", 1, "--yes"),
        ("dead-letter purge g --key b --dry-run", 0, "purge 5 dead"),
        ("dead-letter purge g --topic u --yes", 0, "purged 0 dead"),
        ("dead-letter purge g --id typo --yes", 1, "no such"),
        ("dead-letter purge g --id a --id typo -y", 1, ": typo."),
        ("dead-letter resend g --since 1h --yes", 0, "resent 7 dead"),
        ("dead-letter resend g --yes", 0, "resent 0 dead"),
        ("dead-letter list", 0, "no dead letters"),
        ("group lag g", 0, "7 messages behind"),
    ] {
        shell.run(words, status, &[expected]).await;
    }
    fail(brokers[0].address, "later", 3, 1).await;
    brokers.kill(1);
    let partial = ["purged at least 1 dead letter", "unknown: b: "];
    shell
        .run("dead-letter purge g --yes", UNKNOWN, &partial)
        .await;
}
