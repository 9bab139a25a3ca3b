//! `quorumlog cluster`: a demonstration that runs Raft groups of node processes on this machine.
//!
//! The nodes never outlive this command.

mod actions;
mod check;
mod control;
mod directory;
mod nodes;
mod page;
mod plan;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::task::Poll;
use std::time::Duration;

use quorumlog_drills::cluster::View;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::actions::Action;
use self::check::{Checked, check};
use self::directory::Directory;
use self::nodes::Nodes;
use self::page::PageProxy;
use self::plan::Node;
use super::args::Setting;
use super::error::exit_status;
use super::{CliError, CliResult, runtime, serve, table};

/// The interval between checks for node processes that have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct ClusterArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Keep configuration, logs and data in this directory, and reuse existing data [default: a
    /// temporary directory that is removed on exit]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Client port of the first node. All other ports are derived from it
    #[arg(long, value_name = "P", global = true, default_value_t = plan::BASE_PORT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1024..))]
    base_port: u16,
    /// Number of broker groups. They find each other through their built-in name servers
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=16))]
    groups: u16,
    /// Number of nodes in each broker group
    #[arg(long, default_value = "3", value_parser = ["1", "3", "5"])]
    nodes: String,
    /// Make the last node of each group a witness, which votes but keeps only the tail of the log
    #[arg(long)]
    witness: bool,
    /// Start a master with this many slaves, instead of nodes that elect a leader
    #[arg(long, value_name = "N", conflicts_with_all = ["nodes", "witness"])]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=4))]
    slaves: Option<u16>,
    /// Set a configuration key on every node; the option may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<Setting>,
    /// Exit after the self-test, with status 0 only if it passed
    #[arg(long)]
    check: bool,
}

pub(super) fn run(args: &ClusterArgs) -> CliResult {
    let runtime = runtime(&mut Builder::new_current_thread())?;
    let Some(action) = &args.action else {
        return runtime.block_on(demonstrate(args));
    };
    print(&runtime.block_on(control::request(args.base_port, action))?);
    Ok(ExitCode::SUCCESS)
}

/// Starts the nodes and tests them. Without `--check`, then keeps them running until a signal.
async fn demonstrate(args: &ClusterArgs) -> CliResult {
    // The signal handlers come first, so that a signal cannot leave a node or a file behind.
    let mut interrupted = Interrupted::new()?;
    let control = control::listen(args.base_port)?;
    // The directory is dropped after the nodes have stopped.
    let dir = Directory::open(args.dir.as_deref())?;
    let count = args
        .slaves
        .map_or(args.nodes.parse().unwrap_or(3), |slaves| slaves + 1);
    let mut planned = plan::plan(args.groups, count, args.base_port, &dir.path)?;
    planned.iter_mut().for_each(Node::avoid_taken_grpc_port);
    if args.witness {
        if count < 3 {
            return Err(CliError::new("--witness needs --nodes 3 or --nodes 5"));
        }
        let last_nodes = planned.iter_mut().rev().step_by(count.into());
        last_nodes.for_each(Node::make_witness);
    }
    if args.slaves.is_some() {
        plan::make_masters_and_slaves(&mut planned, count);
    }
    plan::check_reuse(&dir.path, &planned[0], count)?;
    let files = plan::config_files(&planned, &args.set)?;
    for warning in plan::check_files(&files, count, &args.set)? {
        print(&format!("warning: {warning}"));
    }
    nodes::check_ports(&planned)?;
    let port = plan::page_port(args.base_port);
    let browsers = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let browsers = browsers.map_err(|error| nodes::port_error(port, "the web page", &error))?;
    let first_group = planned.iter().take(usize::from(count));
    let data_nodes = first_group.filter(|node| !node.is_witness);
    let page = PageProxy::new(data_nodes.map(|node| node.http_port).collect());

    let mut nodes = Nodes::start(planned, &files)?;
    let pids: Vec<String> = nodes.pids().iter().map(u32::to_string).collect();
    print(&format!(
        "starting {} nodes (pids {}), files in {}",
        pids.len(),
        pids.join(", "),
        dir.path.display()
    ));
    let passed = tokio::select! {
        passed = self_test(&mut nodes) => passed?,
        () = interrupted.wait() => return Err(CliError::new("interrupted")),
    };
    if args.check || !passed {
        return Ok(exit_status(passed));
    }
    if let Some(line) = actions::acknowledgement(&nodes, 0).await {
        print(&line);
    }
    print(&format!(
        "\n{}",
        how_to_connect(&nodes.nodes, args.base_port)
    ));
    tokio::select! {
        biased;
        () = interrupted.wait() => Ok(ExitCode::SUCCESS),
        never = supervise(&mut nodes, &control, &page) => match never {},
        never = page.serve(browsers) => match never {},
    }
}

/// Runs the self-test, prints its results, and returns whether it has passed.
async fn self_test(nodes: &mut Nodes) -> Result<bool, CliError> {
    let planned = nodes.nodes.clone();
    let mut checking = std::pin::pin!(check(&planned));
    let checked = loop {
        tokio::select! {
            done = &mut checking => break done?,
            () = tokio::time::sleep(POLL_INTERVAL) => {
                if let Some(line) = nodes.newly_exited().pop() {
                    return Err(CliError::new(line));
                }
            }
        }
    };
    print(render(&planned, &checked).trim_end());
    let failed = checked.iter().find(|group| !group.passed());
    if let Some(failed) = failed {
        print(failed.report.to_string().trim_end());
    }
    Ok(failed.is_none())
}

/// Reports the exits of nodes, and performs the actions from the control socket one at a time.
async fn supervise(nodes: &mut Nodes, control: &UnixListener, page: &PageProxy) -> ! {
    loop {
        let accepted = tokio::time::timeout(POLL_INTERVAL, control.accept()).await;
        for line in nodes.newly_exited() {
            print(&line);
        }
        if let Ok(Ok((stream, _))) = accepted {
            let perform = async |action: Action| {
                action
                    .perform(nodes, page)
                    .await
                    .inspect(|output| print(output))
            };
            // The other command reports a failed connection.
            let _ = control::respond(stream, perform).await;
        }
    }
}

/// Prints a line. A closed terminal is not an error, because the command must still clean up.
fn print(line: &str) {
    serve::print_line(std::io::stdout(), line);
}

/// Renders the table of nodes with their roles and self-test results.
fn render(nodes: &[Node], checked: &[Checked]) -> String {
    // The first column appears only with several groups.
    let first = usize::from(checked.len() == 1);
    let row = |(node, (sent, (view, read))): (&Node, (u64, &(View, Option<u64>)))| {
        let role = match node.broker_id {
            Some(0) => "master",
            Some(_) => "slave",
            None if node.is_witness => "witness",
            None if view.leads => "leader",
            None => "follower",
        };
        let sent = table::thousands(sent);
        let read = read.map_or("-".to_string(), table::thousands);
        let cells = [
            node.group.clone(),
            node.name.clone(),
            role.to_owned(),
            view.term.to_string(),
            node.address(),
            node.namesrv().unwrap_or("-".to_string()),
            format!("{sent} / {read}"),
        ];
        cells[first..].to_vec()
    };
    let results = checked
        .iter()
        .flat_map(|group| group.nodes.iter().map(|node| (group.sent, node)));
    let rows: Vec<Vec<String>> = nodes.iter().zip(results).map(row).collect();
    let heading = [
        "BROKER GROUP",
        "NODE",
        "ROLE",
        "TERM",
        "ADDRESS",
        "NAME SERVER",
        "SENT / READ BACK",
    ];
    table::render(&heading[first..], &rows)
}

/// Returns connection snippets for the common clients, and commands to try next.
fn how_to_connect(nodes: &[Node], base_port: u16) -> String {
    let page = plan::page_port(base_port);
    let base = match base_port {
        plan::BASE_PORT => String::new(),
        _ => format!(" --base-port {base_port}"),
    };
    let fault = match nodes[0].broker_id {
        Some(_) => "lose a slave:  quorumlog cluster kill n1",
        None => "failover:      quorumlog cluster kill leader",
    };
    let servers = plan::name_servers(nodes);
    let list = servers.join(";");
    let quoted: Vec<String> = servers.iter().map(|s| format!("\"{s}\"")).collect();
    let option = if list == super::client::default_name_servers() {
        String::new()
    } else {
        format!(" --namesrv '{list}'")
    };
    format!(
        "connect with any RocketMQ client:\n  \
         Java     producer.setNamesrvAddr(\"{list}\");\n  \
         Go       producer.WithNsResolver(primitive.NewPassthroughResolver([]string{{{}}}))\n  \
         C++      producer.setNamesrvAddr(\"{list}\");\n  \
         Python   producer.set_name_server_address(\"{list}\")\n  \
         gRPC     endpoints \"{}\"\n\
         web page:      http://127.0.0.1:{page}/\n\
         status:        quorumlog status{option}\n\
         {fault}{base}\n\
         recovery:      quorumlog cluster restart{base}\n\
         benchmark:     quorumlog bench produce{option} --connections 64 -i 16\n\
         Press Ctrl-C to stop the cluster.",
        quoted.join(", "),
        Vec::from_iter(
            nodes
                .iter()
                .filter(|node| !node.is_witness)
                .map(|node| format!("127.0.0.1:{}", node.grpc_port))
        )
        .join(";"),
    )
}

/// A listener for the signals that stop the cluster.
struct Interrupted(Vec<Signal>);

impl Interrupted {
    fn new() -> Result<Interrupted, CliError> {
        let mut kinds = vec![
            SignalKind::interrupt(),
            SignalKind::terminate(),
            SignalKind::quit(),
        ];
        // A terminal sends SIGHUP when it closes. Under `nohup`, that signal must stay ignored.
        let status = procfs::process::Process::myself().and_then(|process| process.status());
        let ignored = status.map_or(0, |status| status.sigign);
        if ignored & (1 << (SignalKind::hangup().as_raw_value() - 1)) == 0 {
            kinds.push(SignalKind::hangup());
        }
        let signals: std::io::Result<_> = kinds.into_iter().map(signal).collect();
        signals
            .map(Interrupted)
            .map_err(|error| CliError::new(format!("cannot install a signal handler: {error}")))
    }

    async fn wait(&mut self) {
        std::future::poll_fn(|context| {
            let mut polled = self.0.iter_mut().map(|signal| signal.poll_recv(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_table_shows_each_node_and_its_message_counts() {
        let nodes = plan::plan(1, 1, plan::BASE_PORT, Path::new("/d")).unwrap();
        let table = [
            ("raftRole", "LEADER"),
            ("raftTerm", "3"),
            ("raftLeader", "1"),
        ];
        let table = table.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let checked = Checked {
            report: quorumlog_drills::checker::check(&[], &Default::default()),
            sent: 1000,
            nodes: vec![(View::read(&table.into()).unwrap(), Some(999))],
        };
        assert!(!checked.passed());
        assert_eq!(
            render(&nodes, &[checked]),
            "NODE  ROLE    TERM  ADDRESS          NAME SERVER     SENT / READ BACK\nn0    leader  \
             3     127.0.0.1:30911  127.0.0.1:9876  1,000 / 999\n"
        );
    }

    #[test]
    fn the_client_snippets_list_all_name_servers() {
        let nodes = plan::plan(1, 3, plan::BASE_PORT, Path::new("/d")).unwrap();
        let text = how_to_connect(&nodes, plan::BASE_PORT);
        assert!(text.contains("setNamesrvAddr(\"127.0.0.1:9876;127.0.0.1:9877;127.0.0.1:9878\")"));
        assert!(
            text.contains("[]string{\"127.0.0.1:9876\", \"127.0.0.1:9877\", \"127.0.0.1:9878\"}")
        );
    }
}
