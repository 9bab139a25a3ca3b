//! The import of a store of Apache RocketMQ 4.9 or 5.x.
//!
//! An import has these steps:
//!
//! 1. `source` locks the stores, chooses a replica, and reads its metadata. `catalog` translates
//!    the topics and groups.
//! 2. `target` checks the new directory and its disk. Nothing is written if any step so far has
//!    found an obstacle.
//! 3. `convert` reads the commit log once. `queues` gives each record its queue offset, `pending`
//!    finds the messages that still wait, and `consumers` restores the offsets. `unplaced`
//!    accounts for the records that are in no queue.
//! 4. `target` reads the new log back, and only then lets a node start with it.
//!
//! A dry run executes steps 1 to 3 and discards the output. The source is never written.

mod catalog;
mod consumers;
mod convert;
mod error;
mod pending;
mod queues;
mod report;
mod source;
pub(crate) mod target;
mod unplaced;

use std::path::PathBuf;

use quorumlog_client::rocketmq::BrokerConf;
use quorumlog_config::Config;
use quorumlog_runtime::env::Env;

use self::catalog::Catalog;
pub use self::catalog::supported_topics;
use self::convert::Conversion;
pub use self::error::{Findings, ImportError};
use self::queues::Queues;
pub use self::report::{Progress, QueueReport, RecordCounts, Report};
use self::source::Source;
pub use self::source::conf::load_conf;
pub use self::source::resolved;
use self::target::{Discard, Sink, Target};

/// The parameters of an import.
#[derive(Clone, Debug, Default)]
pub struct Import {
    /// The configuration of the old broker.
    pub conf: BrokerConf,
    /// The stores of the group's replicas. If this is empty, `conf` names the only store.
    pub dirs: Vec<PathBuf>,
    /// The topics to leave out, with their pending messages and consumer offsets.
    pub excluded: Vec<String>,
    /// The names of the [losses](ImportError::Loss) that the operator accepts.
    pub accepted: Vec<String>,
    /// Whether to write nothing. The old broker may then be running.
    pub is_dry_run: bool,
}

impl Import {
    /// Imports the store into the data directory of the node `config`. Blocks, and must not be
    /// called from async code.
    ///
    /// The import has succeeded if the findings have no obstacle. Otherwise the report may be
    /// incomplete, and the data directory is unchanged or no node can start with it.
    pub fn run(
        &self,
        config: &Config,
        env: &Env,
        progress: &mut dyn FnMut(Progress),
    ) -> (Report, Findings) {
        let (mut report, mut findings) = (Report::default(), Findings::accepting(&self.accepted));
        let result = self.execute(config, env, progress, &mut report, &mut findings);
        findings.keep(result);
        (report, findings)
    }

    fn execute(
        &self,
        config: &Config,
        env: &Env,
        progress: &mut dyn FnMut(Progress),
        report: &mut Report,
        findings: &mut Findings,
    ) -> Result<(), ImportError> {
        let source = Source::open(&self.conf, &self.dirs, self.is_dry_run, findings)?;
        findings.keep(source.check_apart(&config.dir));
        report.source.clone_from(&source.replica.root);
        report.reason.clone_from(&source.reason);
        report.metadata_source.clone_from(&source.metadata_root);
        self.compare_configurations(config, findings);
        let mut catalog = Catalog::new(&source.tables, &self.excluded, findings);
        catalog.check_priority_order(&self.conf, findings);
        let queues = Queues::open(&source, &self.conf, &mut catalog, findings)?;
        target::check(config, env, queues.size(&source), findings);
        let mut target = match self.is_dry_run {
            true => None,
            false if findings.obstacles.is_empty() => Some(Target::create(config, env)?),
            false => return Ok(()),
        };
        let sink: &mut dyn Sink = match &mut target {
            Some(target) => target,
            None => &mut Discard,
        };
        let conversion = Conversion {
            source: &source,
            catalog,
            queues,
            config,
            now_ms: env.clock.wall_ms(),
            sink,
            findings,
            report,
        };
        conversion.run(progress)?;
        match target.filter(|_| findings.obstacles.is_empty()) {
            Some(target) => target.finish(env.clock.wall_ms(), &mut report.queues, progress),
            None => Ok(()),
        }
    }

    /// Warns about the new settings that clients or old messages would notice.
    fn compare_configurations(&self, config: &Config, findings: &mut Findings) {
        let old_name = self.conf.value("brokerName");
        if let Some(old) = old_name.filter(|old| *old != config.broker_name) {
            findings.warn(format!(
                "brokerName changes from {old} to {}. Clients identify queues by that name, so \
                 broadcasting consumers lose their offsets and keys can move to other queues",
                config.broker_name
            ));
        }
        let hours = config.retention.hours;
        let old_hours = self.conf.number("fileReservedTime");
        if let Some(old) = old_hours.filter(|old| *old > hours.into()) {
            findings.warn(format!(
                "fileReservedTime falls from {old} to {hours} hours, so older messages will expire"
            ));
        }
    }
}
