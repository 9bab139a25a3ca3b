//! Simulated TCP.
//!
//! Failover, promotion and registration depend on the way in which connections fail, so this
//! network follows Linux:
//!
//! - A partition delays data until it ends. Only a socket with `TCP_USER_TIMEOUT` gives up, and
//!   its peer is not notified.
//! - A killed process closes its sockets, and its ports refuse connections.
//! - A machine without power sends nothing. Its peers keep half-open connections until they write
//!   to the restarted machine.
//! - A firewall drops or rejects the packets of the connections that one machine opens to another.
//! - The name `IP.test` resolves to `IP`, after a delay that a run can change.
//! - A write blocks while its send buffer is full. The buffer drains at the bandwidth of the link,
//!   as long as the peer's receive buffer has room.
//! - Between [`Zones`], a connection that was idle starts slowly.

mod flow;
mod zones;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use quorumlog_drills::rng::Rng;
use quorumlog_runtime::env::{
    BoundPort, ClientListener, ClientSocket, Net, PeerListener, PeerStream, Ports, Resolver,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::zones::Congestion;
pub use self::zones::Zones;

/// Index of a simulated machine, such as a broker, a name server or the machine of the clients.
pub type Machine = usize;

/// The `TCP_USER_TIMEOUT` that the production network sets on a node's sockets, in milliseconds.
const USER_TIMEOUT_MS: u64 = 2500;

/// One write to a socket.
pub struct Written<'a> {
    /// Identifies the socket. Ids are never reused.
    pub socket: u64,
    /// Address of the sender.
    pub from: IpAddr,
    /// Address of the receiver.
    pub to: IpAddr,
    /// The data.
    pub bytes: &'a [u8],
}

/// One direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the machine that opened the connection.
    Requests,
    /// To the machine that opened the connection.
    Responses,
}

/// A firewall's treatment of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firewall {
    /// The sender notices nothing.
    Drops,
    /// The sender's connection is refused or reset.
    Rejects,
}

/// The behaviour of name lookups.
#[derive(Clone, Copy, Debug, Default)]
pub struct Dns {
    /// The duration of a lookup in milliseconds.
    pub delay_ms: u64,
    /// Whether a lookup ends with an error.
    pub fails: bool,
}

/// Firewall rules, by the machine that opens a connection and the machine that it dials.
pub type Rules = BTreeMap<(Machine, Machine), Firewall>;

/// The buffers of all sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buffers {
    /// Size of each send buffer and of each receive buffer. Data in flight occupies the send
    /// buffer.
    pub bytes: usize,
    /// Probability that a write accepts only a part of the data that fits. With the same
    /// probability, the accepted data travels in two segments.
    pub short_write_percent: usize,
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers {
            bytes: 64 << 20,
            short_write_percent: 0,
        }
    }
}

type Tap = Box<dyn FnMut(Written<'_>) + Send>;

/// Handle to the network of one run. Clones share the same state.
#[derive(Clone)]
pub struct Network(Arc<Mutex<State>>);

struct State {
    now_ms: u64,
    rng: Rng,
    latency_max_ms: usize,
    /// The machine that answers at each address.
    addresses: BTreeMap<IpAddr, Machine>,
    /// The state of each direction, by sender and receiver.
    links: BTreeMap<(Machine, Machine), Link>,
    zones: Option<Zones>,
    rules: Rules,
    dns: Dns,
    buffers: Buffers,
    blocked_writes: u64,
    short_writes: u64,
    listeners: BTreeMap<SocketAddr, Backlog>,
    /// The endpoints of all connections. The ids of two peers differ only in the lowest bit.
    endpoints: BTreeMap<u64, Endpoint>,
    next_id: u64,
    /// Hash of the times, endpoints and lengths of all segments with data.
    digest: DefaultHasher,
    tap: Option<Tap>,
}

#[derive(Clone, Copy, Default)]
struct Link {
    /// Number of active partitions that include the link.
    cuts: u32,
    restored_ms: u64,
    /// The bandwidth, if it is limited.
    bytes_per_ms: Option<usize>,
    /// The size above which segments are dropped, if there is one.
    segment_bytes_max: Option<usize>,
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
    /// The time before which no outgoing segment arrives.
    held_until_ms: u64,
    incoming: VecDeque<Bytes>,
    /// The sizes of the data in `outgoing` and in `incoming`.
    outgoing_bytes: usize,
    incoming_bytes: usize,
    congestion: Congestion,
    write_waker: Option<Waker>,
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
    Data(Bytes),
    Fin,
}

impl Network {
    /// Creates a network in which a segment takes up to `latency_max_ms`, rounded up to a step.
    /// With 0, a segment arrives immediately.
    pub fn new(seed: u64, latency_max_ms: usize) -> Network {
        Network(Arc::new(Mutex::new(State {
            now_ms: 0,
            rng: Rng::new(seed),
            latency_max_ms,
            addresses: BTreeMap::new(),
            links: BTreeMap::new(),
            zones: None,
            rules: Rules::new(),
            dns: Dns::default(),
            buffers: Buffers::default(),
            blocked_writes: 0,
            short_writes: 0,
            listeners: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            next_id: 0,
            digest: DefaultHasher::new(),
            tap: None,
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
        self.interface(owner)
    }

    /// Returns an interface at 127.0.0.1, which any number of processes share. `machine` then
    /// identifies one process for [`Network::close_all`].
    pub fn loopback(&self, machine: Machine) -> Interface {
        let owner = Owner {
            machine,
            ip: Ipv4Addr::LOCALHOST.into(),
            has_user_timeout: false,
        };
        self.interface(owner)
    }

    fn interface(&self, owner: Owner) -> Interface {
        let network = self.clone();
        let resolver = Resolver::new(move |name| {
            let dns = network.state().dns;
            async move {
                tokio::time::sleep(Duration::from_millis(dns.delay_ms)).await;
                match dns.fails {
                    true => Err(ErrorKind::TimedOut.into()),
                    false => Ok(vec![parse(&name.replace(".test", ""))?]),
                }
            }
        });
        Interface {
            network: self.clone(),
            owner,
            resolver: Arc::new(resolver),
        }
    }

    /// Replaces all firewall rules. They also apply to established connections.
    pub fn set_firewall(&self, rules: Rules) {
        self.state().rules = rules;
    }

    /// Changes the lookups that begin from now on.
    pub fn set_dns(&self, dns: Dns) {
        self.state().dns = dns;
    }

    /// Returns a hash of the times, endpoints and lengths of all data sent so far.
    pub fn digest(&self) -> u64 {
        self.state().digest.finish()
    }

    /// Removes the address and the sockets of a machine without notifying its peers.
    pub fn power_off(&self, machine: Machine) {
        let mut state = self.state();
        state.addresses.retain(|_, owner| *owner != machine);
        state
            .listeners
            .retain(|_, backlog| backlog.owner.machine != machine);
        state
            .endpoints
            .retain(|_, endpoint| endpoint.owner.machine != machine);
    }

    /// Closes all sockets of a machine, as the kernel does when a process exits.
    pub fn close_all(&self, machine: Machine) {
        let mut state = self.state();
        state
            .listeners
            .retain(|_, backlog| backlog.owner.machine != machine);
        let own = state.endpoints.iter();
        let own = own.filter(|(_, endpoint)| endpoint.owner.machine == machine);
        for id in Vec::from_iter(own.map(|(id, _)| *id)) {
            state.close(id);
        }
    }

    /// Changes the maximum latency of the segments that are sent from now on.
    pub fn set_latency(&self, latency_max_ms: usize) {
        self.state().latency_max_ms = latency_max_ms;
    }

    /// Passes all later writes to `tap`, which must not use the network.
    pub fn tap(&self, tap: impl FnMut(Written<'_>) + Send + 'static) {
        self.state().tap = Some(Box::new(tap));
    }

    /// Cuts the link between two machines until the matching call of [`Network::restore`].
    pub fn cut(&self, a: Machine, b: Machine) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Undoes one call of [`Network::cut`].
    pub fn restore(&self, a: Machine, b: Machine) {
        self.restore_one_way(a, b);
        self.restore_one_way(b, a);
    }

    /// Cuts one direction of a link until the matching call of [`Network::restore_one_way`].
    pub fn cut_one_way(&self, from: Machine, to: Machine) {
        self.state().links.entry((from, to)).or_default().cuts += 1;
    }

    /// Undoes one call of [`Network::cut_one_way`].
    pub fn restore_one_way(&self, from: Machine, to: Machine) {
        let mut state = self.state();
        let now_ms = state.now_ms;
        let link = state.links.entry((from, to)).or_default();
        link.cuts -= 1;
        link.restored_ms = now_ms;
    }

    /// Resets all connections between two machines. Their data in flight is lost.
    pub fn reset(&self, a: Machine, b: Machine) {
        self.reset_calls(a, b);
        self.reset_calls(b, a);
    }

    /// Resets the connections that `caller` has opened to `callee`.
    pub fn reset_calls(&self, caller: Machine, callee: Machine) {
        let mut state = self.state();
        for direction in [Direction::Requests, Direction::Responses] {
            let senders = state.senders(caller, callee, direction);
            senders.for_each(|endpoint| endpoint.fail(ErrorKind::ConnectionReset));
        }
    }

    /// Holds back one direction of the connections that `caller` has opened to `callee`. The data
    /// arrives at `until_ms`, even if its sender has closed the socket. New connections work.
    pub fn delay_calls(
        &self,
        caller: Machine,
        callee: Machine,
        direction: Direction,
        until_ms: u64,
    ) {
        for endpoint in self.state().senders(caller, callee, direction) {
            endpoint.held_until_ms = until_ms;
        }
    }

    /// Returns the time since which the link between two machines has worked in both directions, or
    /// `None` if a direction is cut.
    pub fn link_since(&self, a: Machine, b: Machine) -> Option<u64> {
        let state = self.state();
        Some(state.open_since(a, b)?.max(state.open_since(b, a)?))
    }

    /// Advances the time, and delivers the segments that have arrived.
    pub fn advance(&self, now_ms: u64) {
        let mut state = self.state();
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut state.now_ms, now_ms));
        let mut limited = BTreeMap::<_, Vec<u64>>::new();
        let busy = state.endpoints.iter();
        let busy = busy.filter(|(_, endpoint)| endpoint.is_closed || !endpoint.outgoing.is_empty());
        for id in Vec::from_iter(busy.map(|(id, _)| *id)) {
            if let Some(link) = state.thin_link(id) {
                limited.entry(link).or_default().push(id);
            } else {
                state.deliver_arrivals(id, usize::MAX);
                state.remove_if_finished(id);
            }
        }
        state.share_links(limited, elapsed_ms);
    }
}

impl State {
    fn remove_if_finished(&mut self, id: u64) {
        let endpoint = &self.endpoints[&id];
        if endpoint.is_closed && endpoint.outgoing.is_empty() {
            self.endpoints.remove(&id);
        }
    }

    fn open_since(&self, from: Machine, to: Machine) -> Option<u64> {
        let link = self.links.get(&(from, to)).copied().unwrap_or_default();
        (link.cuts == 0).then_some(link.restored_ms)
    }

    /// Returns the endpoints that send in one direction of the connections from `caller` to
    /// `callee`. The endpoint that opened a connection has the even id.
    fn senders(
        &mut self,
        caller: Machine,
        callee: Machine,
        direction: Direction,
    ) -> impl Iterator<Item = &mut Endpoint> {
        let (parity, from, to) = match direction {
            Direction::Requests => (0, caller, callee),
            Direction::Responses => (1, callee, caller),
        };
        let (addresses, endpoints) = (&self.addresses, self.endpoints.iter_mut());
        endpoints.filter_map(move |(id, endpoint)| {
            let ends = (endpoint.owner.machine, addresses.get(&endpoint.remote));
            (id % 2 == parity && ends == (from, Some(&to))).then_some(endpoint)
        })
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 2;
        self.next_id
    }

    fn send(&mut self, id: u64, segment: Segment) {
        let latency_ms = self.distance_ms(id).unwrap_or_else(|| {
            (self.latency_max_ms.min(1) + self.rng.below(self.latency_max_ms)) as u64
        });
        let arrives_ms = self.now_ms + latency_ms;
        if let Some(endpoint) = self.endpoints.get_mut(&id) {
            endpoint.outgoing_bytes += segment.data_bytes();
            endpoint.outgoing.push_back((arrives_ms, segment));
        }
        if latency_ms == 0 && self.thin_link(id).is_none() {
            self.deliver_arrivals(id, usize::MAX);
        }
    }

    /// Delivers up to `bytes_max` bytes of an endpoint, and returns their number.
    fn deliver_arrivals(&mut self, from: u64, bytes_max: usize) -> usize {
        let (bytes_max, mut bytes) = (bytes_max.min(self.window(from)), 0);
        while let Some(segment) = self.next_arrival(from, bytes_max - bytes) {
            bytes += segment.data_bytes();
            self.deliver(from, segment);
        }
        bytes
    }

    fn close(&mut self, id: u64) {
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(|end| !end.is_closed) else {
            return;
        };
        endpoint.is_closed = true;
        if endpoint.is_established && endpoint.error.is_none() {
            self.send(id, Segment::Fin);
        } else {
            endpoint.discard_outgoing();
        }
    }

    /// Takes the next segment of an endpoint that has arrived. Fails the endpoint if the segment
    /// has been undeliverable for the user timeout.
    fn next_arrival(&mut self, id: u64, bytes_max: usize) -> Option<Segment> {
        let endpoint = self.endpoints.get(&id)?;
        self.now_ms.checked_sub(endpoint.held_until_ms)?;
        let late_ms = self.now_ms.checked_sub(endpoint.outgoing.front()?.0)?;
        let to = self.addresses.get(&endpoint.remote);
        let link = to
            .filter(|to| !self.drops_next_segment(endpoint, **to))
            .and_then(|to| self.open_since(endpoint.owner.machine, *to));
        let rule = to.and_then(|to| match id % 2 {
            0 => self.rules.get(&(endpoint.owner.machine, *to)),
            _ => self.rules.get(&(*to, endpoint.owner.machine)),
        });
        let endpoint = self.endpoints.get_mut(&id)?;
        if rule == Some(&Firewall::Rejects) {
            endpoint.fail(match endpoint.is_established {
                true => ErrorKind::ConnectionReset,
                false => ErrorKind::ConnectionRefused,
            });
            return None;
        }
        if (link.is_some() && rule.is_none()) || endpoint.remote.is_loopback() {
            return endpoint.take_outgoing(bytes_max);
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
                peer.incoming_bytes += segment.data_bytes();
                match segment {
                    Segment::Data(bytes) => peer.incoming.push_back(bytes),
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
        let mut address = SocketAddr::new(ip, port);
        if ip.is_loopback() && !self.listeners.contains_key(&address) {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        let backlog = self.listeners.get_mut(&address);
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
            held_until_ms: 0,
            incoming: VecDeque::new(),
            outgoing_bytes: 0,
            incoming_bytes: 0,
            congestion: Congestion::INITIAL,
            write_waker: None,
            is_established: false,
            is_at_end: false,
            is_closed: false,
            error: None,
            waker: None,
        }
    }

    fn fail(&mut self, error: ErrorKind) {
        self.error = Some(error);
        self.discard_outgoing();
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
pub struct Interface {
    network: Network,
    owner: Owner,
    resolver: Arc<Resolver>,
}

impl Interface {
    /// Starts listening on `port`.
    pub fn bind(&self, port: u16) -> io::Result<Listener> {
        self.listen_at(SocketAddr::new(self.owner.ip, port))
    }

    /// Starts listening on a loopback address, or else on the port of `address` at this interface.
    /// Port 0 selects a free port.
    fn listen_at(&self, mut address: SocketAddr) -> io::Result<Listener> {
        if !address.ip().is_loopback() {
            // On the loopback interface, a wildcard listener has all addresses of 127.0.0.0/8.
            address.set_ip(match self.owner.ip {
                ip if ip.is_loopback() => Ipv4Addr::UNSPECIFIED.into(),
                ip => ip,
            });
        }
        let mut state = self.network.state();
        if address.port() == 0 {
            let with_port = |port| SocketAddr::new(address.ip(), port);
            let mut addresses = (1..=u16::MAX).rev().map(with_port);
            let free = addresses.find(|address| !state.listeners.contains_key(address));
            address = free.ok_or(ErrorKind::AddrInUse)?;
        }
        let overlaps = |open: &SocketAddr| {
            let is_wildcard = open.ip().is_unspecified() || address.ip().is_unspecified();
            open.port() == address.port() && (is_wildcard || open.ip() == address.ip())
        };
        if state.listeners.keys().any(overlaps) {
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
            state
                .endpoints
                .insert(id, Endpoint::new(self.owner, to.ip()));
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
        Box::pin(async move { Ok(Box::new(self.listen_at(parse(address)?)?) as _) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        let connect = self.resolver.connect(address, true, |to| self.dial(to));
        Box::pin(async { Ok(Box::new(connect.await?) as _) })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        Box::pin(self.resolver.resolve(address))
    }
}

impl Ports for Interface {
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn BoundPort>> {
        // As with `SO_REUSEADDR`, only a port that listens is in use.
        self.listen_at(address)?;
        Ok(Box::new(Bound(self.clone(), address)))
    }
}

/// A port of an interface that does not listen yet.
struct Bound(Interface, SocketAddr);

impl BoundPort for Bound {
    fn listen(self: Box<Self>) -> io::Result<Box<dyn ClientListener>> {
        Ok(Box::new(self.0.listen_at(self.1)?))
    }
}

/// A listening socket.
pub struct Listener {
    network: Network,
    address: SocketAddr,
    id: u64,
}

impl Listener {
    /// Waits for a connection, and returns it with the caller's address.
    async fn next(&self) -> io::Result<(Socket, SocketAddr)> {
        let accepted = poll_fn(|cx| -> Poll<io::Result<_>> {
            let mut state = self.network.state();
            let backlog = state.listeners.get_mut(&self.address);
            let backlog = backlog.filter(|backlog| backlog.id == self.id);
            let backlog = backlog.ok_or(ErrorKind::NotConnected)?;
            let Some(connection) = backlog.connections.pop_front() else {
                backlog.waker = Some(cx.waker().clone());
                return Poll::Pending;
            };
            Poll::Ready(Ok(connection))
        });
        let (id, caller) = accepted.await?;
        let (network, ephemeral_port) = (self.network.clone(), 0x8000 | (id / 2) as u16);
        Ok((Socket { network, id }, (caller, ephemeral_port).into()))
    }
}

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>> {
        Box::pin(async {
            let (socket, caller) = self.next().await?;
            Ok((Box::new(socket) as _, caller.ip()))
        })
    }
}

impl ClientListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<ClientSocket>> {
        Box::pin(async {
            let (socket, peer) = self.next().await?;
            let (read, write) = tokio::io::split(socket);
            Ok(ClientSocket {
                read: Box::new(read),
                write: Box::new(write),
                peer,
                descriptor: None,
            })
        })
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

/// A connected socket.
pub struct Socket {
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
        while buf.remaining() > 0
            && let Some(segment) = endpoint.incoming.front_mut()
        {
            let count = segment.len().min(buf.remaining());
            buf.put_slice(&segment[..count]);
            segment.advance(count);
            endpoint.incoming_bytes -= count;
            if segment.is_empty() {
                endpoint.incoming.pop_front();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.network.state();
        let capacity = state.buffers.bytes;
        let endpoint = state.usable(self.id)?;
        if buf.is_empty() {
            // The reader would take an empty segment for the end of the stream.
            return Poll::Ready(Ok(0));
        }
        let room = capacity.saturating_sub(endpoint.outgoing_bytes);
        if room == 0 {
            endpoint.write_waker = Some(cx.waker().clone());
            state.blocked_writes += 1;
            return Poll::Pending;
        }
        let (from, to) = (endpoint.owner.ip, endpoint.remote);
        let (buf, rest) = buf.split_at(state.shorten(buf.len().min(room)));
        state.short_writes += u64::from(!rest.is_empty());
        let written = Written {
            socket: self.id,
            from,
            to,
            bytes: buf,
        };
        if let Some(tap) = &mut state.tap {
            tap(written);
        }
        (state.now_ms, self.id, buf.len()).hash(&mut state.digest);
        state.send_data(self.id, buf);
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
mod tests;
