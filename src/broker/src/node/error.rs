//! Errors of node startup.

use std::io;
use std::path::PathBuf;

use quorumlog_raft::NodeName;
use quorumlog_raft::log::Identity;

/// Reason why a node did not start. Each message states the cause and the corrective action.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory contains Apache RocketMQ's files. They are left untouched.
    #[error(
        "{0} holds a RocketMQ store, with which quorumlog cannot start. Set storePathRootDir to \
         an empty directory. To keep the data, see docs/guides/migration.md"
    )]
    RocketMqStore(PathBuf),
    /// The data directory or a file in it cannot be written.
    #[error(
        "{path} cannot be written: {source}. Give this user write permission and free space \
         there, or change storePathRootDir"
    )]
    Write {
        /// The directory or file.
        path: PathBuf,
        /// The error of the file system.
        source: io::Error,
    },
    /// A client port or the HTTP port cannot be opened. The text names its configuration key.
    #[error(transparent)]
    Listen(#[from] crate::server::listener::ListenError),
    /// The configuration does not state which machines the node serves.
    #[error(transparent)]
    Undecided(#[from] quorumlog_config::ConfigError),
    /// The node would move from the given address to loopback, and its clients would lose it.
    #[error(
        "this node has served at {0}, but would now listen only on loopback, because its \
         configuration names no other machine. {choices}",
        choices = quorumlog_config::CLIENT_CHOICES
    )]
    Withdrawn(String),
    /// The data directory is that of a rehearsal, and the configuration is not safe for one.
    #[error(transparent)]
    Rehearsal(#[from] super::rehearsal::RehearsalError),
    /// A slave or learner has no data and no name server through which to find its master.
    #[error(
        "no name server is configured, but a slave, a remote replica, or a broker that is not \
         listed in controllerAddr, needs one to find its master. Start the broker with -n \
         HOST:PORT, or set namesrvAddr"
    )]
    NoNameServer,
    /// The data directory is that of a remote replica, but the configuration is not.
    #[error(
        "{0} belongs to a remote replica. Set asyncLearner=true. If the main site is lost, run \
         `quorumlog recover` (docs/guides/runbooks.md#recover-from-the-loss-of-the-main-site)"
    )]
    Remote(PathBuf),
    /// The configuration is that of a remote replica, but the data directory is not.
    #[error(
        "asyncLearner=true, but {0} does not belong to a remote replica. Remove the key, or move \
         the directory to a safe place and start with an empty one"
    )]
    NotRemote(PathBuf),
    /// A master has no data, although other brokers with its `brokerName` are registered.
    #[error(
        "{dir} is empty, but other brokers named {broker_name} have data ({others}). Starting \
         this broker as the master would create a second log. If none of them is the master, run \
         `quorumlog promote` on one of them. Then set brokerRole=SLAVE and an unused brokerId \
         here, and start this broker again"
    )]
    EmptyMaster {
        /// The data directory.
        dir: PathBuf,
        /// Value of `brokerName`.
        broker_name: String,
        /// Addresses of the other brokers that are registered under the same `brokerName`.
        others: String,
    },
    /// A master has no data, and a name server remembers replicas that are no longer registered.
    #[error(
        "{0} is empty, but this brokerName has had slaves, which are down. Starting this broker \
         as the master would create a second log. Mount its volume, or start a slave and run \
         `quorumlog promote` on it. To begin a new log without their messages, start once with \
         --alone"
    )]
    StoppedReplicas(PathBuf),
    /// A former master or slave is started as a voter with another group name or node id.
    #[error(
        "{} belongs to a master or a slave. To convert these brokers into a Raft group, set \
         enableDLegerCommitLog=true and dLegerGroup={} in all their configuration files, and \
         dLegerSelfId={} in this broker's file (docs/guides/runbooks.md#grow-a-pair-into-a-group)",
        dir.display(), identity.group, NodeName(identity.node)
    )]
    IdentityChanged {
        /// The data directory.
        dir: PathBuf,
        /// The group name and node id that the data directory records.
        identity: Identity,
    },
    /// Another running broker has the node id of this data directory.
    #[error(
        "{dir} belongs to node {node}, which is already running at {other}, so one of the two \
         data directories is a copy. Start this broker with its own directory. If that directory \
         is lost, start it with an empty one (docs/guides/runbooks.md#replace-a-disk)"
    )]
    DuplicateNode {
        /// The data directory.
        dir: PathBuf,
        /// The node that the data directory belongs to.
        node: NodeName,
        /// The peer address of the other broker.
        other: String,
    },
    /// The owner of the data directory still runs at an address that the directory records.
    #[error(
        "{dir} is a copy of the data directory of {node}, which runs at {original}. At the same \
         name server, this node could take the sends of that group. To move the node, stop it \
         there first. To run a copy, remove namesrvAddr and -n for its first start \
         (docs/guides/runbooks.md#move-nodes-to-new-addresses)"
    )]
    Cloned {
        /// The data directory.
        dir: PathBuf,
        /// The node that the data directory belongs to.
        node: NodeName,
        /// The peer address of the running node.
        original: String,
    },
    /// A certificate or the cluster secret cannot be read.
    #[error(transparent)]
    Tls(#[from] quorumlog_client::tls::TlsError),
    /// The log, the store or Raft failed to start.
    #[error(transparent)]
    Raft(#[from] quorumlog_raft::StartError),
}

/// The reason why a running node continues with its earlier file.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// The node could not start with the file.
    #[error(transparent)]
    Undecided(#[from] quorumlog_config::ConfigError),
    /// The file describes another node or another mode.
    #[error(transparent)]
    Identity(#[from] quorumlog_config::NeedsRestart),
    /// Raft rejects the new peers.
    #[error("dLegerPeers: {0}")]
    Peers(#[from] quorumlog_raft::group::PeerListError),
}
