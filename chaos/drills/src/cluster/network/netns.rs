//! Network namespaces: one per node, one for the clients, and one for the bridge that connects
//! them. The host's network is never changed. Names include the process id, so that the next run
//! can remove those of a killed run.

use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use fs_err::File;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::ClusterError;
use crate::cluster::host::owner;
use crate::cluster::host::tool::{Command, tool};

/// The directory in which `ip netns` keeps its namespace files.
const HANDLES: &str = "/run/netns";
/// Counter that makes the network names of this process unique.
static NETWORKS: AtomicU32 = AtomicU32::new(0);

/// The bridge port that leads to the clients.
pub const CLIENT_PORT: &str = "pc";

/// A network namespace, which is removed on drop.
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

    /// Creates an unconnected namespace for a probe.
    ///
    /// # Errors
    ///
    /// Fails without root or `ip`.
    pub fn scratch() -> Result<Namespace, ClusterError> {
        Namespace::create(unique("trial"))
    }

    /// Returns the name used by `ip netns`.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns a handle for entering the namespace. Dropping it does not remove the namespace.
    ///
    /// # Errors
    ///
    /// Fails if the file descriptor cannot be duplicated.
    pub fn handle(&self) -> Result<Handle, ClusterError> {
        Ok(Handle {
            name: self.0.name.clone(),
            file: self.0.file.try_clone()?,
        })
    }

    /// Moves the calling thread into the namespace permanently. Sockets and processes that the
    /// thread creates afterwards belong to the namespace.
    ///
    /// # Errors
    ///
    /// Fails if `setns` fails.
    pub fn enter(&self) -> Result<(), ClusterError> {
        self.0.enter()
    }

    /// Runs `work` on a new thread inside the namespace, and blocks until it returns.
    ///
    /// # Errors
    ///
    /// Fails if the namespace cannot be entered or `work` fails.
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

    /// Prepares a command that runs inside the namespace.
    pub fn tool(&self, program: &str, words: &str) -> Command {
        let inside = tool("ip", "netns exec").arg(self.name());
        inside.arg(program).words(words)
    }

    /// Runs `ip` with the space-separated arguments `words` inside the namespace.
    ///
    /// # Errors
    ///
    /// Fails if `ip` fails.
    pub fn ip(&self, words: &str) -> Result<(), ClusterError> {
        tool("ip", "-n").arg(self.name()).words(words).run()
    }

    /// Sets a sysctl under `/proc/sys/net` for this namespace.
    ///
    /// # Errors
    ///
    /// Fails if the sysctl cannot be written.
    pub fn set(&self, variable: &str, value: &str) -> Result<(), ClusterError> {
        let path = format!("/proc/sys/net/{variable}");
        self.run(|| fs_err::write(&path, value).map_err(ClusterError::io(path.clone())))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // Removing the name is safe even if a process is still in the namespace.
        let _removed = tool("ip", "netns del").arg(self.name()).run();
    }
}

/// An owned handle with which a detached thread can enter a namespace.
pub struct Handle {
    name: String,
    file: File,
}

impl Handle {
    /// Moves the calling thread into the namespace, like [`Namespace::enter`].
    ///
    /// # Errors
    ///
    /// Fails if `setns` fails.
    pub fn enter(&self) -> Result<(), ClusterError> {
        move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|error| ClusterError::io(format!("entering {}", self.name))(error.into()))
    }
}

/// The namespaces of one group. Node `at` has the address [`Network::address`], and is attached to
/// port `p{at}` of the bridge `br`.
pub struct Network {
    /// One namespace per node.
    pub nodes: Vec<Namespace>,
    /// The clients' namespace.
    pub clients: Namespace,
    /// The namespace that contains the bridge.
    pub switch: Namespace,
}

impl Network {
    /// Creates and connects the namespaces for `nodes` nodes.
    ///
    /// # Errors
    ///
    /// Fails without root or `ip`.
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

    /// The clients' IP address.
    pub const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 200);

    /// Returns the IP address of node `at`. Networks are isolated, so all use the same addresses.
    pub fn address(at: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 99, 0, u8::try_from(at + 1).unwrap_or(u8::MAX))
    }
}

fn unique(what: &str) -> String {
    let number = NETWORKS.fetch_add(1, Ordering::Relaxed);
    owner::name(&format!("{number}-{what}"))
}

/// Connects the namespace's `eth0` to a bridge port with a veth pair.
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

/// Removes the namespaces of killed runs, and returns their paths. Their nodes must already be
/// dead.
pub(crate) fn remove_leftovers() -> Result<Vec<String>, ClusterError> {
    let mut removed = Vec::new();
    for handle in owner::leftovers(Path::new(HANDLES)) {
        let name = handle.file_name().unwrap_or_default();
        tool("ip", "netns del").arg(name).run()?;
        removed.push(handle.display().to_string());
    }
    Ok(removed)
}
