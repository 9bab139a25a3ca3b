//! `quorumlog migrate`: moves the traffic of a running RocketMQ broker group to a quorumlog group
//! under the same name servers.

use quorumlog_migration::{AccountsSummary, Backlog, Context, Migration, observe_once};
use serde::Serialize;
use serde_json::json;

use super::procedure::{self, Options, Servers, SpreadArgs, WatchArgs, perform};
use crate::CliError;
use crate::args::Confirm;

const SEND_BACK_WARNING: &str = "WARNING: a draining broker refuses send-backs. Go clients up to \
                                 v2.1.2 and old C++ clients ignore that, and lose the messages \
                                 that they fail to consume. Upgrade them first.";

#[derive(clap::Args, Debug)]
pub(crate) struct MigrateArgs {
    /// The brokerName of the RocketMQ group
    #[arg(long, value_name = "NAME")]
    from: String,
    /// The brokerName of the quorumlog group
    #[arg(long, value_name = "NAME", required_unless_present = "undo")]
    into: Option<String>,
    /// Let producers send to the RocketMQ group again
    #[arg(long, conflicts_with = "dry_run")]
    undo: bool,
    /// Keep the order per key of these topics, by pausing their sends until they have drained
    #[arg(long, value_name = "TOPIC[,TOPIC]", value_delimiter = ',')]
    #[arg(requires = "into")]
    ordered: Vec<String>,
    /// Confirm that only Java remoting clients send to the ordered topics of several groups
    #[arg(long, requires = "ordered")]
    only_java_producers: bool,
    /// Confirm that the other clients in these groups send to no ordered topic
    #[arg(long, value_name = "GROUP[,GROUP]", value_delimiter = ',')]
    unrelated_producers: Vec<String>,
    /// Drain although this group has Go or C++ consumers, which may lose the messages that they
    /// fail to consume; may be repeated
    #[arg(long, value_name = "GROUP")]
    accept_send_back_loss: Vec<String>,
    #[command(flatten)]
    spread: SpreadArgs,
    #[command(flatten)]
    watch: WatchArgs,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    servers: Servers,
}

impl Options for MigrateArgs {
    fn apply(&self, context: &mut Context) {
        let decisions = &mut context.decisions;
        decisions.has_only_java_producers = self.only_java_producers;
        decisions
            .unrelated_producers
            .clone_from(&self.unrelated_producers);
        decisions
            .send_back_losers
            .clone_from(&self.accept_send_back_loss);
    }
}

/// The fields that a dry run and a migration both print.
#[derive(Serialize)]
struct MigrationPlan<'a> {
    from: &'a str,
    into: Option<&'a str>,
    accounts: AccountsSummary<'a>,
}

/// The output of `migrate --dry-run`.
#[derive(Serialize)]
struct DryRunOutput<'a> {
    #[serde(flatten)]
    plan: MigrationPlan<'a>,
    backlog: &'a [Backlog],
    dry_run: bool,
}

pub(crate) fn run(args: &MigrateArgs) -> Result<(), CliError> {
    let from = &args.from;
    let format = args.servers.format;
    let context = &args.servers.context(&[args, &args.spread, &args.watch]);
    let migration = Migration {
        context,
        from: from.clone(),
        into: args.into.clone().unwrap_or_default(),
        ordered: args.ordered.clone(),
        accounts: args.spread.accounts(),
    };
    if args.undo {
        perform(migration.undo())?;
        let text = format!(
            "{from} accepts sends again. Keep the new group running until `quorumlog broker-group \
             drain NAME` and `quorumlog broker-group backlog NAME` have succeeded."
        );
        return format.print(&json!({"from": from, "accepts_sends": true}), &text);
    }
    if !args.confirm.dry_run {
        perform(migration.end_pause())?;
    }
    let preview = perform(migration.preview())?;
    format.step(&procedure::describe(&preview));
    format.step(SEND_BACK_WARNING);
    if !args.ordered.is_empty() && !preview.has_begun {
        format.step(&format!(
            "WARNING: sends of {} will pause.",
            args.ordered.join(", ")
        ));
    }
    let plan = MigrationPlan {
        from,
        into: args.into.as_deref(),
        accounts: preview.accounts.summary(),
    };
    if args.confirm.dry_run {
        let backlog = perform(observe_once(context, from))?.backlog;
        let json = DryRunOutput {
            plan,
            backlog: &backlog,
            dry_run: true,
        };
        format.print(&json, &procedure::table(&backlog))?;
        perform(migration.check(&preview))?;
        return perform(migration.check_lag());
    }
    perform(migration.check(&preview))?;
    if !preview.has_begun {
        args.confirm.require_word("migrate")?;
    }
    procedure::conclude(from, &perform(migration.run(&preview))?, &plan, format)
}
