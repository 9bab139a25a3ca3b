//! Keeps the read queues of a stopped broker group in the routes.
//!
//! A name server drops a group's queues when its last broker stops. A broadcasting consumer then
//! discards its offsets, and later starts at the ends of those queues. A registered slave prevents
//! that, and producers avoid a group without a master. The slave need not exist.

use std::time::Duration;

use quorumlog_client::{Call, admin};
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::error::MoveError;
use super::name_servers::NameServer;

/// The `brokerId` of the placeholder. Clients and name servers prefer every lower id.
pub const PLACEHOLDER_ID: i64 = 999_999;
/// The port of the placeholder's loopback address. A client's connection is refused.
const CLOSED_PORT: u16 = 1;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between registrations. They expire after 120 s.
const RENEW_AFTER: Duration = Duration::from_secs(20);

/// Holds the routes of the running group `name`, until it has stopped and has a master again.
/// Cancelling the call ends the hold.
///
/// # Errors
///
/// Fails if the group is not registered, or if a name server does not respond.
pub async fn hold(context: &Context, name: &str) -> Result<(), MoveError> {
    let group = context.group(name).await?;
    // RocketMQ's name server identifies a broker by its address, so each group needs its own.
    let [_, a, b, c] = crc_fast::crc32_iscsi(name.as_bytes()).to_be_bytes();
    let address = format!("127.{a}.{b}.{c}:{CLOSED_PORT}");
    let request = admin::register_slave(&group, PLACEHOLDER_ID, &address);
    let servers = context.all_name_servers().await?;
    for server in &servers {
        server.ask(&request).await?;
    }
    context.step(format!("The routes hold {name}. You can stop its brokers."));
    let holds = servers.iter().map(async |server| {
        hold_at(server, name, &request).await.map_err(|cause| {
            let lost = MoveError::HoldLost {
                server: server.address().to_string(),
                broker: name.to_string(),
            };
            context.step(format!("WARNING: {cause}\n{lost}"));
            lost
        })
    });
    // The other name servers keep their holds after a failure.
    futures_util::future::join_all(holds)
        .await
        .into_iter()
        .collect()
}

async fn hold_at(
    server: &NameServer,
    name: &str,
    registration: &Call<()>,
) -> Result<(), MoveError> {
    let mut has_stopped = false;
    let mut renewed = Instant::now();
    loop {
        let mut listed = server
            .0
            .cluster_info()
            .await
            .map_err(MoveError::at(server.address()))?;
        let brokers = listed
            .broker_addr_table
            .remove(name)
            .unwrap_or_default()
            .broker_addrs;
        if !brokers.contains_key(&PLACEHOLDER_ID) {
            return Err(MoveError::UnknownGroup {
                name: format!("the placeholder of {name}"),
                known: brokers.into_values().collect(),
            });
        }
        has_stopped |= brokers.len() == 1;
        if has_stopped && brokers.contains_key(&0) {
            return Ok(());
        }
        if renewed.elapsed() > RENEW_AFTER {
            server.ask(registration).await?;
            renewed = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
}
