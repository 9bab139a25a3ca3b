//! In-process tests of a complete single-voter node, driven through its client ports. This file has
//! the test server, a minimal client, and the tests of a consumer's life cycle. The node's files
//! and ports are in memory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorumlog_api::{ClientResponse, Listener, Login, Outcome, Principal, RequestKind};
use quorumlog_config::{BrokerRole, Config, MembershipConfig};
use quorumlog_protocol::codes::request as code;
use quorumlog_protocol::frame::{Frame, Reply, encode_request};
use quorumlog_protocol::header::SentExt;
use quorumlog_protocol::message::records;
use quorumlog_raft::WriteKind;
use quorumlog_runtime::env::faulty::FaultyFiles;
use quorumlog_runtime::env::memory::{LOCAL_CALLER, MemoryNet};
use quorumlog_runtime::env::{Env, Ports, seeded_tokio};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use crate::handlers::Node;
use crate::node::listeners::client_ports;
use crate::node::{self, RunningNode, StartOptions};
use crate::routing::Freshness;
use crate::routing::endpoint::{Audience, Endpoint, Endpoints, Placement, needs};
use crate::routing::request::Request;
use crate::routing::router::Router;
use crate::server::gateway::Gateway;
use crate::server::listener::serve;
use crate::server::remoting::{Arrival, FrameOrigin, kind_of};

/// Timeout for events that must happen.
const TIMEOUT: Duration = Duration::from_secs(20);

const DIR: &str = "/data";

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Parses `lines` as the configuration of a node with small segments and without an HTTP port.
fn parse(lines: &str) -> Config {
    let text = format!(
        "brokerIP1=127.0.0.1\nbindAddress=127.0.0.1\nmetricsExporterType=DISABLE\n\
         storePathRootDir={DIR}\ndiskReserveBytes=0\nclientWhitelist=0.0.0.0/0;::/0\n{lines}"
    );
    let mut config = Config::parse(&text, "test.conf").unwrap();
    config.segment_bytes = 1 << 20;
    config
}

fn config(lines: &str) -> Config {
    let mut config = parse(lines);
    config.broker_name = "b".into();
    config.timers.recall = true;
    config.role = Some(BrokerRole::Master);
    config.group = MembershipConfig {
        name: "b".into(),
        node: 1,
        names: BTreeMap::from([(1, "n0".into())]),
        peers: BTreeMap::from([(1, "127.0.0.1:1".into())]),
    };
    config
}

/// Returns the options of a node whose fatal error does not end the process.
fn options() -> StartOptions {
    StartOptions {
        on_fatal: Box::new(|reason| eprintln!("{reason}")),
        ..StartOptions::default()
    }
}

pub(crate) struct Server {
    pub node: Arc<Node>,
    router: Arc<Router<Node>>,
    files: FaultyFiles,
    net: MemoryNet,
    running: RunningNode,
}

impl Server {
    pub async fn start() -> Server {
        Server::with("").await
    }

    async fn with(lines: &str) -> Server {
        Server::of(config(lines)).await
    }

    /// Starts the only voter of a group. Unlike a master, it does not wait for its name servers.
    pub async fn voter_with(lines: &str) -> Server {
        let mut config = config(lines);
        config.role = None;
        Server::of(config).await
    }

    async fn of(config: Config) -> Server {
        let (net, files) = (MemoryNet::default(), FaultyFiles::new(1));
        let env = Env::in_memory(files.clone(), &net);
        let server = Server::launch(config, env, files, &net).await;
        until("the node is leader", || {
            let routing = &server.node.routing;
            routing.accepts(WriteKind::State) && routing.freshness() == Freshness::Current
        })
        .await;
        server
    }

    /// Starts a node with the topic `t`, and connects a client.
    async fn with_topic() -> (Server, Client) {
        let server = Server::start().await;
        let mut client = server.client();
        client.topic("t").await;
        (server, client)
    }

    /// Starts a node whose topic `t` has one message with the body `body` and these `properties`.
    pub async fn with_message(properties: &str) -> Server {
        let (server, mut client) = Server::with_topic().await;
        client.send_to("t", "0", properties).await;
        server
    }

    /// Like [`Server::with_topic`], but the client has joined the group `g` as `c1`.
    async fn with_consumer() -> (Server, Client) {
        let (server, mut client) = Server::with_topic().await;
        client.heartbeat("c1", "t", "*").await;
        (server, client)
    }

    async fn launch(config: Config, env: Env, files: FaultyFiles, net: &MemoryNet) -> Server {
        let running = node::start(config, env, options()).await.unwrap();
        let router = running.router().clone();
        Server {
            node: router.node.clone(),
            router,
            files,
            net: net.clone(),
            running,
        }
    }

    /// Passes a request to the router, and waits for its outcome.
    async fn call(&self, request: Request) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        self.router.handle(request, Box::new(sender));
        outcome.await.unwrap()
    }

    /// Decodes a frame as if an admin had sent it to the broker port.
    fn request(&self, frame: Frame) -> Request {
        let origin = FrameOrigin {
            principal: Principal::Admin,
            is_peer: true,
            address: self.node.address().into(),
            listener: Listener::Broker,
            channel: None,
        };
        origin
            .request(frame, Login::Exempt, Arrival::now())
            .unwrap()
    }

    /// Connects a local client to the broker port.
    fn client(&self) -> Client {
        self.connect(LOCAL_CALLER, Listener::Broker)
    }

    fn connect(&self, from: SocketAddr, listener: Listener) -> Client {
        let mut ports = client_ports(&self.node.config).into_iter();
        let (_, port, _) = ports.find(|(.., kind)| *kind == listener).unwrap();
        Client::new(self.net.dial(from, &format!("127.0.0.1:{port}")).unwrap())
    }
}

pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, wait)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

fn encoded(code: i32, opaque: i32, fields: &[(&str, &str)], body: &str) -> BytesMut {
    let mut ext = SentExt::new();
    for (name, value) in fields {
        ext.push(name, value);
    }
    let mut frame = BytesMut::new();
    encode_request(code, opaque, 0, &ext, body.as_bytes(), &mut frame);
    frame
}

struct Client {
    stream: DuplexStream,
    buffer: BytesMut,
    opaque: i32,
    /// Consumer groups named in the `NOTIFY_CONSUMER_IDS_CHANGED` requests received so far.
    notifications: Vec<String>,
}

impl Client {
    fn new(stream: DuplexStream) -> Client {
        Client {
            stream,
            buffer: BytesMut::new(),
            opaque: 0,
            notifications: Vec::new(),
        }
    }

    async fn ask(&mut self, code: i32, fields: &[(&str, &str)], body: &str) -> i32 {
        self.opaque += 1;
        let frame = encoded(code, self.opaque, fields, body);
        self.stream.write_all(&frame).await.unwrap();
        self.opaque
    }

    async fn frame(&mut self) -> Frame {
        let read = async {
            loop {
                if let Some(frame) = Frame::decode(&mut self.buffer).unwrap() {
                    return frame;
                }
                assert!(self.stream.read_buf(&mut self.buffer).await.unwrap() > 0);
            }
        };
        timeout(TIMEOUT, read).await.expect("a frame")
    }

    async fn answer(&mut self, opaque: i32) -> Frame {
        loop {
            let frame = self.frame().await;
            if frame.header.is_response() {
                assert_eq!(frame.header.opaque, opaque);
                return frame;
            }
            if frame.header.is_oneway() {
                self.note(&frame);
            } else {
                let mut answer = BytesMut::new();
                Reply::new(0)
                    .answering(frame.header.opaque)
                    .encode(&mut answer);
                self.stream.write_all(&answer).await.unwrap();
            }
        }
    }

    fn note(&mut self, push: &Frame) {
        assert_eq!(push.header.code, code::NOTIFY_CONSUMER_IDS_CHANGED);
        assert!(push.header.is_oneway());
        let group = push.header.ext.text("consumerGroup").unwrap();
        self.notifications.push(group.to_string());
    }

    async fn call(&mut self, code: i32, fields: &[(&str, &str)], body: &str) -> Frame {
        let opaque = self.ask(code, fields, body).await;
        self.answer(opaque).await
    }

    async fn call_ok(&mut self, code: i32, fields: &[(&str, &str)], body: &str) {
        let header = self.call(code, fields, body).await.header;
        assert_eq!(header.code, 0, "{code}: {:?}", header.remark);
    }

    async fn pull(&mut self, offset: &str, sys_flag: &str, version: &str) -> Frame {
        let fields = pull(offset, sys_flag, version);
        self.call(code::PULL_MESSAGE, &fields, "").await
    }

    async fn heartbeat(&mut self, client: &str, topic: &str, tags: &str) {
        let body = format!(
            "{{\"clientID\":\"{client}\",\"consumerDataSet\":[{{\"groupName\":\"g\",\
             \"messageModel\":1,\"consumeType\":1,\"consumeFromWhere\":0,\
             \"subscriptionDataSet\":[{{\"topic\":\"{topic}\",\"subString\":\"{tags}\",\
             \"subVersion\":\"5\"}}]}}]}}"
        );
        self.call_ok(code::HEART_BEAT, &[], &body).await;
    }

    async fn send(&mut self, topic: &str, tag: &str) {
        let properties = format!("TAGS\u{1}{tag}\u{2}");
        self.send_to(topic, "0", &properties).await;
    }

    async fn send_to(&mut self, topic: &str, queue: &str, properties: &str) {
        let changes = [
            ("topic", topic),
            ("queueId", queue),
            ("properties", properties),
        ];
        let (mut fields, _) = routes::valid(code::SEND_MESSAGE).unwrap();
        fields.retain(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        let fields = [&fields[..], &changes].concat();
        self.call_ok(code::SEND_MESSAGE, &fields, "body").await;
    }

    /// Returns the log position of the first message in queue 0 of topic `t`.
    async fn pull_one(&mut self) -> u64 {
        let reply = self.pull("0", "0", "5").await;
        let records = records(&reply.body);
        records[0].as_ref().unwrap().physical_offset() as u64
    }

    async fn topic(&mut self, name: &str) {
        let fields = [
            ("topic", name),
            ("readQueueNums", "2"),
            ("writeQueueNums", "2"),
            ("perm", "6"),
            ("topicFilterType", "SINGLE_TAG"),
        ];
        self.call_ok(code::UPDATE_AND_CREATE_TOPIC, &fields, "")
            .await;
    }

    async fn offset(&mut self, code: i32, fields: &[(&str, &str)]) -> (i32, Option<i64>) {
        let mut all = vec![("topic", "t"), ("queueId", "0"), ("consumerGroup", "g")];
        all.extend(fields);
        let reply = self.call(code, &all, "").await;
        let offset = reply.header.ext.i64("offset").unwrap();
        (reply.header.code, offset)
    }
}

/// Returns the fields of a Java push consumer's pull for group `g` and queue 0 of topic `t`.
fn pull<'a>(offset: &'a str, sys_flag: &'a str, version: &'a str) -> Vec<(&'a str, &'a str)> {
    vec![
        ("consumerGroup", "g"),
        ("topic", "t"),
        ("queueId", "0"),
        ("queueOffset", offset),
        ("maxMsgNums", "32"),
        ("sysFlag", sys_flag),
        ("commitOffset", offset),
        ("suspendTimeoutMillis", "15000"),
        ("subVersion", version),
        ("expressionType", "TAG"),
    ]
}

/// Returns the code, `nextBeginOffset` and the queue offsets of the records in a pull response.
fn pulled(frame: &Frame) -> (i32, i64, Vec<i64>) {
    let next = frame.header.ext.i64("nextBeginOffset").unwrap();
    let records = records(&frame.body);
    let offsets = records
        .iter()
        .map(|record| record.as_ref().unwrap().queue_offset());
    (frame.header.code, next.unwrap_or(-1), offsets.collect())
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_consumer_joins_pulls_waits_commits_and_leaves() {
    let (server, mut producer) = Server::with_topic().await;
    let mut consumer = server.client();

    // The first heartbeat creates the group and its retry topic before the response is sent.
    let fresh = consumer.pull("0", "0", "0").await;
    assert_eq!(fresh.header.code, 24, "{:?}", fresh.header.remark);
    consumer.heartbeat("c1", "t", "A").await;
    assert_eq!(consumer.notifications, ["g"]);
    assert!(server.node.store.topic("%RETRY%g").is_some());
    consumer.heartbeat("c1", "t", "A").await;
    assert_eq!(consumer.notifications.len(), 1, "nothing changed");
    let list = [("consumerGroup", "g")];
    let members = consumer
        .call(code::GET_CONSUMER_LIST_BY_GROUP, &list, "")
        .await;
    assert_eq!(&members.body[..], b"{\"consumerIdList\":[\"c1\"]}");

    // A pull without the subscription flag uses the subscription from the heartbeat.
    let query = code::QUERY_CONSUMER_OFFSET;
    assert_eq!(consumer.offset(query, &[]).await, (0, Some(0)));
    for tag in ["A", "B", "A", "B"] {
        producer.send("t", tag).await;
    }
    assert_eq!(consumer.offset(query, &[]).await, (0, Some(0)));
    let found = consumer.pull("0", "0", "5").await;
    assert_eq!(pulled(&found), (0, 4, vec![0, 2]));
    let none = consumer.pull("3", "0", "5").await;
    assert_eq!(pulled(&none), (20, 4, Vec::new()));
    let newer = consumer.pull("0", "0", "6").await;
    assert_eq!(newer.header.code, 25);
    let behind = consumer.pull("9", "2", "5").await;
    assert_eq!(pulled(&behind), (21, 4, Vec::new()));

    wait_commit_and_leave(server, consumer, producer).await;
}

/// Continues with a consumer of the tag `A` that has reached the end of its queue, at offset 4.
async fn wait_commit_and_leave(server: Server, mut consumer: Client, mut producer: Client) {
    let (query, list) = (code::QUERY_CONSUMER_OFFSET, [("consumerGroup", "g")]);
    // Only a matching message completes a long poll.
    let polls = &server.node.long_polls;
    let held = consumer
        .ask(code::PULL_MESSAGE, &pull("4", "2", "5"), "")
        .await;
    until("the pull is suspended", || polls.len() == 1).await;
    producer.send("t", "B").await;
    producer.send("t", "A").await;
    let woken = consumer.answer(held).await;
    assert_eq!(pulled(&woken), (0, 6, vec![5]));

    // Offsets are committed by `UPDATE_CONSUMER_OFFSET` or by a pull with the commit flag.
    let commit = [("commitOffset", "2")];
    assert_eq!(
        consumer.offset(code::UPDATE_CONSUMER_OFFSET, &commit).await,
        (0, None)
    );
    assert_eq!(consumer.offset(query, &[]).await, (0, Some(2)));
    let again = consumer.pull("4", "1", "5").await;
    assert_eq!(pulled(&again), (0, 6, vec![5]));
    until("the pull's offset is stored", || {
        server.node.store.consumer_offset("g", "t", 0) == Some(4)
    })
    .await;

    // Closing the connection removes the consumer and cancels its long poll.
    consumer
        .ask(code::PULL_MESSAGE, &pull("6", "2", "5"), "")
        .await;
    until("the pull is suspended", || polls.len() == 1).await;
    drop(consumer);
    until("the pull is cancelled", || polls.is_empty()).await;
    until("the consumer has left", || {
        server.node.clients.registry().members("g").is_empty()
    })
    .await;
    let empty = producer
        .call(code::GET_CONSUMER_LIST_BY_GROUP, &list, "")
        .await;
    assert_eq!(empty.header.code, 1);
    server.node.routing.group.shutdown().await;
}

/// A Java program that sends the same `Message` object twice intends two messages, although both
/// have the same `UNIQ_KEY`.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_message_that_is_sent_again_is_stored_again() {
    let (server, mut producer) = Server::with_topic().await;
    let key = "UNIQ_KEY\u{1}7F000001000118B4AAC20000000000\u{2}";
    for _ in 0..10 {
        producer.send_to("t", "0", key).await;
    }
    for more in ["TAGS\u{1}A\u{2}", "TAGS\u{1}B\u{2}", "KEYS\u{1}k\u{2}"] {
        producer.send_to("t", "1", &format!("{key}{more}")).await;
    }
    let ends = [0, 1].map(|queue| server.node.store.queue_bounds("t", queue));
    assert_eq!(ends, [Some((0, 10)), Some((0, 3))]);
    server.node.routing.group.shutdown().await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn topic_configurations_are_returned_in_pages() {
    let (server, mut client) = Server::with_topic().await;
    // TBW102 is the last system topic that the node creates.
    let store = &server.node.store;
    until("the system topics exist", || {
        store.topic("TBW102").is_some()
    })
    .await;
    let total = store.topics().len();
    let last = (total - 2).to_string();
    let mut all = Vec::new();
    for page in [("0", last.as_str()), (&last, "7")] {
        let fields = [("topicSeq", page.0), ("maxTopicNum", page.1)];
        let reply = client.call(code::GET_ALL_TOPIC_CONFIG, &fields, "").await;
        let count = reply.header.ext.required_i32("totalTopicNum").unwrap();
        assert_eq!(count as usize, total);
        let body: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
        let topics = body["topicConfigTable"].as_object().unwrap().clone();
        all.extend(topics);
    }
    assert_eq!(all.len(), total);
    let (_, made) = all.iter().find(|(name, _)| *name == "t").unwrap();
    assert_eq!(
        (&made["perm"], &made["readQueueNums"]),
        (&6.into(), &2.into())
    );
    let one = client.call(code::GET_TOPIC_CONFIG, &[("topic", "t")], "");
    let one: serde_json::Value = serde_json::from_slice(&one.await.body).unwrap();
    assert_eq!(&one, made);
    let none = client.call(code::GET_TOPIC_CONFIG, &[("topic", "absent")], "");
    assert_eq!(none.await.header.code, 17);
    server.node.routing.group.shutdown().await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn consumers_are_notified_of_group_changes_and_lock_queues_exclusively() {
    let server = Server::start().await;
    let (mut one, mut two) = (server.client(), server.client());
    one.topic("t").await;
    one.heartbeat("c1", "t", "*").await;
    two.heartbeat("c2", "t", "*").await;
    assert_eq!(two.notifications, ["g"]);
    let push = one.frame().await;
    one.note(&push);
    assert_eq!(one.notifications, ["g", "g"], "one notification per join");

    let queues = |client: &str| {
        format!(
            "{{\"clientId\":\"{client}\",\"consumerGroup\":\"g\",\"mqSet\":[\
             {{\"brokerName\":\"b\",\"queueId\":0,\"topic\":\"t\"}},\
             {{\"brokerName\":\"b\",\"queueId\":7,\"topic\":\"t\"}}]}}"
        )
    };
    let locked = one.call(code::LOCK_BATCH_MQ, &[], &queues("c1")).await;
    let mine = b"{\"lockOKMQSet\":[{\"brokerName\":\"b\",\"queueId\":0,\"topic\":\"t\"}]}";
    assert_eq!(&locked.body[..], mine, "only an existing queue is locked");
    let locked = two.call(code::LOCK_BATCH_MQ, &[], &queues("c2")).await;
    assert_eq!(&locked.body[..], b"{\"lockOKMQSet\":[]}");
    one.call(code::UNLOCK_BATCH_MQ, &[], &queues("c1")).await;
    let locked = two.call(code::LOCK_BATCH_MQ, &[], &queues("c2")).await;
    assert_eq!(&locked.body[..], mine);

    let leave = [
        ("clientID", "c2"),
        ("producerGroup", ""),
        ("consumerGroup", "g"),
    ];
    two.call_ok(code::UNREGISTER_CLIENT, &leave, "").await;
    let push = one.frame().await;
    one.note(&push);
    two.heartbeat("c2", "t", "*").await;
    let push = one.frame().await;
    one.note(&push);
    drop(two);
    let push = one.frame().await;
    one.note(&push);
    assert_eq!(one.notifications.len(), 5);
    assert_eq!(server.node.clients.registry().members("g"), ["c1"]);
    server.node.routing.group.shutdown().await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn queue_offsets_timestamps_and_routes_can_be_queried() {
    let (server, mut client) = Server::with_topic().await;
    for code in [code::GET_MAX_OFFSET, code::GET_MIN_OFFSET] {
        assert_eq!(
            client.offset(code, &[]).await,
            (0, Some(0)),
            "{code} of an empty queue"
        );
    }
    for tag in ["A", "B", "C"] {
        client.send("t", tag).await;
    }
    assert_eq!(client.offset(code::GET_MAX_OFFSET, &[]).await, (0, Some(3)));
    assert_eq!(client.offset(code::GET_MIN_OFFSET, &[]).await, (0, Some(0)));
    let search = code::SEARCH_OFFSET_BY_TIMESTAMP;
    let late = ("timestamp", "4000000000000");
    assert_eq!(
        client.offset(search, &[("timestamp", "0")]).await,
        (0, Some(0))
    );
    assert_eq!(client.offset(search, &[late]).await, (0, Some(3)));
    let upper = [late, ("boundaryType", "UPPER")];
    assert_eq!(client.offset(search, &upper).await, (0, Some(2)));
    assert_eq!(client.offset(search, &[]).await.0, 1, "no timestamp");
    let queue = [("topic", "t"), ("queueId", "0")];
    let earliest = client
        .call(code::GET_EARLIEST_MSG_STORETIME, &queue, "")
        .await;
    let time = earliest.header.ext.required_i64("timestamp").unwrap();
    let now = server.node.routing.group.env().clock.wall_ms();
    assert!((now - time).abs() < 100, "{time}");
    let unknown = code::UPDATE_CONSUMER_OFFSET;
    assert_eq!(client.offset(unknown, &[("commitOffset", "1")]).await.0, 26);

    let mut naming = server.connect(LOCAL_CALLER, Listener::NameServer);
    let mut route = async |topic: &str| {
        let reply = naming
            .call(code::GET_ROUTEINFO_BY_TOPIC, &[("topic", topic)], "")
            .await;
        let body = String::from_utf8(reply.body.to_vec()).unwrap();
        (reply.header.code, body)
    };
    let (code, body) = route("t").await;
    assert_eq!(code, 0);
    let port = server.node.config.listen_port;
    assert!(
        body.contains(&format!("{{\"0\":\"127.0.0.1:{port}\"}}")),
        "{body}"
    );
    assert_eq!(route("%RETRY%not-yet").await.0, 0);
    assert_eq!(route("TBW102").await.0, 0);
    assert_eq!(route("absent").await.0, 17);
    let unknown = naming.call(code::PULL_MESSAGE, &[], "").await;
    assert_eq!(unknown.header.code, 3);
    server.node.routing.group.shutdown().await;
}

static READ_STARTED: Notify = Notify::const_new();
static READ_RELEASED: Notify = Notify::const_new();
static SLOW_READ: [Endpoint<Node>; 1] = [Endpoint::read(
    RequestKind::Admin(code::GET_TOPIC_CONFIG),
    Placement::FreshRead,
    Audience::Client(needs::login),
    &|_, _| {
        Box::pin(async {
            READ_STARTED.notify_one();
            READ_RELEASED.notified().await;
            Ok(ClientResponse::Done)
        })
    },
)];

/// Models a read that waits for the disk while another node is elected.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_slow_read_is_rejected_if_the_node_is_no_longer_leader() {
    let server = Server::start().await;
    let routing = server.node.routing.clone();
    let routes = Endpoints::new(&[&SLOW_READ], &[]);
    let tasks = &server.running.tasks;
    let observers = crate::routing::router::Observers {
        filter_change: |_, _| None,
        unmoved: |_, _| unreachable!("no filter changes"),
        admitted: |_, _| {},
        relayed: |_, _, outcome, _| outcome,
        parked: |_, _, _| unreachable!("the test has no long poll"),
        response_bytes: |_, _| Box::pin(async { None }),
    };
    let router = Router::start(server.node.clone(), routing, routes, observers, tasks);
    let address = "127.0.0.1:2";
    let port = server.net.bind(address.parse().unwrap()).unwrap();
    let (access, limits) = (&server.node.config.access, &server.node.routing.limits);
    let gateway = Arc::new(Gateway::for_test(access.clone(), limits.clone()));
    tokio::spawn(serve(
        port.listen().unwrap(),
        Listener::Broker,
        router,
        gateway,
    ));
    let mut client = Client::new(server.net.dial(LOCAL_CALLER, address).unwrap());
    let asked = client.ask(code::GET_TOPIC_CONFIG, &[], "").await;
    READ_STARTED.notified().await;
    server.node.routing.group.shutdown().await;
    READ_RELEASED.notify_one();
    let reply = client.answer(asked).await;
    assert_eq!(reply.header.code, 2, "{:?}", reply.header.remark);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_blank_setting_restores_the_value_from_the_file() {
    let server = Server::with("fileReservedTime=500").await;
    let mut client = server.client();
    for blank in ["", " ", r"\u0020", r"\t"] {
        for (value, hours) in [("600", 600), (blank, 500)] {
            let text = format!("fileReservedTime={value}");
            client.call_ok(code::UPDATE_BROKER_CONFIG, &[], &text).await;
            assert_eq!(server.node.live().retention.hours, hours, "{text}");
        }
    }
    server.node.routing.group.shutdown().await;
}

mod access;
mod at_most_once;
mod fairness;
mod frozen;
mod group;
mod grpc;
mod limits;
mod order;
mod pipelined;
mod recall;
mod refusals;
mod registrations;
mod routes;
mod stages;
mod stale_state;
mod startup;
