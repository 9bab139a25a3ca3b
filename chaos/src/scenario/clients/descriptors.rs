//! R1: the leader may open few files, and clients want all of them.

use std::sync::atomic::{AtomicU64, Ordering};

use super::neighbour::{Neighbour, processor_share};
use crate::scenario::prelude::*;

const LIMIT: u64 = 64;
/// A node that holds almost as many already is left this many more.
const ROOM: u64 = 24;
const CONNECTS: u64 = 500;
const LOOK: Duration = secs(3);
/// Messages of 64 KiB: more than two segments of 1 MiB.
const LARGE: u64 = 40;
/// Accepting and closing takes a little of a processor; an accept loop that spins takes all of one.
const MORE_SHARE_MAX: f64 = 0.3;

pub async fn few_descriptors(run: &mut Run) -> Result {
    // Small segments, so that the log needs new files meanwhile.
    let setup = run.setup().with("mappedFileSizeCommitLog", "1048576");
    run.start(setup).await?;
    let leader = run.cluster.leader().await?;
    let pid = run.cluster[leader].pid()?;
    // From before the fault, as the connection of these producers is.
    let connection = run.cluster.connect(leader).await?;
    let node = run.cluster[leader].node();
    run.begin_load_of(|load| {
        load.nodes = vec![node];
        load.connections = 1;
        load.body = (64 * 1024, 64 * 1024 + 1);
        load.timeout = PATIENCE;
        load.pace = ms(50);
    });
    let neighbour = Neighbour::start(run, leader).await?;
    let share_before = processor_share(run, leader, LOOK).await?;
    let term = view(&connection).await?.term;

    let limit = LIMIT.max(run.cluster[leader].usage()?.fds + ROOM);
    run.figure("limit of open files", limit as f64);
    let few = run.fault_of_few("few-descriptors", format!("n{leader}"));
    let old_limit = usage::limit_files(pid, limit)?;
    run.on_heal(move || usage::limit_files(pid, old_limit).map(drop));
    let made = Arc::new(AtomicU64::new(0));
    let storm = storm(run.cluster[leader].address, &made);
    sleep(LOOK).await;
    let share = processor_share(run, leader, LOOK).await?;
    neighbour.compare(run, "while 500 clients connect").await?;
    run.figure("processor share before", share_before);
    run.figure("processor share meanwhile", share);
    run.require(share < share_before + MORE_SHARE_MAX, || {
        format!("the node used {share:.2} of a processor, {share_before:.2} before")
    });
    // The log takes new files while none are to be had for clients.
    run.wait_acknowledged(LARGE).await?;
    rejoin(run, leader, &connection).await?;
    // On a busy machine a cluster may elect by itself; whoever leads, this node must still be part of it.
    let now = view(&connection).await?;
    run.figure("terms that passed", (now.term - term) as f64);
    run.require(!now.leader.is_empty(), || {
        format!("the node knows no leader: {now:?}")
    });
    drop(storm);
    let made = made.load(Ordering::Relaxed);
    run.figure("connections of the storm", made as f64);
    if made < CONNECTS {
        return Err(invalid(format!("only {made} connections were made")));
    }
    usage::limit_files(pid, old_limit)?;
    drop(few);
    recovers(run, leader).await?;
    neighbour.end(run).await
}

/// What the leader says over the connection from before the fault.
async fn view(connection: &Connection) -> Result<View> {
    let table = connection.runtime_info().await.map_err(violated)?;
    View::read(&table).ok_or_else(|| invalid("runtime info without raft"))
}

/// A restarted follower is let in by the leader and catches up, whatever the clients take.
async fn rejoin(run: &mut Run, leader: usize, old: &Connection) -> Result {
    let follower = (leader + 1) % 3;
    let kill = run.inject(Fault::Kill(vec![follower])).await?;
    let begun = Instant::now();
    run.cluster.spawn(follower)?;
    let goal = view(old).await?.committed;
    let cluster = &run.cluster;
    wait_until(PATIENCE, async || match cluster.view(follower).await {
        Some(view) if view.applied >= goal => Ok(()),
        _ => Err(format!(
            "n{follower} does not catch up while clients take descriptors"
        )),
    })
    .await?;
    run.figure_ms("a restarted follower had caught up", begun.elapsed());
    drop(kill);
    Ok(())
}

/// With its descriptors back the node serves as many new clients as before.
async fn recovers(run: &mut Run, leader: usize) -> Result {
    let begun = Instant::now();
    let mut open = Vec::new();
    while open.len() < 100 {
        let cluster = &run.cluster;
        let client = wait_until(PATIENCE, async || {
            let connection = cluster.connect(leader).await?;
            connection.runtime_info().await.map_err(violated)?;
            Ok::<_, ScenarioError>(connection)
        });
        open.push(client.await?);
    }
    run.require_in_time(begun.elapsed() < PATIENCE, || {
        format!(
            "100 new clients were served only after {:?}",
            begun.elapsed()
        )
    });
    run.figure_ms("100 new clients were served", begun.elapsed());
    Ok(())
}

/// Clients that connect and come again whenever they are turned away, until this is dropped; counts connections.
fn storm(to: SocketAddr, made: &Arc<AtomicU64>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for _ in 0..CONNECTS {
        let made = Arc::clone(made);
        tasks.spawn(async move {
            loop {
                if let Ok(mut stream) = TcpStream::connect(to).await {
                    made.fetch_add(1, Ordering::Relaxed);
                    // Nothing was asked, so anything that comes is the end.
                    let _end = stream.read(&mut [0; 1]).await;
                }
                sleep(secs(1)).await;
            }
        });
    }
    tasks
}
