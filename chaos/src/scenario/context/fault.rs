//! Reversible faults. The start and end of each fault are recorded in the history. A fault is
//! always undone, either when its guard is dropped or when the run is healed.

use std::any::Any;
use std::sync::Arc;

use quorumlog_drills::cluster::switch::{Cut, leaves_majority};
use quorumlog_drills::history::{FaultResult, KEPT, MAJORITY, Recorder};

use super::Run;
use crate::scenario::error::Result;

/// A reversible fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Sends SIGKILL to all the nodes before waiting for any. Undone by a restart.
    Kill(Vec<usize>),
    /// Sends SIGTERM, after which the node must exit with status 0. Undone by a restart.
    Stop(usize),
    /// Pauses the processes with SIGSTOP, keeping their connections open. Undone by SIGCONT.
    Pause(Vec<usize>),
    /// Drops the packets on exactly these paths between the namespaces.
    Cut(Vec<Cut>),
    /// Cuts the power, losing data that was not fsynced. Undone by a restart. Requires
    /// [`Run::disks`].
    CutPower(Vec<usize>),
    /// Blocks all writes and fsyncs. Requires [`Run::disks`].
    FreezeDisk(Vec<usize>),
}

/// An active fault. It ends when it is dropped or passed to [`Run::end`].
#[must_use = "the fault ends when this guard is dropped"]
pub struct Active {
    name: String,
    /// Start time of the fault, in nanoseconds since the start of the history.
    pub since: u64,
    /// A guard that undoes the fault when it is dropped.
    held: Option<Box<dyn Any>>,
    recorder: Arc<Recorder>,
    undo: Undo,
}

/// The action with which [`Run::end`] undoes a fault, in addition to restarting stopped nodes.
enum Undo {
    Nothing,
    Resume(Vec<usize>),
    RemoveCuts,
}

impl Active {
    /// Attaches a guard that undoes the fault.
    pub fn holding(mut self, guard: impl Any) -> Active {
        self.held = Some(Box::new(guard));
        self
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.held = None;
        self.recorder.fault_end(&self.name);
    }
}

impl Run {
    /// Injects a fault. If a majority stays running and connected, the checker requires writes to
    /// continue.
    pub async fn inject(&mut self, fault: Fault) -> Result<Active> {
        let without = |nodes: &[usize]| self.cluster.has_majority_without(nodes);
        let (name, keeps_majority) = match &fault {
            Fault::Kill(nodes) => ("kill", without(nodes)),
            Fault::Stop(at) => ("stop", without(&[*at])),
            Fault::Pause(nodes) => ("pause", without(nodes)),
            Fault::Cut(cuts) => ("cut", leaves_majority(cuts, self.cluster.len())),
            Fault::CutPower(nodes) => ("power-cut", without(nodes)),
            Fault::FreezeDisk(nodes) => ("freeze-disk", without(nodes)),
        };
        let mut active = if keeps_majority {
            self.minority_fault(name, format!("{fault:?}"))
        } else {
            self.fault(name, format!("{fault:?}"))
        };
        match fault {
            Fault::Kill(nodes) => self.cluster.kill(&nodes)?,
            Fault::Stop(at) => {
                let status = self.cluster.terminate(at).await?;
                self.require(status.success(), || {
                    format!("n{at} exited with {status} after SIGTERM")
                });
            }
            Fault::Pause(nodes) => {
                for at in &nodes {
                    self.cluster.pause(*at)?;
                }
                active.undo = Undo::Resume(nodes);
            }
            Fault::Cut(cuts) => {
                self.network()?.cut(&cuts)?;
                active.undo = Undo::RemoveCuts;
            }
            Fault::CutPower(nodes) => self.disks.cut_power(&mut self.cluster, &nodes)?,
            Fault::FreezeDisk(nodes) => {
                let frozen = nodes.iter().map(|at| self.disks[*at].freeze());
                active.held = Some(Box::new(frozen.collect::<Result<Vec<_>, _>>()?));
            }
        }
        Ok(active)
    }

    /// Undoes a fault, restarts stopped nodes, and waits for a leader. If a workload is running,
    /// also waits for new acknowledgements.
    pub async fn end(&mut self, mut fault: Active) -> Result {
        match &fault.undo {
            Undo::Nothing => {}
            Undo::Resume(nodes) => {
                for at in nodes {
                    self.cluster.resume(*at)?;
                }
            }
            Undo::RemoveCuts => {
                if self.network()?.dropped()? == 0 {
                    self.fault_indeterminate(&fault.name, "no packet was dropped");
                }
                self.network()?.remove_cuts()?;
            }
        }
        fault.held = None;
        self.cluster.restart_dead().await?;
        drop(fault);
        if self.loads.is_empty() {
            Ok(())
        } else {
            self.wait_acknowledged(100).await
        }
    }

    /// Records a fault that the scenario is about to inject itself.
    pub fn fault(&mut self, name: &str, what: impl ToString) -> Active {
        self.record(name, &[("what", &what.to_string())])
    }

    /// Like [`Run::fault`], for a fault that leaves a majority connected and healthy. The checker
    /// requires writes to continue.
    pub fn minority_fault(&mut self, name: &str, what: impl ToString) -> Active {
        self.record(name, &[("what", &what.to_string()), (MAJORITY, KEPT)])
    }

    fn record(&mut self, name: &str, args: &[(&str, &str)]) -> Active {
        self.has_faults = true;
        let since = self.recorder.now();
        self.recorder.fault_start(name, args);
        Active {
            name: name.to_owned(),
            since,
            held: None,
            recorder: Arc::clone(&self.recorder),
            undo: Undo::Nothing,
        }
    }

    /// Records that a fault could not be injected.
    pub fn fault_skipped(&self, name: &str, why: &str) {
        self.recorder
            .fault(name, &[("why", why)], FaultResult::Skipped);
    }

    /// Records that a fault may not have taken effect, which makes the run inconclusive.
    pub fn fault_indeterminate(&self, name: &str, why: &str) {
        self.recorder
            .fault(name, &[("why", why)], FaultResult::Indeterminate);
    }
}
