//! The rules that keep a rehearsal away from the clients of the original group.

use quorumlog_config::Config;

/// A setting through which a rehearsal could reach the original group or its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RehearsalError {
    /// The node would register under the original's `brokerName`.
    #[error(
        "a rehearsal must not register at a name server, where clients of the original group \
         could find it. Remove namesrvAddr and -n, and use the built-in name server"
    )]
    NameServer,
    /// The routes could lead to the original.
    #[error(
        "the routes of a rehearsal must not lead to the original group. Remove brokerGroupAddress"
    )]
    GroupAddress,
    /// An empty peer has no identity yet, so it could belong to the original.
    #[error(
        "a rehearsal has one node, because other nodes could belong to the original group. List \
         only this node in dLegerPeers, or remove enableControllerMode and controllerAddr"
    )]
    Peers,
}

/// Checks the configuration of a rehearsal. The recovery and every start must do so.
///
/// # Errors
///
/// Returns the first setting that a rehearsal must not have.
pub fn check(config: &Config) -> Result<(), RehearsalError> {
    if !config.name_servers.is_empty() {
        Err(RehearsalError::NameServer)
    } else if config.group_address.is_some() {
        Err(RehearsalError::GroupAddress)
    } else if config.group.peers.len() > 1 {
        Err(RehearsalError::Peers)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rehearsal_names_no_other_machine() {
        let mut config = Config::parse("brokerIP1=127.0.0.1", "test").unwrap();
        assert_eq!(check(&config), Ok(()));
        config.group.peers.insert(9, "a:1".into());
        assert_eq!(check(&config), Err(RehearsalError::Peers));
        config.group_address = Some("a:2".into());
        assert_eq!(check(&config), Err(RehearsalError::GroupAddress));
        config.name_servers.push("a:3".into());
        assert_eq!(check(&config), Err(RehearsalError::NameServer));
    }
}
