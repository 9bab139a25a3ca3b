//! `quorumlog migrate`: moves the traffic of a running RocketMQ broker group to a quorumlog group
//! under the same name servers.
//!
//! Writes stop in two steps. The name servers first remove the write permission from their routes,
//! which fails no send but ends with their restart. After all clients have refreshed their routes,
//! the brokers get `brokerPermission=4`, which lasts. Every step can be repeated.
//!
//! `--ordered` omits the first step, which would only prolong the pause of the ordered topics.

mod accounts;
mod copy;
mod observe;
mod ordered;
mod servers;
mod survey;
mod tags;

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;

use self::ordered::{OrderedMove, QUIET_TIME};
use crate::admin::broker::{Broker, CONNECT_TIMEOUT, REQUEST_TIMEOUT};
use crate::admin::output::{self, counted};
use crate::args::{Confirm, Format, duration};
use crate::client::{self, BrokerGroup};
use crate::error::{CliError, CliResult};

use quorumlog::client::{Request, split_addresses};
use quorumlog::import::drain::{Abandoned, Backlog, may_lose_send_backs};
use quorumlog::import::handover::Step;
use quorumlog::protocol::codes::request as code;
use quorumlog::protocol::names::is_retry_topic;
use quorumlog::protocol::permission::{PERM_READ, PERM_READ_WRITE, PERM_WRITE};

/// The longest interval between two observations of the old group.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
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
    /// Keep the order per key of these topics, by pausing their sends until they have drained
    #[arg(long, value_name = "TOPIC[,TOPIC]", value_delimiter = ',')]
    #[arg(requires = "into")]
    ordered: Vec<String>,
    /// Do not pause the ordered topics if their consumers are further behind than this
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    #[arg(value_parser = duration)]
    max_lag: Duration,
    /// Do not create this topic in the new group; may be repeated
    #[arg(long, value_name = "TOPIC")]
    exclude_topic: Vec<String>,
    /// Do not wait for the backlog of this topic, consumer group or key; may be repeated.
    /// Topic:NAME and Group:NAME distinguish equal names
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
    accounts: accounts::AccountArgs,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    format: Format,
}

pub(crate) fn run(args: &MigrateArgs) -> CliResult {
    let from = &args.from;
    let mut old = args.leader(from, false)?;
    let Some(to) = args.into.as_ref().filter(|_| !args.undo) else {
        return undo(args, &old);
    };
    let mut new = args.leader(to, true)?;
    args.check_abandoned(&old, &new)?;
    let mut plan = copy::Plan::read(&old, &args.exclude_topic)?;
    plan.close(&args.ordered)?;
    let ordered = args.ordered_move();
    let will_pause = ordered.as_ref().map_or(Ok(false), OrderedMove::check)?;
    args.format.step(&format!(
        "{from} has {} and {}.\n{}\n{SEND_BACK_WARNING}",
        counted(plan.topics.len() as i64, "topic"),
        counted(plan.groups.len() as i64, "consumer group"),
        order_warning(&plan, &args.ordered)
    ));
    if let Some(ordered) = &ordered
        && !will_pause
        && !args.confirm.dry_run
        && args.has_copied_ordered_topics(&new)?
    {
        // The checks below passed before the topics were copied. A refusal would now only prolong
        // the pause. The copy is repeated, because it may have stopped before the offsets.
        plan.copy_to(&new)?;
        ordered.run_until(Step::Done)?;
        // The leaders may have changed, or closed the idle connections.
        old = args.leader(from, false)?;
        new = args.leader(to, true)?;
    }
    let accounts = accounts::Accounts::read(&args.accounts, &args.group(from)?, &old, &new)?;
    args.format.step(&accounts.text());
    if args.confirm.dry_run {
        let backlog = observe::observe(&old)?.backlog(args.abandoned());
        let json = json!({"from": from, "into": to, "backlog": backlog, "dry_run": true,
            "accounts": accounts.json()});
        args.format.print(&json, &table(&backlog))?;
        accounts.check()?;
        if let Some(ordered) = ordered.as_ref().filter(|_| will_pause) {
            ordered.check_lag()?;
        }
        return args.check_send_backs(&old).map(|()| ExitCode::SUCCESS);
    }
    accounts.check()?;
    args.check_send_backs(&old)?;
    let accepts_sends = super::is_writable(&old)?;
    if accepts_sends {
        args.confirm.require_word("migrate")?;
    }
    // The broker closes an idle connection while the operator reads the plan.
    let new = args.leader(to, true)?;
    accounts.copy_to(&new)?;
    plan.copy_to(&new)?;
    args.wait_for_routes(&plan, to)?;
    args.format
        .step(&format!("{to} has the topics and groups, and takes sends."));
    stop_sends(args, to, accepts_sends)?;
    args.watch()?;
    let json = json!({"from": from, "into": to, "drained": true, "accounts": accounts.json()});
    let text = format!("{from} has drained. It is safe to shut it down.");
    args.format.print(&json, &text)?;
    Ok(ExitCode::SUCCESS)
}

fn undo(args: &MigrateArgs, old: &Broker) -> CliResult {
    let from = &args.from;
    args.prepare_undo(old)?;
    args.at_name_servers(code::ADD_WRITE_PERM_OF_BROKER)?;
    args.set_permission(PERM_READ_WRITE)?;
    let json = json!({"from": from, "accepts_sends": true});
    args.format
        .print(&json, &format!("{from} accepts sends again."))?;
    Ok(ExitCode::SUCCESS)
}

/// Moves the producers to the group `to`, and makes the old group read-only.
fn stop_sends(args: &MigrateArgs, to: &str, accepts_sends: bool) -> Result<(), CliError> {
    let from = &args.from;
    if let Some(ordered) = &args.ordered_move() {
        args.move_in_order(ordered)?;
    } else if accepts_sends {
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
    Ok(())
}

fn order_warning(plan: &copy::Plan, kept: &[String]) -> String {
    let scope = match kept {
        [] => String::new(),
        _ => format!(
            "sends of {} will pause. In all other topics, ",
            kept.join(", ")
        ),
    };
    let ordered = plan
        .topics
        .iter()
        .filter(|topic| !kept.contains(&topic.name) && !is_retry_topic(&topic.name));
    let ordered =
        ordered.filter(|topic| topic.order || topic.attributes.contains("message.type=FIFO"));
    let ordered = Vec::from_iter(ordered.map(|topic| topic.name.as_str()));
    format!(
        "WARNING: {scope}the order per key is not kept. Keys move to other queues, and consumers \
         read old and new queues side by side. --ordered TOPIC keeps the order. Affected topics \
         that are marked as ordered: {}.",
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
        servers::group(&self.namesrv, name)
    }

    fn leader(&self, name: &str, is_quorumlog: bool) -> Result<Broker, CliError> {
        servers::leader(&self.namesrv, name, is_quorumlog)
    }

    fn abandoned(&self) -> Abandoned<'_> {
        Abandoned(&self.abandon)
    }

    /// Fails if a name in `--abandon` would give up more than the operator may have meant.
    fn check_abandoned(&self, old: &Broker, new: &Broker) -> Result<(), CliError> {
        if self.abandon.is_empty() {
            return Ok(());
        }
        let tables = observe::tables(old)?;
        match self.abandoned().ambiguous(&tables, &new.groups()?) {
            Some(name) => Err(CliError::new(format!(
                "{name} is both a topic and a consumer group. Pass --abandon Group:{name} or \
                 --abandon Topic:{name}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the move of the topics in `--ordered`, if there are any.
    fn ordered_move(&self) -> Option<OrderedMove<'_>> {
        let into = self.into.as_deref().filter(|_| !self.ordered.is_empty())?;
        Some(OrderedMove {
            namesrv: &self.namesrv,
            from: &self.from,
            into,
            topics: &self.ordered,
            abandoned: self.abandoned(),
            is_undo: self.undo,
            max_lag: self.max_lag,
            quiet_time: self.settle.min(QUIET_TIME),
            timeout: self.timeout,
            format: self.format,
        })
    }

    fn has_copied_ordered_topics(&self, new: &Broker) -> Result<bool, CliError> {
        let existing = new.topics()?;
        Ok(self.ordered.iter().all(|topic| existing.contains(topic)))
    }

    /// Moves the ordered topics to the new group, which already has their read queues.
    fn move_in_order(&self, ordered: &OrderedMove<'_>) -> Result<(), CliError> {
        if ordered.check()? {
            ordered.run_until(Step::Close)?;
            // Otherwise the rebalance of the consumers would add to the pause.
            let wait = humantime::format_duration(self.route_wait);
            self.format.step(&format!(
                "Waiting {wait} for the clients to find the new queues."
            ));
            sleep(self.route_wait);
            ordered.check_lag()?;
            self.check_send_backs(&self.leader(&self.from, false)?)?;
        }
        ordered.run_until(Step::Done)
    }

    /// Closes and drains the ordered topics in the new group. Fails if `--ordered` omits a topic
    /// that has moved in order, because the old group reopens all its topics together.
    fn prepare_undo(&self, old: &Broker) -> Result<(), CliError> {
        let mut omitted = Vec::new();
        for (name, topic) in observe::topics(old)?.topic_config_table {
            // RocketMQ 5 also marks the retry topic of each group that reads an ordered topic
            // (`ClientManageProcessor.heartBeat`). Retries have no order to keep.
            let is_ordered = topic.order && !is_retry_topic(&name);
            if is_ordered && !self.ordered.contains(&name) && !self.abandoned().has_topic(&name) {
                let route = survey::route(&self.namesrv, &name)?;
                let writers = survey::writers(&route);
                // An empty set proves nothing: the new group may be down with unconsumed messages.
                let takes_sends = topic.perm & PERM_WRITE != 0 && topic.write_queue_nums > 0;
                if takes_sends && writers.len() <= 1 && !writers.contains(&self.from) {
                    omitted.push(name);
                }
            }
        }
        if !omitted.is_empty() {
            return Err(CliError::new(format!(
                "the undo could reorder the keys of ordered topics. Add --into NAME --ordered {}, \
                 or give up the order with --abandon TOPIC",
                omitted.join(",")
            )));
        }
        let Some(ordered) = self.ordered_move() else {
            return Ok(());
        };
        self.check_abandoned(old, &self.leader(ordered.into, true)?)?;
        if ordered.check()? {
            ordered.check_lag()?;
        }
        ordered.run_until(Step::Done)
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
        let request = servers::permit(permission);
        let group = self.group(&self.from)?;
        // An ordered move also closes the replicas that only some name servers list.
        group
            .addresses
            .iter()
            .chain(&group.listed_elsewhere)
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
                         server, and repeat the command. An ordered move needs --ordered again",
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
            let note = match self.ordered_move() {
                Some(ordered) => ordered.keep_closed()?,
                None => String::new(),
            };
            let asked = Instant::now();
            let observed = self.leader(&self.from, false).and_then(|leader| {
                let observation = observe::observe(&leader)?;
                let activity = (
                    leader.group.addresses.clone(),
                    observation.activity(self.abandoned()),
                );
                Ok((observation.backlog(self.abandoned()), activity))
            });
            let mut text = match &observed {
                Ok((backlog, _)) => table(backlog),
                Err(error) => format!("the backlog is unknown: {error}"),
            };
            text.push_str(&note);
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
