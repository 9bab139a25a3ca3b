//! Runs `quorumlog backup` and `quorumlog recover` between two steps of the simulation.
//!
//! Both commands run to completion. Their own tests interrupt them after every disk operation.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorumlog_broker::node::recover::{self, RecoverError, Recovery};
use quorumlog_raft::offline::OfflineError;
use quorumlog_runtime::env::faulty::FaultyFiles;
use quorumlog_runtime::env::{Env, Files};

use super::plan::{Ending, Machine};
use super::processes::{self, CLOCK_OFFSET_MS, ConfiguredRole};
use super::world::{Backup, World};
use crate::host::process::{DIR, env};
use crate::host::tcp::Network;

const BACKUP_DIR: &str = "/backup";

/// Returns the environment of a command. All brokers are stopped during a recovery, so the command
/// gets a network on which nothing responds.
fn offline_env(disk: &FaultyFiles) -> Env {
    let interface = Network::new(0, 1).attach(0, [10, 0, 0, 0].into(), false);
    env(disk.clone(), interface, Arc::new(CLOCK_OFFSET_MS.into()))
}

impl World {
    /// Backs up a broker, which may be running. Does nothing if the broker has no complete log.
    pub(super) fn back_up(&mut self, broker: Machine) {
        let Some(directory) = self.site.directory(broker) else {
            return;
        };
        let (disk, log) = (directory.disk.fork(), directory.log());
        let env = offline_env(&disk);
        match recover::backup(&env, Path::new(DIR), Path::new(BACKUP_DIR), &mut |_| {}) {
            Ok(_) => {
                self.counts.add("backups");
                let messages = log.unwrap_or_default().messages;
                self.backup = Some(Backup { disk, messages });
            }
            Err(RecoverError::Offline(OfflineError::NoLog(_) | OfflineError::Resyncing(_))) => {}
            Err(error) => panic!("the backup failed: {error}"),
        }
    }

    /// Follows the runbook for a recovery on `broker`: from the latest backup if there is one, and
    /// otherwise from the broker's own directory. All other brokers restart as empty slaves.
    pub(super) fn recover_on(&mut self, broker: Machine, after_ms: u64) {
        let own = self.site.directory(broker).and_then(|dir| dir.log());
        if own.is_none() && self.backup.is_none() {
            return;
        }
        self.demote_all();
        for other in Vec::from_iter(self.site.brokers().filter(|other| *other != broker)) {
            self.wipe(other, after_ms);
        }
        self.kill(broker, false);
        let (from, expected) = match self.backup.clone() {
            Some(backup) => {
                self.site.replace_directory(broker, None);
                copy_backup(&backup.disk, &self.disk_of(broker)).expect("no disk fails");

                (Some(Path::new(BACKUP_DIR)), backup.messages)
            }
            // A power loss may have shortened the log since it was read above.
            None => match self.site.directory(broker).and_then(|dir| dir.log()) {
                Some(log) => (None, log.messages),
                None => return self.restart(broker, Ending::Stop, 0),
            },
        };
        self.run_recover(broker, from).expect("the recovery");
        let log = self.site.directory(broker).and_then(|dir| dir.log());
        let kept = log.expect("a recovered log").messages;
        assert!(kept.is_superset(&expected), "the recovery lost a message");
        self.counts
            .add(from.map_or("recoveries", |_| "restored_backups"));
        self.site.servers[broker].role = ConfiguredRole::Master;
        self.restart(broker, Ending::Stop, 0);
    }

    fn disk_of(&self, broker: Machine) -> FaultyFiles {
        let directory = self.site.directory(broker).expect("a broker");
        directory.disk.clone()
    }

    fn run_recover(&self, broker: Machine, from: Option<&Path>) -> Result<String, RecoverError> {
        let (ip, role) = (self.site.servers[broker].ip, ConfiguredRole::Master);
        let name_servers = self.site.name_server_addresses();
        let config = processes::config(&self.site.plan, broker, ip, role, &name_servers);
        let env = offline_env(&self.disk_of(broker));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(async {
            let recovery = Recovery::plan(config, &env, from, &mut |_| {}).await?;
            Ok(recovery.execute("simulation", &mut |_| {}).await?.group)
        })
    }
}

fn copy_backup(from: &FaultyFiles, to: &FaultyFiles) -> io::Result<()> {
    let backup = Path::new(BACKUP_DIR);
    for dir in [backup, &backup.join("log"), &backup.join("checkpoint")] {
        to.create_dir_all(dir)?;
        for path in from.list(dir)?.into_iter().map(|name| dir.join(name)) {
            if let Some(bytes) = from.bytes(&path) {
                to.open(&path, true)?.write_all_at(&[&bytes], 0)?;
            }
        }
    }
    Ok(())
}
