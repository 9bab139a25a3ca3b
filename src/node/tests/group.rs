//! A group of in-process nodes, with faults of the connection that carries forwarded requests.

use std::io;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quorumlog_raft::env::{Net, PeerListener, PeerStream};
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
        nodes.sort_by_key(|(server, _)| server.node.cluster.accepts(WriteKind::State));
        let ((leader, _), (follower, links)) = (nodes.pop().unwrap(), nodes.pop().unwrap());
        Group {
            leader,
            follower,
            links,
            others: nodes.into_iter().map(|(server, _)| server).collect(),
        }
    }
}

pub(super) async fn start_member(config: Config, net: &MemoryNet) -> (Server, Links) {
    let (links, files) = (Links(net.clone(), Arc::default()), FaultyFiles::new(1));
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
         grpcServerPort=0\ntls.server.mode=disabled\nrecallMessageEnable=true\n{role}\n{keys}"
    ))
}

/// A network that relays the connections of one node. Its faults affect only open connections.
#[derive(Clone)]
pub(super) struct Links(MemoryNet, Arc<Mutex<Vec<Relay>>>);

struct Relay {
    passes_requests: watch::Sender<bool>,
    passes_responses: watch::Sender<bool>,
    task: AbortHandle,
}

impl Links {
    /// Holds back the node's requests, or delivers them even if the node has closed the connection.
    pub fn pass_requests(&self, passes: bool) {
        for relay in self.1.lock().iter() {
            relay.passes_requests.send_replace(passes);
        }
    }

    /// Holds back the responses until [`Links::reset`] discards them.
    pub fn hold_responses(&self) {
        for relay in self.1.lock().iter() {
            relay.passes_responses.send_replace(false);
        }
    }

    pub fn reset(&self) {
        self.1.lock().drain(..).for_each(|relay| relay.task.abort());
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
        Net::listen(&self.0, address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let (from_peer, to_peer) = split(self.0.dial(LOCAL_CALLER, address)?);
            let (stream, own_end) = tokio::io::duplex(64 << 10);
            let (from_node, to_node) = split(own_end);
            let [passes_requests, passes_responses] = [true; 2].map(watch::Sender::new);
            let requests = relay(from_node, to_peer, passes_requests.subscribe());
            let responses = relay(from_peer, to_node, passes_responses.subscribe());
            let task = tokio::spawn(async { tokio::join!(requests, responses) }).abort_handle();
            self.1.lock().push(Relay {
                passes_requests,
                passes_responses,
                task,
            });
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
}
