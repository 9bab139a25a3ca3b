//! The checks that precede every change. All functions are pure.

use std::collections::BTreeSet;

use quorumlog_api::version::{deletes_unread, is_too_old};
use quorumlog_client::status::State;
use quorumlog_client::status::depends_on_forced_deletion;
use quorumlog_config::live::Values;
use quorumlog_config::{BrokerRole, node_id, without_secrets};

use super::decisions::Decisions;
use super::error::{ApplyError, RestoreError};
use super::machines::{Fact, Host};
use super::retention;
use super::survey::{Survey, Target};
use super::versions::{after_run, lacks_backup_command, needs_backup_command};
use crate::deployment::draft::properties;
use crate::deployment::files::{BROKER_CONF, HostFiles, KEEPALIVED_CONF, SERVER_KEY};
use crate::deployment::folder::Folder;
use crate::deployment::nodes::{DATA_DIR, Node};
use crate::deployment::package::{Package, program_version};
use crate::deployment::revision::{self, Revision};

const NAMES: &str = "broker-groups.md#add-a-group";
const ADDRESSES: &str = "runbooks.md#move-nodes-to-new-addresses";
const MODES: &str = "runbooks.md#grow-a-pair-into-a-group";
const ROLES: &str = "runbooks.md#promote-a-slave";
const STAGES: &str = "security.md#secure-a-group-in-stages";
const SECRET: &str = "security.md#the-cluster-secret";
const GROUP_ADDRESS: &str = "failover.md";
/// The keys that cannot change one node at a time, each with the page that describes the change.
const FIXED_KEYS: [(&str, &str); 20] = [
    ("brokerClusterName", NAMES),
    ("brokerName", NAMES),
    ("dLegerGroup", NAMES),
    ("dLegerSelfId", ADDRESSES),
    ("brokerIP1", ADDRESSES),
    ("listenPort", ADDRESSES),
    ("controllerAddr", ADDRESSES),
    ("storePathRootDir", "runbooks.md#replace-a-disk"),
    ("witness", "runbooks.md#replace-a-voter-by-a-witness"),
    ("enableDLegerCommitLog", MODES),
    ("enableControllerMode", MODES),
    ("brokerRole", ROLES),
    ("brokerId", ROLES),
    ("brokerGroupAddress", GROUP_ADDRESS),
    ("metricsPromExporterPort", GROUP_ADDRESS),
    ("securityDir", STAGES),
    ("authenticationEnabled", STAGES),
    ("authorizationEnabled", STAGES),
    ("clusterSecretFile", SECRET),
    ("clusterSecretMode", SECRET),
];
const ELECTION_MAX: &str = "raftElectionTimeoutMax";

/// Returns a line for each key that differs between two files. No line has a secret.
pub(super) fn differences(old: &str, new: &str) -> Vec<String> {
    differences_in(old, new, |_| true)
}

fn differences_in(old: &str, new: &str, counts: impl Fn(&str) -> bool) -> Vec<String> {
    let [before, after] = [old, new].map(properties);
    let shown = [old, new].map(|text| properties(&without_secrets(text).0));
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let changed = keys
        .into_iter()
        .filter(|key| counts(key) && before.get(*key) != after.get(*key));
    let lines = changed.map(|key| match shown.each_ref().map(|values| values.get(key)) {
        // A secret on a line of its own is parsed as a key.
        [None, None] => "an unknown key differs".to_string(),
        values => {
            let [from, to] = values.map(|value| value.map_or("(not set)", String::as_str));
            format!("{key}: {from} -> {to}")
        }
    });
    lines.collect()
}

/// Fails unless the hosts may get their files, whatever the state of the group is.
pub(super) fn check_files(survey: &Survey, decisions: &Decisions) -> Result<(), ApplyError> {
    let Survey {
        wanted, observed, ..
    } = survey;
    for node in &wanted.group.nodes {
        let host = &observed.hosts[&node.host];
        let files = &wanted.files[&node.host];
        if decisions.reboot && host.has(Fact::IsLocal) {
            return Err(ApplyError::RebootsItself(node.host.clone()));
        }
        if let Some(id) = former_id(survey, node) {
            let host = node.host.clone();
            return Err(ApplyError::FormerMember { host, id });
        }
        if host.has(Fact::IsFenced) && observed.report.is_some() {
            return Err(ApplyError::Fenced(node.host.clone()));
        }
        // Before the first start, every mistake can still be corrected.
        if host.has(Fact::HasStore) && has_formed(survey) && !is_offline(survey, decisions) {
            check_fixed(node, host, files)?;
        }
        for (file, text) in files.iter().filter(|_| !decisions.overwrite) {
            if observed.edits.contains(&(node.host.clone(), file.clone())) {
                check_edit(&node.host, host, file, text)?;
            }
        }
    }
    Ok(())
}

/// Fails unless the group, in its present state, may get the described members.
pub(super) fn check_group(survey: &Survey, decisions: &Decisions) -> Result<(), ApplyError> {
    check_restore(survey, decisions)?;
    match survey.observed.report {
        Some(_) => check_members(survey, decisions),
        None => check_start(survey, decisions),
    }
}

/// Fails if a node would start empty beside the data that an unfinished restore has renamed.
fn check_restore(survey: &Survey, decisions: &Decisions) -> Result<(), RestoreError> {
    let hosts = &survey.observed.hosts;
    if decisions.no_start {
        return Ok(());
    }
    if let Some((name, _)) = hosts.iter().find(|(_, host)| host.has(Fact::Restores)) {
        return Err(RestoreError::Running(name.clone()));
    }
    if hosts.values().any(Host::is_restored) || (decisions.empty && !has_formed(survey)) {
        return Ok(());
    }
    let mut commands = String::new();
    for (name, host) in hosts.iter().filter(|(_, host)| !host.has(Fact::HasData)) {
        if let Some(path) = &host.set_aside {
            commands += &format!("\n  ssh {name} sudo mv -T --backup=numbered {path} {DATA_DIR}");
        }
    }
    match commands.is_empty() {
        true => Ok(()),
        false => Err(RestoreError::Unfinished {
            group: survey.wanted.group.description.name.clone(),
            commands,
        }),
    }
}

/// Fails if a host cannot install `package`.
pub(super) fn check_package(survey: &Survey, package: &Package) -> Result<(), ApplyError> {
    for Node { host: name, .. } in &survey.wanted.group.nodes {
        let host = &survey.observed.hosts[name];
        if host.package.as_ref() == Some(&package.version) {
            continue;
        }
        if host.architecture != package.architecture {
            return Err(ApplyError::Architecture {
                host: name.clone(),
                own: host.architecture.clone(),
                package: package.architecture.clone(),
            });
        }
        if host.has(Fact::HoldsPackage) {
            return Err(ApplyError::Held(name.clone()));
        }
    }
    Ok(())
}

/// Fails if the run would install or start a version that is too old, or would change the group
/// beside a node of such a version. A stopped group may have any version before the run.
pub(super) fn check_age(survey: &Survey, package: Option<&str>) -> Result<(), ApplyError> {
    let Survey {
        wanted, observed, ..
    } = survey;
    let refuse_old = |owner: String, version: Option<String>| match version {
        Some(version) if is_too_old(&version) => Err(ApplyError::TooOld { owner, version }),
        _ => Ok(()),
    };
    refuse_old("the package".into(), package.map(program_version))?;
    for node in observed.report.iter().flat_map(|report| report.reports()) {
        refuse_old(node.label.clone(), Some(node.program.version.clone()))?;
    }
    for node in wanted.group.nodes.iter().map(Target::of) {
        let host = &observed.hosts[&node.host];
        // A group without a leader reports no versions.
        if host.has(Fact::Runs) {
            refuse_old(node.to_string(), host.running_program.clone())?;
        }
        refuse_old(node.to_string(), after_run(host, package))?;
    }
    Ok(())
}

/// Fails if a host returns to an earlier version, or stays on one, that lacks something which the
/// group uses. Each such feature is one case here.
pub(super) fn check_return(survey: &Survey, package: Option<&str>) -> Result<(), ApplyError> {
    for node in &survey.wanted.group.nodes {
        let Some(version) = after_run(&survey.observed.hosts[&node.host], package) else {
            continue;
        };
        let files = &survey.wanted.files[&node.host];
        if lacks_backup_command(&version) && needs_backup_command(files) {
            let host = node.host.clone();
            return Err(ApplyError::NoFormerScript { host, version });
        }
    }
    Ok(())
}

/// Fails if the run would upgrade a group that then fills its disks.
pub(super) fn check_upgrade(survey: &Survey, package: Option<&str>) -> Result<(), ApplyError> {
    let Survey {
        wanted, observed, ..
    } = survey;
    let upgrades = wanted.group.nodes.iter().any(|node| {
        let version = after_run(&observed.hosts[&node.host], package);
        version.is_some_and(|version| !deletes_unread(&version))
    });
    let limits = retention::of_group(wanted.group.nodes.iter().map(|node| &node.config));
    let nodes = observed.report.iter().flat_map(|report| report.reports());
    // A value from `config set` outlasts the upgrade.
    if upgrades
        && !observed.overrides.contains_key("cleanFileForciblyEnable")
        && limits.is_some_and(|limits| depends_on_forced_deletion(nodes, &limits))
    {
        let group = wanted.group.description.name.clone();
        return Err(ApplyError::DependsOnForcedDeletion(group));
    }
    Ok(())
}

/// Returns the keys, and the return to an earlier version, by which the group would delete messages
/// that it keeps now.
pub(super) fn deleting_keys(survey: &Survey, package: Option<&str>) -> Vec<&'static str> {
    let nodes = &survey.wanted.group.nodes;
    let limits = survey.observed.retention.as_ref();
    let configs = nodes.iter().map(|node| &node.config);
    let Some((present, wanted)) = limits.zip(retention::of_group(configs)) else {
        return Vec::new();
    };
    let mut keys = retention::tightened(present, &wanted);
    let returns = nodes.iter().any(|node| {
        let host = &survey.observed.hosts[&node.host];
        let deletes = |version: Option<String>| version.map(|version| deletes_unread(&version));
        deletes(host.program.clone()) == Some(false)
            && deletes(after_run(host, package)) == Some(true)
    });
    keys.extend(returns.then_some("the return to version 1.3.0"));
    keys
}

/// Returns the revision of the run. Fails if the description has not seen the latest revision.
pub(super) fn revision(folder: &Folder, surveys: &[Survey]) -> Result<Revision, ApplyError> {
    let hosts = surveys.iter().flat_map(|survey| &survey.observed.hosts);
    // A machine may have belonged to another cluster.
    let mut own = hosts.filter(|(_, host)| folder.owns(host.file(SERVER_KEY)));
    let on_hosts: Vec<_> = own.clone().filter_map(|(_, host)| host.revision).collect();
    let seen = folder.description.revision;
    revision::next(seen, folder.digest(), &on_hosts).map_err(|latest| {
        let found = own.find(|(_, host)| host.revision == Some(latest));
        let (host, _) = found.expect("the description has not seen the revision of a host");
        ApplyError::Outdated {
            host: host.clone(),
            latest,
        }
    })
}

/// Returns whether the run only installs the files of a stopped group, as a recovery needs.
fn is_offline(survey: &Survey, decisions: &Decisions) -> bool {
    decisions.no_start
        && !survey
            .observed
            .hosts
            .values()
            .any(|host| host.has(Fact::Runs))
}

pub(super) fn has_formed(survey: &Survey) -> bool {
    survey
        .observed
        .hosts
        .values()
        .any(|host| host.has(Fact::HasData))
}

/// Returns the id under which the host of a joining node has the data of a removed member.
fn former_id(survey: &Survey, node: &Node) -> Option<String> {
    let host = &survey.observed.hosts[&node.host];
    let id = host.keys().remove("dLegerSelfId")?;
    let mut members = survey.observed.report.as_ref()?.members.iter();
    let is_member = members.any(|member| node_id(&member.name) == node_id(&id));
    (host.has(Fact::HasStore) && id != node.id && !is_member).then_some(id)
}

/// An edit is harmless once the description has it too.
fn check_edit(name: &str, host: &Host, file: &str, wanted: &str) -> Result<(), ApplyError> {
    let found = host.file(file);
    let [edited, unedited] = [host.keys(), host.unedited_keys()];
    let is_edited =
        |key: &str| host.last_installed.is_none() || edited.get(key) != unedited.get(key);
    let lines = match file {
        BROKER_CONF => differences_in(found, wanted, is_edited),
        _ => Vec::new(),
    };
    if found == wanted || (file == BROKER_CONF && lines.is_empty()) {
        return Ok(());
    }
    Err(ApplyError::Edited {
        host: name.to_string(),
        file: file.to_string(),
        differences: lines.iter().map(|line| format!("\n  {line}")).collect(),
    })
}

fn check_fixed(node: &Node, host: &Host, files: &HostFiles) -> Result<(), ApplyError> {
    let refuse = |what, page| {
        Err(ApplyError::CannotRoll {
            host: node.host.clone(),
            what,
            page,
        })
    };
    let wanted = properties(&node.text);
    // An edit that the node has not loaded may be discarded.
    let known = [properties(&host.started_with), host.unedited_keys()];
    if let Some(present) = known.iter().find(|keys| !keys.is_empty()) {
        for (key, page) in FIXED_KEYS {
            if present.get(key) != wanted.get(key) {
                return refuse(key, page);
            }
        }
        // Applications would lose their name server if another group became the first.
        let serves_names = !present.contains_key("namesrvAddr")
            || present
                .get("namesrvListenPort")
                .is_some_and(|port| port != "0");
        if serves_names
            && node.config.namesrv_port == 0
            && !wanted.contains_key("namesrvListenPort")
        {
            return refuse("the built-in name server", "changes.md#add-a-broker-group");
        }
        // A restarted node must outwait the lease that it has granted before.
        if host.has(Fact::Runs)
            && 2 * node.config.election_max.as_millis() < election_max_ms(present)
        {
            return refuse(ELECTION_MAX, "deployment.md#high-latency-networks");
        }
    }
    for (name, page) in [("security/cluster.secret", SECRET), (SERVER_KEY, STAGES)] {
        if host
            .files
            .get(name)
            .is_some_and(|text| *text != files[name])
        {
            return refuse(name, page);
        }
    }
    if host.has(Fact::RunsKeepalived)
        && host.file(KEEPALIVED_CONF).contains("quorumlog")
        && !files.contains_key(KEEPALIVED_CONF)
    {
        return refuse("external_balancer", GROUP_ADDRESS);
    }
    Ok(())
}

fn election_max_ms(keys: &Values) -> u128 {
    let set = keys
        .get(ELECTION_MAX)
        .and_then(|value| value.trim().parse().ok());
    set.unwrap_or(
        quorumlog_raft::group::Timers::default()
            .election_max
            .as_millis(),
    )
}

/// Returns the listed peers that the description lacks, or has at another address.
fn unmatched_peers(survey: &Survey) -> impl Iterator<Item = String> {
    let peers = &survey.wanted.group.nodes[0].config.group.peers;
    let listed = survey.observed.listed_peers().into_iter();
    let unmatched =
        listed.filter(|(id, address)| node_id(id).and_then(|id| peers.get(&id)) != Some(address));
    unmatched.map(|(id, _)| id)
}

fn check_start(survey: &Survey, decisions: &Decisions) -> Result<(), ApplyError> {
    let Survey {
        wanted, observed, ..
    } = survey;
    let described = &wanted.group.description;
    if is_offline(survey, decisions) {
        return Ok(());
    }
    if has_formed(survey) {
        for node in &wanted.group.nodes {
            let host = &observed.hosts[&node.host];
            // It could create a second log.
            if node.config.role == Some(BrokerRole::Master) && !host.has(Fact::HasData) {
                return Err(ApplyError::EmptyMaster(Target::of(node).to_string()));
            }
        }
        let listed = observed.listed_peers().len();
        if unmatched_peers(survey).next().is_some() || ![0, described.nodes.len()].contains(&listed)
        {
            return Err(no_leader(survey));
        }
        return Ok(());
    }
    // The admin's password leaves the hosts when the group has worked for the first time.
    let has_worked = |host: &Host| {
        let is_forming = host.has(Fact::HasStore) && host.has(Fact::HasAdminFile);
        (host.has(Fact::Enabled) && !is_forming) || host.restore.is_some()
    };
    let had_data =
        described.needs_import || observed.has_worked || observed.hosts.values().any(has_worked);
    if had_data && !decisions.empty && !decisions.no_start {
        return Err(ApplyError::WouldStartEmpty(described.name.clone()));
    }
    Ok(())
}

/// Returns whether the restarts of the group omit the maintenance.
pub(super) fn is_forced(survey: &Survey, decisions: &Decisions) -> bool {
    let is_drainable = survey.wanted.group.elects() && state(survey) == Some(State::Healthy);
    decisions.force_restart && !is_drainable
}

fn state(survey: &Survey) -> Option<State> {
    Some(survey.observed.report.as_ref()?.health.state)
}

/// Fails if it is already clear that no node of a group with a leader may stop.
pub(super) fn check_restarts(survey: &Survey, decisions: &Decisions) -> Result<(), ApplyError> {
    let group = &survey.wanted.group;
    let name = group.description.name.clone();
    let is_forced = is_forced(survey, decisions);
    if !group.elects() {
        return is_forced
            .then_some(())
            .ok_or(ApplyError::NeedsPromotion(name));
    }
    if state(survey) == Some(State::Unavailable) {
        return is_forced.then_some(()).ok_or(ApplyError::Unavailable {
            group: name,
            cause: survey.observed.summary.clone(),
        });
    }
    let voters = group.description.nodes.len();
    let mut down = survey.wanted.skipped.clone();
    down.retain(|node| survey.observed.report_of(node).is_none());
    match down.first() {
        Some(node) if voters - down.len() - 1 <= voters / 2 => {
            Err(ApplyError::Down(node.to_string()))
        }
        _ => Ok(()),
    }
}

pub(super) fn no_leader(survey: &Survey) -> ApplyError {
    let group = survey.wanted.group.description.name.clone();
    let cause = survey.observed.summary.clone();
    match survey.observed.is_denied {
        true => ApplyError::Denied { group, cause },
        false => ApplyError::NoLeader { group, cause },
    }
}

/// Returns whether a node of a running group has yet to become a voter.
pub(super) fn joins(survey: &Survey, node: &Target) -> bool {
    node.is_dledger
        && survey
            .observed
            .member(node)
            .is_none_or(|member| !member.votes)
}

fn check_members(survey: &Survey, decisions: &Decisions) -> Result<(), ApplyError> {
    let Survey {
        wanted, observed, ..
    } = survey;
    let name = &wanted.group.description.name;
    let nodes: Vec<_> = wanted.group.nodes.iter().map(Target::of).collect();
    let moved: Vec<_> = unmatched_peers(survey).collect();
    for node in &nodes {
        let host = &observed.hosts[&node.host];
        let is_new = !host.has(Fact::HasStore);
        // An interrupted restore has started only the other nodes.
        let awaits_start = host.restore.is_some();
        if moved.contains(&node.id) || observed.retired_ids.contains(node.id.as_str()) {
            return Err(ApplyError::ReusedId(node.to_string()));
        } else if joins(survey, node) {
            if !is_new && host.keys().is_empty() {
                return Err(ApplyError::ForeignData(node.to_string()));
            }
        } else if is_new
            && !awaits_start
            && observed.member(node).is_none()
            && !wanted.group.elects()
        {
            return Err(ApplyError::FixedMembers(name.clone()));
        } else if is_new && !decisions.replace.contains(&node.host) && !awaits_start {
            return Err(ApplyError::UnconfirmedReplacement(
                node.to_string(),
                node.host.clone(),
            ));
        }
    }
    let members = observed.report.iter().flat_map(|report| &report.members);
    if !wanted.group.elects()
        && members.filter(|member| member.report.is_some()).count()
            > nodes.len() + wanted.skipped.len()
    {
        return Err(ApplyError::FixedMembers(name.clone()));
    }
    for old in observed
        .leaving
        .iter()
        .filter(|old| observed.member(old).is_some())
    {
        // An interrupted run has recorded the confirmation.
        if !decisions.remove.contains(&old.host) && !observed.retired_ids.contains(old.id.as_str())
        {
            return Err(ApplyError::UnconfirmedRemoval(
                old.to_string(),
                old.host.clone(),
            ));
        }
    }
    if nodes.iter().any(|node| joins(survey, node)) || !observed.leaving.is_empty() {
        check_survivors(survey, &nodes)?;
    }
    Ok(())
}

fn check_survivors(survey: &Survey, nodes: &[Target]) -> Result<(), ApplyError> {
    let observed = &survey.observed;
    // All voters must list the same peers.
    if let Some(node) = survey.wanted.skipped.first() {
        return Err(ApplyError::NeedsHost(node.to_string()));
    }
    let mut survivors = 0;
    for node in nodes.iter().filter(|node| !joins(survey, node)) {
        let report = observed
            .report_of(node)
            .ok_or_else(|| ApplyError::Down(node.to_string()))?;
        survivors += usize::from(!report.needs_resync);
    }
    let members = observed.report.iter().flat_map(|report| &report.members);
    // An empty node follows a leader only if the intact nodes intersect every majority of its list.
    let listed = survey.interim.group.nodes.len();
    let can_resync = survivors + (listed - nodes.len()) >= listed.div_ceil(2);
    if survivors <= members.filter(|member| member.votes).count() / 2
        || nodes.len() < 3
        || !can_resync
    {
        return Err(ApplyError::TooManyChanges(
            survey.wanted.group.description.name.clone(),
        ));
    }
    Ok(())
}
