//! Consumers that reconnect to a restarted broker.

use crate::common::prelude::*;
use crate::messaging::semantics::send;

/// The members of one group subscribe to different topics, so one member's heartbeat does not
/// supply the subscription of the other.
#[apply(simulated)]
async fn consumers_with_heartbeat_v2_are_served_after_their_first_heartbeat() {
    let mut cluster =
        Cluster::start_with(Setup::single().with("enablePropertyFilter", "true")).await;
    let subscriptions = [("by_tag", "TAG", "A"), ("by_sql", "SQL92", "TAGS = 'A'")];
    let mut members =
        subscriptions.map(|(topic, kind, text)| HeartbeatV2::new("g", topic, kind, text));
    let broker = cluster.connect_leader().await;
    for ((topic, ..), member) in subscriptions.iter().zip(&mut members) {
        cluster.create_topic(topic, 1).await;
        send(
            &broker,
            &Message::new(topic, 0, topic, "body").with_tag("A"),
        )
        .await;
        member.send(&broker).await;
        member.send(&broker).await;
    }

    cluster.kill(&[0]);
    cluster.restart_dead().await;
    let broker = cluster.connect_leader().await;
    for member in &mut members {
        member.send(&broker).await;
    }
    for (topic, kind, _) in subscriptions {
        let reply = broker.call(registered_pull("g", topic, kind)).await;
        assert_eq!(
            reply.map(|reply| reply.number("nextBeginOffset")),
            Ok(Some(1)),
            "{topic}"
        );
    }
}
