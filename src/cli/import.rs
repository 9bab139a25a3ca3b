//! `quorumlog import`. [`quorumlog_broker::import`] implements it.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use quorumlog_broker::import::{Findings, Import, RecordCounts, Report, load_conf};
use quorumlog_client::rocketmq::BrokerConf;
use quorumlog_client::split_addresses;
use quorumlog_migration::PLACEHOLDER_ID;
use quorumlog_runtime::env::Env;
use serde::Serialize;
use serde_json::{Value, json};

use crate::admin::output::{self, counted};
use crate::args::ProgressLine;
use crate::client::{call_first, concurrently};
use crate::error::{CliError, CliResult};
use crate::recover::{check_user, load, other_nodes};
use crate::serve;

const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args, Debug)]
pub(crate) struct ImportArgs {
    /// Configuration file of the stopped RocketMQ broker
    #[arg(long, value_name = "OLD_BROKER_CONF")]
    from: PathBuf,
    /// Configuration file of the new node; its storePathRootDir must be empty
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    config: PathBuf,
    /// Read this store instead of the one in --from; repeat it for each replica of the group
    #[arg(long, value_name = "DIR")]
    from_dir: Vec<PathBuf>,
    /// Leave out this topic, with its pending messages and consumer offsets; may be repeated
    #[arg(long, value_name = "TOPIC")]
    exclude_topic: Vec<String>,
    /// Continue without the messages that the obstacle with this name describes; may be repeated
    #[arg(long, value_name = "NAME")]
    accept_loss: Vec<String>,
    /// Read the whole store and list all obstacles, but write nothing; RocketMQ may be running
    #[arg(long)]
    dry_run: bool,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// The output of `import`.
#[derive(Serialize)]
struct ImportOutput<'a> {
    #[serde(flatten)]
    report: &'a Report,
    imported: bool,
    warnings: &'a [String],
    obstacles: Vec<String>,
}

pub(crate) fn run(args: &ImportArgs) -> CliResult {
    let config = load(&args.config)?;
    let import = Import {
        conf: load_conf(&args.from).map_err(CliError::of)?,
        dirs: args.from_dir.clone(),
        excluded: args.exclude_topic.clone(),
        accepted: args.accept_loss.clone(),
        is_dry_run: args.dry_run,
    };
    if !args.dry_run {
        check_user(&config.dir)?;
        check_unregistered(&import.conf)?;
    }
    serve::keep_new_files_private();
    let (report, findings) =
        import.run(&config, &Env::real(), &mut ProgressLine::of_log("reading"));
    let outcome = match (findings.obstacles.len(), args.dry_run) {
        (0, true) => Ok("The store can be imported. Nothing was written.".to_string()),
        (0, false) => Ok(format!(
            "Imported into {} and read back. Start this node{}.",
            config.dir.display(),
            other_nodes(&config)
        )),
        (count, _) => Err(CliError::new(format!(
            "nothing was imported because of {}. RocketMQ's store is unchanged",
            counted(count as i64, "obstacle")
        ))),
    };
    let text = text(&report, &findings) + outcome.as_deref().unwrap_or_default();
    let json = ImportOutput {
        report: &report,
        imported: outcome.is_ok() && !args.dry_run,
        warnings: &findings.warnings,
        obstacles: findings.obstacles.iter().map(ToString::to_string).collect(),
    };
    // The report has paths, which have no JSON form unless they are UTF-8.
    let json = serde_json::to_value(json).map_err(CliError::of)?;
    output::print(args.json, &json, &text)?;
    outcome.map(|_| ExitCode::SUCCESS)
}

/// Fails if a name server of the old broker still lists its group. A file lock cannot show that a
/// replica on another machine still accepts messages.
fn check_unregistered(conf: &BrokerConf) -> Result<(), CliError> {
    let Some((name, servers)) = conf.value("brokerName").zip(conf.value("namesrvAddr")) else {
        return Ok(());
    };
    let listings = concurrently(split_addresses(servers), |server| {
        call_first(server, NAME_SERVER_TIMEOUT, async |connection| {
            connection.cluster_info().await
        })
    });
    for listing in listings {
        match listing.map(|mut info| info.broker_addr_table.remove(name)) {
            Ok(Some(group)) if group.broker_addrs.keys().any(|id| *id != PLACEHOLDER_ID) => {
                return Err(CliError::new(format!(
                    "the name servers still list {name} at {}, so the import could miss messages. \
                     Stop all brokers of that group. To rehearse with a copy of the store, remove \
                     namesrvAddr from a copy of the old configuration file",
                    Vec::from_iter(group.broker_addrs.into_values()).join(", ")
                )));
            }
            Ok(_) => {}
            Err(error) => note!("warning: cannot check that {name} has stopped: {error}"),
        }
    }
    Ok(())
}

fn text(report: &Report, findings: &Findings) -> String {
    let mut lines = Vec::new();
    if !report.reason.is_empty() {
        let (source, metadata) = (report.source.display(), report.metadata_source.display());
        lines.push(format!(
            "Messages come from {source}, because {}.",
            report.reason
        ));
        lines.push(format!(
            "Topics, groups and offsets come from {metadata}.\n"
        ));
    }
    // The counts are incomplete after an obstacle.
    if findings.obstacles.is_empty() {
        let range = |(first, end): (i64, i64)| format!("{first}..{end}");
        let rows = report.queues.iter().map(|queue| {
            let (old, new) = (range(queue.old), queue.new.map(range));
            json!({"topic": queue.topic, "queue": queue.queue, "old": old, "new": new})
        });
        let columns = ["topic", "queue", "old", "new"];
        lines.push(output::table(
            &columns,
            &Vec::from_iter(rows),
            "no messages",
        ));
        let counts = [
            (report.messages as i64, "message"),
            (report.topics as i64, "topic"),
            (report.groups as i64, "consumer group"),
            (report.offsets as i64, "consumer offset"),
            (report.delayed as i64, "delayed message"),
            (report.timers as i64, "timer message"),
            (report.transactions as i64, "open transaction"),
            (report.popped as i64, "unacknowledged POP message"),
        ];
        let counts = counts.map(|(count, what)| counted(count, what));
        lines.push(format!(
            "{}\nPending: {}",
            counts[..4].join(", "),
            counts[4..].join(", ")
        ));
        lines.push(balance(report));
    }
    // These lines can quote names from a hostile file.
    let line = |text: String| output::cell(&Value::String(text));
    lines.extend(
        findings
            .warnings
            .iter()
            .map(|warning| line(format!("warning: {warning}"))),
    );
    lines.extend(
        findings
            .obstacles
            .iter()
            .map(|obstacle| line(format!("obstacle: {obstacle}"))),
    );
    lines.join("\n") + "\n"
}

fn balance(report: &Report) -> String {
    let RecordCounts {
        total,
        imported,
        internal,
        deleted,
        excluded,
        lost,
    } = report.records;
    format!(
        "Records: {total} = {imported} imported + {internal} internal + {deleted} deleted + \
         {excluded} excluded + {lost} lost. {} earlier messages have expired.",
        report.expired
    )
}
