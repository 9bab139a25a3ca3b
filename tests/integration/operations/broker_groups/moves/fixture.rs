//! Two broker groups, the procedures' network, and a model of the Java client.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{self, Poll};

use futures_util::future::BoxFuture;
use quorumlog_broker::import::supported_topics;
use quorumlog_client::Connector;
use quorumlog_client::tls::SecureNet;
use quorumlog_config::{Config, Inspection};
use quorumlog_drills::cluster::Deployment;
use quorumlog_drills::simulator;
use quorumlog_drills::wire::{HeaderKind, Identity};
use quorumlog_migration::{self as migration, Addition, Context, MoveError, Timing};
use quorumlog_protocol::access::{Credentials, Secret};
use quorumlog_protocol::codes::request;
use quorumlog_runtime::env::{Net, PeerListener, PeerStream};
use tempfile::TempDir;
use tokio::io::AsyncWrite;

use crate::common::prelude::*;
use crate::operations::broker_groups::deployment;
use crate::security::fixture::{TIMEOUT, identity, password};

pub const OLD: &str = "broker-a";
pub const NEW: &str = "broker-b";
pub const TOPIC: &str = "t";
const TICK: Duration = Duration::from_millis(100);
/// The model finds new queues after this many ticks.
const REFRESH_TICKS: usize = 15;

/// The harness's network, which counts the writes. Each request is at least one write.
#[derive(Clone, Default)]
struct CountingNet(Arc<AtomicUsize>);

struct CountingWriter<W>(W, CountingNet);

impl Net for CountingNet {
    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        unreachable!("a procedure is only a client")
    }

    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async {
            let (reader, writer) = tokio::io::split(simulator::connect(to.parse().unwrap()).await?);
            Ok(Box::new(tokio::io::join(
                reader,
                CountingWriter(writer, self.clone()),
            )) as _)
        })
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for CountingWriter<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.0.fetch_add(1, Relaxed);
        Pin::new(&mut self.0).poll_write(task, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(task)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        task: &mut task::Context<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(task)
    }
}

fn as_user(name: &str, net: Arc<dyn Net>) -> Connector {
    Connector::new(net, TIMEOUT).with_credentials(Some(Credentials {
        username: name.into(),
        password: Secret::new(password(name)),
    }))
}

/// Returns the request that gives a topic one queue.
pub fn put_topic(name: &str) -> Frame {
    Frame::request(request::UPDATE_AND_CREATE_TOPIC)
        .with("topic", name)
        .with("defaultTopic", "TBW102")
        .with("readQueueNums", 1)
        .with("writeQueueNums", 1)
        .with("perm", 6)
        .with("topicFilterType", "SINGLE_TAG")
        .with("order", false)
}

/// The groups [`OLD`] and [`NEW`] with authentication, under a standalone name server.
pub struct Site {
    pub old: Connection,
    /// A connection to the first node of the new group.
    pub new: Connection,
    pub naming: Connection,
    pub groups: RefCell<[Deployment; 2]>,
    net: CountingNet,
    _dir: TempDir,
}

impl Site {
    pub async fn start(new_nodes: usize) -> Site {
        Site::start_with(new_nodes, &[]).await
    }

    pub async fn start_with(new_nodes: usize, more: &[(&str, &str)]) -> Site {
        let (dir, mut old) = deployment();
        let mut new = old.beside(NEW);
        let secret = dir.path().join("cluster.secret");
        std::fs::write(&secret, "planted-cluster-secret-0123456789abcdef\n").unwrap();
        let root = json!({"username": "root", "password": password("root")});
        let mut keys = format!(
            "clusterSecretFile={}\nclusterSecretForNamesrv=false\nauthenticationEnabled=true\n\
             authorizationEnabled=true\ninitAuthenticationUser={root}",
            secret.display()
        );
        keys.extend(more.iter().map(|(key, value)| format!("\n{key}={value}")));
        Identity::set_for_thread(identity("root"));
        for (group, nodes) in [(&mut old, 1), (&mut new, new_nodes)] {
            done(group.start_group(nodes, &keys));
            done(group.wait_in_sync(TIMEOUT).await);
        }
        let open = async |to| Connection::open(to, TIMEOUT).await.unwrap();
        until_ok("the name server is ready", async || {
            open(old.name_server).await.route(NEW).await
        })
        .await;
        Site {
            old: open(old[0].address).await,
            new: open(new[0].address).await,
            naming: open(old.name_server).await,
            groups: RefCell::new([old, new]),
            net: CountingNet::default(),
            _dir: dir,
        }
    }

    /// Creates [`TOPIC`] with one queue in the old group.
    pub async fn create_topic(&self, attributes: &str) {
        call_ok(&self.old, put_topic(TOPIC).with("attributes", attributes)).await;
        until_ok("the topic has a route", async || {
            self.naming.route(TOPIC).await
        })
        .await;
    }

    /// Creates a consumer group that has an offset in the old group.
    pub async fn create_group(&self, name: &str, mut settings: Value) {
        settings["groupName"] = json!(name);
        call_ok(
            &self.old,
            Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
                .with_body(settings.to_string()),
        )
        .await;
        self.old.commit_offset(name, TOPIC, 0, 0).await.unwrap();
    }

    /// Returns the environment of a new command. It has no minimum wait, so that only evidence
    /// protects the consumers.
    pub fn context(&self) -> Context {
        let connector = as_user("root", Arc::new(self.net.clone()));
        let mut context = Context::new(
            connector,
            &self.naming.peer().to_string(),
            supported_topics,
            Box::new(|_| {}),
        );
        context.timing = Timing {
            route_wait: Duration::ZERO,
            consumer_wait: Duration::from_secs(4),
            max_lag: Duration::from_secs(1),
            settle: Duration::from_secs(1),
            timeout: Some(Duration::ZERO),
        };
        context
    }

    /// Returns a connector of `user` that also proves the cluster secret.
    pub fn trusted(&self, user: &str) -> Connector {
        let file = self.groups.borrow()[0][0].file.clone();
        let node = Config::load(&file, "", &Inspection(|_: &std::path::Path| None)).unwrap();
        let net = SecureNet::of_node(Arc::new(self.net.clone()), &node.security, &[]).unwrap();
        as_user(user, net)
    }

    pub async fn add(&self, context: &Context) -> Result<(), MoveError> {
        let mut addition = Addition {
            target: NEW.into(),
            ..Addition::default()
        };
        addition.accounts.trusted = Some(self.trusted("root"));
        Box::pin(async {
            addition
                .run(context, &addition.preview(context).await?)
                .await
        })
        .await
    }

    pub async fn drain(&self, context: &Context) -> Result<(), MoveError> {
        Box::pin(migration::drain(context, OLD)).await?;
        assert!(!self.writers().await.contains(&OLD.into()));
        Ok(())
    }

    /// Returns the findings that keep the old group running, each as `what: group`.
    pub async fn backlog(&self, context: &Context) -> Vec<String> {
        let rows = Box::pin(migration::watch(context, OLD))
            .await
            .unwrap()
            .backlog
            .into_iter();
        rows.map(|row| format!("{}: {}", row.what, row.group.unwrap_or_default()))
            .collect()
    }

    /// Runs `command` until it has sent `requests`. The last request arrives, and its response is
    /// lost. Returns `None` if the command has not ended by then.
    pub async fn interrupt<T>(
        &self,
        requests: usize,
        command: impl Future<Output = T>,
    ) -> Option<T> {
        self.net.0.store(0, Relaxed);
        let mut command = pin!(command);
        let result = poll_fn(|task| match command.as_mut().poll(task) {
            Poll::Pending if self.net.0.load(Relaxed) >= requests => Poll::Ready(None),
            polled => polled.map(Some),
        })
        .await;
        sleep(TICK).await;
        result
    }

    /// Returns the groups to which a Java producer sends.
    pub async fn writers(&self) -> Vec<String> {
        let Ok(route) = self.naming.route(TOPIC).await else {
            return Vec::new();
        };
        let entries = route.queue_datas.iter().zip(&route.broker_datas);
        entries
            .filter(|(queues, broker)| {
                queues.perm & 2 != 0
                    && queues.write_queue_nums > 0
                    && broker.broker_addrs.contains_key(&0)
            })
            .map(|(queues, _)| queues.broker_name.clone())
            .collect()
    }

    pub fn broker(&self, name: &str) -> &Connection {
        if name == OLD { &self.old } else { &self.new }
    }

    pub async fn send(&self, broker: &str) {
        put(
            self.broker(broker),
            &Message::new(TOPIC, 0, &format!("k{}", simulator::wall_ms()), "body"),
        )
        .await;
    }
}

/// A consumer of the group `model`, and a producer that sends to the new group as soon as it can.
#[derive(Default)]
pub struct Client {
    /// Whether it uses `assign()` and commits. Otherwise it is a broadcasting push consumer.
    pub assigns: bool,
    pub is_stalled: Cell<bool>,
    /// The next offset by broker group.
    pub offsets: RefCell<BTreeMap<&'static str, i64>>,
    /// The messages that preceded its start in the new queue.
    pub skipped: Cell<i64>,
}

impl Client {
    /// Runs the client beside `test`.
    pub async fn during<T>(&self, site: &Site, test: impl Future<Output = T>) -> T {
        let connection = Connection::open(site.old.peer(), TIMEOUT).await.unwrap();
        let consumer = match self.assigns {
            true => json!({
                "groupName": "model", "messageModel": "CLUSTERING",
                "consumeType": "CONSUME_ACTIVELY",
            }),
            false => json!({
                "groupName": "model", "messageModel": "BROADCASTING",
                "consumeType": "CONSUME_PASSIVELY",
                "subscriptionDataSet": [{"topic": TOPIC, "subString": "*"}],
            }),
        };
        let heartbeat = json!({"clientID": "c", "consumerDataSet": [consumer]});
        call_ok(
            &connection,
            Frame::request(request::HEART_BEAT).with_body(heartbeat.to_string()),
        )
        .await;
        self.offsets.borrow_mut().entry(OLD).or_default();
        let client = async { tokio::join!(self.respond(&connection), self.work(site)) };
        tokio::select! {
            biased;
            result = Box::pin(test) => result,
            _ = client => unreachable!(),
        }
    }

    async fn respond(&self, connection: &Connection) {
        while let Some(asked) = connection.server_request(10 * TIMEOUT).await {
            let rows = self
                .offsets
                .borrow()
                .clone()
                .into_iter()
                .map(|(broker, offset)| {
                    let queue = json!({"brokerName": broker, "queueId": 0, "topic": TOPIC});
                    format!("{queue}:{}", json!({"commitOffset": offset}))
                });
            let body = format!(
                r#"{{"mqTable":{{{}}}}}"#,
                rows.collect::<Vec<_>>().join(",")
            );
            let response = Frame {
                flag: 1,
                opaque: asked.opaque,
                ..Frame::request(0).with_body(body)
            };
            connection
                .send_bytes(response.encode(HeaderKind::Json))
                .await
                .unwrap();
        }
    }

    async fn work(&self, site: &Site) {
        let mut routed_ticks = 0;
        loop {
            sleep(TICK).await;
            if site.writers().await.contains(&NEW.into()) {
                site.send(NEW).await;
            }
            let route = site.naming.route(TOPIC).await.unwrap();
            routed_ticks += usize::from(route.queue_datas.len() == 2);
            if routed_ticks == REFRESH_TICKS && !self.assigns {
                let end = site.new.max_offset(TOPIC, 0).await.unwrap();
                self.skipped
                    .set(end - min_offset(&site.new, TOPIC, 0).await.unwrap());
                self.offsets.borrow_mut().insert(NEW, end);
            }
            let brokers: Vec<_> = self.offsets.borrow().keys().copied().collect();
            for name in brokers.into_iter().filter(|_| !self.is_stalled.get()) {
                let end = site.broker(name).max_offset(TOPIC, 0).await.unwrap();
                self.offsets.borrow_mut().insert(name, end);
                if self.assigns {
                    site.broker(name)
                        .commit_offset("model", TOPIC, 0, end)
                        .await
                        .unwrap();
                }
            }
        }
    }

    pub async fn until_it_reads_the_new_group(&self) {
        until("the consumer reads", async || {
            self.offsets.borrow().get(NEW) > Some(&0)
        })
        .await;
    }
}
