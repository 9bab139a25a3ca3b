//! Runs drills on a temporary cluster or on an existing cluster, and cleans up afterwards.
//!
//! As root, a temporary cluster gets network namespaces and a dedicated file system per node.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorumlog_drills::cluster::{Placement, Site, interruption, remove_leftovers};
use quorumlog_drills::drill::report::{Drill, Place, Run, Target, Verdict};
use quorumlog_drills::drill::{
    Created, DrillError, Drilled, Equipment, ExternalCluster, Group, Kind, Named, Settings, drill,
};
use tokio::runtime::Builder;

use super::report::places;
use super::terminal::{self, print_line};
use crate::{CliError, runtime};

const NODES: usize = 3;
/// Time for a repaired node to process the requests that it received during the fault.
const LATE_REQUESTS: Duration = Duration::from_secs(2);

/// Runs the drills on temporary clusters on this machine, and describes them in `target`.
pub(super) fn on_temporary_cluster(
    kinds: &[Kind],
    settings: &Settings,
    loopback: bool,
    target: &mut Target,
) -> Result<Vec<Drill>, CliError> {
    let root = rustix::process::geteuid().is_root() && !loopback;
    if root {
        clean_up();
    }
    let site = Arc::new(site(root)?);
    let what = match site.placement() {
        Placement::Loopback => "a temporary cluster of three nodes on loopback",
        Placement::Namespaces => "a temporary cluster of three nodes in network namespaces",
    };
    let stage = Stage {
        site: Arc::clone(&site),
        server: server()?,
        disks: root,
    };
    let outcome = site
        .block_on(async || interruptible(async { Ok(stage.all(kinds, settings).await) }).await)
        .map_err(CliError::of)?;
    let (drills, nodes) = outcome?;
    (target.what, target.nodes) = (what.to_owned(), nodes);
    Ok(drills)
}

/// Returns the path of this program, which also runs the temporary brokers.
pub(super) fn server() -> Result<PathBuf, CliError> {
    std::env::current_exe()
        .map_err(|error| CliError::new(format!("cannot find the quorumlog executable: {error}")))
}

/// Runs the `chosen` drills with `run`, which starts temporary brokers for each.
pub(super) fn on_own_brokers<D: Named>(
    chosen: &[D],
    run: impl AsyncFn(D, &Path, &Settings, &dyn Fn(&Run)) -> Drill,
    settings: &Settings,
) -> Result<Vec<Drill>, CliError> {
    let server = server()?;
    let work = async {
        let mut drills = Vec::new();
        for drill in chosen {
            print_heading(*drill);
            let drill = run(*drill, &server, settings, &|run| print_run(run, settings)).await;
            drills.push(print_verdict(drill));
        }
        Ok(drills)
    };
    runtime(&mut Builder::new_multi_thread())?.block_on(interruptible(work))
}

/// Runs the drills on an existing cluster. The operator must have confirmed the plan.
pub(super) fn on_external_cluster(
    given: ExternalCluster,
    kinds: &[Kind],
    settings: &Settings,
) -> Result<Vec<Drill>, CliError> {
    let runtime = runtime(&mut Builder::new_multi_thread())?;
    let target = given.clone();
    let work = async {
        let mut drills = Vec::new();
        let mut group = Some(Group::external(given));
        for kind in kinds {
            let Some(now) = group.take() else {
                let reason = "the previous drill did not complete";
                drills.push(print_verdict(kind.not_run(Verdict::Skipped, reason)));
                continue;
            };
            let drilled = run_drill(*kind, now, settings).await;
            drills.push(drilled.drill);
            group = drilled.group;
        }
        Ok(drills)
    };
    let outcome = runtime.block_on(interruptible(work));
    // This does nothing if all drills completed, because they undo their own faults.
    runtime.block_on(restore(&target));
    runtime.block_on(remove_created(&settings.created));
    outcome
}

/// Removes the topics and consumer groups that are left, and prints the failures.
pub(super) async fn remove_created(created: &Created) {
    if created.is_empty() {
        return;
    }
    print_line(format_args!(
        "removing the drill's topics and consumer groups"
    ));
    // A late request would create its topic or consumer group again.
    tokio::time::sleep(LATE_REQUESTS).await;
    for leftover in created.remove().await {
        let _ = writeln!(std::io::stderr(), "{leftover}");
    }
}

/// Undoes the faults that an interrupted or failed drill left behind, and prints the commands that
/// failed. Write errors are ignored, because the terminal may be closed.
async fn restore(given: &ExternalCluster) {
    let print_line = |line: String| {
        let _ = writeln!(std::io::stderr(), "{line}");
    };
    let failed = given
        .repair(|node, command| {
            print_line(format!("restoring {node} (up to one minute): {command}"))
        })
        .await;
    for (node, error) in failed {
        print_line(format!(
            "{node} WAS NOT RESTORED: {error}. Run that command manually"
        ));
    }
}

/// Creates the nodes' network: namespaces if possible, which allow network faults, or else
/// loopback.
fn site(root: bool) -> Result<Site, CliError> {
    if root {
        match Site::create(Placement::Namespaces, NODES) {
            Ok(site) => return Ok(site),
            Err(error) => print_line(format_args!(
                "cannot create network namespaces, using loopback: {error}"
            )),
        }
    }
    Site::create(Placement::Loopback, NODES).map_err(CliError::of)
}

/// Removes the processes, namespaces and disks that killed runs left behind.
fn clean_up() {
    match remove_leftovers() {
        Ok(names) if names.is_empty() => {}
        Ok(names) => print_line(format_args!(
            "removed leftovers of an earlier run: {}",
            names.join(", ")
        )),
        Err(error) => print_line(format_args!(
            "cannot remove leftovers of an earlier run: {error}"
        )),
    }
}

/// Returns a future that completes at the first signal after this call.
pub(super) fn next_signal() -> Result<impl Future<Output = ()>, CliError> {
    interruption()
        .map_err(|error| CliError::new(format!("cannot install a signal handler: {error}")))
}

/// Runs `work` until it completes or a signal arrives. Dropping `work` stops a temporary cluster.
async fn interruptible<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let interrupted = next_signal()?;
    tokio::select! {
        done = work => done,
        () = interrupted => Err(CliError::new("interrupted")),
    }
}

/// The environment in which temporary clusters are started.
struct Stage {
    site: Arc<Site>,
    server: PathBuf,
    /// Whether nodes can be given dedicated file systems, which requires root.
    disks: bool,
}

/// A running temporary cluster and its directory. Consecutive drills reuse it if possible.
struct TemporaryCluster {
    group: Group,
    equipment: Equipment,
    dir: tempfile::TempDir,
}

impl Stage {
    async fn all(&self, kinds: &[Kind], settings: &Settings) -> (Vec<Drill>, Vec<Place>) {
        let mut running: Option<TemporaryCluster> = None;
        let mut drills = Vec::new();
        let mut nodes = Vec::new();
        for kind in kinds {
            let equipment = Equipment {
                disks: self.disks && needs_disks(*kind),
                address: matches!(kind, Kind::LeaderKill | Kind::MajorityLoss),
            };
            let now = match running.take() {
                Some(running) if running.equipment == equipment => running,
                // Stop the old cluster first, because the new cluster uses the same ports.
                other => {
                    drop(other);
                    match self.group(equipment).await {
                        Ok(started) => started,
                        Err(error) => {
                            print_heading(*kind);
                            drills.push(print_verdict(kind.not_run(Verdict::Unjudged, error)));
                            continue;
                        }
                    }
                }
            };
            nodes = places(now.group.nodes());
            let drilled = run_drill(*kind, now.group, settings).await;
            drills.push(drilled.drill);
            running = drilled.group.map(|group| TemporaryCluster {
                group,
                equipment,
                dir: now.dir,
            });
        }
        (drills, nodes)
    }

    async fn group(&self, equipment: Equipment) -> Result<TemporaryCluster, DrillError> {
        let dir = tempfile::Builder::new()
            .prefix("quorumlog-drill-")
            .tempdir()
            .map_err(|source| quorumlog_drills::cluster::ClusterError::Io {
                what: "creating a temporary directory".to_owned(),
                source,
            })?;
        let group = Group::throw_away(&self.site, &self.server, dir.path(), equipment).await?;
        Ok(TemporaryCluster {
            group,
            equipment,
            dir,
        })
    }
}

fn needs_disks(kind: Kind) -> bool {
    matches!(kind, Kind::PowerCut | Kind::DiskFull | Kind::SlowDisk)
}

async fn run_drill(kind: Kind, group: Group, settings: &Settings) -> Drilled {
    print_heading(kind);
    let drilled = drill(kind, group, settings, &|run| print_run(run, settings)).await;
    Drilled {
        drill: print_verdict(drilled.drill),
        ..drilled
    }
}

fn print_heading(drill: impl Named) {
    print_line(format_args!("\n{}: {}", drill.name(), drill.what()));
}

fn print_run(run: &Run, settings: &Settings) {
    print_line(format_args!(
        "  {}",
        terminal::run_line(run, settings.repeat)
    ));
}

fn print_verdict(drill: Drill) -> Drill {
    print_line(format_args!("{}", terminal::drill_lines(&drill)));
    drill
}
