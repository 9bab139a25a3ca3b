//! `quorumlog cluster`: starts Raft groups of node processes on this machine and tests them.
//!
//! The nodes never outlive this command.

mod check;
mod nodes;
mod plan;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorumlog_chaos::cluster::View;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use self::check::{Checked, check};
use self::nodes::Nodes;
use self::plan::Node;
use super::{CliError, CliResult, client, runtime, table};

/// The interval between checks for node processes that have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args, Debug)]
pub(super) struct ClusterArgs {
    /// Keep configuration, logs and data in this directory, and reuse existing data [default: a
    /// temporary directory that is removed on exit]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Client port of the first node. All other ports are derived from it
    #[arg(long, value_name = "P", default_value_t = plan::BASE_PORT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1024..))]
    base_port: u16,
    /// Number of broker groups. They find each other through their built-in name servers
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=16))]
    groups: u16,
    /// Number of nodes in each broker group
    #[arg(long, default_value = "3", value_parser = ["1", "3", "5"])]
    nodes: String,
    /// Exit after the self-test, with status 0 only if it passed
    #[arg(long)]
    check: bool,
}

pub(super) fn run(args: &ClusterArgs) -> CliResult {
    let runtime = runtime(&mut Builder::new_current_thread())?;
    let count = args.nodes.parse().unwrap_or(3);
    // A temporary directory is removed when it is dropped, after the nodes have stopped.
    let (dir, _temporary) = directory(args.dir.as_deref())?;
    let mut planned = plan::plan(args.groups, count, args.base_port, &dir)?;
    planned.iter_mut().for_each(Node::avoid_taken_grpc_port);
    nodes::check_ports(&planned)?;
    runtime.block_on(async {
        // Install the signal handlers first, so that a signal cannot leave a node running.
        let mut interrupted = Interrupted::new()?;
        let mut group = Nodes::start(planned)?;
        let outcome = supervise(&mut group, &mut interrupted, args.check).await;
        // Blocking is harmless here, because no other task runs on this runtime.
        group.stop();
        outcome
    })
}

/// Runs the self-test. Unless `check_only` is set, then reports node exits until a signal arrives.
async fn supervise(
    group: &mut Nodes,
    interrupted: &mut Interrupted,
    check_only: bool,
) -> CliResult {
    println!(
        "starting {} nodes (pids {}), files in {}",
        group.nodes.len(),
        group
            .pids()
            .iter()
            .map(u32::to_string)
            .collect::<Vec<_>>()
            .join(", "),
        group.nodes[0]
            .dir
            .parent()
            .unwrap_or(Path::new("/"))
            .display()
    );
    let nodes = group.nodes.clone();
    let topic = topic_name();
    let mut checking = std::pin::pin!(check(&nodes, &topic));
    let checked = loop {
        tokio::select! {
            done = &mut checking => break done?,
            () = interrupted.wait() => return Err(CliError::new("interrupted")),
            () = tokio::time::sleep(POLL_INTERVAL) => {
                if let Some(line) = group.newly_exited().pop() {
                    return Err(CliError::new(line));
                }
            }
        }
    };
    print!("{}", render(&nodes, &checked));
    if let Some(failed) = checked.iter().find(|group| !group.passed()) {
        print!("{}", failed.report);
        return Ok(ExitCode::FAILURE);
    }
    if check_only {
        return Ok(ExitCode::SUCCESS);
    }
    let first = nodes[0].address();
    if let Ok(Some(pages)) = tokio::task::spawn_blocking(move || web_pages(&first)).await {
        println!("\nweb pages (metrics at /metrics):  {pages}");
    }
    println!("\n{}", how_to_connect(&group.nodes));
    loop {
        tokio::select! {
            () = interrupted.wait() => return Ok(ExitCode::SUCCESS),
            () = tokio::time::sleep(POLL_INTERVAL) => {
                for line in group.newly_exited() {
                    println!("{line}");
                }
            }
        }
    }
}

fn directory(dir: Option<&Path>) -> Result<(PathBuf, Option<tempfile::TempDir>), CliError> {
    match dir {
        Some(dir) => {
            let absolute = std::path::absolute(dir)
                .map_err(|e| CliError::new(format!("--dir {}: {e}", dir.display())))?;
            Ok((absolute, None))
        }
        None => {
            let made = tempfile::Builder::new()
                .prefix("quorumlog-cluster-")
                .tempdir()
                .map_err(|e| {
                    CliError::new(format!(
                        "cannot create a temporary directory: {e}. Specify a directory with --dir"
                    ))
                })?;
            Ok((made.path().to_path_buf(), Some(made)))
        }
    }
}

/// Returns a unique topic name, so that a reused data directory does not affect the self-test.
fn topic_name() -> String {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    format!("ClusterCheck-{}-{}", std::process::id(), now.as_millis())
}

/// Renders the table of nodes with their roles and self-test results.
fn render(nodes: &[Node], checked: &[Checked]) -> String {
    // The first column appears only with several groups.
    let first = usize::from(checked.len() == 1);
    let row = |(node, (sent, (view, read))): (&Node, (u64, &(View, u64)))| {
        let role = if view.leads { "leader" } else { "follower" };
        let [sent, read] = [sent, *read].map(table::thousands);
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

/// Lists the URL of each node's web page. The ports must be queried: each node picks a free port.
fn web_pages(address: &str) -> Option<String> {
    let group = client::group_report(&client::connector(Duration::from_secs(2)), address).ok()?;
    let pages = group
        .reports()
        .filter_map(|node| Some(format!("{} http://{}/", node.name, node.web.as_ref()?)));
    pages.reduce(|all, page| format!("{all}  {page}"))
}

/// Returns connection snippets for the common clients, and commands to try next.
fn how_to_connect(nodes: &[Node]) -> String {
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
         status:        quorumlog status{option}\n\
         topics:        quorumlog topic list{option}\n\
         benchmark:     quorumlog bench produce{option} -c 64 -i 16\n\
         Press Ctrl-C to stop the cluster.",
        quoted.join(", "),
        Vec::from_iter(
            nodes
                .iter()
                .map(|node| format!("127.0.0.1:{}", node.grpc_port))
        )
        .join(";"),
    )
}

/// A listener for SIGINT and SIGTERM.
struct Interrupted {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl Interrupted {
    fn new() -> Result<Interrupted, CliError> {
        let listen = |kind| {
            signal(kind).map_err(|e| CliError::new(format!("cannot install a signal handler: {e}")))
        };
        Ok(Interrupted {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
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
            report: quorumlog_chaos::checker::check(&[], &Default::default()),
            sent: 1000,
            nodes: vec![(View::read(&table.into()).unwrap(), 999)],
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
        let text = how_to_connect(&nodes);
        assert!(text.contains("setNamesrvAddr(\"127.0.0.1:9876;127.0.0.1:9877;127.0.0.1:9878\")"));
        assert!(
            text.contains("[]string{\"127.0.0.1:9876\", \"127.0.0.1:9877\", \"127.0.0.1:9878\"}")
        );
    }
}
