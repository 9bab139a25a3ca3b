//! `quorumlog bench latency`: an open-loop benchmark at fixed rates.
//!
//! A closed-loop generator sends less while the broker stalls, so its percentiles omit most of the
//! stall (coordinated omission). Here every message has a scheduled send time that does not depend
//! on the broker, and every latency is measured from that time. A message without an
//! acknowledgement or a delivery stays in the percentiles, with an infinite latency.
//!
//! The producers and the consumers share one thread and one clock. The number of a message is in
//! its request id and in its unique key, and determines its scheduled time.

mod consumer;
mod groups;
mod ledger;
mod measurement;
mod producer;
mod schedule;

use std::cell::RefCell;
use std::fmt::Display;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorumlog_raft::env::PeerStream;
use tokio::runtime::Builder;
use tokio::task::LocalSet;

use self::consumer::Consumer;
use self::groups::Groups;
use self::ledger::Ledger;
use self::measurement::Measurement;
use self::producer::Producer;
use self::schedule::Schedule;
use super::args::LatencyArgs;
use super::target::{Finder, Target};
use super::template::{Keys, Shape, Template, run_id};
use super::window;
use crate::cli::client::Identity;
use crate::cli::error::runtime;
use crate::cli::{CliError, CliResult};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which the end of a run is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Measures each rate and prints its result. The exit status is 1 if any result has a problem.
pub(super) fn run(args: &LatencyArgs) -> CliResult {
    let finder = Finder::new(&args.common)?;
    let mut status = ExitCode::SUCCESS;
    for &rate in &args.rates {
        let measurement = measure(args, &finder.find_or_create()?, rate)?;
        measurement.print(args.common.json);
        if !measurement.problems.is_empty() {
            status = ExitCode::FAILURE;
        }
    }
    finder.check_complete()?;
    Ok(status)
}

/// Measures one rate, with new connections and new consumer groups. Blocks.
fn measure(args: &LatencyArgs, targets: &[Target], rate: u32) -> Result<Measurement, CliError> {
    let run = run_id();
    let groups = Groups::new(run, args.groups, targets);
    let consumers = groups.create(&args.common.topic, args.pop)?;
    let producers = producers(args, targets, run);
    let runtime = runtime(&mut Builder::new_current_thread())?;
    let senders = runtime.block_on(connect(producers, |producer| &producer.address))?;
    let receivers = runtime.block_on(connect(consumers, |consumer| &consumer.target.address))?;

    let schedule = Schedule::new(Instant::now(), rate, args.warm_up, args.duration)?;
    let ledger = Rc::new(RefCell::new(Ledger::new(schedule, args.groups as usize)));
    let tasks = start(senders, receivers, &ledger);
    let deadline = schedule.window().end + Duration::from_secs_f64(args.drain);
    let (pids, json) = (args.common.pids.clone(), args.common.json);
    // Reading `/proc` blocks, and must not delay the sends.
    let watcher = std::thread::spawn(move || window::watch(schedule.window(), &pids, json));
    tasks.block_on(&runtime, settle(&ledger, deadline));
    drop(tasks);
    let window = watcher
        .join()
        .map_err(|_| CliError::new("a thread of the load generator panicked"))??;
    Ok(Measurement::new(args, targets, &ledger.borrow(), &window))
}

/// Returns the producers. A producer sends to one target, so each target needs one.
fn producers(args: &LatencyArgs, targets: &[Target], run: u64) -> Vec<Producer> {
    let count = args.common.connections.max(targets.len() as u32);
    let born_ms = chrono::Utc::now().timestamp_millis();
    let template = |target: &Target, queue| {
        let shape = Shape {
            topic: &args.common.topic,
            queue,
            queues: target.queues,
            size: args.size as usize,
            batch: 1,
            timers: false,
        };
        Template::new(&shape, born_ms, Identity::get().credentials.as_ref())
    };
    let producer = |(first, target): (u32, &Target)| Producer {
        address: target.address.clone(),
        templates: Vec::from_iter((0..target.queues).map(|queue| template(target, queue))),
        keys: Keys::new(run, 0),
        first,
        stride: count,
    };
    (0..count)
        .zip(targets.iter().cycle())
        .map(producer)
        .collect()
}

/// Clients, each with its connection.
type Connected<T> = Vec<(T, Box<dyn PeerStream>)>;

async fn connect<T>(clients: Vec<T>, address: fn(&T) -> &str) -> Result<Connected<T>, CliError> {
    let (net, mut connected) = (Identity::get().net(), Vec::new());
    for client in clients {
        let address = address(&client);
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, net.connect(address)).await;
        let stream = (stream.unwrap_or_else(|timeout| Err(timeout.into())))
            .map_err(|error| CliError::new(format!("cannot connect to {address}: {error}")))?;
        connected.push((client, stream));
    }
    Ok(connected)
}

/// Starts a task for each connection. A failed connection is recorded, and is not reopened.
fn start(
    producers: Connected<Producer>,
    consumers: Connected<Consumer>,
    ledger: &Rc<RefCell<Ledger>>,
) -> LocalSet {
    fn failed(ledger: &RefCell<Ledger>, role: &str, address: &str, error: impl Display) {
        let kind = format!("a {role}'s connection to {address} failed");
        ledger.borrow_mut().record_error(kind, error);
    }
    let tasks = LocalSet::new();
    for (mut consumer, stream) in consumers {
        let ledger = Rc::clone(ledger);
        tasks.spawn_local(async move {
            let Err(error) = consumer.run(stream, &ledger).await;
            failed(&ledger, "consumer", &consumer.target.address, error);
        });
    }
    for (mut producer, stream) in producers {
        let ledger = Rc::clone(ledger);
        tasks.spawn_local(async move {
            let Err(error) = producer.run(stream, &ledger).await;
            failed(&ledger, "producer", &producer.address, error);
        });
    }
    tasks
}

/// Waits until the schedule has ended and nothing is outstanding, or until `deadline`.
async fn settle(ledger: &RefCell<Ledger>, deadline: Instant) {
    let end = ledger.borrow().schedule.window().end;
    tokio::time::sleep_until(end.into()).await;
    while !ledger.borrow().is_settled() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
