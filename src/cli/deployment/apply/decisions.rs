//! The flags by which the operator widens or narrows a run.

#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct Decisions {
    /// Issue and install a new certificate; no node restarts
    #[arg(long)]
    pub renew_certificate: bool,
    /// Leave this host out, and change the others; the option may be repeated
    #[arg(long, value_name = "HOST")]
    pub skip: Vec<String>,
    /// Confirm that the member on this host leaves its group; the option may be repeated
    #[arg(long, value_name = "HOST")]
    pub remove: Vec<String>,
    /// Confirm that the voter on this host has lost its data; the option may be repeated
    #[arg(long, value_name = "HOST")]
    pub replace: Vec<String>,
    /// Stop calling these addresses, whose old data directories can no longer start
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(conflicts_with = "render_only")]
    pub dismiss: Vec<String>,
    /// Restart all nodes, one at a time
    #[arg(long, conflicts_with_all = ["no_start", "render_only"])]
    pub restart: bool,
    /// Reboot all machines, one at a time
    #[arg(long, conflicts_with_all = ["restart", "no_start", "render_only"])]
    pub reboot: bool,
    /// Restart without maintenance if a group is not healthy, or has no failover. A node that a
    /// writable group of three or more voters needs keeps running
    #[arg(long, conflicts_with = "no_start")]
    pub force_restart: bool,
    /// Confirm keys by which a group deletes messages earlier, even unread messages
    #[arg(long)]
    pub allow_deletion: bool,
    /// Discard the edits that were made on the hosts
    #[arg(long)]
    pub overwrite: bool,
    /// Only install the files of a stopped group, for example before an import or a restore
    #[arg(long)]
    pub no_start: bool,
    /// Start a group although no host has its earlier data
    #[arg(long, conflicts_with = "no_start")]
    pub empty: bool,
    /// The names of the groups to which the run is limited, if it is.
    #[arg(skip)]
    pub groups: Vec<String>,
}

impl Decisions {
    pub fn covers(&self, group: &str) -> bool {
        self.groups.is_empty() || self.groups.iter().any(|name| name == group)
    }
}
