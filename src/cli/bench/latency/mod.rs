//! `quorumlog bench latency`: a benchmark of the whole path, from the send to the consumer.
//!
//! A closed-loop generator sends less while the broker stalls, so its percentiles omit most of the
//! stall (coordinated omission). Here every message has a scheduled send time that does not depend
//! on the broker, and every latency is measured from that time. A message without an
//! acknowledgement or a delivery stays in the percentiles, with an infinite latency.
//!
//! With `--in-flight`, the loop is closed through the consumers instead. No backlog can grow, so
//! one short run measures the throughput of the whole path.
//!
//! The number of a message is in its request id and in its unique key, and determines its
//! scheduled time.

mod channel;
mod clients;
mod consumer;
mod groups;
mod grpc;
mod ledger;
mod measurement;
mod pace;
mod producer;
mod schedule;

use std::thread::sleep;
use std::time::{Duration, Instant};

use self::clients::Clients;
use self::groups::Groups;
use self::ledger::{Ledger, Shared};
use self::measurement::Measurement;
use self::schedule::Schedule;
use super::args::LatencyArgs;
use super::target::{Finder, Target, profiles};
use super::template::run_id;
use super::window;
use crate::error::exit_status;
use crate::{CliError, CliResult};

/// The interval at which the end of a run is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time without any response after which the remaining sends of a run count as lost.
const SILENCE: Duration = Duration::from_secs(2);

/// Measures each rate and prints its result. The exit status is 1 if any result has a problem.
pub(super) fn run(args: &LatencyArgs) -> CliResult {
    let finder = Finder::new(&args.common)?;
    let mut is_sustained = true;
    let closed_loop = args.in_flight.map(|_| None);
    for rate in args.rates.iter().copied().map(Some).chain(closed_loop) {
        let measurement = measure(args, &finder.find_or_create()?, rate)?;
        measurement.print(args.common.json);
        is_sustained &= measurement.problems.is_empty();
    }
    finder.check_complete()?;
    Ok(exit_status(is_sustained))
}

/// Measures one rate or the closed loop, with new connections and new consumer groups. Blocks.
fn measure(
    args: &LatencyArgs,
    targets: &[Target],
    rate: Option<u32>,
) -> Result<Measurement, CliError> {
    if args.grpc.is_some() && targets.len() > 1 {
        return Err(CliError::new(
            "--grpc measures one broker group, but the topic is on several. Use a new --topic, \
             and select the group with --broker-name",
        ));
    }
    let (run, profiles, pop) = (run_id(), profiles(targets), args.pop || args.grpc.is_some());
    let groups = Groups::new(run, args.groups, targets);
    let members = groups.create(&args.common.topic, pop)?;
    let mut clients = Clients::connect(args, targets, members, run)?;

    let ledger = begin(args, rate)?.with_groups(args.groups as usize, pop);
    let (measured, ledger) = (ledger.window.clone(), Shared::new(ledger.into()));
    let started = clients.start(&ledger, args.in_flight.unwrap_or_default());
    started.map_err(|error| CliError::new(format!("cannot start the load generator: {error}")))?;
    let deadline = measured.end + Duration::from_secs_f64(args.drain);
    let window = window::watch(measured, &args.common.pids, args.common.json)?;
    while !ledger.lock().is_settled() && Instant::now() < deadline {
        sleep(POLL_INTERVAL);
    }
    let measurement = Measurement::new(args, targets, profiles, &ledger.lock(), &window);
    outlast_backlog(&ledger);
    Ok(measurement)
}

/// Returns the ledger of a run that starts now.
fn begin(args: &LatencyArgs, rate: Option<u32>) -> Result<Ledger, CliError> {
    let now = Instant::now();
    let Some(rate) = rate else {
        let start = now + Duration::from_secs_f64(args.warm_up);
        let end = start + Duration::from_secs_f64(args.duration).max(POLL_INTERVAL);
        return Ok(Ledger::closed_loop(start..end, args.batch));
    };
    let schedule = Schedule::new(now, rate, args.warm_up, args.duration)?;
    Ok(Ledger::at_fixed_rate(schedule.in_batches(args.batch)))
}

/// Blocks while the broker still responds to sends of this run, which would delay the next run.
fn outlast_backlog(ledger: &Shared) {
    let (mut previous, mut changed) = (0, Instant::now());
    while changed.elapsed() < SILENCE {
        let unanswered = ledger.lock().unanswered();
        if unanswered == 0 {
            return;
        }
        if unanswered != previous {
            (previous, changed) = (unanswered, Instant::now());
        }
        sleep(POLL_INTERVAL);
    }
}
