//! Finds the brokers of a migration through the name servers.

use crate::CliError;
use crate::admin::broker::{Broker, REQUEST_TIMEOUT};
use crate::client::{BrokerGroup, ServerArgs};
use quorumlog::client::Request;
use quorumlog::protocol::codes::request as code;

const CONNECT_ATTEMPTS: usize = 5;

pub(super) fn group(namesrv: &str, name: &str) -> Result<BrokerGroup, CliError> {
    let servers = ServerArgs {
        broker_name: Some(name.to_string()),
        ..ServerArgs::all_of(namesrv)
    };
    Ok(servers.groups(REQUEST_TIMEOUT)?.remove(0))
}

/// Connects to the leader or master of a group. The offsets of other replicas may be stale.
pub(super) fn leader(namesrv: &str, name: &str, is_quorumlog: bool) -> Result<Broker, CliError> {
    let group = group(namesrv, name)?;
    if !group.has_leader {
        let text = format!("{name} has no leader or master. Repeat the command when it has one");
        return Err(CliError::unknown(text));
    }
    let broker = connect(&group, &group.addresses[0])?;
    let info = broker.execute(async |node| node.runtime_info().await)?;
    match (is_quorumlog, info.contains_key("openTransactions")) {
        (true, false) => Err(CliError::new(format!(
            "{name} is not a quorumlog group. Check --from and --into"
        ))),
        (false, true) => Err(CliError::new(format!(
            "{name} is a quorumlog group. Check --from, or use `quorumlog broker-group`"
        ))),
        _ => Ok(broker),
    }
}

/// Connects to one replica of a group.
pub(super) fn connect(group: &BrokerGroup, address: &str) -> Result<Broker, CliError> {
    let group = BrokerGroup {
        addresses: vec![address.to_string()],
        ..group.clone()
    };
    // The first response of a busy JVM can exceed the timeout of the connection.
    let retried = |last: Result<_, _>, _| last.or_else(|_| Broker::connect(&group));
    (1..CONNECT_ATTEMPTS).fold(Broker::connect(&group), retried)
}

/// Returns the request that sets the `brokerPermission` of one RocketMQ broker.
pub(super) fn permit(permission: u32) -> Request {
    Request::new(code::UPDATE_BROKER_CONFIG).with_body(format!("brokerPermission={permission}"))
}
