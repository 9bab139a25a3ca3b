//! The order of pipelined sends under faults (R11).

use std::collections::HashSet;

use quorumlog_drills::history::{Call, What};
use quorumlog_drills::workload::Pipelines;

use crate::scenario::prelude::*;

const PIPELINED_QUEUES: i32 = 2;
/// The response code `SYSTEM_BUSY`, which refuses a write for its number or for a full window.
const BUSY: i32 = 2;

pub async fn pipelined_faults(run: &mut Run, faults: usize) -> Result {
    run.start(run.setup()).await?;
    let pipelines = Pipelines {
        nodes: run.cluster.nodes(),
        topic: TOPIC.to_owned(),
        queues: PIPELINED_QUEUES,
        timeout: CLIENT_LIMIT,
    };
    run.add_load(pipelines.start(&run.recorder));
    run.wait_acknowledged(500).await?;
    for round in 0..faults {
        let leader = run.cluster.leader().await?;
        // The first fault of each kind hits the leader, and so do half of the others.
        let distance = if round < 4 { 0 } else { run.rng.below(4) % 3 };
        let victim = (leader + distance) % 3;
        let fault = match round % 4 {
            0 => reset_peer_connections(run, victim)?,
            1 => run.inject(Fault::Kill(vec![victim])).await?,
            2 => run.inject(Fault::Pause(vec![victim])).await?,
            _ => run.inject(Fault::Cut(isolated(victim, 3))).await?,
        };
        sleep(ms(200 + run.rng.below(1300) as u64)).await;
        run.end(fault).await?;
    }
    run.stop_load().await;
    for queue in 0..PIPELINED_QUEUES {
        require_order(run, queue).await?;
    }
    require_no_busy_refusal(run)
}

fn reset_peer_connections(run: &mut Run, at: usize) -> Result<Active> {
    let port = run.cluster[at].peer.port();
    let fault = run.minority_fault("reset", at);
    if run.network()?.reset_connections(at, port)? == 0 {
        run.fault_indeterminate("reset", "no connection was reset");
    }
    Ok(fault)
}

/// Requires that the messages of each burst are stored in the order in which they were sent.
async fn require_order(run: &mut Run, queue: i32) -> Result {
    let leader = run.cluster.leader().await?;
    let mut client = run.client(&format!("order{queue}"), leader);
    let (mut latest, mut offset) = (BTreeMap::new(), 0);
    loop {
        let pulled = client.pull(queue, offset, true).await.map_err(invalid)?;
        if pulled.records.is_empty() {
            run.measurement(format!("messages in queue {queue}"), offset as f64);
            return Ok(());
        }
        for record in &pulled.records {
            let key = quorumlog_drills::workload::got_of(record, TOPIC, queue).key;
            let (burst, place) = Pipelines::place_of(&key).ok_or_else(|| violated(&key))?;
            let before = latest.insert(burst.to_owned(), place);
            run.require(before < Some(place), || {
                format!("I-34: {key} is stored behind message {before:?} of its burst")
            });
        }
        offset = pulled.next;
    }
}

fn require_no_busy_refusal(run: &mut Run) -> Result {
    let (mut writes, mut refusals) = (HashSet::new(), BTreeMap::new());
    for event in run.events()? {
        match event.what {
            What::Invoke(Call::Send { .. } | Call::CommitOffset { .. }) => {
                writes.insert(event.op);
            }
            What::Fail { code, remark } if writes.contains(&event.op) => {
                refusals.entry(code).or_insert((0, remark)).0 += 1;
            }
            _ => {}
        }
    }
    for (code, (count, remark)) in refusals {
        run.measurement(format!("refusals with code {code}"), f64::from(count));
        run.require(code != BUSY, || {
            format!("I-35: {count} writes were refused, such as {remark}")
        });
    }
    Ok(())
}
