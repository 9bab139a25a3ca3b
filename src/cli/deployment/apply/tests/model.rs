//! Machines and groups in memory, on virtual time. The model asserts that a run is safe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use quorumlog_client::ClientError;
use quorumlog_client::status::placement::may_stop;
use quorumlog_client::status::{
    DeletionReport, DiskReport, GroupReport, LeaderReport, LinkReport, Member, NodeReport,
    ProgramReport, RetentionLimits, State,
};
use quorumlog_client::tls::Validity;
use quorumlog_config::Config;
use quorumlog_config::live::Values;
use quorumlog_protocol::codes::response;
use quorumlog_raft::{NodeName, Role};
use serde_json::json;

use crate::client::RequestError;
use crate::deployment::apply::fencing::FENCE_LIST;
use crate::deployment::apply::machines::{
    Change, Fact, FileOrigin, Host, HostError, Machines, NEW_PACKAGE, Script,
};
use crate::deployment::backup_script::{self, needs_command};
use crate::deployment::description::{FILE, host_of};
use crate::deployment::files::{
    ADMIN_FILE, BACKUP_TIMER, BROKER_CONF, HostFiles, SERVER_CERTIFICATE,
};
use crate::deployment::package::program_version;
use crate::deployment::revision::Revision;

/// A node with this text in its file exits at its start.
pub const FATAL: &str = "fatal-value";
/// A node with this text in a setting rejects the admin.
pub const LOCKS_OUT: &str = "192.0.2.1";
pub const DISK_BYTES: u64 = 1 << 40;

#[derive(Clone)]
pub struct Process {
    pub config: Config,
    pub version: Option<String>,
    settings: Values,
}

#[derive(Clone, Default)]
pub struct Group {
    /// The host of each voter, by its name.
    pub voters: BTreeMap<String, String>,
    /// The start of each maintenance.
    pub maintenance: BTreeMap<String, Duration>,
    pub has_prometheus: bool,
}

#[derive(Clone, Default)]
pub struct Model {
    pub hosts: BTreeMap<String, Host>,
    pub processes: BTreeMap<String, Process>,
    pub groups: BTreeMap<String, Group>,
    pub dead: BTreeSet<String>,
    /// The hosts whose nodes have no connection with their peers.
    pub cut_off: BTreeSet<String>,
    /// The hosts whose client ports the admin cannot reach.
    pub hidden: BTreeSet<String>,
    /// The disk usage of each host, in percent.
    pub disk_usage: BTreeMap<String, u8>,
    /// Whether the nodes report that disk usage forces deletions.
    pub deletes_forcibly: bool,
    pub locked_by_other: Option<String>,
    /// Whether the admin's password differs from that of the folder.
    pub has_other_password: bool,
    /// The output of the step `backups`.
    pub backups: String,
    /// The backup of each restore so far.
    pub restored: Vec<String>,
    pub fails_to_restore: bool,
    /// The files of each rehearsal, by host.
    pub rehearsals: BTreeMap<String, HostFiles>,
    /// Whether a reboot leaves the data disk unmounted.
    pub lacks_fstab: bool,
    pub overrides: Values,
    /// The version of the description's package.
    pub package: Option<String>,
    /// The changes so far, such as `Restart 10.9.0.1`.
    pub changes: Vec<String>,
    /// The run is killed after this many changes. The last one takes effect.
    pub changes_max: Option<usize>,
    /// A host that dies when the next maintenance begins.
    pub dies_later: Option<String>,
    /// Whether the run has a flag by which clients may notice a restart.
    pub is_careless: bool,
    pub output: String,
    /// The time by which the clocks of the hosts and the clients are ahead of the real time.
    pub age: Duration,
    now: Duration,
}

fn no_response(address: &str) -> RequestError {
    RequestError {
        servers: address.into(),
        source: ClientError::Timeout(Duration::ZERO),
    }
}

/// Asserts that the program of the Debian version `package` can run the backup script in `files`.
fn assert_runs_backup(package: Option<&String>, files: &HostFiles) {
    let script = files.get(backup_script::FILE);
    let lacks_command = package.is_some_and(|version| version.starts_with("1."));
    assert!(!(lacks_command && script.is_some_and(|script| needs_command(script))));
}

impl Model {
    pub fn host(&mut self, name: &str) -> &mut Host {
        self.hosts.entry(name.into()).or_default()
    }

    pub fn clock(&self) -> SystemTime {
        SystemTime::now() + self.age
    }

    pub fn has_valid_certificate(&self, host: &str) -> bool {
        let validity = Validity::of_pem(self.hosts[host].file(SERVER_CERTIFICATE));
        validity.is_some_and(|period| period.contains(self.clock()))
    }

    pub fn stop(&mut self, name: &str) {
        self.processes.remove(name);
        let host = self.host(name);
        host.started_with.clear();
        host.facts.retain(|fact| {
            ![Fact::Runs, Fact::RunsReplacedBinary, Fact::AwaitsReload].contains(fact)
        });
    }

    pub fn lose(&mut self, name: &str) {
        self.stop(name);
        self.dead.insert(name.into());
    }

    fn is_killed(&self) -> bool {
        self.changes_max
            .is_some_and(|limit| self.changes.len() >= limit)
    }

    fn start(&mut self, name: &str) {
        self.stop(name);
        let host = self.host(name);
        if host.file(BROKER_CONF).contains(FATAL) {
            return;
        }
        host.started_with = host.file(BROKER_CONF).into();
        host.facts
            .extend([Fact::Runs, Fact::Enabled, Fact::HasStore, Fact::HasData]);
        let config = Config::parse(&host.started_with, name).unwrap();
        let version = host.package.clone();
        let peers = config.group.peers.iter();
        let voters = peers.map(|(id, peer)| (NodeName(*id).to_string(), host_of(peer).unwrap()));
        self.groups
            .entry(config.broker_name.clone())
            .or_insert_with(|| Group {
                voters: voters.collect(),
                ..Group::default()
            });
        self.processes.insert(
            name.into(),
            Process {
                settings: config.compared_values(),
                config,
                version,
            },
        );
    }

    fn restore(&mut self, name: &str, arguments: &str) {
        let mut alive = self
            .hosts
            .iter()
            .filter(|(name, _)| !self.dead.contains(*name));
        assert!(!alive.any(|(_, host)| host.has(Fact::HasStore)));
        self.groups.clear();
        let words: Vec<_> = arguments.split(' ').collect();
        self.restored.push(words[0].into());
        if !self.fails_to_restore {
            let host = self.host(name);
            host.facts
                .extend([Fact::HasStore, Fact::HasData, Fact::Restored]);
            assert_eq!(words[2..4], ["--fence", "--old-peers"]);
            let list = words[4].trim_matches('\'').replace(',', "\n");
            host.store_files.insert(FENCE_LIST.into(), list + "\n");
        }
    }

    fn reload(&mut self, name: &str) {
        self.host(name).facts.remove(&Fact::AwaitsReload);
        let file = Config::parse(self.hosts[name].file(BROKER_CONF), name).unwrap();
        assert_eq!(file.reach.check(), Ok(()));
        let process = self.processes.get_mut(name).expect("the node runs");
        process.config = process.config.reloaded(&file).unwrap();
        process.settings = process.config.compared_values();
    }

    fn assert_may_stop(&mut self, host: &str) {
        let address = format!("{host}:10911");
        if let Ok(report) = self.report(&address)
            && let Some(voter) = report
                .members
                .iter()
                .find(|member| member.address.as_ref() == Some(&address))
            && (voter.in_maintenance || report.health.state == State::Healthy)
            && let Err(why) = may_stop(voter, &report.members)
        {
            assert!(self.is_careless, "{host}: {why}");
        }
        let mut without = self.clone();
        without.stop(host);
        for name in self.groups.keys() {
            let is_lost = self.is_writable(name) && !without.is_writable(name);
            assert!(!is_lost, "{name} needs {host}");
        }
    }

    fn is_full(&self, host: &str) -> bool {
        let limit = self.processes[host].config.retention.refused_percent;
        self.disk_usage.get(host).is_some_and(|used| *used > limit)
    }

    fn copy(&mut self, name: &str, files: &HostFiles) {
        let host = self.host(name);
        host.origins.remove(BACKUP_TIMER);
        let script = host.files.remove(backup_script::FILE);
        if let Some(former) = script.filter(|script| !needs_command(script)) {
            host.former_script = Some(former);
        }
        host.last_installed = files.get(BROKER_CONF).cloned();
        if host.has(Fact::Runs) && host.file(BROKER_CONF) != files[BROKER_CONF] {
            host.facts.insert(Fact::AwaitsReload);
        }
        for (file, text) in files {
            if file == ADMIN_FILE {
                host.facts.insert(Fact::HasAdminFile);
            } else {
                host.files.insert(file.clone(), text.clone());
                host.origins.insert(file.clone(), FileOrigin::Recorded);
            }
        }
    }

    fn config_at(&self, address: &str) -> Result<&Config, RequestError> {
        let admits = |process: &&Process| {
            !process
                .settings
                .values()
                .any(|value| value.contains(LOCKS_OUT))
        };
        let mut configs = self
            .processes
            .iter()
            .filter(|(host, _)| self.has_valid_certificate(host) && !self.hidden.contains(*host))
            .map(|(_, process)| process)
            .filter(admits)
            .map(|process| &process.config);
        let found = configs.find(|config| {
            config.address() == address || config.group_address.as_deref() == Some(address)
        });
        if found.is_some() && self.has_other_password {
            return Err(RequestError {
                servers: address.into(),
                source: ClientError::Code {
                    code: response::NO_PERMISSION,
                    remark: "denied".into(),
                },
            });
        }
        found
            .filter(|_| !self.is_killed())
            .ok_or_else(|| no_response(address))
    }

    /// Returns the voters that run, and are connected with each other.
    fn running<'a>(&self, group: &'a Group) -> Vec<&'a String> {
        let runs =
            |host: &String| self.processes.contains_key(host) && !self.cut_off.contains(host);
        let voters = group.voters.iter().filter(|(_, host)| runs(host));
        voters.map(|(name, _)| name).collect()
    }

    fn leader<'a>(&self, group: &'a Group) -> Option<&'a String> {
        let running = self.running(group);
        // A new group forms only when all its nodes have run, unless it was restored.
        let has_data = group.has_prometheus || !self.restored.is_empty();
        let has_formed = has_data || running.len() == group.voters.len();
        let has_majority = running.len() > group.voters.len() / 2;
        let candidates = running.into_iter().filter(|_| has_formed && has_majority);
        candidates.min_by_key(|name| {
            let is_full = self.is_full(&group.voters[*name]);
            (is_full, group.maintenance.contains_key(*name))
        })
    }

    pub fn is_writable(&self, name: &str) -> bool {
        let group = &self.groups[name];
        let leader = self.leader(group);
        leader.is_some_and(|leader| !self.is_full(&group.voters[leader]))
    }

    fn member(&self, group: &Group, name: &str, leader: Option<&String>) -> Member {
        let address = format!("{}:10911", group.voters[name]);
        let running = self.running(group);
        let replica = |name| {
            let in_sync = running.contains(&name);
            serde_json::from_value(json!({"name": name, "in_sync": in_sync})).unwrap()
        };
        let since = |(name, begun): (&String, &Duration)| {
            (name.clone(), (self.now - *begun).as_millis() as u64)
        };
        let report = self
            .processes
            .get(&group.voters[name])
            .map(|process| NodeReport {
                name: name.into(),
                address: address.clone(),
                role: if leader.is_some_and(|leader| leader == name) {
                    Role::Leader
                } else {
                    Role::Follower
                },
                ready: true,
                maintenance: group.maintenance.iter().map(since).collect(),
                settings: process.settings.clone(),
                configured_peers: process.config.group.names.values().cloned().collect(),
                program: ProgramReport {
                    version: program_version(process.version.as_deref().unwrap_or_default()),
                    ..ProgramReport::default()
                },
                links: LinkReport {
                    has_write_stream: true,
                    reaches: self.running(group).into_iter().cloned().collect(),
                    ..LinkReport::default()
                },
                disk: DiskReport {
                    disk_full: self.is_full(&group.voters[name]),
                    ..DiskReport::default()
                },
                leading: LeaderReport {
                    refuses: self
                        .is_full(&group.voters[name])
                        .then(|| "disk full".into()),
                    since_quorum_ms: Some(0),
                    replicas: group.voters.keys().map(replica).collect(),
                    ..LeaderReport::default()
                },
                deletion: DeletionReport {
                    deletes_forcibly: self.deletes_forcibly,
                    retention: self.deletes_forcibly.then_some(RetentionLimits {
                        force_enabled: true,
                        ..RetentionLimits::KEEP_ALL
                    }),
                    ..DeletionReport::default()
                },
                ..NodeReport::default()
            });
        Member {
            name: name.into(),
            label: name.into(),
            broker_id: None,
            address: Some(address),
            votes: true,
            is_witness: false,
            in_maintenance: group.maintenance.contains_key(name),
            report,
        }
    }

    /// Returns the host of the new voter. Like Raft, it needs running peers with the leader's list.
    fn joining_host(&self, leader: &Config, name: &str) -> Option<String> {
        let mut found = None;
        for peer in leader.group.peers.values() {
            let config = &self.processes.get(&host_of(peer)?)?.config;
            assert_eq!(config.group.peers, leader.group.peers);
            found = found.or(host_of(peer).filter(|_| config.node_name() == name));
        }
        found
    }
}

impl Machines for Model {
    fn observe(&mut self, name: &str) -> Result<Host, HostError> {
        let host = name.to_string();
        if self.locked_by_other.as_ref() == Some(&host) {
            return Err(HostError::Locked {
                host,
                holder: "ann".into(),
            });
        }
        if !self.is_locked(name) {
            return Err(HostError::Unreachable {
                host,
                cause: "no route".into(),
            });
        }
        let running = self
            .processes
            .get(name)
            .and_then(|process| process.version.as_deref());
        Ok(Host {
            running_program: running.map(program_version),
            program: self.host(name).package.as_deref().map(program_version),
            clock: Some(self.clock()),
            architecture: "amd64".into(),
            free_bytes: DISK_BYTES - self.host(name).used_bytes,
            ..self.host(name).clone()
        })
    }

    fn is_locked(&mut self, host: &str) -> bool {
        !self.dead.contains(host) && !self.is_killed()
    }

    fn run(&mut self, name: &str, step: Script, files: &HostFiles) -> Result<String, HostError> {
        self.observe(name)?;
        if [Script::Restart, Script::Reboot, Script::Retire].contains(&step) {
            self.assert_may_stop(name);
        }
        let package = self.package.clone();
        let lacks_fstab = self.lacks_fstab;
        let host = self.host(name);
        match files.contains_key(NEW_PACKAGE) {
            true => assert_runs_backup(package.as_ref(), files),
            false => assert_runs_backup(host.package.as_ref(), files),
        }
        match step {
            Script::Check | Script::Verify => return Ok(String::new()),
            Script::Backups => return Ok(self.backups.clone()),
            Script::Stop => {
                let ended = [Fact::Enabled, Fact::RunsTimer, Fact::Restores];
                host.facts.retain(|fact| !ended.contains(fact));
                self.stop(name);
            }
            Script::SetAside => {
                if host.has(Fact::HasData) {
                    host.set_aside.get_or_insert(files["aside"].clone());
                }
                let ended = [Fact::HasStore, Fact::HasData, Fact::Restored];
                host.facts.retain(|fact| !ended.contains(fact));
                host.store_files.clear();
                host.restore = Some(files["id"].clone());
                assert!(self.processes.is_empty(), "an old node is running");
            }
            Script::Restore => self.restore(name, &files["arguments"]),
            Script::EndRestore => {
                host.restore = None;
                host.set_aside = None;
                host.facts.remove(&Fact::Restored);
            }
            Script::Inform => {
                assert!(host.has(Fact::HasStore), "{name} has no data directory");
                let in_store =
                    |(name, text): (&String, &String)| (name.replace("store/", ""), text.clone());
                host.store_files = files.iter().map(in_store).collect();
            }
            Script::Rehearse => drop(self.rehearsals.insert(name.into(), files.clone())),
            Script::Inspect => return Ok("orders 7".into()),
            Script::Rebooted if lacks_fstab => {
                let (host, output) = (name.into(), "not mounted".into());
                return Err(HostError::Failed { host, output });
            }
            Script::Rebooted => return Ok(String::new()),
            Script::Record => host.revision = Revision::of_text(&files[FILE]),
            Script::Certificate => {
                let text = files[SERVER_CERTIFICATE].clone();
                host.files.insert(SERVER_CERTIFICATE.into(), text);
            }
            Script::Package => {
                host.package = package;
                host.facts.insert(Fact::RunsReplacedBinary);
            }
            Script::Copy => self.copy(name, files),
            Script::Start | Script::Restart => self.start(name),
            Script::Reboot => {
                assert!(host.has(Fact::Enabled), "{name} would not start its node");
                host.boot_id.push('+');
                self.start(name);
            }
            Script::Reload => self.reload(name),
            Script::Serve => {
                host.facts.extend([Fact::Enabled, Fact::RunsKeepalived]);
                host.facts
                    .extend(files.get(BACKUP_TIMER).map(|_| Fact::RunsTimer));
            }
            Script::Retire => self.stop(name),
            Script::Mark => drop(host.facts.insert(Fact::BeganMaintenance)),
            Script::Unmark => drop(host.facts.remove(&Fact::BeganMaintenance)),
            Script::Seal => drop(host.facts.remove(&Fact::HasAdminFile)),
        }
        let host = &self.hosts[name];
        assert_runs_backup(host.package.as_ref(), &host.files);
        self.changes.push(format!("{step:?} {name}"));
        Ok(String::new())
    }

    fn report(&mut self, address: &str) -> Result<GroupReport, RequestError> {
        let config = self.config_at(address)?;
        let group = &self.groups[&config.broker_name];
        let voters = &group.voters;
        let (running, leader) = match self.cut_off.contains(&config.broker_host) {
            true => {
                let own = voters.keys().filter(|name| *name == config.node_name());
                (own.collect(), None)
            }
            false => (self.running(group), self.leader(group)),
        };
        let is_fit = |name: &&String| !self.is_full(&voters[*name]);
        let fit = running.iter().copied().filter(is_fit).count();
        let state = match leader.filter(is_fit) {
            None => "unavailable",
            Some(_) if fit == voters.len() && group.maintenance.is_empty() => "healthy",
            Some(_) => "degraded",
        };
        let member = |name| {
            let mut member = self.member(group, String::as_str(name), leader);
            member.report.take_if(|_| !running.contains(&name));
            member
        };
        let health = json!({"state": state, "summary": format!("{running:?} run"), "advice": ""});
        Ok(GroupReport {
            health: serde_json::from_value(health).unwrap(),
            cluster: String::new(),
            group: config.broker_name.clone(),
            mode: String::new(),
            seen_from: String::new(),
            leader: leader.cloned(),
            members: voters.keys().map(member).collect(),
            notes: Vec::new(),
        })
    }

    fn overrides(&mut self, _: &str) -> Result<Values, RequestError> {
        Ok(self.overrides.clone())
    }

    fn change(&mut self, address: &str, change: &Change) -> Result<(), RequestError> {
        let leader = self.config_at(address)?.clone();
        let mut group = self.groups[&leader.broker_name].clone();
        match change.clone() {
            Change::Maintenance { node, begins: true } => {
                group.maintenance.entry(node).or_insert(self.now);
                if let Some(host) = self.dies_later.take() {
                    self.lose(&host);
                }
            }
            Change::Maintenance { node, .. } => drop(group.maintenance.remove(&node)),
            Change::Voter { node, votes: true } => {
                let host = self
                    .joining_host(&leader, &node)
                    .ok_or_else(|| no_response(address))?;
                group.voters.insert(node, host);
            }
            Change::Voter { node, .. } => {
                group.voters.remove(&node);
                group.maintenance.remove(&node);
                assert!(group.voters.len() >= 3);
            }
            Change::PrometheusUser => group.has_prometheus = true,
        }
        self.groups.insert(leader.broker_name, group);
        self.changes.push(format!("{change:?}"));
        Ok(())
    }

    fn elapsed(&self) -> Duration {
        self.now
    }

    fn sleep(&mut self, duration: Duration) {
        // Longer steps keep the tests short.
        self.now += 10 * duration;
    }

    fn show(&mut self, line: &str) {
        self.output += &format!("{line}\n");
    }
}
