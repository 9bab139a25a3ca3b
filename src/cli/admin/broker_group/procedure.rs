//! The options and the output that the commands of [`quorumlog_migration`] share.

use std::time::Duration;

use quorumlog_broker::import::supported_topics;
use quorumlog_migration::{
    AccountOptions, Backlog, Context, DrainReport, Event, MoveError, Preview,
};
use quorumlog_protocol::remarks::RemarkCause;
use serde::Serialize;

use crate::admin::broker::REQUEST_TIMEOUT;
use crate::admin::output::{self, counted, to_json};
use crate::args::{Format, duration};
use crate::{CliError, client};

#[derive(clap::Args, Debug)]
pub(crate) struct Servers {
    /// All name servers of the groups; NAMESRV_ADDR sets the default
    #[arg(short, long, value_name = "HOST:PORT[;HOST:PORT]")]
    #[arg(default_value = client::default_name_servers())]
    pub namesrv: String,
    #[command(flatten)]
    pub format: Format,
}

/// A set of options that changes the decisions or the waits of a procedure.
pub(super) trait Options {
    fn apply(&self, context: &mut Context);
}

impl Servers {
    pub(super) fn context(&self, options: &[&dyn Options]) -> Context {
        let format = self.format;
        let report = move |event: &Event| match event {
            Event::Step(text) => format.step(text),
            Event::Waiting(rows) => format.step(&format!("\n{}", table(rows))),
        };
        let mut context = Context::new(
            client::connector(REQUEST_TIMEOUT),
            &self.namesrv,
            supported_topics,
            Box::new(report),
        );
        for options in options {
            options.apply(&mut context);
        }
        context
    }
}

#[derive(clap::Args, Debug)]
pub(crate) struct AbandonArgs {
    /// Do not wait for these topics, consumer groups or keys; may be repeated.
    /// Topic:NAME and Group:NAME distinguish equal names
    #[arg(long, value_name = "NAME[,NAME]", value_delimiter = ',')]
    abandon: Vec<String>,
}

impl Options for AbandonArgs {
    fn apply(&self, context: &mut Context) {
        context.decisions.abandoned.clone_from(&self.abandon);
    }
}

#[derive(clap::Args, Debug)]
pub(crate) struct EvidenceArgs {
    /// Assume that these consumer groups will read the queues of the destination
    #[arg(long, value_name = "GROUP[,GROUP]", value_delimiter = ',')]
    assume_moved: Vec<String>,
    /// This topic gets no queues in the destination; may be repeated
    #[arg(long, value_name = "TOPIC")]
    exclude_topic: Vec<String>,
    #[command(flatten)]
    abandon: AbandonArgs,
}

impl Options for EvidenceArgs {
    fn apply(&self, context: &mut Context) {
        context
            .decisions
            .assumed_moved
            .clone_from(&self.assume_moved);
        context
            .decisions
            .excluded_topics
            .clone_from(&self.exclude_topic);
        self.abandon.apply(context);
    }
}

#[derive(clap::Args, Debug)]
pub(crate) struct KeyArgs {
    /// Keep the order per key of these topics, whose producers you have stopped
    #[arg(long, value_name = "TOPIC[,TOPIC]", value_delimiter = ',')]
    producers_stopped: Vec<String>,
    /// Give up the order per key of these ordered topics
    #[arg(long, value_name = "TOPIC[,TOPIC]", value_delimiter = ',')]
    accept_reorder: Vec<String>,
    /// Do not change the ordered topics if their consumers are further behind than this
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    max_lag: Duration,
    /// The time in which all clients refresh their routes
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    route_wait: Duration,
}

impl Options for KeyArgs {
    fn apply(&self, context: &mut Context) {
        context
            .decisions
            .stopped_topics
            .clone_from(&self.producers_stopped);
        context
            .decisions
            .reorderable_topics
            .clone_from(&self.accept_reorder);
        context.timing.max_lag = self.max_lag;
        context.timing.route_wait = self.route_wait;
    }
}

#[derive(clap::Args, Debug)]
pub(crate) struct SpreadArgs {
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    evidence: EvidenceArgs,
    /// The longest wait for the connected consumers to find the new queues
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = duration)]
    consumer_wait: Duration,
    /// Do not copy or compare this user; may be repeated
    #[arg(long, value_name = "USER")]
    exclude_user: Vec<String>,
    /// Do not copy or compare any user, policy or setting of access control
    #[arg(long, conflicts_with = "exclude_user")]
    no_accounts: bool,
    /// Confirm that the clients in the address whitelists of ACL 1.0 have credentials
    #[arg(long)]
    drop_whitelists: bool,
}

impl Options for SpreadArgs {
    fn apply(&self, context: &mut Context) {
        self.keys.apply(context);
        self.evidence.apply(context);
        context.timing.consumer_wait = self.consumer_wait;
    }
}

impl SpreadArgs {
    pub(super) fn accounts(&self) -> AccountOptions {
        AccountOptions {
            excluded: self.exclude_user.clone(),
            is_skipped: self.no_accounts,
            drops_whitelists: self.drop_whitelists,
            trusted: None,
        }
    }
}

#[derive(clap::Args, Debug)]
pub(crate) struct WatchArgs {
    /// The time for which the group must stay empty
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    settle: Duration,
    /// Exit with 1 if a backlog remains after this time [default: 0s for `backlog`, else no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<Duration>,
}

impl Options for WatchArgs {
    fn apply(&self, context: &mut Context) {
        context.timing.settle = self.settle;
        context.timing.timeout = self.timeout;
    }
}

/// Runs one part of a procedure. Blocks.
pub(super) fn perform<T>(part: impl Future<Output = Result<T, MoveError>>) -> Result<T, CliError> {
    client::block_on(Box::pin(part))
        .map_err(CliError::of)?
        .map_err(|error| match error.to_string() {
            text if error.is_unknown() => CliError::unknown(text),
            text if has_failed_login(&error) => {
                CliError::new(format!("{text}. {}", client::CREDENTIALS_HINT))
            }
            text => CliError::new(text),
        })
}

fn has_failed_login(error: &MoveError) -> bool {
    match error {
        MoveError::Request { source, .. } => {
            source.remark_cause() == Some(RemarkCause::LoginFailed)
        }
        MoveError::HiddenAccounts(cause) | MoveError::Paused(cause) => has_failed_login(cause),
        MoveError::Several(errors) => errors.iter().any(has_failed_login),
        _ => false,
    }
}

pub(super) fn describe(preview: &Preview) -> String {
    let accounts = preview.accounts.summary();
    let users = &accounts.users;
    let columns = ["user", "plan", "type", "status", "entries", "notes"];
    let mut table = output::table(&columns, users, "No accounts are copied.");
    if !users.is_empty() {
        let members = output::cell(&to_json(&accounts.members));
        table = format!(
            "Accounts at {members}:\n{table}Make later changes of accounts in all groups.\n"
        );
    }
    if let Some(warning) = &accounts.warning {
        table += &format!("WARNING: {warning}\n");
    }
    format!(
        "The plan has {} and {}.\n{table}WARNING: the order per key is not kept, except in the \
         topics that you have named for it. Keys move to other queues, and consumers read old and \
         new queues side by side.",
        counted(preview.topics as i64, "topic"),
        counted(preview.groups as i64, "consumer group"),
    )
}

pub(super) fn table(backlog: &[Backlog]) -> String {
    let rows: Vec<_> = backlog.iter().map(to_json).collect();
    let mut columns = vec!["what", "name", "group", "messages"];
    columns.extend(
        ["broker", "client"]
            .iter()
            .filter(|name| rows.iter().any(|row| !row[name].is_null())),
    );
    let mut text = output::table(&columns, &rows, "no backlog");
    if backlog
        .iter()
        .any(|row| row.name.is_some() && row.broker.is_none())
    {
        text += "A backlog without a running consumer never drains. Consume it, or accept its loss \
                 with --abandon NAME.\n";
    }
    if backlog.iter().any(|row| row.broker.is_some()) {
        text += "A row with a broker lacks evidence that the group reads that broker's queues. If \
                 it stays, check the group, and pass --assume-moved GROUP.\n";
    }
    text
}

/// The result of a wait, after the fields of the command that has waited.
#[derive(Serialize)]
struct Conclusion<'a, T> {
    #[serde(flatten)]
    command: T,
    backlog: &'a [Backlog],
    drained: bool,
    writable: bool,
    last_message: Option<&'a str>,
    invisible_groups: &'a [String],
}

/// Prints the result of a wait for the group `name`, and fails unless it is safe to stop.
pub(super) fn conclude(
    name: &str,
    verdict: &DrainReport,
    command: &impl Serialize,
    format: Format,
) -> Result<(), CliError> {
    let is_safe = verdict.backlog.is_empty();
    let last = output::time(verdict.last_message_ms);
    let json = Conclusion {
        command,
        backlog: &verdict.backlog,
        drained: is_safe,
        writable: verdict.is_writable,
        last_message: last.as_deref(),
        invisible_groups: &verdict.invisible_groups,
    };
    let mut text = table(&verdict.backlog);
    text.extend(
        json.last_message
            .map(|time| format!("last message: {time}\n")),
    );
    if is_safe {
        text += "No broker can see a stopped broadcasting consumer, or an idle producer with an \
                 old route.\n";
        if !verdict.invisible_groups.is_empty() {
            text += &format!(
                "Groups without an offset or a connection: {}\n",
                output::cell(&to_json(&verdict.invisible_groups))
            );
        }
        text += &format!("{name} has drained. It is safe to shut it down.");
    }
    format.print(&json, &text)?;
    match (is_safe, verdict.is_writable) {
        (true, _) => Ok(()),
        (false, true) => Err(CliError::new(format!(
            "producers can still send to {name}. Run `quorumlog broker-group drain {name}`"
        ))),
        (false, false) => Err(CliError::new(format!(
            "{name} still has a backlog. Keep the group running, and repeat this command later"
        ))),
    }
}
