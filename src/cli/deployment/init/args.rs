//! The arguments of `quorumlog init`.

use std::path::PathBuf;

use crate::args::Setting;
use crate::deployment::description::host;

#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  \
    quorumlog init prod 10.0.0.1 10.0.0.2 10.0.0.3 --group-address 10.0.0.10")]
pub(crate) struct InitArgs {
    /// The directory to create
    pub dir: PathBuf,
    /// The three or five machines. With --from: a new machine for each file, in order
    #[arg(value_name = "HOST", value_parser = host, required_unless_present = "from")]
    pub hosts: Vec<String>,
    /// The address that clients connect to: an unused IP address in the subnet of the hosts
    #[arg(long, value_name = "HOST", value_parser = host, required_unless_present = "from")]
    pub group_address: Option<String>,
    /// The group address belongs to a load balancer, so do not set up keepalived
    #[arg(long, requires = "group_address")]
    pub external_balancer: bool,
    /// Make the last host a witness, which votes but keeps only the tail of the log
    #[arg(long)]
    pub witness: bool,
    /// Keep the settings of this RocketMQ file; repeat the option for each broker of the group
    #[arg(long, value_name = "OLD_BROKER_CONF", conflicts_with = "witness")]
    pub from: Vec<PathBuf>,
    /// Set a configuration key on every node; the option may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<Setting>,
}

impl InitArgs {
    /// Returns the `brokerName` in `--set`.
    pub(super) fn broker_name(&self) -> Option<&str> {
        let setting = self.set.iter().rfind(|setting| setting.key == "brokerName");
        setting.map(|setting| setting.value.as_str())
    }
}
