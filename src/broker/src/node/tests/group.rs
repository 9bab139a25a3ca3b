//! A group of in-process nodes, with faults of the connections between them.

use std::io;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quorumlog_runtime::env::{Net, PeerListener, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    DLedger,
    MasterSlave,
}

pub(super) struct Group {
    pub leader: Server,
    pub follower: Server,
    /// The connections that the follower has opened.
    pub links: Links,
    pub others: Vec<Server>,
    /// The connections that each node has opened, by the node's peer address.
    all_links: BTreeMap<String, Links>,
}

impl Group {
    /// Starts a group whose nodes have the further `keys`, and waits until all have joined it.
    pub async fn start(mode: Mode, keys: &str) -> Group {
        let net = MemoryNet::default();
        let start = |node| start_member(member(mode, node, keys), &net);
        let count = if mode == Mode::DLedger { 3 } else { 2 };
        let mut nodes = join_all((0..count).map(start)).await;
        let has_joined = |(server, _): &(Server, _)| server.node.store.nodes().len() == count;
        until("all nodes have joined", || nodes.iter().all(has_joined)).await;
        nodes.sort_by_key(|(server, _)| server.node.routing.accepts(WriteKind::State));
        let by_address = |(server, links): &(Server, Links)| (server.peer_address(), links.clone());
        let all_links = nodes.iter().map(by_address).collect();
        let ((leader, _), (follower, links)) = (nodes.pop().unwrap(), nodes.pop().unwrap());
        Group {
            leader,
            follower,
            links,
            others: nodes.into_iter().map(|(server, _)| server).collect(),
            all_links,
        }
    }

    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        [&self.leader, &self.follower]
            .into_iter()
            .chain(&self.others)
    }

    /// Waits until another node has replaced the first leader, and returns that node.
    pub async fn successor(&self) -> &Server {
        let leads = |server: &&Server| server.node.routing.accepts(WriteKind::State);
        let find = || self.servers().skip(1).find(leads);
        until("another node is leader", || find().is_some()).await;
        find().unwrap()
    }

    /// Drops all bytes from its peers to `server`. The opposite direction of open connections
    /// works.
    pub fn cut_input(&self, server: &Server) {
        for peer in self.servers() {
            self.cut(peer, server);
        }
    }

    pub fn isolate(&self, server: &Server) {
        for peer in self.servers() {
            self.cut(peer, server);
            self.cut(server, peer);
        }
    }

    fn cut(&self, from: &Server, to: &Server) {
        let (from, to) = (from.peer_address(), to.peer_address());
        self.all_links[&from].block(&to, |relay| &relay.passes_requests);
        self.all_links[&to].block(&from, |relay| &relay.passes_responses);
    }

    /// Ends all cuts, and closes the connections that they have affected.
    pub fn heal(&self) {
        for links in self.all_links.values() {
            let blocked = std::mem::take(&mut *links.blocked.lock());
            for relay in links
                .relays
                .lock()
                .extract_if(.., |relay| blocked.contains(&relay.to))
            {
                relay.task.abort();
            }
        }
    }
}

impl Server {
    fn peer_address(&self) -> String {
        self.node.config.group.peers[&self.node.id()].clone()
    }
}

pub(super) async fn start_member(config: Config, net: &MemoryNet) -> (Server, Links) {
    let files = FaultyFiles::new(1);
    let links = Links {
        net: net.clone(),
        ..Links::default()
    };
    let env = Env {
        net: Arc::new(links.clone()),
        ..Env::in_memory(files.clone(), net)
    };
    (Server::launch(config, env, files, net).await, links)
}

pub(super) fn member(mode: Mode, node: usize, keys: &str) -> Config {
    let role = match (mode, node) {
        (Mode::DLedger, _) => format!(
            "enableDLegerCommitLog=true\ndLegerGroup=b\ndLegerSelfId=n{node}\n\
             dLegerPeers=n0-127.0.0.1:10006;n1-127.0.0.1:10106;n2-127.0.0.1:10206"
        ),
        (Mode::MasterSlave, 0) => "brokerRole=SYNC_MASTER".into(),
        (Mode::MasterSlave, _) => {
            format!("brokerRole=SLAVE\nbrokerId={node}\nnamesrvAddr=127.0.0.1:10007")
        }
    };
    parse(&format!(
        "brokerName=b\nlistenPort=10{node}00\nnamesrvListenPort=10{node}07\nwriteFronts=false\n\
         grpcServerPort=10{node}02\ntls.server.mode=disabled\nrecallMessageEnable=true\n\
         {role}\n{keys}"
    ))
}

/// A network that relays the connections of one node. Holding affects only open connections.
#[derive(Clone, Default)]
pub(super) struct Links {
    net: MemoryNet,
    relays: Arc<Mutex<Vec<Relay>>>,
    /// The addresses to which new connections fail.
    blocked: Arc<Mutex<Vec<String>>>,
}

struct Relay {
    to: String,
    passes_requests: watch::Sender<bool>,
    passes_responses: watch::Sender<bool>,
    task: AbortHandle,
}

impl Links {
    /// Holds back the node's requests, or delivers them even if the node has closed the connection.
    pub fn pass_requests(&self, passes: bool) {
        for relay in self.relays.lock().iter() {
            relay.passes_requests.send_replace(passes);
        }
    }

    /// Holds back the responses until [`Links::reset`] discards them.
    pub fn hold_responses(&self) {
        for relay in self.relays.lock().iter() {
            relay.passes_responses.send_replace(false);
        }
    }

    /// Holds back one direction of the connections to the address `to`, and prevents new ones.
    fn block(&self, to: &str, direction: fn(&Relay) -> &watch::Sender<bool>) {
        self.blocked.lock().push(to.into());
        for relay in self.relays.lock().iter().filter(|relay| relay.to == to) {
            direction(relay).send_replace(false);
        }
    }

    pub fn reset(&self) {
        self.relays
            .lock()
            .drain(..)
            .for_each(|relay| relay.task.abort());
    }
}

async fn relay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut passes: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    while from.read_buf(&mut bytes).await? > 0 {
        let is_open = passes.wait_for(|passes| *passes).await.is_ok();
        if !is_open {
            break;
        }
        to.write_all_buf(&mut bytes).await?;
    }
    // The end of the connection would cancel a late request.
    sleep(Duration::from_secs(1)).await;
    to.shutdown().await
}

impl Net for Links {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Net::listen(&self.net, address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            if self.blocked.lock().iter().any(|blocked| blocked == address) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let (from_peer, to_peer) = split(self.net.dial(LOCAL_CALLER, address)?);
            let (stream, own_end) = tokio::io::duplex(64 << 10);
            let (from_node, to_node) = split(own_end);
            let [passes_requests, passes_responses] = [true; 2].map(watch::Sender::new);
            let requests = relay(from_node, to_peer, passes_requests.subscribe());
            let responses = relay(from_peer, to_node, passes_responses.subscribe());
            let task = tokio::spawn(async { tokio::join!(requests, responses) }).abort_handle();
            self.relays.lock().push(Relay {
                to: address.into(),
                passes_requests,
                passes_responses,
                task,
            });
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
}
