//! `quorumlog restore --rehearse`: runs a backup as a single node on a spare machine.
//!
//! The run contacts no described host, and writes neither to the folder nor to the storage. The node
//! gets new secrets and none of the cluster's addresses, so it and the original cannot connect.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorumlog_config::BrokerRole;

use super::catalog::{self, Backup};
use super::error::{ApplyError, RestoreError};
use super::execute::{POLL_INTERVAL, SHOW_INTERVAL};
use super::fencing;
use super::machines::{Fact, Machines, Script};
use crate::deployment::description::bracketed;
use crate::deployment::draft::{Draft, properties};
use crate::deployment::error::FolderError;
use crate::deployment::files::{BROKER_CONF, HostFiles};
use crate::deployment::folder::Folder;
use crate::deployment::nodes::{Group, Node};
use crate::secure::{self, CA_CERTIFICATE, CLIENT, NODE};

/// The directory on the spare machine. The script `install` has the same path.
const DIR: &str = "/var/lib/quorumlog/rehearsal";
/// The keys that the node takes from the description. Any other key could lead to the original.
const KEPT_KEYS: [&str; 7] = [
    "brokerClusterName",
    "brokerName",
    "mappedFileSizeCommitLog",
    "diskReserveBytes",
    "diskSpaceWarningLevelRatio",
    "maxMessageSize",
    "messageDelayLevel",
];

/// A checked rehearsal of one group.
pub(super) struct Rehearsal {
    group: String,
    host: String,
    backup: Backup,
    files: HostFiles,
}

impl Rehearsal {
    /// Checks the host, and chooses the backup of `group`. Changes nothing.
    pub fn prepare(
        folder: &Folder,
        group: &Group,
        host: &str,
        wanted: Option<&str>,
        machines: &mut dyn Machines,
    ) -> Result<Rehearsal, ApplyError> {
        let name = &group.description.name;
        if belongs_to_cluster(folder, host)? {
            return Err(RestoreError::NotSpare(host.into()).into());
        }
        let state = machines.observe(host)?;
        // A described machine can have a second address.
        if state.has(Fact::Runs) || state.has(Fact::HasStore) || state.restore.is_some() {
            return Err(RestoreError::NotSpare(host.into()).into());
        }
        let mut files = catalog::storage_files(folder, group)?;
        let backups = catalog::list(group, host, &files, machines)?;
        let backup = catalog::choose(&backups, wanted, name)?;
        let draft = configuration(catalog::scheduled_node(group)?, host);
        let config = draft.parse()?;
        // The new rehearsal frees the space of a running one. The recovery checks the space again.
        if !state.has(Fact::Rehearses) {
            let fits = backup.check_space(&state, DIR, &config);
            fits.map_err(|cause| RestoreError::NoRoomToRehearse(host.into(), cause))?;
        }
        files.extend(new_secrets(host)?);
        let text = format!("{}securityDir={DIR}/{NODE}\n", draft.text);
        files.insert(BROKER_CONF.into(), text);
        files.insert("arguments".into(), backup.arguments("--rehearsal"));
        Ok(Rehearsal {
            group: name.clone(),
            host: host.into(),
            backup,
            files,
        })
    }

    pub fn describe(&self) -> String {
        format!(
            "{}: rehearse {} with the backup of {}",
            self.host, self.group, self.backup
        )
    }

    pub fn begin(&self, machines: &mut dyn Machines) -> Result<(), ApplyError> {
        machines.run(&self.host, Script::Rehearse, &self.files)?;
        Ok(())
    }

    /// Waits until the node serves, and shows its contents. `timeout` limits only its start.
    pub fn show(&self, timeout: Duration, machines: &mut dyn Machines) -> Result<(), ApplyError> {
        let Rehearsal { group, host, .. } = self;
        let mut shown = machines.elapsed();
        let mut restored = shown;
        let contents = loop {
            let output = machines.run(host, Script::Inspect, &HostFiles::new())?;
            let now = machines.elapsed();
            match output.trim().split(' ').next() {
                Some("restoring") => restored = now,
                Some("starting") if now < restored + timeout => {}
                Some("starting") => {
                    let cause = format!("{}\nRead {DIR}/node.log there", output.trim());
                    return Err(RestoreError::RehearsalNotReady(host.clone(), cause).into());
                }
                _ => break output,
            }
            if now >= shown + SHOW_INTERVAL {
                shown = now;
                machines.show(&format!("  {}", output.trim()));
            }
            machines.sleep(POLL_INTERVAL);
        };
        machines.show(&format!(
            "\n{host} runs a rehearsal of {group}.\n{}\n\nIts name server is {}:9876. \
             {CLIENT} and {CA_CERTIFICATE} in {DIR} give access to it. Its messages are real, so \
             its consumers must not write to production systems. To end the rehearsal, run:\n  \
             ssh {host} 'sudo systemctl stop quorumlog-rehearsal; sudo rm -r {DIR}'",
            contents.trim(),
            bracketed(host),
        ));
        Ok(())
    }
}

/// Returns whether `host` is described or fenced. A rehearsal would reject the fencing calls, and
/// thereby degrade the original.
fn belongs_to_cluster(folder: &Folder, host: &str) -> Result<bool, FolderError> {
    let hosts = [host.to_string()];
    for group in &folder.description.groups {
        let fenced = folder.fenced(&group.name)?;
        if fenced.iter().any(|old| fencing::is_on(old, &hosts)) {
            return Ok(true);
        }
    }
    Ok(folder.description.hosts().contains(&hosts[0]))
}

/// Returns the file of a single node on `host` that deletes no message, without its security.
fn configuration(original: &Node, host: &str) -> Draft {
    let mut text = format!(
        "brokerIP1={host}\nstorePathRootDir={DIR}/store\nfileReservedTime={}\n\
         cleanFileForciblyEnable=false\n",
        i32::MAX
    );
    text += &match original.config.role {
        // A master takes the name of its log from the backup.
        Some(BrokerRole::Master | BrokerRole::Slave { .. }) => "brokerRole=ASYNC_MASTER\n".into(),
        _ => format!(
            "enableDLegerCommitLog=true\ndLegerGroup={}\ndLegerPeers=n0-127.0.0.1:40911\n\
             dLegerSelfId=n0\n",
            original.config.group.name
        ),
    };
    for (key, value) in properties(&original.text) {
        if KEPT_KEYS.contains(&key.as_str()) {
            text += &format!("{key}={value}\n");
        }
    }
    Draft {
        origin: "the rehearsal".into(),
        text,
    }
}

/// The backup has the users of the original. A node creates a user only once, so the name is new.
fn new_secrets(host: &str) -> Result<HostFiles, FolderError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let admin = format!("rehearsal-{}", now.unwrap_or_default().as_secs());
    let entries = secure::generate(DIR, &[host.into(), "127.0.0.1".into()], &admin)?;
    let files = entries
        .into_iter()
        .map(|(path, content)| (path.display().to_string(), content.text().to_string()));
    Ok(files.collect())
}
