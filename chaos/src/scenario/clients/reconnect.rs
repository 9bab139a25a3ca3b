//! R7: the leader dies with a thousand clients attached, and all of them come to the others at once.

use super::{message, send_until_stored};
use crate::scenario::prelude::*;
use crate::workload::Node;

const CLIENTS: usize = 1000;
const AT_ONCE: usize = 50;
/// How much longer than after a kill under a light load of the same run it may take until the first client writes
/// again, and what is always allowed. The goal on a quiet machine is 0.7 s.
const FACTOR_MAX: f64 = 4.0;
const FLOOR: Duration = secs(15);
/// For all clients.
const ALL_WITHIN: Duration = secs(60);
/// Between two attempts of a client, at first and at most; each is lengthened by up to as much again.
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
    let (mut times, mut not_let_in) = (Vec::new(), 0);
    while let Some(ended) = clients.join_next().await {
        match ended.map_err(invalid)? {
            Ok(client) => {
                times.push(client.at.duration_since(killed));
                not_let_in += client.not_let_in;
            }
            Err(why) => run.require_in_time(false, || why),
        }
    }
    times.sort();
    for percent in [0, 50, 99, 100] {
        let at = (times.len() * percent / 100).min(times.len().saturating_sub(1));
        let time = times.get(at).copied().unwrap_or(ALL_WITHIN);
        run.figure_ms(format!("{percent} % of the clients wrote again"), time);
    }
    let first = times.first().copied().unwrap_or(ALL_WITHIN);
    run.require(first <= usual.mul_f64(FACTOR_MAX).max(FLOOR), || {
        format!("the first client wrote again after {first:?}, a light load after {usual:?}")
    });
    run.require(not_let_in == 0, || {
        format!("{not_let_in} connections to living nodes were not taken")
    });
    Ok(())
}

/// How long it takes on this machine, now, until four clients write again.
async fn kill_under_light_load(run: &mut Run) -> Result<Duration> {
    run.start_loaded(run.setup(), 100).await?;
    let leader = run.cluster.leader().await?;
    let killed = Instant::now();
    let kill = run.inject(Fault::Kill(vec![leader])).await?;
    // More than can have been on the way.
    run.wait_acknowledged(10).await?;
    let usual = killed.elapsed();
    run.figure_ms("a light load wrote again", usual);
    run.end(kill).await?;
    run.stop_load().await;
    Ok(usual)
}

/// A client that wrote again.
struct Back {
    at: Instant,
    not_let_in: u32,
}

/// Connects all clients to the leader; each has a message acknowledged there. The tasks end when the client
/// has written again after the leader's death.
async fn attach(run: &mut Run, leader: usize) -> Result<JoinSet<Result<Back, String>>> {
    let others = [(leader + 1) % 3, (leader + 2) % 3].map(|at| run.cluster[at].node());
    let mut clients = JoinSet::new();
    for first in (0..CLIENTS).step_by(AT_ONCE) {
        let arriving = (first..first + AT_ONCE).map(|id| arrive(run, leader, id));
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

/// Waits for the end of its connection, then sends to the other nodes in turn until one takes it.
async fn comes_back(
    mut client: Client,
    id: usize,
    others: [Node; 2],
    mut rng: Rng,
) -> Result<Back, String> {
    let connection = client.connect().await.map_err(|error| error.to_string())?;
    if !connection.wait_closed(2 * PATIENCE).await {
        return Err(format!("client {id} did not see the leader's end"));
    }
    let message = message(&format!("c{id}-after"), id, 100);
    let (begun, mut pause, mut not_let_in) = (Instant::now(), PAUSE_MIN, 0);
    for (number, node) in (1..).zip(others.iter().cycle()) {
        client.visit(node);
        match client.attempt(&message, number).await {
            SendOutcome::Ok(_) => {
                let at = Instant::now();
                return Ok(Back { at, not_let_in });
            }
            SendOutcome::Fail { code: -1, .. } => not_let_in += 1,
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
