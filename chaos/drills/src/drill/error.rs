//! Errors that prevent a drill from starting or finishing.

use std::time::Duration;

use super::external_cluster::commands::CommandError;
use crate::cluster::ClusterError;
use crate::history::HistoryError;
use crate::wire::{ResolveError, WireError};
use crate::workload::DrainError;

/// An error that aborts a drill. An aborted drill is inconclusive.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// An operation on the temporary cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A fault, repair or hook command failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The nodes did not all respond, agree on a leader and catch up in time.
    #[error("the group is not healthy after {within:?}: {why}")]
    NotHealthy {
        /// How long the drill waited for the group to become healthy.
        within: Duration,
        /// The health condition that was not met.
        why: String,
    },
    /// A node rejected a query before the first fault, or did not respond.
    #[error(
        "cannot query {node}: {source}. Check that it is a running data node, and pass the TLS \
         settings and the credentials with --client-config"
    )]
    Node {
        /// Node name.
        node: String,
        /// Error of the query.
        source: WireError,
    },
    /// The nodes are not a group that survives the fault. Holds the cause and the remedy.
    #[error("no fault was injected, because {0}")]
    Unsuitable(&'static str),
    /// The group does not report itself as healthy. Holds the summary of its status.
    #[error("no fault was injected, because the group is not healthy: {0}. See `quorumlog status`")]
    Degraded(String),
    /// A repair command failed on a healthy node.
    #[error("no fault was injected, because the undo command {0}. Correct the group file")]
    Repair(CommandError),
    /// The group did not accept the creation or the deletion of a topic or a consumer group.
    #[error(
        "cannot create and delete topics and consumer groups: {0}. Pass an administrator's \
         credentials with --client-config, or add this machine to adminWhitelist"
    )]
    Administration(WireError),
    /// The name servers returned no route for the drill's topic.
    #[error("clients get no route: {0}. Set `namesrvAddr` in the group file")]
    Route(WireError),
    /// An address in the route is unreachable before the fault.
    #[error(
        "clients cannot use their route: {0}. Check the group address, the firewall and the names \
         in the certificates"
    )]
    RouteAddress(WireError),
    /// The named client makes no progress before the fault.
    #[error(
        "{0} makes no progress before the fault. Check `quorumlog status`, and that the user may \
         send and consume"
    )]
    Client(String),
    /// The named node responds although its machine should be silent.
    #[error("{0} still responds. Check that `{0}.shell` passes standard input to its machine")]
    NotSilent(String),
    /// The named leader has kept its term although it should have been killed or stopped.
    #[error("the fault caused no election. Check that the commands of {0} act on that node")]
    NotReplaced(String),
    /// The history file could not be written or read.
    #[error("cannot record the history: {0}")]
    History(#[from] HistoryError),
    /// The final read of all messages failed.
    #[error("cannot read the messages back: {0}")]
    Drain(#[from] DrainError),
    /// The drill's topic could not be created.
    #[error("cannot create topic {topic}: {source}")]
    Topic {
        /// Name of the topic that could not be created.
        topic: String,
        /// Error of the last attempt to create the topic.
        source: WireError,
    },
    /// The final query of the consumer offsets failed.
    #[error("cannot query the consumer offsets: {0}")]
    Offsets(#[from] WireError),
    /// The name server addresses could not be resolved.
    #[error(
        "invalid name server address: {0}. Use --namesrv HOST:PORT, and separate several \
         addresses with `;`"
    )]
    NameServer(#[from] ResolveError),
    /// No name server responded.
    #[error("no name server responds: {0}")]
    Unreachable(WireError),
    /// No broker group matches the selection. Holds the registered broker names.
    #[error("no such broker group; the name servers list [{0}]. Check -n and --broker-name")]
    WhichBroker(String),
    /// All nodes of the named broker group have vanished from the name server.
    #[error("no node of broker {0} is registered, so its state is unknown; start its nodes")]
    Lost(String),
    /// The route of the named broker has no master.
    #[error("the route of broker {0} has no master; check that the group is healthy")]
    NoMaster(String),
    /// The topic chosen by the operator already exists.
    #[error(
        "topic {0} already exists, and messages from other producers cannot be checked; pass a \
         new name to --topic, or omit the option"
    )]
    TopicExists(String),
    /// The group acknowledged no write within the given time, before any fault was injected.
    #[error("no write was acknowledged within {0:?}; check that the group is healthy")]
    NoService(Duration),
}
