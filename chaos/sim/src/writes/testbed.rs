//! Three voters for directed tests of the write path. A step and a network segment take 1 ms, and
//! the disks take no time.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use crate::host::scheduler::elapsed;
use crate::host::simulation::Simulation;
use crate::host::tcp::{Interface, Machine};
use crate::member::{self, Member, NODES};
use crate::trace::Trace;

/// A running group. Methods identify a node by its distance from the first leader.
pub struct Testbed {
    /// The processes and the network.
    pub simulation: Simulation,
    /// The network interface of the clients.
    pub clients: Interface,
    nodes: Vec<Member>,
    leader: Machine,
}

impl Testbed {
    /// Starts the nodes with the further configuration `keys`, and waits for a leader.
    pub fn start(keys: &str) -> Testbed {
        let mut simulation = Simulation::new(1, 1);
        let trace = Trace::new(None).expect("the trace has no file");
        let mut nodes: Vec<_> = (0..NODES)
            .map(|machine| Member::new(1, machine, 0))
            .collect();
        for (machine, node) in nodes.iter_mut().enumerate() {
            let config = member::config_with_default_timers(machine, 8 << 20, keys);
            node.start(&mut simulation, &trace, config, Arc::default());
        }
        let leads = |node: &Member| {
            node.running()
                .is_some_and(|node| node.leader_term().is_some())
        };
        let leader = step_until(&mut simulation, || nodes.iter().position(leads));
        let clients = simulation
            .network
            .attach(NODES, member::address(NODES).ip(), false);
        Testbed {
            simulation,
            clients,
            nodes,
            leader,
        }
    }

    /// Returns the machine of a node.
    pub fn machine(&self, node: usize) -> Machine {
        (self.leader + node) % NODES
    }

    /// Returns the client address of a node.
    pub fn address(&self, node: usize) -> SocketAddr {
        member::address(self.machine(node))
    }

    /// Kills a node.
    pub fn kill(&mut self, node: usize) {
        let machine = self.machine(node);
        if let Some(process) = self.nodes[machine].process.take() {
            self.simulation.destroy(process, false);
        }
    }

    /// Pauses a node.
    pub fn pause(&mut self, node: usize) {
        if let Some(process) = &self.nodes[self.machine(node)].process {
            self.simulation.scheduler.set_paused(process.id, true);
        }
    }

    /// Starts a client, and returns the cell that receives its output.
    pub fn spawn<T: 'static>(
        &mut self,
        client: impl Future<Output = T> + 'static,
    ) -> Rc<Cell<Option<T>>> {
        let output = Rc::new(Cell::new(None));
        let shared = output.clone();
        self.simulation
            .scheduler
            .spawn(async move { shared.set(Some(client.await)) });
        output
    }

    /// Runs until a client has returned.
    ///
    /// # Panics
    ///
    /// Panics after the first simulated minute.
    pub fn join<T>(&mut self, output: &Cell<Option<T>>) -> T {
        step_until(&mut self.simulation, || output.take())
    }

    /// Runs for `ms` milliseconds.
    pub fn run_for(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.simulation.step(1));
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
