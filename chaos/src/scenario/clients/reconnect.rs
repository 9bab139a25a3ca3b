//! Thundering herd (R7): the leader is killed with a thousand clients connected, and all of them
//! reconnect to the other nodes at the same time.

use quorumlog_drills::workload::Node;

use super::{message, send_until_stored};
use crate::scenario::prelude::*;

const CLIENTS: usize = 1000;
const CONCURRENCY: usize = 50;
/// Allowed recovery time of the first client, relative to a kill under light load in the same run.
/// `FLOOR` is always allowed. The goal on an idle machine is 0.7 s.
const FACTOR_MAX: f64 = 4.0;
const FLOOR: Duration = secs(15);
/// Time allowed for every client to write again.
const ALL_WITHIN: Duration = secs(60);
/// Initial backoff between a client's attempts to send. It doubles up to `PAUSE_MAX`, with up to
/// 100 % jitter.
const PAUSE_MIN: Duration = ms(10);
const PAUSE_MAX: Duration = ms(640);

pub async fn thundering_reconnect(run: &mut Run) -> Result {
    let usual = kill_under_light_load(run).await?;
    let leader = run.cluster.leader().await?;
    let mut clients = attach(run, leader).await?;
    let fds = run.cluster[leader].usage()?.fds;
    run.require(fds >= CLIENTS as u64, || {
        format!("the leader holds only {fds} files")
    });
    let killed = Instant::now();
    let _kill = run.inject(Fault::Kill(vec![leader])).await?;
    let (mut times, mut failed_connects) = (Vec::new(), 0);
    while let Some(ended) = clients.join_next().await {
        match ended.map_err(invalid)? {
            Ok(client) => {
                times.push(client.at.duration_since(killed));
                failed_connects += client.failed_connects;
            }
            Err(why) => run.require_in_time(false, || why),
        }
    }
    times.sort();
    for percent in [0, 50, 99, 100] {
        let at = (times.len() * percent / 100).min(times.len().saturating_sub(1));
        let time = times.get(at).copied().unwrap_or(ALL_WITHIN);
        run.measurement_ms(format!("{percent} % of the clients wrote again"), time);
    }
    let first = times.first().copied().unwrap_or(ALL_WITHIN);
    run.require(first <= usual.mul_f64(FACTOR_MAX).max(FLOOR), || {
        format!("the first client wrote again after {first:?}, a light load after {usual:?}")
    });
    run.require(failed_connects == 0, || {
        format!("{failed_connects} connections to running nodes failed")
    });
    Ok(())
}

/// Measures the baseline: the recovery time of four clients after a leader kill.
async fn kill_under_light_load(run: &mut Run) -> Result<Duration> {
    run.start_loaded(run.setup(), 100).await?;
    let leader = run.cluster.leader().await?;
    let killed = Instant::now();
    let kill = run.inject(Fault::Kill(vec![leader])).await?;
    // Wait for more acknowledgements than there can have been sends in flight.
    run.wait_acknowledged(10).await?;
    let usual = killed.elapsed();
    run.measurement_ms("a light load wrote again", usual);
    run.end(kill).await?;
    run.stop_load().await;
    Ok(usual)
}

/// The time at which a client wrote again, and its number of failed connection attempts.
struct Back {
    at: Instant,
    failed_connects: u32,
}

/// Connects all clients to the leader and sends one message from each. Each returned task ends when
/// its client has written again after the leader was killed.
async fn attach(run: &mut Run, leader: usize) -> Result<JoinSet<Result<Back, String>>> {
    let others = [(leader + 1) % 3, (leader + 2) % 3].map(|at| run.cluster[at].node());
    let mut clients = JoinSet::new();
    for first in (0..CLIENTS).step_by(CONCURRENCY) {
        let arriving = (first..first + CONCURRENCY).map(|id| arrive(run, leader, id));
        for (id, client) in (first..).zip(join_all(arriving).await) {
            let rng = Rng::new(run.seed.wrapping_mul(1_000_003).wrapping_add(id as u64));
            clients.spawn(comes_back(client?, id, others.clone(), rng));
        }
    }
    Ok(clients)
}

async fn arrive(run: &Run, leader: usize, id: usize) -> Result<Client> {
    let mut client = run.client(&format!("c{id}"), leader);
    let message = message(&format!("c{id}-before"), id, 100);
    send_until_stored(&mut client, &message, &[run.cluster[leader].node()]).await?;
    Ok(client)
}

/// Waits until the client's connection closes, then tries the other nodes in turn until a send is
/// acknowledged.
async fn comes_back(
    mut client: Client,
    id: usize,
    others: [Node; 2],
    mut rng: Rng,
) -> Result<Back, String> {
    let connection = client.connect().await.map_err(|error| error.to_string())?;
    if !connection.wait_closed(2 * PROGRESS_TIMEOUT).await {
        return Err(format!(
            "the connection of client {id} did not close after the leader was killed"
        ));
    }
    let message = message(&format!("c{id}-after"), id, 100);
    let (begun, mut pause, mut failed_connects) = (Instant::now(), PAUSE_MIN, 0);
    for (number, node) in (1..).zip(others.iter().cycle()) {
        client.visit(node);
        match client.attempt(&message, number).await {
            SendOutcome::Ok(_) => {
                let at = Instant::now();
                return Ok(Back {
                    at,
                    failed_connects,
                });
            }
            SendOutcome::Fail { code: -1, .. } => failed_connects += 1,
            SendOutcome::Fail { .. } | SendOutcome::Info { .. } => {}
        }
        if begun.elapsed() > ALL_WITHIN {
            break;
        }
        sleep(pause + ms(rng.below(pause.as_millis() as usize) as u64)).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
    Err(format!(
        "client {id} did not write again within {ALL_WITHIN:?}"
    ))
}
