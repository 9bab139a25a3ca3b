//! Master/slave mode: `brokerRole`, `brokerId` and `haListenPort`.

use quorumlog_runtime::crc::crc32c;

use super::group::MembershipConfig;
use super::read::{ConfigError, Source};

/// The configured role of a broker that takes no part in elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerRole {
    /// The only voter of its group. Slaves replicate its log.
    Master,
    /// A replica of a master.
    Slave {
        /// The nonzero id under which routes list this slave.
        broker_id: u64,
    },
    /// A controller-mode broker that is not in `controllerAddr`, or a remote replica. It replicates
    /// the leader's log and has no vote.
    Learner,
}

/// Any of these keys selects master/slave mode.
const MASTER_SLAVE_KEYS: [&str; 5] = [
    "brokerRole",
    "haListenPort",
    "totalReplicas",
    "inSyncReplicas",
    "minInSyncReplicas",
];

/// Reads the broker's role in master/slave mode. Returns `None` for a single broker.
pub(super) fn read(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<Option<BrokerRole>, ConfigError> {
    if !MASTER_SLAVE_KEYS
        .iter()
        .any(|key| source.value(key).is_some())
    {
        if source.value("brokerId").is_some_and(|id| id != "0") {
            warnings.push(source.warn(
                "brokerId",
                "has no effect: the brokerId of a master is always 0",
            ));
        }
        return Ok(None);
    }
    let id: u64 = source.number("brokerId")?;
    match source.value("brokerRole") {
        None | Some("SYNC_MASTER" | "ASYNC_MASTER") => {
            if id != 0 {
                warnings.push(source.warn(
                    "brokerId",
                    "has no effect: the brokerId of a master is always 0",
                ));
            }
            Ok(Some(BrokerRole::Master))
        }
        Some("SLAVE") => match id {
            broker_id @ 1.. => Ok(Some(BrokerRole::Slave { broker_id })),
            _ => Err(source.error(
                "brokerId",
                "brokerRole=SLAVE needs a brokerId of 1 or more, because 0 is reserved for the \
                 master",
                "Set brokerId to a number that no other slave of this brokerName uses",
            )),
        },
        Some(other) => Err(source.error(
            "brokerRole",
            &format!("brokerRole={other} is not a valid role"),
            "Use SYNC_MASTER, ASYNC_MASTER or SLAVE",
        )),
    }
}

/// Returns a provisional membership that contains only this node. At startup, the real node id
/// comes from the data directory or from the master.
pub(super) fn group(
    source: &Source<'_>,
    broker_name: &str,
    host: &str,
) -> Result<MembershipConfig, ConfigError> {
    let port: u16 = match source.optional_number("haListenPort")? {
        Some(port) => port,
        None => source.number::<u16>("listenPort")?.saturating_add(1),
    };
    Ok(MembershipConfig::single_node(
        broker_name,
        1,
        format!("{host}:{port}"),
    ))
}

/// Returns the id under which the master at `address` registers while it waits or is replaced.
///
/// Such a broker must not displace a slave at the name server, nor a process on a copy of its
/// directory. The id therefore depends on the address. It means nothing to an operator.
pub fn standby_broker_id(address: &str) -> u64 {
    1001 + u64::from(crc32c(address.as_bytes()) % 1_000_000)
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::recorded::Samples;

    use super::*;

    #[test]
    fn the_id_of_a_standby_is_frozen() {
        let mut samples = Samples::default();
        samples.add("id", &standby_broker_id("10.0.0.1:10911").to_be_bytes());
        samples.assert_recorded("level-1/standby-id.txt");
    }
}
