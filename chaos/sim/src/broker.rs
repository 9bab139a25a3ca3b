//! The real broker as a simulated node runs it. The only file of the simulation that names the broker's modules.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorumlog::api::{Listener, Principal};
use quorumlog::broker::context::long_poll::LongPolls;
use quorumlog::broker::context::node::Node;
use quorumlog::cluster::router::Router;
use quorumlog::cluster::router::peer_slot::PeerSlot;
pub use quorumlog::config::Config;
use quorumlog::protocol::filter::Filter;
use quorumlog::protocol::frame::{Frame, Reply};
use quorumlog::server::remoting::{Origin, dispatch};
use quorumlog::store::{Machine, ReadLimits, ReadOutcome, Store, StoreOptions, Wait};
use quorumlog_raft::env::Env;
use quorumlog_raft::{Group, LogReader, RaftConfig, StateMachine, Status};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use turmoil::net::TcpListener;
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The real broker of one node.
pub type Broker = Router<Node>;

/// A running node's handles.
#[derive(Clone)]
pub struct Running {
    pub group: Group,
    /// The first status after the start, before any message came.
    pub boot: Status,
    store: Store,
}

/// Reads a configuration as the broker does.
pub fn parse_config(text: &str) -> Config {
    Config::parse(text, "sim").expect("the simulation's own configuration is right")
}

/// Starts a node. Its state machine is the one that `observe` makes of the real one.
pub async fn start<M: StateMachine>(
    config: Config,
    group: RaftConfig,
    env: Env,
    observe: impl FnOnce(Machine) -> M + Send + 'static,
    on_fatal: quorumlog_raft::group::OnFatal,
) -> Result<(Running, Arc<Broker>), String> {
    let long_polls = Arc::new(LongPolls::default());
    let slot = PeerSlot::default();
    let options = StoreOptions {
        dir: PathBuf::from(&config.dir),
        env: env.clone(),
    };
    let (opened, store) = std::sync::mpsc::sync_channel(1);
    let arrivals = long_polls.clone();
    let open = move |log: LogReader| -> Result<M, String> {
        let (store, machine) = Store::open(options, log).map_err(|error| error.to_string())?;
        store.set_arriving_listener(arrivals);
        let _taken_below = opened.send(store);
        Ok(observe(machine))
    };
    let group = Group::start_over_with(group, env, open, Arc::new(slot.clone()), on_fatal)
        .await
        .map_err(|error| error.to_string())?;
    let running = Running {
        boot: group.status().await,
        store: store.try_recv().map_err(|error| error.to_string())?,
        group: group.clone(),
    };
    let broker = quorumlog::broker::start(config, group, running.store.clone(), long_polls);
    slot.set(&broker);
    Ok((running, broker))
}

impl Running {
    /// First offset of a queue, and the one after its last.
    pub fn queue_bounds(&self, topic: &str, queue: i32) -> (i64, i64) {
        self.store.queue_bounds(topic, queue).unwrap_or((0, 0))
    }

    /// Records from an offset on as clients get them, and the offset after them.
    pub fn read(&self, topic: &str, queue: i32, from: i64) -> Result<(Bytes, i64), String> {
        let limits = ReadLimits {
            messages_max: 64,
            bytes_max: 1 << 20,
        };
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1);
        let read = self
            .store
            .read(topic, queue, from, limits, &Filter::All, host, Wait::Yes);
        match read.map_err(|error| error.to_string())? {
            ReadOutcome::Found { records, next, .. } => Ok((records, next)),
            other => Err(format!("{other:?}")),
        }
    }

    /// The state's clock, ms.
    pub fn now_ms(&self) -> i64 {
        self.store.now_ms()
    }

    /// Up to which queue offset a delay level was delivered.
    pub fn delivered(&self, level: u32) -> i64 {
        self.store.delay_progress(level)
    }

    pub fn consumer_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        self.store.consumer_offset(group, topic, queue)
    }

    /// Topics, groups and nodes in words, to compare with another node's.
    pub fn tables(&self) -> String {
        let store = &self.store;
        format!(
            "{} {:?} {:?} {:?}",
            store.now_ms(),
            store.topics(),
            store.groups(),
            store.nodes()
        )
    }
}

/// Serves clients at a port until the node ends: real frames, handed to the broker's dispatch. Stands where
/// the broker's own listeners stand in production; their limits are not under test here.
pub async fn serve(listener: TcpListener, broker: Arc<Broker>) -> io::Result<()> {
    loop {
        let (stream, from) = listener.accept().await?;
        let (read, write) = stream.into_split();
        let (replies, queued) = mpsc::unbounded_channel();
        tokio::spawn(write_replies(write, queued));
        tokio::spawn(read_requests(read, from, broker.clone(), replies));
    }
}

async fn read_requests(
    mut read: OwnedReadHalf,
    from: SocketAddr,
    broker: Arc<Broker>,
    replies: mpsc::UnboundedSender<oneshot::Receiver<Reply>>,
) {
    let SocketAddr::V4(client) = from else { return };
    let mut buffer = BytesMut::new();
    loop {
        match Frame::decode(&mut buffer) {
            Ok(Some(frame)) => {
                // A connection that cannot be written to any more is not read from, either.
                let Ok(()) = replies.send(handle(&broker, client, frame)) else {
                    return;
                };
                continue;
            }
            Ok(None) => {}
            Err(_) => return,
        }
        match read.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
    }
}

fn handle(broker: &Arc<Broker>, client: SocketAddrV4, frame: Frame) -> oneshot::Receiver<Reply> {
    let (reply, replied) = oneshot::channel();
    let origin = Origin {
        principal: Principal::Admin,
        address: client.into(),
        listener: Listener::Broker,
        channel: None,
    };
    dispatch(broker, origin, frame, Instant::now(), |frame| {
        drop(reply.send(frame))
    });
    replied
}

/// Each client here has one request under way at a time: replies in the order of the requests are enough.
async fn write_replies(
    mut write: OwnedWriteHalf,
    mut queued: mpsc::UnboundedReceiver<oneshot::Receiver<Reply>>,
) {
    while let Some(replied) = queued.recv().await {
        // A handler that dropped its request without a word leaves the client to its own time limit.
        let Ok(reply) = replied.await else { continue };
        let mut frame = BytesMut::new();
        reply.encode(&mut frame);
        if write.write_all(&frame).await.is_err() {
            return;
        }
    }
}
