//! Simulated TCP for the master/slave and delivery simulations.
//!
//! turmoil's TCP ties an address to a host, does not retransmit, and closes the sockets of a host
//! that loses power. Promotion and registration depend on these details, so this network follows
//! Linux instead:
//!
//! - A partition delays data until it ends. Only a socket with `TCP_USER_TIMEOUT` gives up, and
//!   its peer is not notified.
//! - A killed process closes its sockets, and its ports refuse connections.
//! - A machine without power sends nothing. Its peers keep half-open connections until they write
//!   to the restarted machine.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BytesMut};
use futures_util::future::BoxFuture;
use quorumlog_chaos::rng::Rng;
use quorumlog_raft::env::{Net, PeerListener, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Index of a simulated machine, such as a broker, a name server or the machine of the clients.
pub type Machine = usize;

/// The `TCP_USER_TIMEOUT` that the production network sets on a node's sockets, in milliseconds.
const USER_TIMEOUT_MS: u64 = 2500;

/// Handle to the network of one run. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

struct State {
    now_ms: u64,
    rng: Rng,
    latency_max_ms: usize,
    /// The machine that answers at each address.
    addresses: BTreeMap<IpAddr, Machine>,
    links: BTreeMap<(Machine, Machine), Link>,
    listeners: BTreeMap<SocketAddr, Backlog>,
    /// The endpoints of all connections. The ids of two peers differ only in the lowest bit.
    endpoints: BTreeMap<u64, Endpoint>,
    next_id: u64,
}

#[derive(Clone, Copy, Default)]
struct Link {
    /// Number of active partitions that include the link.
    cuts: u32,
    restored_ms: u64,
}

struct Backlog {
    id: u64,
    owner: Owner,
    connections: VecDeque<(u64, IpAddr)>,
    waker: Option<Waker>,
}

/// The machine and the options of a socket.
#[derive(Clone, Copy)]
struct Owner {
    machine: Machine,
    ip: IpAddr,
    has_user_timeout: bool,
}

struct Endpoint {
    owner: Owner,
    remote: IpAddr,
    /// Segments in flight, each with the time at which it arrives unless the link is cut.
    outgoing: VecDeque<(u64, Segment)>,
    incoming: BytesMut,
    is_established: bool,
    is_at_end: bool,
    /// Whether the process has closed the socket. The endpoint remains until its data is delivered.
    is_closed: bool,
    error: Option<ErrorKind>,
    waker: Option<Waker>,
}

enum Segment {
    Syn { port: u16 },
    SynAck,
    Data(Vec<u8>),
    Fin,
}

impl Network {
    /// Creates a network in which a segment takes up to `latency_max_ms`, rounded up to a step.
    pub fn new(seed: u64, latency_max_ms: usize) -> Network {
        Network(Arc::new(Mutex::new(State {
            now_ms: 0,
            rng: Rng::new(seed),
            latency_max_ms,
            addresses: BTreeMap::new(),
            links: BTreeMap::new(),
            listeners: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            next_id: 0,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives `machine` the address `ip`, and returns the interface for its next process. The
    /// previous address of the machine and the previous owner of the address stop answering.
    pub fn attach(&self, machine: Machine, ip: IpAddr, has_user_timeout: bool) -> Interface {
        let previous = self.state().addresses.get(&ip).copied();
        if previous != Some(machine) {
            for machine in previous.into_iter().chain([machine]) {
                self.power_off(machine);
            }
            self.state().addresses.insert(ip, machine);
        }
        let owner = Owner {
            machine,
            ip,
            has_user_timeout,
        };
        let network = self.clone();
        Interface { network, owner }
    }

    /// Removes the address and the sockets of a machine without notifying its peers.
    pub fn power_off(&self, machine: Machine) {
        let mut state = self.state();
        state.addresses.retain(|_, owner| *owner != machine);
        (state.listeners).retain(|_, backlog| backlog.owner.machine != machine);
        (state.endpoints).retain(|_, endpoint| endpoint.owner.machine != machine);
    }

    /// Closes all sockets of a machine, as the kernel does when a process exits.
    pub fn close_all(&self, machine: Machine) {
        let mut state = self.state();
        (state.listeners).retain(|_, backlog| backlog.owner.machine != machine);
        let own = state.endpoints.iter();
        let own = own.filter(|(_, endpoint)| endpoint.owner.machine == machine);
        for id in Vec::from_iter(own.map(|(id, _)| *id)) {
            state.close(id);
        }
    }

    /// Cuts the link between two machines until the matching call of [`Network::restore`].
    pub fn cut(&self, a: Machine, b: Machine) {
        self.state().links.entry(pair(a, b)).or_default().cuts += 1;
    }

    /// Undoes one call of [`Network::cut`].
    pub fn restore(&self, a: Machine, b: Machine) {
        let mut state = self.state();
        let now_ms = state.now_ms;
        let link = state.links.entry(pair(a, b)).or_default();
        link.cuts -= 1;
        link.restored_ms = now_ms;
    }

    /// Returns the time since which the link between two machines has worked, or `None` if it is
    /// cut.
    pub fn link_since(&self, a: Machine, b: Machine) -> Option<u64> {
        self.state().link_since(a, b)
    }

    /// Advances the time, and delivers the segments that have arrived.
    pub fn advance(&self, now_ms: u64) {
        let mut state = self.state();
        state.now_ms = now_ms;
        let busy = state.endpoints.iter();
        let busy = busy.filter(|(_, endpoint)| endpoint.is_closed || !endpoint.outgoing.is_empty());
        for id in Vec::from_iter(busy.map(|(id, _)| *id)) {
            while let Some(segment) = state.next_arrival(id) {
                state.deliver(id, segment);
            }
            let endpoint = &state.endpoints[&id];
            if endpoint.is_closed && endpoint.outgoing.is_empty() {
                state.endpoints.remove(&id);
            }
        }
    }
}

fn pair(a: Machine, b: Machine) -> (Machine, Machine) {
    (a.min(b), a.max(b))
}

impl State {
    fn link_since(&self, a: Machine, b: Machine) -> Option<u64> {
        let link = self.links.get(&pair(a, b)).copied().unwrap_or_default();
        (link.cuts == 0).then_some(link.restored_ms)
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 2;
        self.next_id
    }

    fn send(&mut self, id: u64, segment: Segment) {
        let arrives_ms = self.now_ms + 1 + self.rng.below(self.latency_max_ms) as u64;
        if let Some(endpoint) = self.endpoints.get_mut(&id) {
            endpoint.outgoing.push_back((arrives_ms, segment));
        }
    }

    fn close(&mut self, id: u64) {
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(|it| !it.is_closed) else {
            return;
        };
        endpoint.is_closed = true;
        if endpoint.is_established && endpoint.error.is_none() {
            self.send(id, Segment::Fin);
        } else {
            endpoint.outgoing.clear();
        }
    }

    /// Takes the next segment of an endpoint that has arrived. Fails the endpoint if the segment
    /// has been undeliverable for the user timeout.
    fn next_arrival(&mut self, id: u64) -> Option<Segment> {
        let endpoint = self.endpoints.get(&id)?;
        let late_ms = self.now_ms.checked_sub(endpoint.outgoing.front()?.0)?;
        let to = self.addresses.get(&endpoint.remote);
        let link = to.and_then(|to| self.link_since(endpoint.owner.machine, *to));
        let endpoint = self.endpoints.get_mut(&id)?;
        if link.is_some() {
            return endpoint.outgoing.pop_front().map(|(_, segment)| segment);
        }
        if endpoint.is_established && endpoint.owner.has_user_timeout && late_ms >= USER_TIMEOUT_MS
        {
            endpoint.fail(ErrorKind::TimedOut);
        }
        None
    }

    fn deliver(&mut self, from: u64, segment: Segment) {
        let peer = self.endpoints.get_mut(&(from ^ 1));
        let delivered = match (segment, peer.filter(|peer| peer.error.is_none())) {
            (Segment::Syn { port }, _) => self.accept(from, port),
            (Segment::Fin, None) => Ok(()),
            (_, None) => Err(ErrorKind::ConnectionReset),
            (segment, Some(peer)) => {
                match segment {
                    Segment::Data(bytes) => peer.incoming.extend_from_slice(&bytes),
                    Segment::Fin => peer.is_at_end = true,
                    Segment::Syn { .. } | Segment::SynAck => peer.is_established = true,
                }
                wake(&mut peer.waker);
                Ok(())
            }
        };
        if let (Err(error), Some(endpoint)) = (delivered, self.endpoints.get_mut(&from)) {
            endpoint.fail(error);
        }
    }

    /// Creates the peer of the connecting endpoint `from`, if a process listens on `port`.
    fn accept(&mut self, from: u64, port: u16) -> Result<(), ErrorKind> {
        let (caller, ip) = (self.endpoints[&from].owner.ip, self.endpoints[&from].remote);
        let backlog = self.listeners.get_mut(&SocketAddr::new(ip, port));
        let backlog = backlog.ok_or(ErrorKind::ConnectionRefused)?;
        backlog.connections.push_back((from ^ 1, caller));
        wake(&mut backlog.waker);
        let endpoint = Endpoint {
            is_established: true,
            ..Endpoint::new(backlog.owner, caller)
        };
        self.endpoints.insert(from ^ 1, endpoint);
        self.send(from ^ 1, Segment::SynAck);
        Ok(())
    }

    /// Returns an endpoint that has not failed.
    fn usable(&mut self, id: u64) -> io::Result<&mut Endpoint> {
        let endpoint = self.endpoints.get_mut(&id).ok_or(ErrorKind::NotConnected)?;
        match endpoint.error {
            Some(error) => Err(error.into()),
            None => Ok(endpoint),
        }
    }
}

impl Endpoint {
    fn new(owner: Owner, remote: IpAddr) -> Endpoint {
        Endpoint {
            owner,
            remote,
            outgoing: VecDeque::new(),
            incoming: BytesMut::new(),
            is_established: false,
            is_at_end: false,
            is_closed: false,
            error: None,
            waker: None,
        }
    }

    fn fail(&mut self, error: ErrorKind) {
        self.error = Some(error);
        self.outgoing.clear();
        wake(&mut self.waker);
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// Network interface of one process.
#[derive(Clone)]
pub(crate) struct Interface {
    network: Network,
    owner: Owner,
}

impl Interface {
    /// Starts listening on `port`.
    pub fn bind(&self, port: u16) -> io::Result<Listener> {
        let address = SocketAddr::new(self.owner.ip, port);
        let mut state = self.network.state();
        if state.listeners.contains_key(&address) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let id = state.new_id();
        let backlog = Backlog {
            id,
            owner: self.owner,
            connections: VecDeque::new(),
            waker: None,
        };
        state.listeners.insert(address, backlog);
        let network = self.network.clone();
        Ok(Listener {
            network,
            address,
            id,
        })
    }

    /// Connects to `to`. Waits without a time limit if the address does not answer.
    pub async fn dial(&self, to: SocketAddr) -> io::Result<Socket> {
        let socket = {
            let mut state = self.network.state();
            let id = state.new_id();
            (state.endpoints).insert(id, Endpoint::new(self.owner, to.ip()));
            state.send(id, Segment::Syn { port: to.port() });
            let network = self.network.clone();
            Socket { network, id }
        };
        let established = poll_fn(|cx| -> Poll<io::Result<()>> {
            let mut state = self.network.state();
            let endpoint = state.usable(socket.id)?;
            if endpoint.is_established {
                return Poll::Ready(Ok(()));
            }
            endpoint.waker = Some(cx.waker().clone());
            Poll::Pending
        });
        established.await?;
        Ok(socket)
    }
}

fn parse(address: &str) -> io::Result<SocketAddr> {
    address.parse().map_err(io::Error::other)
}

impl Net for Interface {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move { Ok(Box::new(self.bind(parse(address)?.port())?) as _) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move { Ok(Box::new(self.dial(parse(address)?).await?) as _) })
    }
}

/// A listening socket.
pub(crate) struct Listener {
    network: Network,
    address: SocketAddr,
    id: u64,
}

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>> {
        Box::pin(poll_fn(|cx| {
            let mut state = self.network.state();
            let backlog = state.listeners.get_mut(&self.address);
            let backlog = backlog.ok_or(ErrorKind::NotConnected)?;
            let Some((id, caller)) = backlog.connections.pop_front() else {
                backlog.waker = Some(cx.waker().clone());
                return Poll::Pending;
            };
            let network = self.network.clone();
            Poll::Ready(Ok((Box::new(Socket { network, id }) as _, caller)))
        }))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut state = self.network.state();
        let current = state.listeners.get(&self.address);
        if current.is_some_and(|backlog| backlog.id == self.id)
            && let Some(backlog) = state.listeners.remove(&self.address)
        {
            for (id, _) in backlog.connections {
                state.close(id);
            }
        }
    }
}

/// A connected socket. Its send buffer has no limit.
pub(crate) struct Socket {
    network: Network,
    id: u64,
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.network.state();
        let endpoint = state.usable(self.id)?;
        if endpoint.incoming.is_empty() && !endpoint.is_at_end {
            endpoint.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = endpoint.incoming.len().min(buf.remaining());
        buf.put_slice(&endpoint.incoming[..count]);
        endpoint.incoming.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.network.state();
        state.usable(self.id)?;
        state.send(self.id, Segment::Data(buf.to_vec()));
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.state().send(self.id, Segment::Fin);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.network.state().close(self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const CLIENT: Machine = 0;
    const SERVER: Machine = 1;

    fn attach(network: &Network, machine: Machine) -> Interface {
        network.attach(machine, [10, 0, 0, machine as u8].into(), machine == CLIENT)
    }

    /// Advances the network by `ms`, and returns the output of `future` if it completes meanwhile.
    fn within<T>(network: &Network, ms: u64, future: impl Future<Output = T>) -> Option<T> {
        let (mut future, from) = (pin!(future), network.state().now_ms);
        (from + 1..=from + ms).find_map(|now_ms| {
            network.advance(now_ms);
            future.as_mut().now_or_never()
        })
    }

    fn dial(network: &Network) -> Option<Result<Socket, ErrorKind>> {
        let client = attach(network, CLIENT);
        let dialled = within(network, 5000, client.dial(([10, 0, 0, 1], 1).into()));
        dialled.map(|socket| socket.map_err(|error| error.kind()))
    }

    fn connected() -> (Network, Socket, Box<dyn PeerStream>) {
        let network = Network::new(1, 1);
        let listener = attach(&network, SERVER).bind(1).unwrap();
        let client = dial(&network).unwrap().unwrap();
        let (server, _) = listener.accept().now_or_never().unwrap().unwrap();
        (network, client, server)
    }

    fn read(
        network: &Network,
        ms: u64,
        from: &mut dyn PeerStream,
    ) -> Option<Result<u8, ErrorKind>> {
        within(network, ms, from.read_u8()).map(|read| read.map_err(|error| error.kind()))
    }

    fn write(to: &mut Socket, byte: u8) {
        to.write_u8(byte).now_or_never().unwrap().unwrap();
    }

    #[test]
    fn a_partition_delays_data_until_the_user_timeout() {
        let (network, mut client, mut server) = connected();
        network.cut(CLIENT, SERVER);
        write(&mut client, 1);
        assert_eq!(read(&network, 2000, &mut *server), None);
        network.restore(SERVER, CLIENT);
        assert_eq!(read(&network, 1, &mut *server), Some(Ok(1)));

        network.cut(CLIENT, SERVER);
        write(&mut client, 2);
        let timed_out = Some(Err(ErrorKind::TimedOut));
        assert_eq!(read(&network, 3000, &mut client), timed_out);
        drop(client);
        network.restore(CLIENT, SERVER);
        assert_eq!(read(&network, 3000, &mut *server), None);
    }

    #[test]
    fn a_killed_process_closes_its_connections_and_refuses_new_ones() {
        let (network, mut client, _server) = connected();
        network.close_all(SERVER);
        let end = Some(Err(ErrorKind::UnexpectedEof));
        assert_eq!(read(&network, 1, &mut client), end);
        let refused = dial(&network).unwrap().err();
        assert_eq!(refused, Some(ErrorKind::ConnectionRefused));
    }

    #[test]
    fn a_power_loss_leaves_the_peer_half_open() {
        let (network, mut client, _server) = connected();
        network.power_off(SERVER);
        assert!(dial(&network).is_none());
        attach(&network, SERVER);
        assert_eq!(read(&network, 5000, &mut client), None);
        write(&mut client, 1);
        let reset = Some(Err(ErrorKind::ConnectionReset));
        assert_eq!(read(&network, 1, &mut client), reset);
    }
}
