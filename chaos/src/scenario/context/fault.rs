//! Faults that end. Each is recorded when it begins and when it is over, and undone however the run ends: what
//! its guard holds when that is dropped, the rest when the run is healed.

use std::any::Any;
use std::sync::Arc;

use super::Run;
use crate::cluster::switch::{Cut, leaves_majority};
use crate::history::{FaultResult, KEPT, MAJORITY, Recorder};
use crate::scenario::error::Result;

/// What can be done to nodes and undone again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL, to all of them before the first has ended. Undone by a start.
    Kill(Vec<usize>),
    /// SIGTERM, after which the node must end with status 0. Undone by a start.
    Stop(usize),
    /// SIGSTOP: the processes stand still, their connections stay. Undone by SIGCONT.
    Pause(Vec<usize>),
    /// These packets are dropped between the nodes' namespaces, and no others.
    Cut(Vec<Cut>),
    /// What was not synced is lost. Undone by a start; needs [`Run::disks`].
    CutPower(Vec<usize>),
    /// No write and no sync ends; needs [`Run::disks`].
    FreezeDisk(Vec<usize>),
}

/// A fault that is on, until it is dropped or given to [`Run::end`].
#[must_use = "a fault is over when this is dropped"]
pub struct Active {
    name: String,
    /// Nanoseconds from the beginning of the history to its own.
    pub since: u64,
    /// What undoes the fault when it is dropped.
    held: Option<Box<dyn Any>>,
    recorder: Arc<Recorder>,
    undo: Undo,
}

/// What [`Run::end`] does before a fault is over, beside starting nodes that do not run.
enum Undo {
    Nothing,
    Resume(Vec<usize>),
    Mend,
}

impl Active {
    /// Keeps a guard that undoes the fault.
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
    /// Does it. Where a majority is left running and connected, writing must go on meanwhile (I-21).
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
            self.fault_of_few(name, format!("{fault:?}"))
        } else {
            self.fault(name, format!("{fault:?}"))
        };
        match fault {
            Fault::Kill(nodes) => self.cluster.kill(&nodes)?,
            Fault::Stop(at) => {
                let status = self.cluster.terminate(at).await?;
                self.require(status.success(), || {
                    format!("n{at} was asked to stop and ended with {status}")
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
                active.undo = Undo::Mend;
            }
            Fault::CutPower(nodes) => self.disks.cut_power(&mut self.cluster, &nodes)?,
            Fault::FreezeDisk(nodes) => {
                let frozen = nodes.iter().map(|at| self.disks[*at].freeze());
                active.held = Some(Box::new(frozen.collect::<Result<Vec<_>, _>>()?));
            }
        }
        Ok(active)
    }

    /// Undoes a fault, starts nodes that do not run, and waits until the cluster serves and, under load, acknowledges messages again.
    pub async fn end(&mut self, mut fault: Active) -> Result {
        match &fault.undo {
            Undo::Nothing => {}
            Undo::Resume(nodes) => {
                for at in nodes {
                    self.cluster.resume(*at)?;
                }
            }
            Undo::Mend => {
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

    /// Records a fault that the scenario does itself, right after this.
    pub fn fault(&mut self, name: &str, what: impl ToString) -> Active {
        self.record(name, &[("what", &what.to_string())])
    }

    /// The same of a fault that leaves a majority connected and healthy: writing must go on meanwhile (I-21).
    pub fn fault_of_few(&mut self, name: &str, what: impl ToString) -> Active {
        self.record(name, &[("what", &what.to_string()), (MAJORITY, KEPT)])
    }

    fn record(&mut self, name: &str, args: &[(&str, &str)]) -> Active {
        self.is_hurt = true;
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

    /// Records that a fault could not be done.
    pub fn fault_skipped(&self, name: &str, why: &str) {
        self.recorder
            .fault(name, &[("why", why)], FaultResult::Skipped);
    }

    /// Records that nobody knows whether a fault took hold; the run is invalid.
    pub fn fault_indeterminate(&self, name: &str, why: &str) {
        self.recorder
            .fault(name, &[("why", why)], FaultResult::Indeterminate);
    }
}
