//! Watchdog that detects a failed log, a dead or hanging Raft core, and a dead state machine.
//!
//! A node that cannot write must not appear healthy, so the process exits. openraft leaves its
//! metrics stale when its core panics, so the watchdog also probes the core.

use std::io::Write;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::storage::RaftNode;
use crate::types::View;

/// Callback that receives the reason for a node's fatal error. In production it exits the process;
/// tests record the reason.
pub type OnFatal = Box<dyn Fn(String) + Send + Sync>;

/// Exit status of the process after a fatal error (`EX_SOFTWARE`).
const EXIT_STATUS: i32 = 70;
/// Interval between the probes that check whether the Raft core still responds.
const PROBE_EVERY: Duration = Duration::from_millis(500);
/// Time after which an unresponsive Raft core is considered hung. The core waits for the disk when
/// it saves a vote, so this exceeds any disk stall that is likely to end.
const HANGS_AFTER: Duration = Duration::from_secs(60);

/// Returns the handler that logs the reason of a fatal error and exits with status 70.
pub fn exit_process() -> OnFatal {
    Box::new(|reason| {
        let text = format!("quorumlog stops because of a fatal error: {reason}");
        tracing::error!("{text}");
        // Standard error may be a file on the full disk. Then only the exit status reports the
        // failure.
        let logged = writeln!(std::io::stderr(), "{text}");
        drop(logged);
        std::process::exit(EXIT_STATUS);
    })
}

/// Waits for a fatal error and returns its description.
pub(crate) async fn wait(
    raft: RaftNode,
    view: watch::Receiver<View>,
    log: watch::Receiver<Option<String>>,
) -> String {
    tokio::select! {
        reason = log_failed(log) => reason,
        reason = core_ended(&raft, view) => reason,
        reason = core_unresponsive(&raft) => reason,
        reason = machine_dead(&raft) => reason,
    }
}

async fn log_failed(mut log: watch::Receiver<Option<String>>) -> String {
    let failed = log.wait_for(Option::is_some).await;
    match failed.ok().and_then(|reason| reason.clone()) {
        Some(reason) => format!("the log failed: {reason}"),
        // The log was closed normally.
        None => std::future::pending().await,
    }
}

/// Waits until the Raft core's task has ended for any reason, which also ends the `view`.
async fn core_ended(raft: &RaftNode, mut view: watch::Receiver<View>) -> String {
    use openraft::async_runtime::watch::WatchReceiver;
    while view.changed().await.is_ok() {}
    match &raft.metrics().borrow_watched().running_state {
        Err(fatal) => format!("the Raft core stopped: {fatal}"),
        Ok(()) => "the Raft core panicked".into(),
    }
}

async fn core_unresponsive(raft: &RaftNode) -> String {
    loop {
        sleep(PROBE_EVERY).await;
        match timeout(HANGS_AFTER, raft.with_raft_state(|_| ())).await {
            Ok(Ok(())) => {}
            Ok(Err(fatal)) => return format!("the Raft core is dead: {fatal}"),
            Err(_) => return format!("the Raft core has not responded for {HANGS_AFTER:?}"),
        }
    }
}

/// Waits until the state machine's worker has died, which can happen while the core keeps running.
/// There is no timeout, because a replay can take long.
async fn machine_dead(raft: &RaftNode) -> String {
    loop {
        sleep(PROBE_EVERY).await;
        let answer = raft.with_state_machine(|_| Box::pin(async {})).await;
        if let Err(fatal) = answer {
            return format!("the state machine is dead: {fatal}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use quorumlog_runtime::env::faulty::FaultyFiles;
    use quorumlog_runtime::env::memory::MemoryNet;
    use quorumlog_runtime::env::{Env, seeded_tokio};

    use super::*;
    use crate::group::{Group, RaftConfig};
    use crate::types::{AppliedMark, Committed, NodeId, PeerService, StateMachine};

    /// A state machine without state.
    struct Empty;

    impl StateMachine for Empty {
        fn restored(&self) -> Option<AppliedMark> {
            None
        }

        fn apply(&mut self, _: &Committed) -> Bytes {
            Bytes::new()
        }

        fn advance(&mut self, _: &Committed) {}
    }

    impl PeerService for Empty {
        fn call(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Bytes> {
            Box::pin(async { Bytes::new() })
        }
    }

    /// Starts a single-node group. Also returns the slot that receives its fatal error.
    async fn alone() -> (Group, Arc<Mutex<Option<String>>>) {
        let listen = "n0:1".to_string();
        let dir = std::path::Path::new("/data");
        let config = RaftConfig {
            segment_bytes: 1 << 20,
            cache_bytes: 1 << 20,
            ..RaftConfig::voter("g", 1, &[(1, listen.clone())].into(), &listen, dir)
        };
        let logged = Arc::new(Mutex::new(None));
        let fatal_reason = logged.clone();
        let on_fatal: OnFatal = Box::new(move |reason| {
            fatal_reason.lock().unwrap().get_or_insert(reason);
        });
        let group = Group::start(
            config,
            Env::in_memory(FaultyFiles::new(1), &MemoryNet::default()),
            |_| Ok(Box::new(Empty)),
            Arc::new(Empty),
            on_fatal,
        );
        (group.await.unwrap(), logged)
    }

    #[tokio::test(start_paused = true, crate = "seeded_tokio")]
    async fn a_panic_inside_the_raft_core_ends_the_node() {
        let (group, logged) = alone().await;
        let gone = group.inner.raft.with_raft_state(|_| panic!("on purpose"));
        assert!(gone.await.is_err(), "the core survived its panic");
        sleep(PROBE_EVERY).await;
        let logged = logged
            .lock()
            .unwrap()
            .clone()
            .expect("the panic is detected");
        assert!(logged.contains("the Raft core"), "{logged}");
    }
}
