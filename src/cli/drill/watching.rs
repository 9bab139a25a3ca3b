//! `quorumlog drill watch`: measures a cluster while the operator injects the faults.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorumlog_drills::drill::report::Target;
use quorumlog_drills::drill::{Created, Settings, Watch, Watched, watch};
use tokio::runtime::Builder;

use super::report::{Clock, create_output_dir, finish, places};
use super::stage::{next_signal, remove_created};
use super::terminal::{self, print_line};
use crate::args::{Format, positive_duration};
use crate::client::default_name_servers;
use crate::{CliError, CliResult, runtime};

#[derive(Args, Debug)]
pub(crate) struct WatchArgs {
    /// Name server addresses of the cluster; NAMESRV_ADDR sets the default
    #[arg(short, long, value_name = "HOST:PORT[;HOST:PORT]")]
    #[arg(default_value = default_name_servers())]
    namesrv: String,
    /// Measure only the broker group with this brokerName [default: all groups]
    #[arg(long, value_name = "NAME")]
    broker_name: Option<String>,
    /// The topic to create and keep; it must not exist [default: a temporary topic]
    #[arg(short, long)]
    topic: Option<String>,
    /// Duration of the measurement
    #[arg(short, long, default_value = "60s", value_parser = length)]
    duration: Duration,
    /// A shell command that injects a fault. Repeatable; the commands run at even intervals
    #[arg(long, value_name = "COMMAND")]
    hook: Vec<String>,
    /// Output directory for report.json, report.html and the operation history
    #[arg(long, value_name = "DIR", default_value = "drill-report")]
    out: PathBuf,
    /// Probe messages per second, in total across the nodes of each group
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(200..=5000))]
    rate: u32,
    /// Lowest timeout of each probe request; raised if the cluster is slow
    #[arg(long, value_name = "DURATION", default_value = "50ms", value_parser = positive_duration)]
    probe_timeout: Duration,
    /// Random seed for the message contents
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    format: Format,
}

/// Parses a duration from one second to one day.
fn length(text: &str) -> Result<Duration, String> {
    match positive_duration(text).map_err(|why| why.to_string())? {
        length if (1..=86_400).contains(&length.as_secs()) => Ok(length),
        _ => Err("the duration must be from 1s to 24h".to_owned()),
    }
}

pub(super) fn run(args: &WatchArgs) -> CliResult {
    terminal::set_format(args.format);
    create_output_dir(&args.out)?;
    let clock = Clock::start();
    let what = Watch {
        name_servers: args.namesrv.clone(),
        broker: args.broker_name.clone(),
        topic: args.topic.clone(),
        length: args.duration,
        hooks: args.hook.clone(),
        settings: Settings {
            repeat: 1,
            rate: args.rate,
            probe_timeout: args.probe_timeout,
            seed: args.seed,
            out: args.out.clone(),
            keep_histories: true,
            downtime_only: true,
            created: Created::default(),
        },
    };
    let runtime = runtime(&mut Builder::new_multi_thread())?;
    let watched = runtime.block_on(watch_until_interrupted(&what));
    runtime.block_on(remove_created(&what.settings.created));
    let watched = watched?;
    for drill in &watched.drills {
        let lines = terminal::drill_lines(drill);
        print_line(format_args!("\n{}:\n{lines}", drill.name));
    }
    let target = Target {
        what: format!(
            "{}, found through {}",
            watched.brokers.join(", "),
            args.namesrv
        ),
        nodes: places(&watched.nodes),
        rate: args.rate,
        seed: args.seed,
    };
    finish(&clock, target, watched.drills, &args.out)
}

/// Runs the watch. The first signal ends the measurement, and a second signal abandons the report.
async fn watch_until_interrupted(what: &Watch) -> Result<Watched, CliError> {
    let stop = next_signal()?;
    let first = next_signal()?;
    let progress = |line: &str| print_line(format_args!("  {line}"));
    let mut watching = std::pin::pin!(watch(what, stop, progress));
    tokio::select! {
        watched = &mut watching => return watched.map_err(CliError::of),
        () = first => {}
    }
    let second = next_signal()?;
    print_line(format_args!(
        "  interrupted; press Ctrl-C again to exit without a report"
    ));
    tokio::select! {
        watched = watching => watched.map_err(CliError::of),
        () = second => Err(CliError::new("interrupted")),
    }
}
