//! The keys that a running node takes from its file again.

use super::network::Access;
use super::network::reach::Reach;
use super::node::Config;

/// A changed file cannot apply to the running node. The value names the keys.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a running node cannot change {0}. Restore the file, or restart the node")]
pub struct NeedsRestart(&'static str);

impl Config {
    /// Returns whether the node is a voter whose file lists other voters in `dLegerPeers`.
    pub fn is_dledger_voter(&self) -> bool {
        self.group.peers.len() > 1 && self.controllers.is_none()
    }

    /// Returns the keys that a reload applies. The other keys take effect at the next start.
    pub fn reloaded_keys(&self) -> Vec<&'static str> {
        let mut keys = vec!["clientWhitelist", "adminWhitelist", "peerWhitelist"];
        keys.extend(self.is_dledger_voter().then_some("dLegerPeers"));
        keys.extend(self.reloads_name_servers().then_some("namesrvAddr"));
        keys
    }

    /// The built-in name servers move with their machines. The list must not decide whether the
    /// node registers at all, or on which connections it proves the cluster secret.
    fn reloads_name_servers(&self) -> bool {
        let secret = self.security.secret.as_ref();
        self.is_dledger_voter()
            && !self.name_servers.is_empty()
            && secret.is_some_and(|secret| secret.covers_name_servers)
    }

    /// Returns this configuration with the [reloaded keys](Config::reloaded_keys) of `file`.
    ///
    /// # Errors
    ///
    /// Fails if the file describes another node, peers that this mode cannot reload, or other
    /// machines for a node that listens only on loopback.
    pub fn reloaded(&self, file: &Config) -> Result<Config, NeedsRestart> {
        let mut group = self.group.clone();
        if self.is_dledger_voter() != file.is_dledger_voter() {
            return Err(NeedsRestart("its replication mode"));
        }
        if self.is_dledger_voter() {
            if (&file.group.name, file.group.node) != (&group.name, group.node) {
                return Err(NeedsRestart("dLegerGroup or dLegerSelfId"));
            }
            group = file.group.clone();
        }
        if self.controllers != file.controllers || self.main_site != file.main_site {
            return Err(NeedsRestart(
                "controllerAddr, or the peers of a remote replica",
            ));
        }
        if self.reach == Reach::ThisMachine && file.reach != Reach::ThisMachine {
            return Err(NeedsRestart("its ports from loopback to other addresses"));
        }
        let name_servers = match self.reloads_name_servers() && file.reloads_name_servers() {
            true => file.name_servers.clone(),
            false => self.name_servers.clone(),
        };
        Ok(Config {
            name_servers,
            group,
            access: Access {
                clients: file.access.clients.clone(),
                admins: file.access.admins.clone(),
                peers: file.access.peers.clone(),
                ..self.access.clone()
            },
            ..self.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: &str = include_str!("../../../conf/broker-n0.conf");

    fn with(lines: &str) -> Config {
        Config::parse(&format!("{VOTER}\nclientWhitelist=::9\n{lines}"), "f").unwrap()
    }

    #[test]
    fn a_reload_takes_only_the_peers_and_the_whitelists() {
        let taken = "dLegerPeers=n0-a:1;n1-b:1;n3-d:1\nadminWhitelist=::2\npeerWhitelist=::3\n\
                     clientWhitelist=::5";
        let file = with(&format!(
            "{taken}\nproxyProtocolFrom=::4\nmaxMessageSize=9999"
        ));
        let reloaded = with("").reloaded(&file).unwrap();
        assert_eq!(reloaded.values(), with(taken).values());
    }

    #[test]
    fn logins_that_await_a_restart_do_not_open_the_node() {
        let reloaded = with("").reloaded(&with("securityDir=s\nclientWhitelist="));
        assert!(!reloaded.unwrap().access.serves([203, 0, 113, 7].into()));
    }

    #[test]
    fn a_node_on_loopback_needs_a_restart_to_serve_other_machines() {
        assert!(with("clientWhitelist=").reloaded(&with("")).is_err());
    }

    #[test]
    fn the_file_of_another_node_is_rejected() {
        for lines in ["dLegerSelfId=n1", "dLegerGroup=other", "dLegerPeers=n0-a:1"] {
            assert!(with("").reloaded(&with(lines)).is_err(), "{lines}");
        }
    }
}
