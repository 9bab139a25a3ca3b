//! A Java push consumer that starts while only a slave is running.

use super::script::Script;
use crate::common::pair::send;
use crate::common::prelude::*;
use crate::operations::no_master::{CONSUMED, GROUP, SENT, TOPIC, half_consumed_pair, routed_ids};

const PATIENCE: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_java_consumer_continues_at_a_slave_and_then_at_the_master() {
    let mut pair = half_consumed_pair().await;
    pair.pause(0);
    pair.restart_with(1, "");
    until("the route lists only the slave", async || {
        routed_ids(&pair).await == [1]
    })
    .await;
    let home = tempfile::tempdir().expect("a directory");
    let name_server = pair.name_server.to_string();
    let mut consumer = Script::java("JavaConsumes.java", &[&name_server, TOPIC], home.path());
    consumer.wait(PATIENCE, |rows| rows.len() as i64 >= SENT - CONSUMED);

    pair.resume(0);
    let master = pair.connect(0).await;
    let stored = send(&master, TOPIC, "later").await;
    assert!(stored.is_some());
    // The client repeats its commits, so the master learns of the progress during the outage.
    until("the offset is committed", async || {
        master.consumer_offset(GROUP, TOPIC, 0).await == Ok(Some(SENT + 1))
    })
    .await;
    let rows = consumer.finish();
    let offsets = Vec::from_iter(rows.iter().filter_map(|row| row["offset"].as_i64()));
    assert_eq!(offsets, Vec::from_iter(CONSUMED..=SENT));
}
