//! Network namespaces: one for each node, one for the clients, and one with the bridge between them. Nothing
//! of the host's network is touched. Names carry the process id, so that what a killed run left behind is
//! found and removed by the next one.

use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use fs_err::File;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::ClusterError;
use crate::cluster::host::owner;
use crate::cluster::host::tool::{Command, tool};

/// Where `ip netns` keeps its handles.
const HANDLES: &str = "/run/netns";
/// Which network of this process.
static NETWORKS: AtomicU32 = AtomicU32::new(0);

/// Port of the bridge that leads to the clients.
pub const CLIENT_PORT: &str = "pc";

/// One namespace; removed when dropped.
pub struct Namespace(Handle);

impl Namespace {
    fn create(name: String) -> Result<Namespace, ClusterError> {
        tool("ip", "netns add").arg(&name).run()?;
        let path = Path::new(HANDLES).join(&name);
        let file = File::open(&path)?;
        let namespace = Namespace(Handle { name, file });
        namespace.ip("link set lo up")?;
        Ok(namespace)
    }

    /// One that is connected to nothing, for a trial.
    pub fn scratch() -> Result<Namespace, ClusterError> {
        Namespace::create(unique("trial"))
    }

    /// As `ip netns` names it.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Another handle of the same namespace; it removes nothing.
    pub fn handle(&self) -> Result<Handle, ClusterError> {
        Ok(Handle {
            name: self.0.name.clone(),
            file: self.0.file.try_clone()?,
        })
    }

    /// Moves the calling thread into the namespace, for good. Sockets that it opens and processes that it
    /// starts from then on are inside.
    pub fn enter(&self) -> Result<(), ClusterError> {
        self.0.enter()
    }

    /// Runs `work` on a thread of its own inside the namespace.
    pub fn run<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, ClusterError> + Send,
    ) -> Result<T, ClusterError> {
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                self.enter()?;
                work()
            });
            match inside.join() {
                Ok(result) => result,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }

    /// Prepares a call of a program inside.
    pub fn tool(&self, program: &str, words: &str) -> Command {
        let inside = tool("ip", "netns exec").arg(self.name());
        inside.arg(program).words(words)
    }

    /// `ip` with these words, inside.
    pub fn ip(&self, words: &str) -> Result<(), ClusterError> {
        tool("ip", "-n").arg(self.name()).words(words).run()
    }

    /// Sets a variable below `/proc/sys/net`, which is the namespace's own.
    pub fn set(&self, variable: &str, value: &str) -> Result<(), ClusterError> {
        let path = format!("/proc/sys/net/{variable}");
        self.run(|| fs_err::write(&path, value).map_err(ClusterError::io(path.clone())))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // Its processes are gone by now; one that is not keeps only itself alive.
        let _removed = tool("ip", "netns del").arg(self.name()).run();
    }
}

/// A way into a namespace, for threads that live on their own.
pub struct Handle {
    name: String,
    file: File,
}

impl Handle {
    /// As [`Namespace::enter`].
    pub fn enter(&self) -> Result<(), ClusterError> {
        move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|error| ClusterError::io(format!("entering {}", self.name))(error.into()))
    }
}

/// All namespaces of one group. Node `at` has the address [`Network::address`] and sits behind port `p{at}`
/// of the bridge `br` in `switch`.
pub struct Network {
    pub nodes: Vec<Namespace>,
    pub clients: Namespace,
    pub switch: Namespace,
}

impl Network {
    pub fn create(nodes: usize) -> Result<Network, ClusterError> {
        let prefix = unique("");
        let name = |what: &str| format!("{prefix}{what}");
        let switch = Namespace::create(name("sw"))?;
        switch.ip("link add name br type bridge stp_state 0 forward_delay 0")?;
        switch.ip("link set dev br up")?;
        let clients = Namespace::create(name("clients"))?;
        attach(&switch, &clients, CLIENT_PORT, Network::CLIENTS)?;
        let mut network = Network {
            nodes: Vec::new(),
            clients,
            switch,
        };
        for at in 0..nodes {
            let node = Namespace::create(name(&format!("n{at}")))?;
            attach(
                &network.switch,
                &node,
                &format!("p{at}"),
                Network::address(at),
            )?;
            network.nodes.push(node);
        }
        Ok(network)
    }

    /// Address of the clients.
    pub const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 200);

    /// Address of a node. Every network has the same ones: they end at its own bridge.
    pub fn address(at: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 99, 0, u8::try_from(at + 1).unwrap_or(u8::MAX))
    }
}

fn unique(what: &str) -> String {
    let number = NETWORKS.fetch_add(1, Ordering::Relaxed);
    owner::name(&format!("{number}-{what}"))
}

/// A cable from the namespace's `eth0` to a port of the bridge.
fn attach(
    switch: &Namespace,
    node: &Namespace,
    port: &str,
    address: Ipv4Addr,
) -> Result<(), ClusterError> {
    switch.ip(&format!(
        "link add name {port} type veth peer name eth0 netns {}",
        node.name()
    ))?;
    switch.ip(&format!("link set dev {port} master br up"))?;
    node.ip(&format!("addr add {address}/24 dev eth0"))?;
    node.ip("link set eth0 up")?;
    Ok(())
}

/// Removes the namespaces of runs that are no longer alive; returns their handles. Their nodes were ended before.
pub(crate) fn remove_leftovers() -> Result<Vec<String>, ClusterError> {
    let mut removed = Vec::new();
    for handle in owner::leftovers(Path::new(HANDLES)) {
        let name = handle.file_name().unwrap_or_default();
        tool("ip", "netns del").arg(name).run()?;
        removed.push(handle.display().to_string());
    }
    Ok(removed)
}
