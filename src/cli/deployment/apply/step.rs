//! The steps of a plan.

use std::collections::BTreeSet;

use quorumlog_client::status::NodeReport;
use quorumlog_config::Config;
use quorumlog_config::live::Values;
use quorumlog_raft::NodeName;

use super::machines::Script;
use super::survey::Target;
use crate::deployment::files::HostFiles;

/// The part of a node's report that a reload changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Loaded {
    /// The names of the peers, in DLedger mode.
    peers: Option<BTreeSet<String>>,
    settings: Values,
}

impl Loaded {
    /// Returns the state of a node that has loaded the `keys` of `config`.
    pub fn of(config: &Config, keys: &[&str]) -> Loaded {
        let mut settings = config.compared_values();
        settings.retain(|key, _| keys.contains(&key.as_str()));
        let names = config
            .group
            .peers
            .keys()
            .map(|id| NodeName(*id).to_string());
        Loaded {
            peers: keys.contains(&"dLegerPeers").then(|| names.collect()),
            settings,
        }
    }

    pub fn is_in(&self, report: &NodeReport) -> bool {
        self.peers
            .as_ref()
            .is_none_or(|peers| *peers == report.configured_peers)
            && self
                .settings
                .iter()
                .all(|(key, value)| match report.settings.get(key) {
                    Some(loaded) => loaded == value,
                    // A node of 1.3.0 does not know this key, and takes it with its upgrade.
                    None => key == "clientWhitelist",
                })
    }
}

/// It has no `Debug`, because the files have secrets.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Action {
    Run(Script, HostFiles),
    /// Begins the node's maintenance, and waits until the node is safe to stop.
    Drain,
    /// Waits again, directly before the stop. A package can take minutes.
    ConfirmDrained,
    EndMaintenance,
    /// Waits until a stop without maintenance leaves the group no worse than it is.
    AwaitSpare,
    /// Reboots the machine, and waits until it has returned.
    Reboot,
    /// Waits until the node responds. Its group may still be unavailable.
    AwaitResponse,
    /// Waits until the host has restored its backup, without a time limit.
    AwaitRestore,
    AwaitLoaded(Loaded),
    AwaitSync,
    /// Waits until the node is in sync, and responds to this machine.
    AwaitService,
    AddVoter,
    RemoveVoter,
    CreatePrometheusUser,
    /// Waits until the group is healthy, or as healthy as it can be without the skipped hosts.
    AwaitHealth,
    /// Checks that the described nodes run this version. A unit can name another program.
    CheckVersion(String),
}

pub(super) struct Step {
    /// The index of the group in the description.
    pub group: usize,
    pub node: Target,
    pub action: Action,
    /// The differences that the step removes, without secrets.
    pub details: Vec<String>,
}

impl Step {
    pub fn new(group: usize, node: Target, action: Action) -> Step {
        Step {
            group,
            node,
            action,
            details: Vec::new(),
        }
    }

    /// Describes the step for the operator. Returns `None` if it only checks or waits.
    pub fn title(&self) -> Option<String> {
        let verb = match self.action {
            Action::Run(Script::Certificate, _) => "install the certificate",
            Action::Run(Script::Package, _) => "install the package",
            Action::Run(Script::Copy, _) => "install files",
            Action::Run(Script::Start, _) => "start the node",
            Action::Run(Script::Restart, _) => "restart the node",
            Action::Run(Script::Reload, _) => "reload the peers and the whitelists",
            Action::Run(Script::Serve, _) => "enable and start services",
            Action::Run(Script::Retire, _) => "disable the services, and keep the data",
            Action::Run(Script::Seal, _) => "delete the admin's password",
            Action::Run(Script::Stop, _) => "stop and disable the node",
            Action::Run(Script::SetAside, _) => "rename any data",
            Action::Run(Script::Restore, _) => "restore the backup",
            Action::Run(Script::EndRestore, _) => "end the restore",
            Action::Run(Script::Inform, _) => "update the lists in the data directory",
            Action::AwaitRestore => "wait for the restore",
            Action::Reboot => "reboot the machine",
            Action::Drain => "begin maintenance",
            Action::EndMaintenance => "end maintenance",
            Action::AddVoter => "add the voter",
            Action::RemoveVoter => "remove the voter",
            Action::CreatePrometheusUser => "create the group's user prometheus",
            _ => return None,
        };
        Some(format!("{}: {verb}", self.node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_does_not_know_the_client_whitelist_is_not_awaited() {
        let config = |text| Config::parse(text, "f").unwrap();
        let goal = Loaded::of(&config("clientWhitelist=::2"), &["clientWhitelist"]);
        let mut report = NodeReport {
            settings: config("clientWhitelist=::3").compared_values(),
            ..NodeReport::default()
        };
        assert!(!goal.is_in(&report));
        report.settings.remove("clientWhitelist");
        assert!(goal.is_in(&report));
    }
}
