//! The settings that the file `backup/run` passes to every action.

use std::num::NonZeroUsize;
use std::path::PathBuf;

/// The settings of a schedule.
#[derive(clap::Args, Debug)]
pub(super) struct Schedule {
    /// The node's data directory
    #[arg(long, value_name = "DIR")]
    pub store: PathBuf,
    /// The directory with broker.conf, and with the secrets of a repository in backup/
    #[arg(long, value_name = "DIR")]
    pub config_dir: PathBuf,
    /// The directory for the lock and the state of the schedule
    #[arg(long, value_name = "DIR")]
    pub cache: PathBuf,
    /// The name of the broker group, and of its folder in the storage
    #[arg(long)]
    pub name: String,
    /// The node's HTTP address
    #[arg(long, value_name = "HOST:PORT")]
    pub http: String,
    /// The parent of the backups, unless they are on another machine
    #[arg(long, value_name = "DIR", required_unless_present = "repository")]
    pub directory: Option<PathBuf>,
    /// The parent of the restic repository, unless the backups are full copies
    #[arg(long, value_name = "LOCATION")]
    pub repository: Option<String>,
    /// The limit of restic's upload rate; 0 means no limit
    #[arg(long, value_name = "RATE", default_value_t = 0)]
    pub upload_kib_per_second: u32,
    /// The number of backups of the running history
    #[arg(long, value_name = "COUNT")]
    pub keep: NonZeroUsize,
    /// The age from which `quorumlog status` reports the last good backup as old
    #[arg(long, value_name = "HOURS")]
    pub alert_after_hours: u32,
}

impl Schedule {
    pub fn broker_conf(&self) -> PathBuf {
        self.config_dir.join("broker.conf")
    }

    /// Returns the group's folder in the storage, unless the storage is on another machine.
    pub fn folder(&self) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.join(&self.name))
    }
}
