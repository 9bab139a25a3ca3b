//! `quorumlog migrate`: moves the traffic of a running RocketMQ broker group to a quorumlog group
//! under the same name servers.
//!
//! Writes stop in two steps. The name servers first remove the write permission from their routes,
//! which fails no send but ends with their restart. After all clients have refreshed their routes,
//! the brokers get `brokerPermission=4`, which lasts. Every step can be repeated.

mod copy;
mod observe;

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::admin::broker::{Broker, CONNECT_TIMEOUT};
use crate::admin::output::{self, counted};
use crate::args::{Confirm, Format, duration};
use crate::client::{self, BrokerGroup, ServerArgs};
use crate::error::{CliError, CliResult};

use quorumlog::client::{Request, split_addresses};
use quorumlog::import::drain::{Backlog, may_lose_send_backs};
use quorumlog::protocol::codes::request as code;
use quorumlog::protocol::permission::{PERM_READ, PERM_READ_WRITE, PERM_WRITE};

/// The longest interval between two observations of the old group.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_ATTEMPTS: usize = 5;
/// The time in which the name servers must route the copied topics.
const ROUTED_WITHIN: Duration = Duration::from_secs(60);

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
    /// All name servers of both groups; NAMESRV_ADDR sets the default
    #[arg(short, long, value_name = "HOST:PORT[;HOST:PORT]")]
    #[arg(default_value_t = client::default_name_servers())]
    namesrv: String,
    /// Do not create this topic in the new group; may be repeated
    #[arg(long, value_name = "TOPIC")]
    exclude_topic: Vec<String>,
    /// Do not wait for the backlog of this topic, consumer group or key; may be repeated
    #[arg(long, value_name = "NAME")]
    abandon: Vec<String>,
    /// Drain although this group has Go or C++ consumers, which may lose the messages that they
    /// fail to consume; may be repeated
    #[arg(long, value_name = "GROUP")]
    accept_send_back_loss: Vec<String>,
    /// The time in which all clients refresh their routes
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    #[arg(value_parser = duration)]
    route_wait: Duration,
    /// The time for which the old group must stay empty
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    #[arg(value_parser = duration)]
    settle: Duration,
    /// Exit with 1 if the old group has not drained after this time [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<Duration>,
    /// Let producers send to the RocketMQ group again
    #[arg(long, conflicts_with = "dry_run")]
    undo: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    format: Format,
}

pub(crate) fn run(args: &MigrateArgs) -> CliResult {
    let (from, old) = (&args.from, args.leader(&args.from, false)?);
    let Some(to) = args.into.as_ref().filter(|_| !args.undo) else {
        args.at_name_servers(code::ADD_WRITE_PERM_OF_BROKER)?;
        args.set_permission(PERM_READ_WRITE)?;
        let json = json!({"from": from, "accepts_sends": true});
        args.format
            .print(&json, &format!("{from} accepts sends again."))?;
        return Ok(ExitCode::SUCCESS);
    };
    let new = args.leader(to, true)?;
    let plan = copy::Plan::read(&old, &args.exclude_topic)?;
    args.format.step(&format!(
        "{from} has {} and {}.\n{}\n{SEND_BACK_WARNING}",
        counted(plan.topics.len() as i64, "topic"),
        counted(plan.groups.len() as i64, "consumer group"),
        order_warning(&plan)
    ));
    if args.confirm.dry_run {
        let backlog = observe::observe(&old)?.backlog(&args.abandon);
        let json = json!({"from": from, "into": to, "backlog": backlog, "dry_run": true});
        args.format.print(&json, &table(&backlog))?;
        return args.check_send_backs(&old).map(|()| ExitCode::SUCCESS);
    }
    args.check_send_backs(&old)?;
    let accepts_sends = super::is_writable(&old)?;
    if accepts_sends {
        args.confirm.require_word("migrate")?;
    }
    plan.copy_to(&new)?;
    args.wait_for_routes(&plan, to)?;
    args.format
        .step(&format!("{to} has the topics and groups, and takes sends."));
    if accepts_sends {
        args.at_name_servers(code::WIPE_WRITE_PERM_OF_BROKER)?;
        let wait = humantime::format_duration(args.route_wait);
        args.format.step(&format!(
            "The routes no longer offer {from} for sends. Waiting {wait} for the clients."
        ));
        sleep(args.route_wait);
    }
    // Consumers may have connected in the meantime.
    args.check_send_backs(&args.leader(from, false)?)?;
    args.set_permission(PERM_READ)?;
    // Clients may have created topics in the meantime.
    let plan = copy::Plan::read(&args.leader(from, false)?, &args.exclude_topic)?;
    plan.copy_to(&args.leader(to, true)?)?;
    args.format.step(&format!(
        "{from} has brokerPermission=4. Waiting until it has drained."
    ));
    args.watch()?;
    let json = json!({"from": from, "into": to, "drained": true});
    let text = format!("{from} has drained. It is safe to shut it down.");
    args.format.print(&json, &text)?;
    Ok(ExitCode::SUCCESS)
}

fn order_warning(plan: &copy::Plan) -> String {
    let ordered = plan.topics.iter();
    let ordered =
        ordered.filter(|topic| topic.order || topic.attributes.contains("message.type=FIFO"));
    let ordered = Vec::from_iter(ordered.map(|topic| topic.name.as_str()));
    format!(
        "WARNING: the order per key is not kept. Keys move to other queues, and consumers read \
         old and new queues side by side. `quorumlog import` keeps the order. Topics that are \
         marked as ordered: {}.",
        if ordered.is_empty() {
            "none".to_string()
        } else {
            ordered.join(", ")
        }
    )
}

fn table(backlog: &[Backlog]) -> String {
    let rows: Vec<_> = backlog.iter().map(|row| json!(row)).collect();
    let mut text = output::table(&["what", "name", "group", "messages"], &rows, "no backlog");
    if backlog.iter().any(|row| row.name.is_some()) {
        text.push_str(
            "A backlog without a running consumer never drains. Consume it, or accept its loss \
             with --abandon NAME.",
        );
    }
    text
}

impl MigrateArgs {
    fn group(&self, name: &str) -> Result<BrokerGroup, CliError> {
        let servers = ServerArgs {
            broker_name: Some(name.to_string()),
            ..ServerArgs::all_of(&self.namesrv)
        };
        Ok(servers.groups(REQUEST_TIMEOUT)?.remove(0))
    }

    /// Connects to the leader or master of a group. The offsets of other replicas may be stale.
    fn leader(&self, name: &str, is_quorumlog: bool) -> Result<Broker, CliError> {
        let mut group = self.group(name)?;
        if !group.has_leader {
            let text =
                format!("{name} has no leader or master. Repeat the command when it has one");
            return Err(CliError::unknown(text));
        }
        group.addresses.truncate(1);
        // The first response of a busy JVM can exceed the timeout of the connection.
        let retried = |last: Result<_, _>, _| last.or_else(|_| Broker::connect(&group));
        let broker = (1..CONNECT_ATTEMPTS).fold(Broker::connect(&group), retried)?;
        let info = broker.execute(async |node| node.runtime_info().await)?;
        match (is_quorumlog, info.contains_key("openTransactions")) {
            (true, false) => Err(CliError::new(format!(
                "{name} is not a quorumlog group. Check --from and --into"
            ))),
            (false, true) => Err(CliError::new(format!(
                "{name} is a quorumlog group. Check --from, or use `quorumlog broker-group`"
            ))),
            _ => Ok(broker),
        }
    }

    /// Fails if a consumer of `old` may lose its send-backs, unless the operator accepts that.
    fn check_send_backs(&self, old: &Broker) -> Result<(), CliError> {
        let mut errors = Vec::new();
        for group in observe::tables(old)?.groups.subscription_group_table.keys() {
            if !self.accept_send_back_loss.contains(group)
                && may_lose_send_backs(&old.consumer_connections(group)?)
            {
                errors.push(CliError::new(format!(
                    "group {group} has Go or C++ consumers, which may lose the messages that they \
                     fail to consume during a drain. Use `quorumlog import`, after --undo if the \
                     drain has begun. If the clients are recent or the loss is acceptable, pass \
                     --accept-send-back-loss {group}"
                )));
            }
        }
        CliError::join(errors).map_or(Ok(()), Err)
    }

    /// Sends a request about the old group to every name server.
    fn at_name_servers(&self, code: i32) -> Result<(), CliError> {
        let request = Request::new(code).with("brokerName", &self.from);
        split_addresses(&self.namesrv).try_for_each(|server| call(server, &request))
    }

    /// Sets `brokerPermission` on every replica of the old group, because any of them can lead.
    fn set_permission(&self, permission: u32) -> Result<(), CliError> {
        let setting = format!("brokerPermission={permission}");
        let request = Request::new(code::UPDATE_BROKER_CONFIG).with_body(setting);
        let replicas = self.group(&self.from)?.addresses;
        replicas
            .iter()
            .try_for_each(|replica| call(replica, &request))
    }

    /// Waits until every name server routes the sends of each writable topic to the group `to`.
    fn wait_for_routes(&self, plan: &copy::Plan, to: &str) -> Result<(), CliError> {
        let deadline = Instant::now() + ROUTED_WITHIN;
        let is_writable = |perm: u32, queues: i32| perm & PERM_WRITE != 0 && queues > 0;
        let topics = plan.topics.iter();
        for topic in topics.filter(|topic| is_writable(topic.perm, topic.write_queues as i32)) {
            let is_routed = |server: &&str| {
                let route =
                    async |server: &quorumlog::client::Connection| server.route(&topic.name).await;
                let route = client::call_first(server, CONNECT_TIMEOUT, route);
                let mut queues = route.into_iter().flat_map(|route| route.queue_datas);
                queues.any(|data| {
                    data.broker_name == to && is_writable(data.perm, data.write_queue_nums)
                })
            };
            while let Some(server) =
                split_addresses(&self.namesrv).find(|server| !is_routed(server))
            {
                if Instant::now() > deadline {
                    return Err(CliError::new(format!(
                        "the name server {server} does not route sends of {} to {to}. Check that \
                         the topic is writable there and that namesrvAddr of {to} lists this \
                         server, and repeat the command",
                        topic.name
                    )));
                }
                sleep(Duration::from_millis(200));
            }
        }
        Ok(())
    }

    /// Prints each change of the backlog, until the same leader has had no backlog and no activity
    /// for the time `settle`.
    fn watch(&self) -> Result<(), CliError> {
        let (started, mut shown, mut quiet) = (Instant::now(), String::new(), None);
        loop {
            let asked = Instant::now();
            let observed = self.leader(&self.from, false).and_then(|leader| {
                let observation = observe::observe(&leader)?;
                let activity = (
                    leader.group.addresses.clone(),
                    observation.activity(&self.abandon),
                );
                Ok((observation.backlog(&self.abandon), activity))
            });
            let text = match &observed {
                Ok((backlog, _)) => table(backlog),
                Err(error) => format!("the backlog is unknown: {error}"),
            };
            if text != shown {
                self.format.step(&format!("\n{text}"));
                shown = text;
            }
            let idle = observed.ok().filter(|(backlog, _)| backlog.is_empty());
            quiet = match (quiet.take(), idle) {
                (Some((since, before)), Some((_, now))) if before == now => {
                    if asked.duration_since(since) >= self.settle {
                        return Ok(());
                    }
                    Some((since, now))
                }
                (_, idle) => idle.map(|(_, activity)| (Instant::now(), activity)),
            };
            if self.timeout.is_some_and(|limit| started.elapsed() > limit) {
                return Err(CliError::new(format!(
                    "{} has not drained yet. Keep it running, and repeat this command",
                    self.from
                )));
            }
            sleep(POLL_INTERVAL.min(self.settle));
        }
    }
}

fn call(server: &str, request: &Request) -> Result<(), CliError> {
    let result = client::call_first(server, REQUEST_TIMEOUT, async |node| {
        node.call(request).await
    });
    let failed = |error| format!("{error}. Correct the problem, and repeat the command");
    result
        .map(drop)
        .map_err(|error| CliError::new(failed(error)))
}
