//! Derives the steps of a run from the description and the survey. This module does no I/O.
//!
//! Every phase covers all groups before the next phase begins:
//!
//! 1. Check all hosts, and then record the revision of the description on them.
//! 2. Install the certificate, because all later phases need a login.
//! 3. Bring back the nodes that an earlier run has left in maintenance, or that are stopped.
//! 4. Install everything that needs no restart, and let the nodes list the joining peers. A new
//!    name server thus has the registrations of all groups before it can get the group address.
//! 5. Add the new voters, and then remove the old voters.
//! 6. Let the nodes drop the removed peers.
//! 7. Restart one node at a time, and start the stopped groups.
//! 8. Wait until each group is healthy.
//! 9. End the restores. Until then, a repeated restore only finishes the first one.
//!
//! The state of a group can be unknown until its nodes have a valid certificate, or until its stopped
//! nodes run. The plan is then partial, and the run surveys the machines again after it.
//!
//! A key that needs a restart reaches a host only in its maintenance. A wrong key therefore stops
//! at most one node, even if all machines reboot.

use std::collections::BTreeMap;

use quorumlog_client::status::NodeReport;

use super::certificate;
use super::decisions::Decisions;
use super::error::ApplyError;
use super::fencing::{self, Addresses, FENCE_LIST};
use super::machines::{Fact, FileOrigin, Host, Script};
use super::rules::{self, differences, joins};
use super::step::{Action, Loaded, Step};
use super::survey::{RETIRED_IDS, Rendered, Survey, Target};
use super::versions;
use crate::deployment::description;
use crate::deployment::draft::{Draft, properties};
use crate::deployment::files::{
    ADMIN_FILE, BACKUP_TIMER, BROKER_CONF, HostFiles, KEEPALIVED_CONF, SERVER_CERTIFICATE,
    SERVER_KEY,
};
use crate::deployment::folder::Folder;
use crate::deployment::nodes::{Node, http_address};
use crate::deployment::package::program_version;
use crate::deployment::revision::Revision;
use crate::secure::CA_CERTIFICATE;

/// The file in the data directory that names the machine with the schedule of the backups.
const BACKUP_HOST: &str = "backup-host";

pub(super) struct Plan {
    /// The steps that change nothing. They precede the confirmation.
    pub checks: Vec<Step>,
    pub steps: Vec<Step>,
    pub revision: Revision,
    /// The keys by which each group can delete more messages than before.
    pub deletions: BTreeMap<String, String>,
    /// The folder's new list of fenced addresses, by group.
    pub fenced: BTreeMap<String, Addresses>,
    /// Whether the remaining steps depend on the result of these steps.
    pub is_partial: bool,
}

/// Returns the steps in order.
pub(super) fn plan(
    folder: &Folder,
    surveys: &[Survey],
    decisions: &Decisions,
) -> Result<Plan, ApplyError> {
    let package = folder.version();
    let revision = rules::revision(folder, surveys)?;
    certificate::check(folder, surveys)?;
    let fenced = fenced(folder, surveys, &decisions.dismiss)?;
    let mut deletions = BTreeMap::new();
    let mut phases: [Vec<Step>; PHASES] = Default::default();
    let mut is_partial = false;
    for (group, survey) in surveys.iter().enumerate() {
        rules::check_age(survey, package)?;
        rules::check_return(survey, package)?;
        rules::check_upgrade(survey, package)?;
        rules::check_files(survey, decisions)?;
        if let Some(package) = &folder.package {
            rules::check_package(survey, package)?;
        }
        let keys = rules::deleting_keys(survey, package).join(", ");
        if !keys.is_empty() {
            let group = survey.wanted.group.description.name.clone();
            if !decisions.allow_deletion {
                return Err(ApplyError::UnconfirmedDeletion { group, keys });
            }
            deletions.insert(group, keys);
        }
        let mut planner = Planner {
            group,
            survey,
            package,
            decisions,
            hosts: survey.observed.hosts.clone(),
            loaded: BTreeMap::new(),
            phase: Phase::Check,
            phases: &mut phases,
        };
        planner.on_all(Script::Check);
        planner.request_restarts();
        planner.record(folder, revision);
        planner.phase = Phase::Prepare;
        // A fenced address can degrade the group, so its dismissal must not wait for `healthy`.
        planner.inform(|host| host.has(Fact::HasStore));
        let renews = planner.renew(folder.text(CA_CERTIFICATE));
        if renews && survey.observed.report.is_none() && rules::has_formed(survey) {
            is_partial = true;
            continue;
        }
        match planner.converge() {
            // The next plan returns this refusal. It must not let the certificate expire.
            Err(_) if renews && decisions.renew_certificate => is_partial = true,
            result => is_partial |= result? == Extent::Partial,
        }
    }
    let last = if is_partial {
        Phase::Prepare
    } else {
        Phase::EndRestore
    };
    let mut phases = phases.into_iter().take(last as usize + 1);
    Ok(Plan {
        checks: phases.next().expect("the checks are the first phase"),
        steps: phases.flatten().collect(),
        revision,
        deletions,
        fenced,
        is_partial,
    })
}

/// Returns the addresses that the folder must keep for each group. Fails for an unknown dismissal.
fn fenced(
    folder: &Folder,
    surveys: &[Survey],
    dismissed: &[String],
) -> Result<BTreeMap<String, Addresses>, ApplyError> {
    let mut unknown = dismissed.to_vec();
    let mut lists = BTreeMap::new();
    for survey in surveys {
        let name = &survey.wanted.group.description.name;
        let listed = &folder.fenced(name)? | &fencing::on_hosts(survey);
        unknown.retain(|address| !listed.contains(address));
        lists.insert(name.clone(), fencing::remaining(listed, survey, dismissed));
    }
    unknown
        .pop()
        .map(ApplyError::NotFenced)
        .map_or(Ok(lists), Err)
}

#[derive(PartialEq, Eq)]
enum Extent {
    Partial,
    Complete,
}

#[derive(Clone, Copy)]
enum Phase {
    Check,
    Record,
    /// The last phase of a partial plan.
    Prepare,
    Resume,
    ListPeers,
    ChangeVoters,
    DropPeers,
    Restart,
    Verify,
    EndRestore,
}

const PHASES: usize = Phase::EndRestore as usize + 1;

struct Planner<'a> {
    group: usize,
    survey: &'a Survey,
    package: Option<&'a str>,
    decisions: &'a Decisions,
    /// The hosts as they will be after the steps so far.
    hosts: BTreeMap<String, Host>,
    /// The configuration that the steps so far make a host load.
    loaded: BTreeMap<String, &'a Node>,
    phase: Phase,
    phases: &'a mut [Vec<Step>; PHASES],
}

impl<'a> Planner<'a> {
    fn record(&mut self, folder: &Folder, revision: Revision) {
        let text = folder.description_at(Some(revision));
        let files = HostFiles::from([(description::FILE.into(), text)]);
        self.phase = Phase::Record;
        for node in &self.survey.interim.group.nodes {
            if self.hosts[&node.host].revision != Some(revision) {
                self.push(node, Action::Run(Script::Record, files.clone()));
            }
        }
    }

    /// Gives the running nodes the folder's certificate. Returns whether a node has lacked it.
    fn renew(&mut self, authority: &str) -> bool {
        let interim = &self.survey.interim;
        let mut renews = false;
        self.phase = Phase::Prepare;
        for node in interim.group.nodes.iter().filter(|node| node.is_secured) {
            let wanted = &interim.files[&node.host];
            let text = &wanted[SERVER_CERTIFICATE];
            let host = self.host(node);
            if !host.has(Fact::Runs)
                || host.file(SERVER_KEY) != wanted[SERVER_KEY]
                || host.file(SERVER_CERTIFICATE) == text.as_str()
            {
                continue;
            }
            let mut files = HostFiles::from([(SERVER_CERTIFICATE.into(), text.clone())]);
            host.files.extend(files.clone());
            host.origins
                .insert(SERVER_CERTIFICATE.into(), FileOrigin::Recorded);
            if certificate::can_verify(host, text) {
                let url = format!("https://{}/livez", http_address(node));
                files.insert("url".into(), url);
                files.insert(CA_CERTIFICATE.into(), authority.into());
            }
            self.push(node, Action::Run(Script::Certificate, files));
            renews = true;
        }
        renews
    }

    /// Updates the files in the data directory of each data node whose host `is_due`.
    fn inform(&mut self, is_due: impl Fn(&Host) -> bool) {
        let survey = self.survey;
        let group = &survey.wanted.group;
        let old = fencing::remaining(fencing::on_hosts(survey), survey, &self.decisions.dismiss);
        let described = &group.description;
        let scheduled = described.backup.as_ref();
        let scheduled = scheduled.map(|backup| &described.nodes[&backup.node].host);
        for node in group.data_nodes() {
            let other = scheduled.filter(|host| **host != node.host);
            let mut files = HostFiles::from([
                (FENCE_LIST.into(), lines(&old)),
                (BACKUP_HOST.into(), lines(other)),
            ]);
            files.retain(|_, text| !text.is_empty());
            let host = self.host(node);
            if !is_due(host) || host.store_files == files {
                continue;
            }
            let mut details = Vec::new();
            for name in [FENCE_LIST, BACKUP_HOST] {
                if host.store_files.get(name) != files.get(name) {
                    let text = files.get(name).map_or("(none)", |text| text.trim());
                    details.push(format!("{name}: {}", text.replace('\n', ", ")));
                }
            }
            host.store_files = files.clone();
            let files = files.into_iter();
            let files = files.map(|(name, text)| (format!("store/{name}"), text));
            let action = Action::Run(Script::Inform, files.collect());
            self.add(Target::of(node), action, details);
        }
    }

    fn end_restore(&mut self) {
        let nodes = self.survey.wanted.group.nodes.iter();
        let is_marked = |node: &&Node| self.hosts[&node.host].restore.is_some();
        let mut marked: Vec<_> = nodes.filter(is_marked).collect();
        // The record of this host makes a repeated command finish the restore.
        marked.sort_by_key(|node| self.has(node, Fact::Restored));
        self.phase = Phase::EndRestore;
        for node in marked {
            self.run(node, Script::EndRestore);
        }
    }

    fn request_restarts(&mut self) {
        let Decisions {
            restart, reboot, ..
        } = *self.decisions;
        for host in self.hosts.values_mut() {
            if reboot || (restart && host.has(Fact::Runs)) {
                host.facts.insert(Fact::AwaitsRestart);
            }
        }
    }

    fn converge(&mut self) -> Result<Extent, ApplyError> {
        rules::check_group(self.survey, self.decisions)?;
        if self.survey.observed.report.is_some() {
            return self.change_group().map(|()| Extent::Complete);
        }
        let nodes = &self.survey.wanted.group.nodes;
        let must_restart = |node: &&Node| self.needs_restart(node, &node.config.reloaded_keys());
        let outdated: Vec<_> = nodes.iter().filter(must_restart).collect();
        // Only a new whitelist or a stopped node can end a denial.
        let is_unchanged = |node: &Node| {
            self.has(node, Fact::Runs) && !self.must_reload(node, &node.config.reloaded_keys())
        };
        let has_formed = rules::has_formed(self.survey);
        if has_formed && self.survey.observed.is_denied && nodes.iter().all(is_unchanged) {
            return Err(rules::no_leader(self.survey));
        }
        // The group may work, and be unreachable only from here.
        if has_formed && !outdated.is_empty() {
            if !self.decisions.no_start && self.start_stopped() {
                return Ok(Extent::Partial);
            }
            if !self.is_forced() {
                return Err(rules::no_leader(self.survey));
            }
            self.phase = Phase::Restart;
            for node in outdated {
                self.roll(&self.survey.wanted, node);
            }
        }
        self.start_group();
        Ok(Extent::Complete)
    }

    /// Starts the stopped nodes of a group without a leader. Returns whether there are any.
    fn start_stopped(&mut self) -> bool {
        let wanted = &self.survey.wanted;
        let nodes = wanted.group.nodes.iter();
        let stopped: Vec<_> = nodes.filter(|node| !self.has(node, Fact::Runs)).collect();
        self.phase = Phase::Prepare;
        for node in &stopped {
            self.install(wanted, node);
            self.launch(node);
        }
        for node in &stopped {
            self.await_return(node);
        }
        !stopped.is_empty()
    }

    fn start_group(&mut self) {
        let wanted = &self.survey.wanted;
        let has_formed = rules::has_formed(self.survey);
        self.phase = Phase::Restart;
        for node in &wanted.group.nodes {
            // A wrong whitelist can be the reason why no leader responds.
            let must_reload = has_formed && self.must_reload(node, &node.config.reloaded_keys());
            self.install(wanted, node);
            if must_reload {
                self.run(node, Script::Reload);
            }
        }
        if !self.decisions.no_start {
            for node in &wanted.group.nodes {
                if !(has_formed && self.has(node, Fact::Runs)) {
                    self.launch(node);
                }
                self.serve(wanted, node);
            }
            for node in &wanted.group.nodes {
                self.end_maintenance(node);
            }
            self.verify();
        }
    }

    fn change_group(&mut self) -> Result<(), ApplyError> {
        let Survey {
            wanted, interim, ..
        } = self.survey;
        let (joining, members): (Vec<_>, Vec<_>) = interim
            .group
            .nodes
            .iter()
            .partition(|node| joins(self.survey, &Target::of(node)));
        self.check_restarts()?;
        let changes_voters = !joining.is_empty() || !self.survey.observed.leaving.is_empty();
        self.phase = Phase::Resume;
        self.resume(&members);
        self.phase = Phase::ListPeers;
        // The group may have changed while the operator was reading the plan.
        for node in members
            .iter()
            .filter(|node| changes_voters && wanted.files.contains_key(&node.host))
        {
            self.push(node, Action::AwaitSync);
        }
        for node in members {
            self.reload(interim, node);
        }
        self.phase = Phase::ChangeVoters;
        self.change_voters(&joining);
        self.phase = Phase::DropPeers;
        for node in &wanted.group.nodes {
            self.reload(wanted, node);
        }
        self.phase = Phase::Restart;
        let mut nodes: Vec<_> = wanted.group.nodes.iter().collect();
        nodes.sort_by_key(|node| self.turn(node));
        for node in nodes {
            if self.must_roll(node) {
                self.roll(wanted, node);
                // A new backup may have waited for the package.
                self.serve(wanted, node);
            }
        }
        self.verify();
        Ok(())
    }

    /// Returns the place of a node in a rolling restart.
    fn turn(&self, node: &Node) -> impl Ord + use<> {
        let observed = &self.survey.observed;
        let host = &observed.hosts[&node.host];
        let target = Target::of(node);
        let leads = observed.report_of(&target).is_some_and(NodeReport::leads);
        (
            // The node of an interrupted run may already have its file.
            !host.has(Fact::BeganMaintenance),
            // The others cannot stop while a node is impaired, and the change may repair it.
            !host.has(Fact::Runs) || observed.is_in_sync(&target),
            // Without a maintenance, the leadership moves only when the leader stops.
            self.is_forced() && leads,
            // The address moves only once.
            host.has(Fact::HoldsAddress),
        )
    }

    fn is_forced(&self) -> bool {
        rules::is_forced(self.survey, self.decisions)
    }

    /// Fails if a node must stop, while the group cannot spare a node.
    fn check_restarts(&self) -> Result<(), ApplyError> {
        let Survey {
            wanted, observed, ..
        } = self.survey;
        let rolls = wanted.group.nodes.iter().any(|node| self.must_roll(node));
        if rolls {
            rules::check_restarts(self.survey, self.decisions)?;
        }
        for node in wanted.group.nodes.iter().map(Target::of) {
            let host = &self.hosts[&node.host];
            if let Some(member) = observed.member(&node)
                && member.in_maintenance
                && !host.has(Fact::BeganMaintenance)
                && (rolls || !host.has(Fact::Runs))
            {
                return Err(ApplyError::InMaintenance(
                    node.to_string(),
                    member.name.clone(),
                ));
            }
        }
        Ok(())
    }

    fn resume(&mut self, members: &[&'a Node]) {
        let Survey {
            interim, observed, ..
        } = self.survey;
        // An empty node waits for all its peers, so all nodes start before the first wait.
        for node in members {
            if !self.has(node, Fact::Runs) {
                self.install(interim, node);
                self.launch(node);
            }
        }
        for node in members {
            let is_ours = self.has(node, Fact::BeganMaintenance);
            // A voter in sync may have to stay until a dead machine is replaced.
            let rolls_now = if observed.is_in_sync(&Target::of(node)) {
                observed.leaving.is_empty() && self.must_roll(node)
            } else {
                self.needs_restart(node, &[])
            };
            if is_ours && rolls_now {
                self.roll(interim, node);
            } else if is_ours
                && observed
                    .member(&Target::of(node))
                    .is_none_or(|member| !member.in_maintenance)
            {
                // The group has rejected the request, and would also reject its reverse.
                self.host(node).facts.remove(&Fact::BeganMaintenance);
                self.run(node, Script::Unmark);
            } else if (is_ours && !self.must_roll(node))
                || !observed.hosts[&node.host].has(Fact::Runs)
            {
                self.await_return(node);
            }
            self.end_maintenance(node);
        }
    }

    fn change_voters(&mut self, joining: &[&'a Node]) {
        let Survey {
            interim, observed, ..
        } = self.survey;
        // These nodes do not vote, so they can restart at any time.
        for node in joining {
            self.install(interim, node);
            self.launch(node);
        }
        for node in joining {
            self.push(node, Action::AddVoter);
            self.push(node, Action::AwaitService);
            self.serve(interim, node);
        }
        for old in &observed.leaving {
            let mut actions = Vec::new();
            if interim.group.description.nodes.contains_key(&old.id) {
                actions.extend([Action::Run(Script::Mark, HostFiles::new()), Action::Drain]);
            }
            actions.extend(observed.member(old).map(|_| Action::RemoveVoter));
            if self.hosts.contains_key(&old.host)
                && !self.survey.wanted.files.contains_key(&old.host)
            {
                actions.push(Action::Run(Script::Retire, HostFiles::new()));
            }
            for action in actions {
                self.add(old.clone(), action, Vec::new());
            }
        }
    }

    fn roll(&mut self, rendered: &Rendered, node: &'a Node) {
        let last_check = if self.is_forced() {
            self.push(node, Action::AwaitSpare);
            Action::AwaitSpare
        } else {
            self.run(node, Script::Mark);
            self.host(node).facts.insert(Fact::BeganMaintenance);
            self.push(node, Action::Drain);
            Action::ConfirmDrained
        };
        self.install(rendered, node);
        self.push(node, last_check);
        self.launch(node);
        self.await_return(node);
        self.end_maintenance(node);
    }

    fn await_return(&mut self, node: &Node) {
        match self.is_forced() {
            true => self.push(node, Action::AwaitResponse),
            false => self.push(node, Action::AwaitService),
        }
    }

    fn end_maintenance(&mut self, node: &Node) {
        if self.host(node).facts.remove(&Fact::BeganMaintenance) {
            self.push(node, Action::EndMaintenance);
            self.run(node, Script::Unmark);
        }
    }

    /// Installs everything that the running node takes without a restart.
    fn reload(&mut self, rendered: &Rendered, node: &'a Node) {
        let keys = self.reloaded_keys(node);
        let mut files = self.files(rendered, node);
        let host = &self.hosts[&node.host];
        if self.needs_restart(node, &keys) {
            let base = match host.started_with.as_str() {
                "" => host
                    .last_installed
                    .as_deref()
                    .unwrap_or(host.file(BROKER_CONF)),
                text => text,
            };
            files.insert(BROKER_CONF.into(), with_keys(base, &node.text, &keys));
        }
        // A witness and a slave do not report all their whitelists.
        let has_changed = self.must_reload(node, &keys);
        // Every new file sets the host's marker, even if only its comments differ.
        let is_replaced = !keys.is_empty() && files[BROKER_CONF] != host.file(BROKER_CONF);
        self.copy(node, files);
        let goal = Loaded::of(&node.config, &keys);
        let has_loaded = match self.loaded.insert(node.host.clone(), node) {
            Some(earlier) => Loaded::of(&earlier.config, &keys) == goal,
            None => self
                .survey
                .observed
                .report_of(&Target::of(node))
                .is_none_or(|report| goal.is_in(report)),
        };
        if has_changed || is_replaced || !has_loaded {
            self.host(node).facts.remove(&Fact::AwaitsReload);
            self.run(node, Script::Reload);
            self.push(node, Action::AwaitLoaded(goal));
        }
        self.serve(rendered, node);
    }

    /// Returns whether the host's files show that the running node may lack one of the `keys`.
    fn must_reload(&self, node: &Node, keys: &[&str]) -> bool {
        let host = &self.hosts[&node.host];
        let [installed, wanted] = [host.keys(), properties(&node.text)];
        let may_lack =
            |key: &&str| host.has(Fact::AwaitsReload) || installed.get(*key) != wanted.get(*key);
        host.has(Fact::Runs) && keys.iter().any(may_lack)
    }

    /// Returns the keys that the node takes on a reload. A silent member could not confirm any.
    fn reloaded_keys(&self, node: &Node) -> Vec<&'static str> {
        let target = Target::of(node);
        if self.survey.observed.report_of(&target).is_none() && !joins(self.survey, &target) {
            return Vec::new();
        }
        let started_with = properties(&self.hosts[&node.host].started_with);
        let mut keys = node.config.reloaded_keys();
        keys.retain(|key| *key != "namesrvAddr" || started_with.contains_key(*key));
        // Without the list, the file is valid only with client certificates or logins. They take
        // effect at a restart.
        keys.retain(|key| *key != "clientWhitelist" || !node.config.access.clients.is_empty());
        keys
    }

    fn must_roll(&self, node: &Node) -> bool {
        self.needs_restart(node, &self.reloaded_keys(node))
    }

    /// Returns whether the node runs with another program, or with other keys than the `ignored`.
    fn needs_restart(&self, node: &Node, ignored: &[&str]) -> bool {
        let host = &self.hosts[&node.host];
        let [running, wanted] = [&host.started_with, &node.text].map(|text| {
            let mut keys = properties(text);
            keys.retain(|key, _| !ignored.contains(&key.as_str()));
            keys
        });
        let has_other_program = host.has(Fact::RunsReplacedBinary) || self.lacks_package(host);
        host.has(Fact::Runs)
            && (running != wanted || has_other_program || host.has(Fact::AwaitsRestart))
    }

    fn lacks_package(&self, host: &Host) -> bool {
        versions::missing(host, self.package).is_some()
    }

    fn install(&mut self, rendered: &Rendered, node: &Node) {
        if let Some(version) = versions::missing(&self.hosts[&node.host], self.package) {
            if versions::breaks_backup(&self.hosts[&node.host], version) {
                self.copy(node, self.files(rendered, node));
            }
            let host = self.host(node);
            host.facts.insert(Fact::RunsReplacedBinary);
            host.program = Some(program_version(version));
            let earlier = host.package.replace(version.to_string());
            let details = vec![format!(
                "{} -> {version}",
                earlier.as_deref().unwrap_or("(none)")
            )];
            self.add(
                Target::of(node),
                Action::Run(Script::Package, HostFiles::new()),
                details,
            );
        }
        self.copy(node, self.files(rendered, node));
    }

    fn files(&self, rendered: &Rendered, node: &Node) -> HostFiles {
        let observed = &self.survey.observed;
        let mut files = rendered.files[&node.host].clone();
        versions::defer_backup(&mut files, &self.hosts[&node.host]);
        if observed.report.is_some() || self.has(node, Fact::HasStore) {
            files.remove(ADMIN_FILE);
        }
        let mut retired = observed.retired_ids.clone();
        retired.extend(observed.leaving.iter().map(|old| old.id.clone()));
        if !retired.is_empty() || self.hosts[&node.host].files.contains_key(RETIRED_IDS) {
            files.insert(
                RETIRED_IDS.into(),
                retired.iter().map(|id| format!("{id}\n")).collect(),
            );
        }
        files
    }

    fn copy(&mut self, node: &Node, files: HostFiles) {
        let host = self.host(node);
        let mut names = Vec::new();
        let mut details = Vec::new();
        for (name, text) in files.iter().filter(|(name, _)| *name != ADMIN_FILE) {
            let earlier = host.files.insert(name.clone(), text.clone());
            let origin = host.origins.insert(name.clone(), FileOrigin::Recorded);
            if earlier.as_ref() != Some(text) || origin != Some(FileOrigin::Recorded) {
                names.push(name.as_str());
            }
            if let Some(earlier) = earlier.filter(|_| name == BROKER_CONF) {
                details = differences(&earlier, text);
            }
        }
        if files.contains_key(ADMIN_FILE) && host.facts.insert(Fact::HasAdminFile) {
            names.push(ADMIN_FILE);
        }
        if !files.contains_key(BACKUP_TIMER)
            && host
                .origins
                .remove(BACKUP_TIMER)
                .is_some_and(|origin| origin != FileOrigin::Unrecorded)
        {
            names.push("no backup timer");
        }
        if !names.is_empty() {
            details.insert(0, names.join(", "));
            self.add(Target::of(node), Action::Run(Script::Copy, files), details);
        }
    }

    /// Makes the node run with its installed file. The caller has ensured that it may stop.
    fn launch(&mut self, node: &'a Node) {
        if !self.has(node, Fact::Runs) {
            self.run(node, Script::Start);
            self.host(node).facts.insert(Fact::Enabled);
        } else if self.needs_restart(node, &[]) {
            match self.host(node).facts.remove(&Fact::AwaitsRestart) && self.decisions.reboot {
                true => self.push(node, Action::Reboot),
                false => self.run(node, Script::Restart),
            }
        }
        self.loaded.insert(node.host.clone(), node);
        let host = self.host(node);
        host.started_with.clone_from(&node.text);
        host.facts.insert(Fact::Runs);
        host.facts.remove(&Fact::RunsReplacedBinary);
        host.facts.remove(&Fact::AwaitsReload);
    }

    fn serve(&mut self, rendered: &Rendered, node: &Node) {
        let files = self.files(rendered, node);
        let mut details = Vec::new();
        for (file, fact, unit) in [
            (BROKER_CONF, Fact::Enabled, "quorumlog"),
            (KEEPALIVED_CONF, Fact::RunsKeepalived, "keepalived"),
            (BACKUP_TIMER, Fact::RunsTimer, "quorumlog-backup.timer"),
        ] {
            if files.contains_key(file) && self.host(node).facts.insert(fact) {
                details.push(unit.to_string());
            }
        }
        if !details.is_empty() {
            self.add(Target::of(node), Action::Run(Script::Serve, files), details);
        }
    }

    fn verify(&mut self) {
        let group = &self.survey.wanted.group;
        let first = group.first_data_node();
        self.phase = Phase::Verify;
        self.push(first, Action::AwaitHealth);
        // Only now does every new node have a data directory.
        self.inform(|_| true);
        if let Some(version) = self.package {
            self.push(first, Action::CheckVersion(program_version(version)));
        }
        // The file marks a first start that is incomplete. An open group may still need it.
        let unsealed: Vec<_> = group
            .nodes
            .iter()
            .filter(|node| node.is_secured && self.has(node, Fact::HasAdminFile))
            .collect();
        if !unsealed.is_empty() {
            self.push(first, Action::CreatePrometheusUser);
        }
        for node in unsealed {
            self.run(node, Script::Seal);
        }
        self.on_all(Script::Verify);
        self.end_restore();
    }

    fn on_all(&mut self, step: Script) {
        let wanted = &self.survey.wanted;
        for node in &wanted.group.nodes {
            let mut files = wanted.files_to_verify(&node.host);
            versions::use_new_program(&mut files, &self.hosts[&node.host], self.package);
            self.push(node, Action::Run(step, files));
        }
    }

    fn has(&self, node: &Node, fact: Fact) -> bool {
        self.hosts[&node.host].has(fact)
    }

    fn host(&mut self, node: &Node) -> &mut Host {
        self.hosts
            .get_mut(&node.host)
            .expect("every described host is observed")
    }

    fn run(&mut self, node: &Node, step: Script) {
        self.push(node, Action::Run(step, HostFiles::new()));
    }

    fn push(&mut self, node: &Node, action: Action) {
        self.add(Target::of(node), action, Vec::new());
    }

    fn add(&mut self, node: Target, action: Action, details: Vec<String>) {
        self.phases[self.phase as usize].push(Step {
            group: self.group,
            node,
            action,
            details,
        });
    }
}

/// Returns the file `base` with the values that `keys` have in the file `source`.
fn with_keys(base: &str, source: &str, keys: &[&str]) -> String {
    let mut values = properties(source);
    let mut draft = Draft {
        origin: String::new(),
        text: base.to_string(),
    };
    for key in keys {
        let value = values.remove(*key);
        if draft.get(key) != value {
            draft.set(
                key,
                &value.unwrap_or_default(),
                "Reloaded before the other changes.",
            );
        }
    }
    draft.text
}

fn lines<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    items.into_iter().map(|item| format!("{item}\n")).collect()
}
