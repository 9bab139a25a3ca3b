//! Consumer offsets (R10): concurrent first commits of new groups through all nodes, and commits
//! acknowledged just before the leader is killed.

use tokio::sync::Barrier;

use crate::scenario::prelude::*;

const TOPIC: &str = "progress";
const QUEUES: i32 = 16;
const ROUNDS: usize = 40;
const KILLS: usize = 2;
/// Minimum number of acknowledged commits per queue before the leader is killed.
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

/// Returns a recording client for one queue's offset.
fn client(run: &Run, group: &str, queue: i32, at: usize) -> Client {
    let (actor, node) = (format!("{group}q{queue}n{at}"), run.cluster[at].node());
    Client::new(&actor, node, TOPIC, secs(5), &run.recorder)
}

/// Creates the consumer group by registering a member.
async fn join(run: &Run, group: &str) -> Result {
    wait_until(PROGRESS_TIMEOUT, async || {
        let leader = run.cluster.leader().await?;
        let mut client = client(run, group, 0, leader);
        client.join(group).await.map_err(violated)?;
        // A commit succeeds only once the group exists. The offset -1 commits nothing.
        let connection = client.connect().await.map_err(violated)?;
        let commit = connection.commit_offset(group, TOPIC, 0, -1).await;
        commit.map_err(violated)
    })
    .await
}

/// Sends the first commit of every queue at the same time, each through a random node, and then
/// queries all offsets.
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
                if committed.is_ok() || begun.elapsed() > PROGRESS_TIMEOUT {
                    return committed;
                }
                // The group may not exist yet, or there may be no leader. A heartbeat succeeds even
                // if it could not create the group, so send another heartbeat.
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

/// Queries the leader for the offset of every queue. The checker verifies that no acknowledged
/// commit is lost.
async fn ask_all(run: &Run, group: &str) -> Result {
    for queue in 0..QUEUES {
        wait_until(PROGRESS_TIMEOUT, async || {
            let leader = run.cluster.leader().await?;
            let mut client = client(run, group, queue, leader);
            client.consumer_offset(group, queue).await.map_err(violated)
        })
        .await?;
    }
    Ok(())
}

/// Commits increasing offsets in every queue until the leader is killed, and then queries the new
/// leader.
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
    run.measurement("commits acknowledged before the kill", sum as f64);
    if acknowledged.iter().any(|offset| *offset < COMMITS) {
        let why = format!("the leader acknowledged too few commits: {acknowledged:?}");
        return Err(invalid(why));
    }
    ask_all(run, group).await?;
    run.end(kill).await
}
