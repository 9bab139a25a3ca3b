//! The answers of commands that a group refuses, or cannot carry out in full.

use super::{output, run};
use crate::common::prelude::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs the executable"]
async fn a_refused_change_has_failed_and_a_refused_read_is_unknown() {
    let mut cluster = Setup::default().with_slow_elections().start("t", 1).await;
    run(&cluster, "group create g").unwrap();
    let survivor = cluster.address(cluster.leader().await);
    cluster.kill(&cluster.followers().await);
    until("the lease ends", async || {
        output(&cluster, "topic create probe").contains("[REFUSED]")
    })
    .await;
    for (words, status) in [
        ("topic delete t -y", 1),
        ("topic update t --queues 2 -y", 1),
        ("group delete g -y", 1),
        ("config set fileReservedTime=1 -y", 1),
        ("maintenance end n0", 1),
        ("transaction list", 3),
    ] {
        let refused = output(&cluster, &format!("{words} --broker {survivor}"));
        assert!(refused.contains("[REFUSED]"), "{words}: {refused}");
        assert_eq!(refused.code, Some(status), "{words}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs the executable"]
async fn a_deletion_warns_of_the_pending_messages_that_it_leaves() {
    let cluster = Setup::single().start("t", 1).await;
    run(&cluster, "group create g").unwrap();
    for is_pending in [false, true] {
        if is_pending {
            let delayed = Message::new("t", 0, "key", "body").with_property("DELAY", "18");
            put(&cluster.connect(0).await, &delayed).await;
        }
        for words in ["topic delete t", "group delete g"] {
            let answer = output(&cluster, &format!("{words} --dry-run --json"));
            let field = format!("\"may_have_pending_messages\":{is_pending}");
            assert!(answer.stdout.contains(&field), "{answer}");
            assert_eq!(
                answer.stderr.contains("of that name"),
                is_pending,
                "{answer}"
            );
        }
    }
}
