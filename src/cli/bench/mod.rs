//! `quorumlog bench`: a load generator for any RocketMQ-compatible broker, and a disk benchmark.
//!
//! The generator often shares a machine with the broker, so it must use little CPU. It therefore
//! bypasses the general remoting client: send requests are encoded once and patched, and responses
//! are only scanned for their request id (`opaque`) and code.

mod args;
mod consume;
mod disk;
mod latency;
mod load;
mod procs;
mod produce;
mod replies;
mod report;
mod target;
mod template;
mod window;

use clap::Subcommand;

use self::args::{ConsumeArgs, DiskArgs, LatencyArgs, ProduceArgs};
pub(super) use self::disk::sync_p99;
use super::CliResult;

#[derive(Subcommand, Debug)]
pub(super) enum BenchCommand {
    /// Send messages as fast as the broker acknowledges them
    Produce(ProduceArgs),
    /// Consume a backlog, and check that no queue offset is missing
    Consume(ConsumeArgs),
    /// Measure the whole path from the send to the consumer, at fixed rates or in a closed loop
    Latency(LatencyArgs),
    /// Measure the fsync latency and synchronous write throughput of a disk
    Disk(DiskArgs),
}

pub(super) fn run(command: BenchCommand) -> CliResult {
    match command {
        BenchCommand::Produce(args) => produce::run(&args),
        BenchCommand::Consume(args) => consume::run(&args),
        BenchCommand::Latency(args) => latency::run(&args),
        BenchCommand::Disk(args) => disk::run(&args),
    }
}
