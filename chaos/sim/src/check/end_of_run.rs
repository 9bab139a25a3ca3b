//! End-of-run checks: reads all queues from every node, compares the nodes' state, and runs the
//! history checker.

use std::time::Duration;

use quorumlog_drills::checker::{self, Options};
use quorumlog_drills::history::{Call, Reply, What};
use quorumlog_drills::wire::Record;
use quorumlog_drills::workload::got_of;

use crate::check::counts::Counts;
use crate::check::verdict::{Verdict, Violation, violated};
use crate::clients::TOPIC;
use crate::host::broker::NodeHandles;
use crate::host::voter::{Host, host_name};
use crate::plan::Plan;
use crate::trace::Trace;

/// Runs the end-of-run checks, and stores the history checker's coverage in `counts`.
pub(crate) fn check(plan: &Plan, hosts: &[Host], trace: &Trace, counts: &mut Counts) -> Verdict {
    let mut views = Vec::new();
    for host in hosts {
        let Some(running) = host.running() else {
            return violated(
                "I-20 all nodes are up at the end",
                format!("n{} is down", host.node),
            );
        };
        drain(plan, host, running, trace)?;
        views.push((host.node, view(running, plan)));
    }
    if let Some((node, other)) = views.iter().find(|(_, view)| *view != views[0].1) {
        return violated(
            "I-18 the state is a function of the log",
            format!("n{}: {}\nn{node}: {other}", views[0].0, views[0].1),
        );
    }
    let options = Options {
        deduplication: plan.deduplication,
        retention: plan.retention_bytes.is_some(),
        // A write that started with a majority may be acknowledged arbitrarily late, because faults
        // delay network messages and disk writes.
        lease: Duration::MAX,
        ..Options::default()
    };
    let report = checker::check(&trace.events(), &options);
    counts.coverage = report.coverage.clone();
    match report.violations.first() {
        Some(first) => violated(&first.invariant.to_string(), report.to_string()),
        None => Ok(()),
    }
}

/// Reads all queues of a node through its store, and records the messages in the history.
fn drain(plan: &Plan, host: &Host, running: &NodeHandles, trace: &Trace) -> Verdict {
    for queue in 0..plan.queues {
        let node = host_name(host.node);
        let actor = format!("drain-{node}");
        let call = Call::Drain {
            topic: TOPIC.to_owned(),
            q: queue,
            node,
            last: true,
        };
        let op = trace.recorder.invoke(&actor, call);
        let (min, max) = running.queue_bounds(TOPIC, queue);
        let records = stored(running, TOPIC, queue)?;
        let got = Vec::from_iter(records.iter().map(|record| got_of(record, TOPIC, queue)));
        let drained = What::Ok(Reply::Drain { got, min, max });
        trace.recorder.complete(&actor, op, drained);
    }
    Ok(())
}

/// Returns all records of a queue, which must be readable.
pub(crate) fn stored(node: &NodeHandles, topic: &str, id: i32) -> Result<Vec<Record>, Violation> {
    node.read_all(topic, id).map_err(|error| Violation {
        invariant: "I-1 every message is readable".to_string(),
        evidence: format!("n{} queue {topic}/{id}: {error}", node.boot.node),
    })
}

/// Formats a node's metadata, queue bounds and consumer offsets for comparison between nodes.
fn view(running: &NodeHandles, plan: &Plan) -> String {
    let bounds: Vec<_> = (0..plan.queues)
        .map(|queue| running.queue_bounds(TOPIC, queue))
        .collect();
    let offsets: Vec<_> = (0..plan.nodes)
        .flat_map(|group| (0..plan.queues).map(move |queue| (group, queue)))
        .map(|(group, queue)| {
            running.consumer_offset(&format!("chaos_offsets_{group}"), TOPIC, queue)
        })
        .collect();
    format!("{} {bounds:?} {offsets:?}", running.tables())
}
