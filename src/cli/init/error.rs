//! The reasons why `quorumlog init` writes nothing.

use std::io;

use crate::secure::SecureError;
use quorumlog::config::ConfigErrors;

#[derive(Debug, thiserror::Error)]
pub(super) enum InitError {
    #[error("a new group has three hosts, not {0}. For two copies of the data, add --witness")]
    HostCount(usize),
    #[error("the numbers of hosts and files differ. Name one new host for each --from, or no host")]
    HostPerFile,
    #[error("{0} is named twice. Each node and the group address need an address of their own")]
    SharedHost(String),
    #[error("--set {0:?} cannot be written as one line. Remove the special characters")]
    Setting(String),
    #[error("{0} cannot be read: {1}. Check the path after --from")]
    Read(String, io::Error),
    #[error("{0} does not name its machine. Set brokerIP1 to the address that clients use")]
    NoHost(String),
    #[error(
        "{0} does not describe a voter. List the brokers themselves in controllerAddr, for example \
         with --set, and add learners later"
    )]
    Learner(String),
    #[error("the files differ in {0}. Name the files of one group, or align them with --set")]
    Mismatch(&'static str),
    #[error("the files are not one complete group. Pass --from once for each of its brokers")]
    Incomplete,
    #[error(
        "the systemd unit can write only to /var/lib/quorumlog. Mount the disk there, and do not \
         set storePathRootDir"
    )]
    DataDir,
    #[error("probes and metrics need the HTTP port. Add --set metricsExporterType=PROM")]
    NoHttpPort,
    #[error("keepalived needs {0}. Change that, or use a load balancer and --external-balancer")]
    Keepalived(&'static str),
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    #[error(transparent)]
    Directory(#[from] SecureError),
}
