//! File descriptor exhaustion (R1): the leader has a low open file limit, and clients try to use
//! all descriptors.

use std::sync::atomic::{AtomicU64, Ordering};

use super::neighbour::{Neighbour, processor_share};
use crate::scenario::prelude::*;

const LIMIT: u64 = 64;
/// Minimum number of descriptors left free when the limit is lowered.
const ROOM: u64 = 24;
const CONNECTS: u64 = 500;
const LOOK: Duration = secs(3);
/// Number of 64 KiB messages, enough to fill more than two 1 MiB segments.
const LARGE: u64 = 40;
/// Allowed increase in CPU usage, as a share of one CPU. A spinning accept loop would use a whole
/// CPU.
const MORE_SHARE_MAX: f64 = 0.3;

pub async fn few_descriptors(run: &mut Run) -> Result {
    // Use small segments, so that the log needs new files during the fault.
    let setup = run.setup().with("mappedFileSizeCommitLog", "1048576");
    run.start(setup).await?;
    let leader = run.cluster.leader().await?;
    let pid = run.cluster[leader].pid()?;
    // This connection and the producers' connection are opened before the fault.
    let connection = run.cluster.connect(leader).await?;
    let node = run.cluster[leader].node();
    run.begin_load_of(|load| {
        load.nodes = vec![node];
        load.connections = 1;
        load.body = (64 * 1024, 64 * 1024 + 1);
        load.timeout = PROGRESS_TIMEOUT;
        load.pace = ms(50);
    });
    let neighbour = Neighbour::start(run, leader).await?;
    let share_before = processor_share(run, leader, LOOK).await?;
    let term = view(&connection).await?.term;

    let limit = LIMIT.max(run.cluster[leader].usage()?.fds + ROOM);
    run.measurement("limit of open files", limit as f64);
    let few = run.minority_fault("few-descriptors", format!("n{leader}"));
    let old_limit = usage::limit_files(pid, limit)?;
    run.on_heal(move || usage::limit_files(pid, old_limit).map(drop));
    let made = Arc::new(AtomicU64::new(0));
    let storm = storm(run.cluster[leader].address, &made);
    sleep(LOOK).await;
    let share = processor_share(run, leader, LOOK).await?;
    neighbour.compare(run, "while 500 clients connect").await?;
    run.measurement("processor share before", share_before);
    run.measurement("processor share meanwhile", share);
    run.require(share < share_before + MORE_SHARE_MAX, || {
        format!("the node used {share:.2} of a CPU, compared with {share_before:.2} before")
    });
    // The log must be able to open new files while clients get no descriptors.
    run.wait_acknowledged(LARGE).await?;
    rejoin(run, leader, &connection).await?;
    // A busy machine may cause an election. The node must still know a leader, whichever node it
    // is.
    let now = view(&connection).await?;
    run.measurement("terms that passed", (now.term - term) as f64);
    run.require(!now.leader.is_empty(), || {
        format!("the node knows no leader: {now:?}")
    });
    drop(storm);
    let made = made.load(Ordering::Relaxed);
    run.measurement("connections of the storm", made as f64);
    if made < CONNECTS {
        return Err(invalid(format!("only {made} connections were made")));
    }
    usage::limit_files(pid, old_limit)?;
    drop(few);
    recovers(run, leader).await?;
    neighbour.end(run).await
}

/// Queries the leader's state over a connection opened before the fault.
async fn view(connection: &Connection) -> Result<View> {
    let table = connection.runtime_info().await.map_err(violated)?;
    View::read(&table).ok_or_else(|| invalid("the runtime info has no Raft state"))
}

/// Requires that a restarted follower can connect to the leader and catch up during the fault.
async fn rejoin(run: &mut Run, leader: usize, old: &Connection) -> Result {
    let follower = (leader + 1) % 3;
    let kill = run.inject(Fault::Kill(vec![follower])).await?;
    let begun = Instant::now();
    run.cluster.spawn(follower)?;
    let goal = view(old).await?.committed;
    let goal = goal.ok_or_else(|| invalid("the leader reports no commit index"))?;
    let cluster = &run.cluster;
    wait_until(PROGRESS_TIMEOUT, async || {
        match cluster.view(follower).await {
            Some(view) if view.applied >= Some(goal) => Ok(()),
            _ => Err(format!(
                "n{follower} does not catch up while clients take descriptors"
            )),
        }
    })
    .await?;
    run.measurement_ms("a restarted follower had caught up", begun.elapsed());
    drop(kill);
    Ok(())
}

/// Requires that the node serves 100 new clients after its limit is restored.
async fn recovers(run: &mut Run, leader: usize) -> Result {
    let begun = Instant::now();
    let mut open = Vec::new();
    while open.len() < 100 {
        let cluster = &run.cluster;
        let client = wait_until(PROGRESS_TIMEOUT, async || {
            let connection = cluster.connect(leader).await?;
            connection.runtime_info().await.map_err(violated)?;
            Ok::<_, ScenarioError>(connection)
        });
        open.push(client.await?);
    }
    run.require_in_time(begun.elapsed() < PROGRESS_TIMEOUT, || {
        format!(
            "100 new clients were served only after {:?}",
            begun.elapsed()
        )
    });
    run.measurement_ms("100 new clients were served", begun.elapsed());
    Ok(())
}

/// Starts clients that reconnect whenever they are disconnected, until the tasks are dropped.
/// `made` counts their connections.
fn storm(to: SocketAddr, made: &Arc<AtomicU64>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for _ in 0..CONNECTS {
        let made = Arc::clone(made);
        tasks.spawn(async move {
            loop {
                if let Ok(mut stream) = TcpStream::connect(to).await {
                    made.fetch_add(1, Ordering::Relaxed);
                    // No request was sent, so the read returns only when the connection closes.
                    let _end = stream.read(&mut [0; 1]).await;
                }
                sleep(secs(1)).await;
            }
        });
    }
    tasks
}
