//! Collects everything on which the plan depends.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::status::{GroupReport, Member, NodeReport};
use quorumlog_config::live::Values;
use quorumlog_config::{RetentionConfig, node_id};
use quorumlog_protocol::codes::response;

use super::decisions::Decisions;
use super::error::ApplyError;
use super::machines::{Fact, FileOrigin, Host, HostError, Machines};
use super::{retention, versions};
use crate::deployment::checks::checked_groups;
use crate::deployment::description::{NodeDescription, host_of, peer_entries};
use crate::deployment::draft::properties;
use crate::deployment::files::{ADMIN_FILE, HostFiles, host_files};
use crate::deployment::folder::Folder;
use crate::deployment::nodes::{Group, Node};

/// The host's file with the ids of all members that have left the group.
pub(super) const RETIRED_IDS: &str = "retired-ids";

/// The names by which the steps of a plan find a node.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub id: String,
    pub host: String,
    /// The address for clients.
    pub address: String,
    /// Whether `id` is the name of the member. Otherwise the group has assigned another id.
    pub is_dledger: bool,
}

impl Target {
    pub fn of(node: &Node) -> Target {
        Target {
            id: node.id.clone(),
            host: node.host.clone(),
            address: node.config.address(),
            is_dledger: node.config.is_dledger_voter(),
        }
    }

    pub fn member<'a>(&self, report: &'a GroupReport) -> Option<&'a Member> {
        report.members.iter().rfind(|member| match self.is_dledger {
            true => node_id(&member.name) == node_id(&self.id),
            false => member.address.as_ref() == Some(&self.address),
        })
    }

    pub fn is_in_sync(&self, report: &GroupReport) -> bool {
        self.member(report)
            .zip(leader(report))
            .is_some_and(|(member, leader)| member.is_in_sync_with(leader))
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} at {}", self.id, self.host)
    }
}

/// Returns the report of a leader that has its majority.
pub(super) fn leader(report: &GroupReport) -> Option<&NodeReport> {
    let mut reports = report.members.iter().flat_map(|member| &member.report);
    reports.find(|node| node.leads() && node.has_majority())
}

/// A group without the nodes on skipped hosts, and the files of its hosts.
pub(super) struct Rendered {
    pub group: Group,
    pub files: BTreeMap<String, HostFiles>,
    /// The described nodes on the hosts that the run leaves out.
    pub skipped: Vec<Target>,
}

impl Rendered {
    /// Adapts the files to the program that each of the `hosts` has after the run.
    fn for_versions(mut self, hosts: &BTreeMap<String, Host>, package: Option<&str>) -> Rendered {
        for (name, files) in &mut self.files {
            if let Some(host) = hosts.get(name) {
                versions::use_former_script(files, &self.group, host, package);
            }
        }
        self
    }

    /// Returns the files for the checks of a host, with the hosts that need not respond.
    pub fn files_to_verify(&self, host: &str) -> HostFiles {
        let mut files = self.files[host].clone();
        let skipped = self.skipped.iter().map(|node| format!("{}\n", node.host));
        files.insert("skipped".into(), skipped.collect());
        files.remove(ADMIN_FILE);
        files
    }
}

/// The observed state of one group.
pub(super) struct Observed {
    /// The report of a group that has a leader.
    pub report: Option<GroupReport>,
    /// The group's health, or the reason why no node has responded.
    pub summary: String,
    /// Whether the nodes have rejected the admin's login or address.
    pub is_denied: bool,
    pub overrides: Values,
    /// The limits by which the group deletes messages, if a host has its data.
    pub retention: Option<RetentionConfig>,
    /// All described hosts, and the reachable hosts of the members that leave, unless skipped.
    pub hosts: BTreeMap<String, Host>,
    /// The hosts and names of the files that someone has edited.
    pub edits: BTreeSet<(String, String)>,
    /// The members and the listed peers that the description lacks.
    pub leaving: Vec<Target>,
    /// The ids that no new machine may take.
    pub retired_ids: BTreeSet<String>,
    /// Whether a run from this folder has seen the group work.
    pub has_worked: bool,
}

pub(super) struct Survey {
    pub wanted: Rendered,
    /// Like `wanted`, with the running members that leave. They vote until their successors do.
    pub interim: Rendered,
    pub observed: Observed,
}

impl Observed {
    pub fn member(&self, node: &Target) -> Option<&Member> {
        node.member(self.report.as_ref()?)
    }

    /// Returns the node's own report, if it is a member that responds.
    pub fn report_of(&self, node: &Target) -> Option<&NodeReport> {
        self.member(node)?.report.as_ref()
    }

    pub fn is_in_sync(&self, node: &Target) -> bool {
        self.report.iter().any(|report| node.is_in_sync(report))
    }

    /// Omits a described member, whose replacement the operator has called off.
    fn find_retired(&self, group: &Group) -> BTreeSet<String> {
        let recorded = self
            .hosts
            .values()
            .flat_map(|host| host.file(RETIRED_IDS).lines());
        let mut ids: BTreeSet<_> = recorded.map(String::from).collect();
        for node in group.nodes.iter().map(Target::of) {
            if self.member(&node).is_some() && self.hosts[&node.host].has(Fact::HasStore) {
                ids.remove(&node.id);
            }
        }
        ids
    }

    /// Returns the ids and the addresses in the installed values of `dLegerPeers`.
    pub fn listed_peers(&self) -> BTreeSet<(String, String)> {
        let lists: Vec<_> = self
            .hosts
            .values()
            .filter_map(|host| host.unedited_keys().remove("dLegerPeers"))
            .collect();
        let entries = lists.iter().flat_map(|list| peer_entries(list));
        entries
            .map(|(id, address)| (id.to_string(), address.to_string()))
            .collect()
    }

    fn find_leaving(&self, group: &Group) -> Vec<Target> {
        let mut known = BTreeMap::new();
        for (id, address) in self.listed_peers() {
            known.insert(node_id(&id), (id, address));
        }
        let members = self.report.iter().flat_map(|report| &report.members);
        for member in members.filter(|member| !member.is_remote()) {
            let entry = known
                .entry(node_id(&member.name))
                .or_insert((member.name.clone(), String::new()));
            if let Some(address) = &member.address {
                entry.1.clone_from(address);
            }
        }
        for id in group.description.nodes.keys() {
            known.remove(&node_id(id));
        }
        let targets = known.into_values().map(|(id, address)| Target {
            // A witness announces no address, so only its id remains once no file lists it.
            host: host_of(&address).unwrap_or_else(|| id.clone()),
            id,
            address,
            is_dledger: true,
        });
        targets.collect()
    }

    /// Describes a leaving voter if it responds, and if all hosts still list it.
    fn describe_running(&self, old: &Target) -> Option<NodeDescription> {
        let member = self.member(old).filter(|member| member.votes)?;
        let report = self.report.as_ref().filter(|_| member.report.is_some())?;
        let mut reports = report
            .members
            .iter()
            .filter(|other| other.votes)
            .flat_map(|other| &other.report);
        let is_listed = reports.all(|other| other.configured_peers.contains(&member.name));
        let (_, peer) = self
            .listed_peers()
            .into_iter()
            .find(|(id, _)| *id == old.id)?;
        (is_listed && self.hosts.contains_key(&old.host)).then(|| NodeDescription {
            host: old.host.clone(),
            witness: member.is_witness,
            peer: Some(peer),
            ..NodeDescription::default()
        })
    }
}

/// Returns the client addresses of the data nodes.
pub(super) fn addresses(group: &Group) -> Vec<String> {
    group
        .data_nodes()
        .map(|node| node.config.address())
        .collect()
}

/// Locks and observes the hosts of the run.
pub(super) fn survey(
    folder: &Folder,
    decisions: &Decisions,
    machines: &mut dyn Machines,
) -> Result<Vec<Survey>, ApplyError> {
    let wanted = render(folder, decisions)?;
    let mut interim = folder.clone();
    let mut observations = Vec::new();
    let described = interim.description.groups.iter_mut();
    let described = described.filter(|group| decisions.covers(&group.name));
    for (rendered, described) in wanted.iter().zip(described) {
        let observed = observe(folder, rendered, &decisions.skip, machines)?;
        let base = described.nodes.values().find_map(|node| node.base.clone());
        for old in &observed.leaving {
            if let Some(node) = observed.describe_running(old) {
                described.nodes.insert(
                    old.id.clone(),
                    NodeDescription {
                        base: base.clone(),
                        ..node
                    },
                );
            }
        }
        observations.push(observed);
    }
    let parts = wanted
        .into_iter()
        .zip(render(&interim, decisions)?)
        .zip(observations);
    Ok(parts
        .map(|((wanted, interim), observed)| Survey {
            wanted: wanted.for_versions(&observed.hosts, folder.version()),
            interim: interim.for_versions(&observed.hosts, folder.version()),
            observed,
        })
        .collect())
}

fn render(folder: &Folder, decisions: &Decisions) -> Result<Vec<Rendered>, ApplyError> {
    let skip = &decisions.skip;
    let mut groups = Vec::new();
    let is_covered = |group: &Group| decisions.covers(&group.description.name);
    for mut group in checked_groups(folder)?.into_iter().filter(is_covered) {
        let nodes = group.nodes.iter();
        let files = nodes.map(|node| (node.host.clone(), host_files(folder, &group, node)));
        let files = files.collect();
        let skipped = group.nodes.extract_if(.., |node| skip.contains(&node.host));
        let skipped: Vec<_> = skipped.map(|node| Target::of(&node)).collect();
        // A run must lock a host that each other run locks too.
        if skipped.len() > group.nodes.len() || group.data_nodes().next().is_none() {
            return Err(ApplyError::TooManySkipped(group.description.name));
        }
        groups.push(Rendered {
            group,
            files,
            skipped,
        });
    }
    Ok(groups)
}

fn observe(
    folder: &Folder,
    Rendered { group, .. }: &Rendered,
    skip: &[String],
    machines: &mut dyn Machines,
) -> Result<Observed, ApplyError> {
    let mut hosts = BTreeMap::new();
    let mut edits = BTreeSet::new();
    for Node {
        host: name, text, ..
    } in &group.nodes
    {
        let mut host = machines.observe(name)?;
        // The manual steps of a runbook end with an edit that the description has too.
        if host.keys() == properties(text) {
            host.last_installed = None;
        }
        edits.extend(edited_files(&host).map(|file| (name.clone(), file.clone())));
        hosts.insert(name.clone(), host);
    }
    let addresses = addresses(group);
    let report = machines.best_report(&addresses);
    let mut observed = Observed {
        is_denied: report
            .as_ref()
            .is_err_and(|error| error.code() == Some(response::NO_PERMISSION)),
        summary: report
            .as_ref()
            .map_or_else(ToString::to_string, |report| report.health.summary.clone()),
        report: report.ok().filter(|report| leader(report).is_some()),
        overrides: Values::new(),
        retention: None,
        hosts,
        edits,
        leaving: Vec::new(),
        retired_ids: BTreeSet::new(),
        has_worked: folder.marker_of(&group.description.name).exists(),
    };
    observed.retired_ids = observed.find_retired(group);
    if let Some(leader) = observed.report.as_ref().and_then(leader) {
        observed.overrides = machines.overrides(&leader.address)?;
        if group.nodes[0].config.is_dledger_voter() {
            observed.leaving = observed.find_leaving(group);
            let excluded = [&folder.description.hosts(), skip].concat();
            observe_leaving(&group.description.name, &excluded, &mut observed, machines)?;
        }
    }
    let hosts = observed.hosts.values();
    let configs: Vec<_> = hosts.filter_map(retention::config_of).collect();
    observed.retention = retention::of_group(configs.iter());
    Ok(observed)
}

/// Adds the hosts that still have a leaving node. Another machine may have taken such an address.
fn observe_leaving(
    group: &str,
    excluded: &[String],
    observed: &mut Observed,
    machines: &mut dyn Machines,
) -> Result<(), HostError> {
    for old in observed
        .leaving
        .iter()
        .filter(|old| old.host != old.id && !excluded.contains(&old.host))
    {
        let host = match machines.observe(&old.host) {
            // A working voter must not be cut off only because its SSH server fails.
            Err(HostError::Unreachable { .. }) if observed.report_of(old).is_none() => continue,
            host => host?,
        };
        let keys = host.keys();
        if keys.get("brokerName").is_some_and(|name| name == group)
            && keys.get("dLegerSelfId") == Some(&old.id)
        {
            observed.hosts.insert(old.host.clone(), host);
        }
    }
    Ok(())
}

/// Returns the names of the files that this tool has not installed as they are.
fn edited_files(host: &Host) -> impl Iterator<Item = &String> {
    let origins = host.origins.iter();
    let edited = origins.filter(|(_, origin)| **origin != FileOrigin::Recorded);
    edited.map(|(file, _)| file)
}
