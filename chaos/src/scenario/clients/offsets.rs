//! R10: the first consumer offsets of new groups, committed for many queues at once over all nodes, and
//! commits that were acknowledged just before the leader died.

use tokio::sync::Barrier;

use crate::scenario::prelude::*;

const TOPIC: &str = "progress";
const QUEUES: i32 = 16;
const ROUNDS: usize = 40;
const KILLS: usize = 2;
/// Acknowledged commits of each queue before the leader dies.
const COMMITS: i64 = 20;

pub async fn first_commits(run: &mut Run) -> Result {
    run.start(run.setup()).await?;
    run.cluster.create_topic(TOPIC, QUEUES).await?;
    let fault = run.fault("concurrent-first-commits", ROUNDS);
    for round in 0..ROUNDS {
        at_once(run, &format!("first{round}")).await?;
    }
    drop(fault);
    for round in 0..KILLS {
        outlives_the_leader(run, &format!("outlives{round}")).await?;
    }
    Ok(())
}

/// A recorded client of one queue's offset.
fn client(run: &Run, group: &str, queue: i32, at: usize) -> Client {
    let (actor, node) = (format!("{group}q{queue}n{at}"), run.cluster[at].node());
    Client::new(&actor, node, TOPIC, secs(5), &run.recorder)
}

/// Makes the group known: a member is there.
async fn join(run: &Run, group: &str) -> Result {
    wait_until(PATIENCE, async || {
        let leader = run.cluster.leader().await?;
        let mut client = client(run, group, 0, leader);
        client.join(group).await.map_err(violated)?;
        // Only a group that was made takes a commit; -1 commits nothing.
        let connection = client.connect().await.map_err(violated)?;
        let commit = connection.commit_offset(group, TOPIC, 0, -1).await;
        commit.map_err(violated)
    })
    .await
}

/// Every queue's first commit in one moment, each over a node of its own choice; the leader has all of them.
async fn at_once(run: &mut Run, group: &str) -> Result {
    join(run, group).await?;
    let together = Arc::new(Barrier::new(QUEUES as usize));
    let mut tasks = JoinSet::new();
    for queue in 0..QUEUES {
        let at = run.rng.below(3);
        let mut client = client(run, group, queue, at);
        client.connect().await.map_err(violated)?;
        let (together, group) = (Arc::clone(&together), group.to_owned());
        tasks.spawn(async move {
            together.wait().await;
            let begun = Instant::now();
            loop {
                let committed = client.commit(&group, queue, i64::from(queue) + 7).await;
                if committed.is_ok() || begun.elapsed() > PATIENCE {
                    return committed;
                }
                // The node may not know the group yet, or nobody may lead: a heartbeat that could not make the group is
                // answered with success, too, and the next one tries again.
                let _again = client.join(&group).await;
                sleep(ms(20)).await;
            }
        });
    }
    for committed in tasks.join_all().await {
        committed.map_err(violated)?;
    }
    ask_all(run, group).await
}

/// Asks the leader for every queue. That what was acknowledged is kept is the checker's to judge (I-9).
async fn ask_all(run: &Run, group: &str) -> Result {
    for queue in 0..QUEUES {
        wait_until(PATIENCE, async || {
            let leader = run.cluster.leader().await?;
            let mut client = client(run, group, queue, leader);
            client.consumer_offset(group, queue).await.map_err(violated)
        })
        .await?;
    }
    Ok(())
}

/// Every queue's offset goes up until the leader is killed; the next leader has at least what was acknowledged.
async fn outlives_the_leader(run: &mut Run, group: &str) -> Result {
    join(run, group).await?;
    let leader = run.cluster.leader().await?;
    let mut tasks = JoinSet::new();
    for queue in 0..QUEUES {
        let mut client = client(run, group, queue, leader);
        let group = group.to_owned();
        tasks.spawn(async move {
            let mut acknowledged = 0;
            while client.commit(&group, queue, acknowledged + 1).await.is_ok() {
                acknowledged += 1;
            }
            acknowledged
        });
    }
    sleep(secs(2)).await;
    let kill = run.inject(Fault::Kill(vec![leader])).await?;
    let acknowledged = tasks.join_all().await;
    let sum: i64 = acknowledged.iter().sum();
    run.figure("commits acknowledged before the kill", sum as f64);
    if acknowledged.iter().any(|offset| *offset < COMMITS) {
        let why = format!("the leader took too few commits: {acknowledged:?}");
        return Err(invalid(why));
    }
    ask_all(run, group).await?;
    run.end(kill).await
}
