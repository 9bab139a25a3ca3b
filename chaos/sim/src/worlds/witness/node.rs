//! The process of one node: a Raft node, a producer, and the operator's membership changes.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorumlog_raft::{
    Group, InSync, Level, NodeId, NodeName, PeerService, ProposeError, RaftConfig, WriteKind,
    is_remote,
};
use quorumlog_runtime::env::Env;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::ledger::{HashChain, REMOTE, SERVES_NOTHING, SharedLedger};
use crate::host::process::{Control, Exit};

const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const CHANGE_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONDS: InSync = InSync {
    behind_max: u64::MAX,
    unreachable_after: Duration::from_secs(1),
};

/// A change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    AddVoter(NodeId),
    RemoveVoter(NodeId),
    AddRemote(NodeId, String),
    Raise(Level),
}

/// The change that every leader attempts until it is complete.
#[derive(Debug, Default)]
pub(super) struct Operator {
    pub change: Option<Change>,
    /// The error of the latest attempt.
    pub error: Option<String>,
}

/// One run of a node.
pub(super) struct NodeProcess {
    pub config: RaftConfig,
    pub env: Env,
    pub purges: bool,
    pub ledger: SharedLedger,
    pub operator: Rc<RefCell<Operator>>,
    /// Set when the node has started.
    pub group: Rc<OnceCell<Group>>,
}

struct NoService;

impl PeerService for NoService {
    fn call(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(Bytes::new()))
    }
}

impl NodeProcess {
    /// Runs the node until it exits, and then sets the exit of `control`.
    pub async fn run(self, control: Arc<Control>) {
        let (ledger, failing) = (self.ledger.clone(), control.clone());
        let (is_witness, purges) = (self.config.is_witness, self.purges);
        let start = Group::start(
            self.config,
            self.env,
            move |reader| HashChain::restore(ledger, reader, purges),
            Arc::new(NoService),
            Box::new(move |why| failing.exit(Exit::Failed(why))),
        );
        let started = tokio::select! {
            biased;
            () = control.stop.notified() => return control.exit(Exit::Stopped),
            started = start => started,
        };
        let group = match started {
            Ok(group) => self.group.get_or_init(|| group),
            Err(error) => return control.exit(Exit::Refused(error.to_string())),
        };
        spawn_local(produce(group.clone(), is_witness, self.ledger));
        spawn_local(operate(group.clone(), self.operator));
        let exit = tokio::select! {
            biased;
            () = control.stop.notified() => Exit::Stopped,
            why = group.must_restart() => Exit::Restart(why.to_string()),
        };
        group.shutdown().await;
        control.exit(exit);
    }
}

/// Proposes writes at a fixed rate, in any role, and records their outcomes.
async fn produce(group: Group, is_witness: bool, ledger: SharedLedger) {
    loop {
        sleep(WRITE_INTERVAL).await;
        let payload = ledger.lock().next_payload();
        let proposed = group.propose(payload.clone(), WriteKind::Messages).await;
        if is_witness && (proposed.is_ok() || group.lease_read().is_ok()) {
            let evidence = format!("{} accepts a write or a read", NodeName(group.node()));
            ledger.lock().violate(SERVES_NOTHING, evidence);
        }
        if group.is_blocked_by_witness() || group.lease_read().is_ok() {
            ledger.lock().readable += 1;
        }
        if group.in_sync(&RESPONDS).into_iter().any(is_remote) {
            let evidence = "the in-sync set has the remote replica".to_string();
            ledger.lock().violate(REMOTE, evidence);
        }
        let ledger = ledger.clone();
        spawn_local(async move {
            let outcome = match proposed {
                Ok(proposal) => proposal.result().await,
                Err(error) => Err(error),
            };
            match outcome {
                Ok(done) => ledger.lock().acknowledge(&payload, done.id),
                Err(ProposeError::Refused(why)) => ledger.lock().refuse(&payload, &why),
                Err(ProposeError::Unknown(_)) => {}
            }
        });
    }
}

/// Attempts the operator's change whenever this node accepts writes.
async fn operate(group: Group, operator: Rc<RefCell<Operator>>) {
    loop {
        sleep(CHANGE_INTERVAL).await;
        let change = operator.borrow().change.clone();
        if let Some(change) = change
            && group.gate(WriteKind::State).is_ok()
            && let Ok(error) = timeout(CHANGE_TIMEOUT, attempt(&group, &change)).await
        {
            let mut operator = operator.borrow_mut();
            operator.error = error;
            if operator.error.is_none() && operator.change == Some(change) {
                operator.change = None;
            }
        }
    }
}

/// Performs one step of `change`, and returns the reason if the change is still incomplete.
async fn attempt(group: &Group, change: &Change) -> Option<String> {
    Some(match change {
        Change::AddVoter(node) => group.set_voter(*node, true).await.err()?.to_string(),
        Change::RemoveVoter(node) => group.set_voter(*node, false).await.err()?.to_string(),
        Change::AddRemote(node, at) => group.add_learner(*node, at).await.err()?.to_string(),
        Change::Raise(level) => group.raise_level(*level).await.err()?.to_string(),
    })
}
