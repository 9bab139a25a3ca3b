//! The reasons why a description cannot be rendered.

use std::io;

use quorumlog_client::tls::TlsError;
use quorumlog_config::{ConfigErrors, KeyError};

use crate::secure::SecureError;

#[derive(Debug, thiserror::Error)]
pub(super) enum FolderError {
    #[error(
        "a new group has three or five hosts, not {0}. For two copies of the data, add --witness"
    )]
    HostCount(usize),
    #[error("secrets.conf has an unknown key. Check its names, and that no value spans two lines")]
    UnknownSecretKey,
    #[error("the numbers of hosts and files differ. Name one new host for each --from, or no host")]
    HostPerFile,
    #[error("{0} is named twice. Each node and the group address need an address of their own")]
    SharedHost(String),
    #[error("the value of {0:?} cannot be written as one line. Remove the special characters")]
    Setting(String),
    #[error("{0} cannot be read: {1}. Check the path and its owner")]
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
    #[error(
        "the nodes have no logins, so they need a list of the machines that may send and read \
         messages. Pass --set clientWhitelist=LIST to `init`, or add `clientWhitelist: LIST` to \
         `keys` in cluster.yaml. A LIST is like 10.0.0.0/24;10.1.0.7, and 0.0.0.0/0;::/0 means \
         every machine"
    )]
    NoClients,
    #[error("probes and metrics need the HTTP port. Add --set metricsExporterType=PROM")]
    NoHttpPort,
    #[error("keepalived needs {0}. Change that, or use a load balancer and --external-balancer")]
    Keepalived(&'static str),
    #[error(
        "{0} is no package of quorumlog: {1}. Correct `package`, and check that dpkg is installed"
    )]
    Package(String, String),
    #[error("cluster.yaml: {0}")]
    Syntax(#[from] serde_norway::Error),
    #[error("{0:?} is invalid here. Use {1}")]
    Field(String, &'static str),
    #[error("{0} holds a secret. Move it from cluster.yaml to the file secrets.conf beside it")]
    Secret(String),
    #[error(
        "backup.repository needs a password in the file restic/password beside cluster.yaml. For \
         an existing repository, restore that file. For a new one, write a long random line into \
         it, and keep a copy elsewhere: no backup can be read without it"
    )]
    NoResticPassword,
    #[error("line {0} of restic/environment is invalid. Use NAME=value, without quotes")]
    ResticEnvironment(usize),
    #[error(transparent)]
    Key(KeyError),
    #[error(
        "{0} has no cluster.yaml. Name the folder from `quorumlog init`, or restore the file. For a \
         folder of version 1.0.0, see docs/guides/upgrades.md#from-an-earlier-release"
    )]
    NoDescription(String),
    #[error("cluster.yaml has no place for its `revision`. Start each top-level field on a line")]
    NoRoomForRevision,
    #[error(
        "cluster.yaml lacks the group {0}. Restore it, or follow \
         docs/guides/broker-groups.md#drain-and-remove-a-group and then delete its folders \
         in hosts/"
    )]
    MissingGroup(String),
    #[error(
        "the certificate must be issued again, which needs ca.key. Ask the admin who has that file"
    )]
    NoAuthority,
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    #[error(transparent)]
    Directory(#[from] SecureError),
}

/// Fails unless the value of `field` `holds` the required `form`.
pub(super) fn require(holds: bool, field: &str, form: &'static str) -> Result<(), FolderError> {
    holds
        .then_some(())
        .ok_or_else(|| FolderError::Field(field.to_string(), form))
}
