//! Finds the broker groups of a cluster, and runs a request on all of them concurrently.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use quorumlog_client::{BrokerGroup, ClientError, groups_of, merge_groups, split_addresses};
use quorumlog_protocol::codes::response;

use super::{
    CREDENTIALS_HINT, Identity, NAMESRV, RequestError, TLS_HINT, call_first, default_name_servers,
};
use crate::CliError;

/// The time to wait for the other name servers after the first name server has listed a group.
const GRACE: Duration = Duration::from_millis(300);

/// The ports of the name server and of the broker of each further node of a large
/// `quorumlog cluster`. These nodes can outlive those of [`NAMESRV`].
const FURTHER_NODES: [(u16, u16); 7] = [
    (9879, 30941),
    (9880, 30951),
    (9881, 30961),
    (9882, 30971),
    (9883, 30981),
    (9884, 30991),
    (9885, 31001),
];

/// The options that select the brokers to which a command connects.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ServerArgs {
    /// Name server addresses; NAMESRV_ADDR sets the default
    #[arg(short, long, value_name = "HOST:PORT[;HOST:PORT]")]
    #[arg(default_value = default_name_servers())]
    pub namesrv: String,
    /// Addresses (listenPort) of one broker group, to use instead of a name server
    #[arg(long, value_name = "HOST:PORT,HOST:PORT", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["namesrv", "broker_name", "cluster"])]
    pub broker: Vec<String>,
    /// Select the broker group with this brokerName [default: all broker groups]
    #[arg(long, value_name = "NAME")]
    pub broker_name: Option<String>,
    /// Select the broker groups with this brokerClusterName
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
}

impl ServerArgs {
    /// Selects all broker groups that the name servers in `namesrv` list.
    pub fn all_of(namesrv: &str) -> ServerArgs {
        ServerArgs {
            namesrv: namesrv.to_string(),
            broker: Vec::new(),
            broker_name: None,
            cluster: None,
        }
    }

    /// Returns the options with which a later command, also in another shell, reaches the same
    /// servers with the same client file, and selects the group `broker_name`.
    pub fn options(&self, broker_name: Option<&str>) -> Vec<String> {
        let mut words = Vec::new();
        let mut add = |option: &str, value: &str| words.extend([option, value].map(String::from));
        if !self.broker.is_empty() {
            add("--broker", &self.broker.join(","));
        } else if self.namesrv != NAMESRV || self.namesrv != default_name_servers() {
            add("--namesrv", &self.namesrv);
        }
        if let Some(name) = broker_name {
            add("--broker-name", name);
        }
        if let Some(file) = &Identity::get().file {
            add("--client-config", &file.to_string_lossy());
        }
        words
    }

    /// Returns the selected groups, including lost groups, sorted by name. The list is never empty.
    /// Blocks.
    pub fn groups(&self, timeout: Duration) -> Result<Vec<BrokerGroup>, CliError> {
        if !self.broker.is_empty() {
            let addresses = self.broker.iter().flat_map(|list| split_addresses(list));
            let addresses = Vec::from_iter(addresses.map(String::from));
            if addresses.is_empty() {
                return Err(CliError::new("--broker has no address. Pass HOST:PORT"));
            }
            return Ok(vec![BrokerGroup {
                addresses,
                ..BrokerGroup::default()
            }]);
        }
        let all = self.ask_name_servers(timeout).or_else(|error| {
            let is_local = self.namesrv == NAMESRV;
            let groups = is_local.then(|| rest_of_demonstration(timeout));
            groups.flatten().ok_or(error)
        })?;
        let allows =
            |wanted: &Option<String>, name| wanted.as_ref().is_none_or(|only| only == name);
        let selected = all.iter().filter(|group| {
            allows(&self.broker_name, &group.name) && allows(&self.cluster, &group.cluster)
        });
        let selected = Vec::from_iter(selected.cloned());
        if selected.is_empty() {
            let known = all
                .iter()
                .map(|group| format!("{} ({})", group.name, group.cluster));
            return Err(CliError::new(format!(
                "the name servers list no such broker group or cluster. Select one of {}",
                Vec::from_iter(known).join(", ")
            )));
        }
        Ok(selected)
    }

    /// Returns the addresses of the only selected group, with the leader first. Fails if several
    /// groups are selected, or if the group is lost.
    pub fn nodes_of_one_group(&self, timeout: Duration) -> Result<Vec<String>, CliError> {
        let groups = self.groups(timeout)?;
        let group = only_group(&groups, "this command")?;
        let addresses = group.reachable_at().map(<[String]>::to_vec);
        addresses.map_err(|why| CliError::unknown(group.label(why)))
    }

    /// Merges the lists of all name servers. One list is not enough, because a name server that has
    /// restarted does not know the lost groups.
    fn ask_name_servers(&self, timeout: Duration) -> Result<Vec<BrokerGroup>, CliError> {
        let (sender, receiver) = mpsc::channel();
        for (at, server) in split_addresses(&self.namesrv).enumerate() {
            let (sender, server) = (sender.clone(), server.to_string());
            // The thread is detached, so that a paused name server does not delay the command.
            std::thread::spawn(move || {
                let listed = call_first(&server, timeout, async |node| node.cluster_info().await);
                let _ = sender.send((at, listed.map(groups_of)));
            });
        }
        drop(sender);
        let (mut lists, mut errors) = (BTreeMap::new(), Vec::new());
        let mut deadline: Option<Instant> = None;
        while let Some((at, listed)) = match deadline {
            None => receiver.recv().ok(),
            Some(end) => {
                (receiver.recv_timeout(end.saturating_duration_since(Instant::now()))).ok()
            }
        } {
            match listed {
                Ok(groups) => {
                    deadline = deadline.or((!groups.is_empty()).then(|| Instant::now() + GRACE));
                    lists.insert(at, groups);
                }
                Err(error) => errors.push(error),
            }
        }
        if deadline.is_none() {
            return Err(self.no_group_found(&errors, !lists.is_empty()));
        }
        Ok(merge_groups(lists.into_values().flatten()))
    }

    fn no_group_found(&self, errors: &[RequestError], any_responded: bool) -> CliError {
        let is_denial = |error: &&RequestError| error.code() == Some(response::NO_PERMISSION);
        if let Some(error) = errors.iter().find(is_denial) {
            return CliError::new(format!("{error}. {CREDENTIALS_HINT}"));
        }
        let handshake = errors
            .iter()
            .find(|error| error.source.is_failed_handshake());
        if let Some(error) = handshake.filter(|_| !any_responded) {
            return CliError::new(format!("{}. {TLS_HINT}", error.source));
        }
        let has_port = |address: &&str| {
            address
                .rsplit_once(':')
                .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        };
        if let Some(host) = split_addresses(&self.namesrv).find(|address| !has_port(address)) {
            return CliError::new(format!(
                "the name server {host} has no valid port. Use HOST:PORT, where the usual port is 9876"
            ));
        }
        // A name server that runs explains more than a name server that is down.
        let has_connected =
            |error: &&RequestError| !matches!(error.source, ClientError::Connect { .. });
        let connected = errors.iter().find(has_connected);
        let why = match (connected, errors.last()) {
            _ if any_responded => "no broker is registered".to_string(),
            (Some(error), _) => error.to_string(),
            (None, Some(error)) => error.source.to_string(),
            (None, None) => "the address list is empty".to_string(),
        };
        let advice = if any_responded || connected.is_some() {
            "A new group forms only after all of its nodes have started. `quorumlog status \
             --broker HOST:PORT`, with the listenPort of a node, names the missing nodes"
        } else if self.namesrv == NAMESRV {
            "Select your cluster with --namesrv or --broker, or start a demonstration with \
             `quorumlog cluster`"
        } else {
            "Start the nodes, or check the addresses and the firewall"
        };
        CliError::not_found(format!(
            "cannot find a broker through the name servers {} ({why}). {advice}. If the cluster \
             needs TLS, pass --client-config",
            self.namesrv
        ))
    }
}

/// Returns the only element of `groups`. The error states that `what` needs one group.
pub(crate) fn only_group<'a>(
    groups: &'a [BrokerGroup],
    what: &str,
) -> Result<&'a BrokerGroup, CliError> {
    let [group] = groups else {
        let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
        return Err(CliError::new(format!(
            "{what} applies to one broker group, and the name servers list several. Select one \
             with --broker-name {}",
            names.join(" or ")
        )));
    };
    Ok(group)
}

/// Runs the blocking function `work` on each item in its own thread, so that an unresponsive server
/// does not delay the others. Returns the results in the order of the items.
pub(crate) fn concurrently<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads = items
            .into_iter()
            .map(|item| scope.spawn(move || work(item)));
        let results = Vec::from_iter(threads)
            .into_iter()
            .map(|thread| thread.join());
        let results =
            results.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        results.collect()
    })
}

/// Returns the groups of a `quorumlog cluster` whose first three nodes are down.
fn rest_of_demonstration(timeout: Duration) -> Option<Vec<BrokerGroup>> {
    let servers = FURTHER_NODES.map(|(port, _)| format!("127.0.0.1:{port}"));
    let groups = ServerArgs::all_of(&servers.join(";")).ask_name_servers(timeout);
    groups.ok().filter(|groups| is_demonstration(groups))
}

/// Any other cluster may use those ports for its name servers, and no command must act on it.
fn is_demonstration(groups: &[BrokerGroup]) -> bool {
    let brokers = FURTHER_NODES.map(|(_, port)| format!("127.0.0.1:{port}"));
    let mut addresses = groups.iter().flat_map(|group| &group.addresses);
    groups
        .iter()
        .all(|group| group.name.starts_with("RaftNode"))
        && addresses.any(|address| brokers.contains(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_demonstration_is_advised_only_if_nothing_runs_at_the_default_addresses() {
        let failed = |source| RequestError {
            servers: "h:1".into(),
            source,
        };
        let closed = || failed(ClientError::Closed("by the server".into()));
        let down = || {
            failed(ClientError::Connect {
                address: "h:1".into(),
                reason: "refused".into(),
                kind: std::io::ErrorKind::ConnectionRefused,
            })
        };
        let demonstration = "`quorumlog cluster`";
        for (namesrv, errors, any_responded, advice) in [
            (NAMESRV, vec![down()], false, demonstration),
            (NAMESRV, vec![closed(), down()], false, "A new group"),
            (NAMESRV, vec![down()], true, "A new group"),
            ("h:1", vec![closed()], false, "A new group"),
            ("h:1", vec![down()], false, "Start the nodes"),
            ("h", vec![down()], false, "HOST:PORT"),
        ] {
            let error = ServerArgs::all_of(namesrv).no_group_found(&errors, any_responded);
            let text = error.to_string();
            assert!(text.contains(advice), "{text}");
            assert_eq!(text.contains(demonstration), advice == demonstration);
        }
    }

    #[test]
    fn only_a_large_demonstration_is_found_at_the_further_ports() {
        for (name, port, expected) in [
            ("RaftNode00", 30941, true),
            ("RaftNode00", 30911, false),
            ("broker-a", 30941, false),
        ] {
            let group = BrokerGroup {
                name: name.into(),
                addresses: vec![format!("127.0.0.1:{port}")],
                ..BrokerGroup::default()
            };
            assert_eq!(is_demonstration(&[group]), expected, "{name} {port}");
        }
    }
}
