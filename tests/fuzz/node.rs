//! A complete master on an in-memory disk and network, with simulated time.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use quorumlog_api::{Listener, Principal};
use quorumlog_broker::node::{self, RunningNode, StartOptions};
use quorumlog_broker::server::remoting::{Arrival, FrameOrigin, dispatch};
use quorumlog_chaos::requests::Subject;
use quorumlog_config::Config;
use quorumlog_drills::wire::{self, HeaderKind};
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_runtime::env::faulty::FaultyFiles;
use quorumlog_runtime::env::{Clock, Env, Net, PeerListener, PeerStream, WriterMode};
use tokio::io::DuplexStream;
use tokio::runtime::Builder;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// The wall clock at the start, in ms since the Unix epoch.
pub const START_MS: i64 = 1_800_000_000_000;
const CONFIG: &str = "brokerName=b\nbrokerRole=ASYNC_MASTER\nbrokerId=0\nbrokerIP1=127.0.0.1\n\
    storePathRootDir=/fuzz\nautoCreateTopicEnable=true\nenablePropertyFilter=true\n\
    recallMessageEnable=true\ntransactionCheckInterval=1000\ntransactionTimeOut=1000\n";

struct PausedClock(Instant);

impl Clock for PausedClock {
    fn wall_ms(&self) -> i64 {
        START_MS + self.boot_ms()
    }

    fn boot_ms(&self) -> i64 {
        self.0.elapsed().as_millis() as i64
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

/// A network with only the incoming connections of the peer port.
#[derive(Clone)]
struct PeerPort(Arc<Mutex<mpsc::UnboundedReceiver<DuplexStream>>>);

impl Net for PeerPort {
    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async { Ok(Box::new(self.clone()) as _) })
    }

    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

impl PeerListener for PeerPort {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>> {
        Box::pin(async {
            let Some(stream) = self.0.lock().await.recv().await else {
                return std::future::pending().await;
            };
            Ok((Box::new(stream) as _, Ipv4Addr::LOCALHOST.into()))
        })
    }
}

/// A running node with the topic `t` and the group `g`.
pub struct Node {
    pub running: RunningNode,
    peer_port: mpsc::UnboundedSender<DuplexStream>,
    /// The names of the next request. The position and the handle are those of the latest send.
    pub subject: Subject,
}

/// Runs `test` on a new node, and then checks that the node starts again from its disk.
pub fn with_node(test: impl AsyncFnOnce(&mut Node)) {
    let disk = FaultyFiles::new(0);
    let runtime = || {
        Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
    };
    runtime().block_on(async {
        let mut node = Node::start(&disk).await;
        for code in [17, 200, 310] {
            let response = node.call(node.subject.request(code)).await;
            assert_eq!(response.map(|reply| reply.code), Some(0), "request {code}");
        }
        test(&mut node).await;
        sleep(Duration::from_millis(300)).await;
    });
    disk.crash();
    runtime().block_on(async { drop(Node::start(&disk).await) });
}

impl Node {
    async fn start(disk: &FaultyFiles) -> Node {
        let mut config = Config::parse(CONFIG, "fuzz").unwrap();
        (config.segment_bytes, config.disk_reserve) = (16 << 10, 0);
        config.retention.delete_hours.clear();
        let (peer_port, accepted) = mpsc::unbounded_channel();
        let env = Env {
            files: Arc::new(disk.clone()),
            net: Arc::new(PeerPort(Arc::new(accepted.into()))),
            clock: Arc::new(PausedClock(Instant::now())),
            writer: WriterMode::Task,
            ..Env::real()
        };
        let options = StartOptions {
            open_ports: false,
            alone: true,
            on_fatal: Box::new(|reason| panic!("{reason}")),
            ..StartOptions::default()
        };
        let running = node::start(config, env, options).await.unwrap();
        let mut view = running.router().node.routing.group.view();
        let _ = timeout(Duration::from_secs(2), view.wait_for(|view| view.ready)).await;
        let subject = Subject {
            broker: "b".into(),
            topic: "t".into(),
            group: "g".into(),
            client: "c".into(),
            user: "u".into(),
            key: "k".into(),
            ..Subject::default()
        };
        Node {
            running,
            peer_port,
            subject,
        }
    }

    /// Opens a connection to the peer port.
    pub fn connect_as_peer(&self) -> DuplexStream {
        let (own, other) = tokio::io::duplex(1 << 20);
        self.peer_port.send(other).unwrap();
        own
    }

    /// Sends a request as an admin. Returns `None` if no response arrives within 200 ms.
    pub async fn call(&mut self, request: wire::Frame) -> Option<wire::Frame> {
        self.call_at(Listener::Broker, request).await
    }

    pub async fn call_at(
        &mut self,
        listener: Listener,
        request: wire::Frame,
    ) -> Option<wire::Frame> {
        let origin = FrameOrigin {
            principal: Principal::Admin,
            is_peer: true,
            address: ([127, 0, 0, 1], 1).into(),
            listener,
            channel: None,
        };
        let (reply, replied) = oneshot::channel();
        let respond = |response: Reply| drop(reply.send(response));
        dispatch(
            self.running.router(),
            origin,
            received(&request)?,
            Arrival::now(),
            respond,
        );
        let mut bytes = BytesMut::new();
        let reply = timeout(Duration::from_millis(200), replied)
            .await
            .ok()?
            .ok()?;
        reply.encode(&mut bytes);
        let response = wire::split(&mut bytes).unwrap().expect("a whole response");
        let position = |id: &String| i64::from_str_radix(id.get(16..32)?, 16).ok();
        if let Some(position) = response.ext.get("msgId").and_then(position) {
            self.subject.position = position;
        }
        if let Some(handle) = response.ext.get("recallHandle") {
            self.subject.handle.clone_from(handle);
        }
        Some(response)
    }
}

/// Returns a request as the broker decodes it.
pub fn received(request: &wire::Frame) -> Option<Frame> {
    Frame::decode_whole(request.encode(HeaderKind::Json)).ok()
}
