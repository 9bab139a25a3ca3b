//! `quorumlog bench produce`: runs producer connections through a warm-up and a measured interval.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::args::ProduceArgs;
use super::load::{Plan, Tally, drive};
use super::procs;
use super::report::{Latency, Report};
use super::target::{Finder, Target};
use super::template::run_id;
use super::window::{self, Window};
use crate::error::exit_status;
use crate::{CliError, CliResult};

/// The time to wait for outstanding responses after the last request.
const DRAIN: Duration = Duration::from_secs(3);

pub(super) fn run(args: &ProduceArgs) -> CliResult {
    let common = &args.common;
    let mut finder = Finder::new(common)?;
    if let Some(count) = args.topics {
        finder = finder.with_numbered_topics(count)?;
    }
    let targets = finder.find_or_create()?;
    let start = Instant::now();
    let measure_from = start + Duration::from_secs_f64(args.warm_up);
    let plan = Arc::new(Plan {
        finder,
        topic: common.topic.clone(),
        size: args.size as usize,
        batch: args.batch as usize,
        timers: args.timers,
        topics_each: args.topics_each,
        topics: args.topics,
        connections: connection_count(args, &targets) as usize,
        targets: targets.len(),
        in_flight: args.in_flight as usize,
        born_ms: jiff::Timestamp::now().as_millisecond(),
        measure_from,
        measure_until: measure_from + Duration::from_secs_f64(args.duration),
    });
    let run = run_id();
    let threads: Vec<JoinHandle<Result<Tally, CliError>>> = (0..args.threads)
        .map(|thread| {
            let numbers = (thread..connection_count(args, &targets)).step_by(args.threads as usize);
            let (plan, targets) = (Arc::clone(&plan), targets.clone());
            let numbers: Vec<usize> = numbers.map(|n| n as usize).collect();
            std::thread::spawn(move || connections(plan, &targets, &numbers, run))
        })
        .collect();
    let window = window::watch(measure_from..plan.measure_until, &common.pids, common.json)?;
    let mut tally = Tally::new();
    for thread in threads {
        let part = thread
            .join()
            .map_err(|_| CliError::new("a thread of the load generator panicked"))??;
        tally.merge(&part);
    }
    let report = report(args, &targets, &tally, &window);
    report.print(common.json);
    plan.finder.check_complete()?;
    Ok(exit_status(report.messages > 0))
}

/// Returns the number of connections. A connection sends to one target, so each target needs one.
fn connection_count(args: &ProduceArgs, targets: &[Target]) -> u32 {
    args.common.connections.max(targets.len() as u32)
}

/// Runs the connections of one thread until they finish or [`DRAIN`] expires.
fn connections(
    plan: Arc<Plan>,
    targets: &[Target],
    numbers: &[usize],
    run: u64,
) -> Result<Tally, CliError> {
    let tally = Rc::new(RefCell::new(Tally::new()));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| CliError::new(format!("cannot start the load generator: {e}")))?;
    let local = tokio::task::LocalSet::new();
    for &number in numbers {
        let target = targets[number % targets.len()].clone();
        local.spawn_local(drive(
            Arc::clone(&plan),
            target,
            number,
            run,
            Rc::clone(&tally),
        ));
    }
    let until = tokio::time::Instant::from_std(plan.measure_until + DRAIN);
    runtime.block_on(async {
        // Requests that are still in flight at the timeout count as unanswered.
        let _ = tokio::time::timeout_at(until, local).await;
    });
    drop(runtime);
    Rc::try_unwrap(tally).map(RefCell::into_inner).map_err(|_| {
        CliError::new("internal error: a connection of the load generator outlived its thread")
    })
}

fn report(args: &ProduceArgs, targets: &[Target], tally: &Tally, window: &Window) -> Report {
    let messages = tally.acknowledged * u64::from(args.batch);
    let (usage, own) = window.usage(messages);
    let seconds = window.seconds;
    Report {
        what: "produce",
        profiles: super::target::profiles(targets),
        topic: match args.topics {
            Some(count) => format!("{0}-0 to {0}-{1}", args.common.topic, count - 1),
            None => args.common.topic.clone(),
        },
        brokers: targets.iter().map(|t| t.address.clone()).collect(),
        connections: connection_count(args, targets),
        in_flight: args.in_flight,
        messages_a_request: args.batch,
        body_bytes: u64::from(args.size),
        seconds,
        messages,
        messages_per_s: messages as f64 / seconds,
        mb_per_s: messages as f64 * f64::from(args.size) / seconds / 1e6,
        latency: Latency::of(&tally.latency_us),
        codes: tally.codes.clone(),
        remarks: tally.remarks.clone(),
        errors: tally.errors.clone(),
        unanswered: tally.unanswered,
        own_cpu_us_per_message: own,
        cpu_us_per_message: procs::total_cpu(&usage),
        processes: usage,
    }
}
