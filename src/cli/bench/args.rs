//! Command-line options of the `bench` subcommands.

use std::path::PathBuf;

use clap::Args;

use crate::args::duration;
use crate::client::default_name_servers;

/// The options that `produce`, `consume` and `latency` share.
#[derive(Args, Debug)]
pub(super) struct Common {
    /// Name server addresses; NAMESRV_ADDR sets the default
    #[arg(short, long, value_name = "HOST:PORT[;HOST:PORT]")]
    #[arg(default_value = default_name_servers())]
    pub(super) namesrv: String,
    /// Connect to this broker instead of using a name server
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "namesrv")]
    pub(super) broker: Option<String>,
    /// Use only the broker group with this brokerName [default: all groups that have the topic]
    #[arg(long, value_name = "NAME", conflicts_with = "broker")]
    pub(super) broker_name: Option<String>,
    /// The topic; `produce` and `latency` create it if it does not exist
    #[arg(short, long, default_value = "BenchTopic")]
    pub(super) topic: String,
    /// Number of queues of a new topic; also assumed if --broker cannot report the topic's route
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) queues: u32,
    /// Number of connections; each broker group gets at least one
    #[arg(long, default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(super) connections: u32,
    /// Process ids of the brokers, to report their CPU time and memory
    #[arg(long, value_delimiter = ',', value_name = "PID,PID")]
    pub(super) pids: Vec<u32>,
    /// Print each result as one JSON object
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ProduceArgs {
    #[command(flatten)]
    pub(super) common: Common,
    /// Requests in flight on each connection
    #[arg(long, short = 'i', default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) in_flight: u32,
    /// Size of a message body, in bytes
    #[arg(long, short = 's', default_value_t = 1024)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=4_194_304))]
    pub(super) size: u32,
    /// Messages per request; more than 1 uses batch sends (SEND_BATCH_MESSAGE)
    #[arg(long, short = 'b', default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) batch: u32,
    /// Send timer messages with delays between one hour and three days
    #[arg(long, conflicts_with = "batch")]
    pub(super) timers: bool,
    /// Give each connection N topics of its own (TOPIC-0, TOPIC-1, ...); requires
    /// autoCreateTopicEnable
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) topics_each: Option<u32>,
    /// Create N topics (TOPIC-0, TOPIC-1, ...) with --queues queues each, and send to all queues
    #[arg(long, value_name = "N", conflicts_with = "topics_each")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=200_000))]
    pub(super) topics: Option<u32>,
    /// Duration of the measurement
    #[arg(long, short = 'd', default_value = "10s", value_parser = seconds)]
    pub(super) duration: f64,
    /// Duration of the warm-up before the measurement
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = seconds)]
    pub(super) warm_up: f64,
    /// Number of load generator threads
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub(super) threads: u32,
}

#[derive(Args, Debug)]
pub(crate) struct ConsumeArgs {
    #[command(flatten)]
    pub(super) common: Common,
    /// Maximum number of messages per pull
    #[arg(long, short = 'b', default_value_t = 32)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) batch: u32,
    /// Time limit; the run ends earlier when the backlog is consumed
    #[arg(long, short = 'd', default_value = "60s", value_parser = seconds)]
    pub(super) duration: f64,
}

#[derive(Args, Debug)]
pub(crate) struct LatencyArgs {
    #[command(flatten)]
    pub(super) common: Common,
    /// Send rates in messages per second, which are measured one after the other
    #[arg(
        long = "rate",
        required_unless_present = "in_flight",
        value_delimiter = ','
    )]
    #[arg(value_name = "RATE,RATE", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) rates: Vec<u32>,
    /// Run a closed loop instead: each connection keeps this many sends in flight until all groups
    /// have consumed them
    #[arg(long, short = 'i', conflicts_with = "rates")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) in_flight: Option<u32>,
    /// Messages per send
    #[arg(long, short = 'b', default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) batch: u32,
    /// Size of a message body, in bytes
    #[arg(long, short = 's', default_value_t = 1024)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=4_194_304))]
    pub(super) size: u32,
    /// Number of consumer groups; each group receives every message over its own connection
    #[arg(long = "consumer-groups", value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub(super) groups: u32,
    /// Pop and acknowledge the messages instead of pulling them
    #[arg(long)]
    pub(super) pop: bool,
    /// Send, receive and acknowledge through this gRPC port of a node or of RocketMQ's proxy
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "pop")]
    pub(super) grpc: Option<String>,
    /// Duration of the measurement at each rate
    #[arg(long, short = 'd', default_value = "10s", value_parser = seconds)]
    pub(super) duration: f64,
    /// Duration of the warm-up at each rate
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = seconds)]
    pub(super) warm_up: f64,
    /// Time limit for outstanding responses and messages after each measurement
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = seconds)]
    pub(super) drain: f64,
    /// Name of the measured system in the results [default: the broker addresses]
    #[arg(long)]
    pub(super) name: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct DiskArgs {
    /// A directory on the disk to measure; the test file is removed afterwards
    #[arg(long, default_value = ".")]
    pub(super) dir: PathBuf,
    /// Duration of each of the two measurements
    #[arg(long, short = 'd', default_value = "3s", value_parser = seconds)]
    pub(super) duration: f64,
    /// Print the result as one JSON object
    #[arg(long)]
    pub(super) json: bool,
}

/// Parses a duration of at most one day into seconds.
fn seconds(text: &str) -> Result<f64, String> {
    match duration(text).map_err(|why| why.to_string())?.as_secs_f64() {
        seconds @ ..=86_400.0 => Ok(seconds),
        _ => Err("the duration must be at most 24h".to_string()),
    }
}
