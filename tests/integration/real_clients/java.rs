//! The Java client under leader kills and partitions. It reuses `Message` objects, sends
//! concurrently, and retries both automatically and in application code.
//!
//! Each successful send must be a distinct message at the reported location, and no refused send
//! may be stored.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use quorumlog_chaos::cluster::switch::isolated;
use quorumlog_chaos::cluster::{Cluster, ClusterError, Placement, Setup, Site};
use quorumlog_chaos::wire::classify;

use super::history::{Outcome, Place, Request, faults};
use super::script::{Script, java_libraries};
use crate::common::prelude::*;

const TOPIC: &str = "java_history";
const QUEUES: i32 = 4;
/// Number of rounds, each with five leader kills and one partition. `JAVA_ROUNDS` overrides it.
const ROUNDS: usize = 1;
/// Longer than an election.
const CUT_FOR: Duration = Duration::from_secs(3);
/// Longer than a node waits for the outcome of a send.
const NO_MAJORITY_FOR: Duration = Duration::from_secs(4);
const PATIENCE: Duration = Duration::from_secs(60);
/// Acknowledged requests between two faults.
const PROGRESS: usize = 500;

type Result<T> = std::result::Result<T, ClusterError>;

#[test]
#[ignore]
fn send_results_of_the_java_client_match_the_stored_messages() {
    // Fetch the libraries first, because the network namespaces cannot reach Maven's repository.
    java_libraries();
    let site = Site::create(Placement::Namespaces, 3).expect("network namespaces (needs root)");
    let site = Arc::new(site);
    let done = site.block_on(async || run(&site).await);
    done.and_then(|done| done)
        .expect("the run comes to its end");
}

async fn run(site: &Arc<Site>) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Path::new(PROGRAM);
    // This is the default. With deduplication, a reused `Message` object would count as a retry.
    let setup = Setup::new(server, dir.path()).with("brokerDeduplication", "false");
    let mut cluster = Cluster::start(site, &setup).await?;
    cluster.create_topic(TOPIC, QUEUES).await?;
    let name_servers: Vec<String> = cluster
        .iter()
        .map(|node| node.name_server.to_string())
        .collect();
    let mut client = Script::java(
        "JavaSends.java",
        &[&name_servers.join(";"), TOPIC],
        dir.path(),
    );
    let rounds =
        std::env::var("JAVA_ROUNDS").map_or(ROUNDS, |text| text.parse().expect("a number"));
    for round in 1..=rounds {
        for _ in 0..4 {
            kill_leader(&mut cluster, 0, Duration::ZERO).await?;
            client.wait_acknowledged(PATIENCE, PROGRESS);
        }
        kill_leader(&mut cluster, 1, NO_MAJORITY_FOR).await?;
        client.wait_acknowledged(PATIENCE, PROGRESS);
        isolate_leader(&mut cluster).await?;
        client.wait_acknowledged(PATIENCE, PROGRESS);
        println!("round {round} of {rounds}: {} requests", client.rows.len());
    }
    let rows = client.finish();
    let requests: Vec<Request> = rows.iter().map(request).collect();
    // After this delay, every in-flight send is either stored or discarded.
    sleep(NO_MAJORITY_FOR).await;
    let queues = read_all(&cluster).await?;
    println!(
        "Java client: {} leader kills, {rounds} isolations, {}, {} messages stored",
        5 * rounds,
        counts(&rows, &requests),
        queues.len()
    );
    let faults = faults(&requests, &queues);
    assert!(faults.is_empty(), "{} faults: {faults:#?}", faults.len());
    let unknown = |request: &Request| request.told == Outcome::Unknown;
    assert!(requests.iter().any(unknown), "no outcome was unknown");
    Ok(())
}

/// Kills the leader and `others` more nodes, and restarts them after `down`.
async fn kill_leader(cluster: &mut Cluster, others: usize, down: Duration) -> Result<()> {
    let leader = cluster.leader().await?;
    let dead: Vec<usize> = (leader..=leader + others).map(|at| at % 3).collect();
    cluster.kill(&dead)?;
    sleep(down).await;
    cluster.restart_dead().await
}

/// Partitions the leader from its peers for a while. Clients can still reach it.
async fn isolate_leader(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let site = cluster.site().clone();
    let network = site.network().expect("the nodes are in namespaces");
    network.cut(&isolated(leader, 3))?;
    sleep(CUT_FOR).await;
    assert!(network.dropped()? > 0, "the partition dropped no packet");
    network.remove_cuts()?;
    cluster.wait_serving().await
}

fn request(row: &Value) -> Request {
    let outcome = match row.get("reply") {
        None => None,
        Some(reply) => {
            let reply: Frame = serde_json::from_value(reply.clone()).expect("a reply");
            Some(classify(Ok(reply)))
        }
    };
    let told = match outcome {
        Some(SendOutcome::Ok(stored)) => Outcome::Ok(Place {
            queue: stored.queue,
            offset: stored.offset,
            position: stored.position.expect("an offset message id"),
        }),
        Some(SendOutcome::Fail { .. }) => Outcome::Refused,
        Some(SendOutcome::Info { .. }) | None => Outcome::Unknown,
    };
    let body = row["body"].as_str().expect("a body").to_owned();
    Request { body, told }
}

/// Returns the body of every message that a consumer can read.
async fn read_all(cluster: &Cluster) -> Result<BTreeMap<Place, String>> {
    let connection = cluster.connect_leader().await?;
    let wire = |source| ClusterError::Wire {
        what: "reading the queues".to_owned(),
        source,
    };
    let mut queues = BTreeMap::new();
    for queue in 0..QUEUES {
        let end = connection.max_offset(TOPIC, queue).await.map_err(wire)?;
        let pull = Pull::new("java_history", TOPIC, queue, 0);
        for record in connection.pull_up_to(pull, end).await.map_err(wire)? {
            let place = Place {
                queue,
                offset: record.offset,
                position: record.position,
            };
            queues.insert(place, String::from_utf8_lossy(&record.body).into_owned());
        }
    }
    Ok(queues)
}

/// Summarises the number of requests per result.
fn counts(rows: &[Value], requests: &[Request]) -> String {
    let sends: BTreeSet<_> = rows.iter().map(|row| row["send"].as_i64()).collect();
    let count =
        |wanted: fn(&Outcome) -> bool| requests.iter().filter(|sent| wanted(&sent.told)).count();
    let mut replies: BTreeMap<String, usize> = BTreeMap::new();
    for row in rows {
        let remark = row["reply"]["remark"].as_str().unwrap_or_default();
        let word = remark.split(' ').next().unwrap_or_default();
        *replies
            .entry(format!("{} {word}", row["reply"]["code"]))
            .or_default() += 1;
    }
    format!(
        "{} requests of {} sends: {} OK, {} refused, {} unknown (replies: {replies:?})",
        requests.len(),
        sends.len(),
        count(|told| matches!(told, Outcome::Ok(_))),
        count(|told| *told == Outcome::Refused),
        count(|told| *told == Outcome::Unknown)
    )
}
