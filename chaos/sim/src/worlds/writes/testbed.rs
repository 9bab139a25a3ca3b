//! Three voters for directed tests of the write path. A step and a network segment take 1 ms, and
//! the disks take no time.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::host::broker::NodeHandles;
use crate::host::scheduler::elapsed;
use crate::host::simulation::Simulation;
use crate::host::tcp::{Interface, Machine, Network};
use crate::member::{self, Member, NODES, Voters};
use crate::trace::Trace;

/// A running group. Methods identify a node by its distance from the first leader.
pub struct Testbed {
    voters: Voters,
}

impl Testbed {
    /// Starts the nodes with the further configuration `keys`, and waits for a leader.
    pub fn start(keys: &str) -> Testbed {
        let trace = Trace::new(None).expect("the trace has no file");
        let mut voters = Voters::new(1, NODES, 1, 0, Arc::new(trace));
        let config =
            |node: &Member| member::config_with_default_timers(node.machine, 8 << 20, keys);
        voters.start_due(config).expect("no process has ended");
        let leads = |node: &Member| node.running().and_then(NodeHandles::leader_term).is_some();
        voters.leader = step_until(&mut voters.simulation, || {
            voters.nodes.iter().position(leads)
        });
        Testbed { voters }
    }

    /// Returns the network.
    pub fn network(&self) -> &Network {
        &self.voters.simulation.network
    }

    /// Returns the network interface of the clients.
    pub fn clients(&self) -> Interface {
        self.voters.clients.clone()
    }

    /// Returns the machine of a node.
    pub fn machine(&self, node: usize) -> Machine {
        (self.voters.leader + node) % NODES
    }

    /// Returns the client address of a node.
    pub fn address(&self, node: usize) -> SocketAddr {
        member::address(self.machine(node))
    }

    /// Kills a node.
    pub fn kill(&mut self, node: usize) {
        let machine = self.machine(node);
        if let Some(process) = self.voters.nodes[machine].process.take() {
            self.voters.simulation.destroy(process, false);
        }
    }

    /// Pauses a node.
    pub fn pause(&mut self, node: usize) {
        self.set_paused(node, true);
    }

    /// Runs for `ms` milliseconds while a node is paused.
    pub fn pause_for(&mut self, node: usize, ms: u64) {
        self.set_paused(node, true);
        self.run_for(ms);
        self.set_paused(node, false);
    }

    fn set_paused(&mut self, node: usize, is_paused: bool) {
        if let Some(process) = &self.voters.nodes[self.machine(node)].process {
            let scheduler = &mut self.voters.simulation.scheduler;
            scheduler.set_paused(process.id, is_paused);
        }
    }

    /// Returns the term of a node, if it leads.
    pub fn leader_term(&self, node: usize) -> Option<u64> {
        let node = &self.voters.nodes[self.machine(node)];
        node.running().and_then(NodeHandles::leader_term)
    }

    /// Sets the time of the batches of log writes that a node begins from now on.
    pub fn set_disk_time(&self, node: usize, ms: u64) {
        let time = Duration::from_millis(ms);
        self.voters.nodes[self.machine(node)]
            .disk
            .set_pace(time, time);
    }

    /// Starts a client, and returns the cell that receives its output.
    pub fn spawn<T: 'static>(
        &mut self,
        client: impl Future<Output = T> + 'static,
    ) -> Rc<Cell<Option<T>>> {
        self.voters.simulation.scheduler.spawn_with_output(client).1
    }

    /// Runs until a client has returned.
    ///
    /// # Panics
    ///
    /// Panics after the first simulated minute.
    pub fn join<T>(&mut self, output: &Cell<Option<T>>) -> T {
        step_until(&mut self.voters.simulation, || output.take())
    }

    /// Runs for `ms` milliseconds.
    pub fn run_for(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.voters.simulation.step(1));
    }
}

fn step_until<T>(simulation: &mut Simulation, poll: impl Fn() -> Option<T>) -> T {
    loop {
        if let Some(output) = poll() {
            return output;
        }
        assert!(elapsed().as_secs() < 60, "the group is stuck");
        simulation.step(1);
    }
}
