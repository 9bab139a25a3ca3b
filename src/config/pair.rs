//! `brokerRole`, `brokerId` and `haListenPort`: a master that acknowledges by itself, and the slaves that follow it.

use super::read::Source;
use super::{ConfigError, MembershipConfig};

/// The part of a broker that is not one of several voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerRole {
    /// Slaves may follow it.
    Master,
    /// Clients see it under this `brokerId`.
    Slave { broker_id: u64 },
    /// In controller mode, and not in `controllerAddr`: it follows whoever leads there.
    Learner,
}

/// Keys that say that there are replicas.
const OF_REPLICAS: [&str; 5] = [
    "brokerRole",
    "haListenPort",
    "totalReplicas",
    "inSyncReplicas",
    "minInSyncReplicas",
];

/// `None`: a single broker, which nobody follows.
pub(super) fn read(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<Option<BrokerRole>, ConfigError> {
    if !OF_REPLICAS.iter().any(|key| source.value(key).is_some()) {
        if source.value("brokerId").is_some_and(|id| id != "0") {
            warnings.push(source.warn("brokerId", "has no effect: a master's is 0"));
        }
        return Ok(None);
    }
    let id = source.number("brokerId", 0, u64::from(u32::MAX))?;
    match source.value("brokerRole") {
        None | Some("SYNC_MASTER" | "ASYNC_MASTER") => {
            if id.is_some_and(|id| id != 0) {
                warnings.push(source.warn("brokerId", "has no effect: a master's is 0"));
            }
            Ok(Some(BrokerRole::Master))
        }
        Some("SLAVE") => match id {
            Some(broker_id @ 1..) => Ok(Some(BrokerRole::Slave { broker_id })),
            _ => Err(source.error(
                "brokerId",
                "brokerRole=SLAVE needs a brokerId of 1 or more: 0 is the master's",
                "Write brokerId=1, or another number that no other slave of this brokerName has",
            )),
        },
        Some(other) => Err(source.error(
            "brokerRole",
            &format!("brokerRole={other} is no role"),
            "Write SYNC_MASTER, ASYNC_MASTER or SLAVE",
        )),
    }
}

/// This node alone. Which one it is among a master's slaves, its directory knows, or its master.
pub(super) fn group(
    source: &Source<'_>,
    broker_name: &str,
    host: &str,
) -> Result<MembershipConfig, ConfigError> {
    let port = match (
        source.port("haListenPort", 1)?,
        source.port("listenPort", 1)?,
    ) {
        (Some(port), _) => port,
        (None, listen) => listen.unwrap_or(super::LISTEN_PORT).saturating_add(1),
    };
    Ok(MembershipConfig::alone(
        broker_name,
        1,
        format!("{host}:{port}"),
    ))
}
