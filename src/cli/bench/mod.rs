//! `quorumlog bench`: a load generator for any RocketMQ-compatible broker, and a disk benchmark.
//!
//! The generator often shares a machine with the broker, so it must use little CPU. It therefore
//! bypasses the general remoting client: send requests are encoded once and patched, and responses
//! are only scanned for their request id (`opaque`) and code.

mod consume;
mod disk;
mod load;
mod procs;
mod produce;
mod report;
mod target;
mod template;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};

pub(super) use self::disk::sync_p99;
use super::CliResult;

#[derive(Subcommand, Debug)]
pub(super) enum BenchCommand {
    /// Send messages as fast as the broker acknowledges them
    Produce(ProduceArgs),
    /// Consume a backlog, and check that no queue offset is missing
    Consume(ConsumeArgs),
    /// Measure the fsync latency and synchronous write throughput of a disk
    Disk(DiskArgs),
}

/// The options that `produce` and `consume` share.
#[derive(Args, Debug)]
struct Common {
    /// Name server addresses
    #[arg(
        long,
        value_name = "HOST:PORT[;HOST:PORT]",
        default_value = "127.0.0.1:9876"
    )]
    namesrv: String,
    /// Connect to this broker instead of using a name server
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "namesrv")]
    broker: Option<String>,
    /// The topic; `produce` creates it if it does not exist
    #[arg(long, default_value = "BenchTopic")]
    topic: String,
    /// Number of queues of a new topic; also assumed if --broker cannot report the topic's route
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    queues: u32,
    /// Number of connections
    #[arg(long, short = 'c', default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=4096))]
    connections: u32,
    /// Process ids of the brokers, to report their CPU time and memory
    #[arg(long, value_delimiter = ',', value_name = "PID,PID")]
    pids: Vec<u32>,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
pub(super) struct ProduceArgs {
    #[command(flatten)]
    common: Common,
    /// Requests in flight on each connection
    #[arg(long, short = 'i', default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    in_flight: u32,
    /// Size of a message body, in bytes
    #[arg(long, short = 's', default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=4_194_304))]
    size: u32,
    /// Messages per request; more than 1 uses batch sends (SEND_BATCH_MESSAGE)
    #[arg(long, short = 'b', default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    batch: u32,
    /// Send timer messages with delays between one hour and three days
    #[arg(long, conflicts_with = "batch")]
    timers: bool,
    /// Give each connection N topics of its own (TOPIC-0, TOPIC-1, ...); requires
    /// autoCreateTopicEnable
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    topics_each: Option<u32>,
    /// Duration of the measurement, in seconds
    #[arg(long, short = 'd', default_value_t = 10.0, value_parser = seconds)]
    duration: f64,
    /// Duration of the warm-up before the measurement, in seconds
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    warm_up: f64,
    /// Number of load generator threads
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    threads: u32,
}

#[derive(Args, Debug)]
pub(super) struct ConsumeArgs {
    #[command(flatten)]
    common: Common,
    /// Maximum number of messages per pull
    #[arg(long, short = 'n', default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=1024))]
    messages: u32,
    /// Time limit in seconds; the run ends earlier when the backlog is consumed
    #[arg(long, short = 'd', default_value_t = 60.0, value_parser = seconds)]
    duration: f64,
}

#[derive(Args, Debug)]
pub(super) struct DiskArgs {
    /// A directory on the disk to measure; the test file is removed afterwards
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Duration of each of the two measurements, in seconds
    #[arg(long, short = 'd', default_value_t = 3.0, value_parser = seconds)]
    duration: f64,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

/// Parses a number of seconds, from zero to one day.
fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if (0.0..=86_400.0).contains(&number) => Ok(number),
        _ => Err("expected a number of seconds from 0 to 86400".to_string()),
    }
}

pub(super) fn run(command: BenchCommand) -> CliResult {
    match command {
        BenchCommand::Produce(args) => produce::run(&args),
        BenchCommand::Consume(args) => consume::run(&args),
        BenchCommand::Disk(args) => disk::run(&args),
    }
}

/// Creates a progress bar with `length` steps, which is drawn only on a terminal.
fn progress(length: u64, template: &str) -> ProgressBar {
    let bar = ProgressBar::new(length);
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
