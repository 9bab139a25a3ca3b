//! The connections of one run, and the two threads that serve them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use quorumlog_client::tls;
use quorumlog_runtime::env::PeerStream;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use super::channel::Channel;
use super::consumer::Consumer;
use super::grpc::{GrpcConsumer, GrpcProducer};
use super::ledger::Shared;
use super::pace::Pace;
use super::producer::Producer;
use crate::CliError;
use crate::bench::args::LatencyArgs;
use crate::bench::target::Target;
use crate::bench::template::{Keys, Shape, Template};
use crate::client::Identity;
use crate::error::runtime;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of the unsent bytes in a socket. By default, the kernel would accept megabytes of a
/// late producer's backlog, and send them after the end of the run.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

type Task = BoxFuture<'static, io::Result<()>>;
type StartProducer = Box<dyn FnOnce(Pace, Shared) -> Task>;
type StartConsumer = Box<dyn FnOnce(Shared) -> Task>;

/// Connected clients, each with the address of its server. The consumers have their own thread, so
/// that they never wait for a late producer. Dropping the value closes the connections.
pub(super) struct Clients {
    producers: Vec<(String, StartProducer)>,
    consumers: Vec<(String, StartConsumer)>,
    sending: Runtime,
    receiving: Runtime,
}

impl Clients {
    /// Opens all connections. A producer sends to one target, so each target needs one. Blocks.
    pub fn connect(
        args: &LatencyArgs,
        targets: &[Target],
        members: Vec<Consumer>,
        run: u64,
    ) -> Result<Clients, CliError> {
        let thread = |name: &str| {
            runtime(
                Builder::new_multi_thread()
                    .worker_threads(1)
                    .thread_name(name),
            )
        };
        let (sending, receiving) = (thread("producers")?, thread("consumers")?);
        let address_of = |target: &Target| args.grpc.as_ref().unwrap_or(&target.address).clone();
        let (mut producers, mut consumers) = (Vec::new(), Vec::new());
        let count = targets.len().max(args.common.connections as usize);
        for (index, target) in targets.iter().cycle().take(count).enumerate() {
            let address = address_of(target);
            let start = sending.block_on(in_time(&address, producer(args, target, index, run)))?;
            producers.push((address, start));
        }
        for member in members {
            let address = address_of(&member.target);
            let start = receiving.block_on(in_time(&address, consumer(args, member)))?;
            consumers.push((address, start));
        }
        Ok(Clients {
            producers,
            consumers,
            sending,
            receiving,
        })
    }

    /// Starts a task for each connection. A failed connection is recorded, and is not reopened.
    pub fn start(&mut self, ledger: &Shared, in_flight: u32) -> io::Result<()> {
        let recorded = |role: &str, address: String, task: Task| {
            let kind = format!("a {role}'s connection to {address} failed");
            let ledger = Arc::clone(ledger);
            task.unwrap_or_else(move |error| ledger.lock().record_error(kind, error))
        };
        for (address, start) in self.consumers.drain(..) {
            let task = recorded("consumer", address, start(Arc::clone(ledger)));
            self.receiving.spawn(task);
        }
        let (_context, count) = (self.sending.enter(), self.producers.len() as u32);
        for (index, (address, start)) in (0..).zip(self.producers.drain(..)) {
            let pace = Pace::new(ledger, index, count, in_flight)?;
            let task = recorded("producer", address, start(pace, Arc::clone(ledger)));
            self.sending.spawn(task);
        }
        Ok(())
    }
}

async fn producer(
    args: &LatencyArgs,
    target: &Target,
    index: usize,
    run: u64,
) -> io::Result<StartProducer> {
    let keys = Keys::new(run, 0);
    if let Some(address) = &args.grpc {
        let producer = GrpcProducer {
            channel: channel(address, &format!("BenchProducer-{run:x}-{index}")).await?,
            topic: args.common.topic.clone(),
            body: vec![b'q'; args.size as usize].into(),
            batch: args.batch,
            keys,
        };
        let start: StartProducer = Box::new(|pace, ledger| producer.run(pace, ledger).boxed());
        return Ok(start);
    }
    let (stream, templates) = (open(&target.address, None).await?, templates(args, target));
    let start: StartProducer = Box::new(move |pace, ledger| {
        let producer = Producer {
            templates,
            keys,
            turn: index,
            pace,
        };
        producer.run(stream, ledger).map_ok(drop).boxed()
    });
    Ok(start)
}

/// Returns a send request for each queue.
fn templates(args: &LatencyArgs, target: &Target) -> Vec<Template> {
    let born_ms = jiff::Timestamp::now().as_millisecond();
    let template = |queue| {
        let shape = Shape {
            topic: &args.common.topic,
            queue,
            queues: target.queues,
            size: args.size as usize,
            batch: args.batch as usize,
            timers: false,
        };
        Template::new(&shape, born_ms, Identity::get().credentials.as_ref())
    };
    (0..target.queues).map(template).collect()
}

async fn consumer(args: &LatencyArgs, member: Consumer) -> io::Result<StartConsumer> {
    let start: StartConsumer = if let Some(address) = &args.grpc {
        let channel = channel(address, &member.group).await?;
        let consumer = GrpcConsumer::register(channel, member).await?;
        Box::new(|ledger| consumer.run(ledger).map_ok(drop).boxed())
    } else {
        let stream = open(&member.target.address, None).await?;
        Box::new(|ledger| member.run(stream, ledger).map_ok(drop).boxed())
    };
    Ok(start)
}

async fn channel(address: &str, client_id: &str) -> io::Result<Arc<Channel>> {
    Channel::new(open(address, Some("h2")).await?, address, client_id).await
}

/// Opens a connection with the TLS settings of this process. TLS negotiates `protocol` (ALPN).
async fn open(address: &str, protocol: Option<&str>) -> io::Result<Box<dyn PeerStream>> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let _is_supported = SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let stream: Box<dyn PeerStream> = Box::new(socket);
    let Some(connector) = &Identity::get().tls else {
        return Ok(stream);
    };
    let mut config = Arc::clone(connector.config());
    Arc::make_mut(&mut config)
        .alpn_protocols
        .extend(protocol.map(Vec::<u8>::from));
    tls::connect(&config.into(), address, stream).await
}

async fn in_time<T>(
    address: &str,
    connecting: impl Future<Output = io::Result<T>>,
) -> Result<T, CliError> {
    let result = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
    (result.unwrap_or_else(|timeout| Err(timeout.into())))
        .map_err(|error| CliError::new(format!("cannot connect to {address}: {error}")))
}
