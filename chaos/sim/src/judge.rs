//! The end of a run: everything that every node has is read, and the history goes through the checker.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_chaos::checker::{self, Options};
use quorumlog_chaos::history::{Call, Got, Reply, What};
use quorumlog_chaos::wire::decode_records;
use quorumlog_chaos::workload::got_of;

use crate::broker::Running;
use crate::clients::TOPIC;
use crate::counts::Counts;
use crate::host::{Seat, host_name};
use crate::plan::Plan;
use crate::trace::Trace;
use crate::watch::{Verdict, broken};

/// Drains all nodes, and checks the whole history.
pub fn judge(plan: &Plan, seats: &[Arc<Seat>], trace: &Trace, counts: &mut Counts) -> Verdict {
    let mut views = Vec::new();
    for seat in seats {
        let Some(running) = seat.seen().running.clone() else {
            return broken(
                "I-20 all nodes are up at the end",
                format!("n{} is not", seat.node),
            );
        };
        drain(plan, seat, &running, trace)?;
        views.push((seat.node, view(&running, plan)));
    }
    if let Some((node, other)) = views.iter().find(|(_, view)| *view != views[0].1) {
        return broken(
            "I-18 the state is a function of the log",
            format!("n{}: {}\nn{node}: {other}", views[0].0, views[0].1),
        );
    }
    let options = Options {
        deduplication: plan.deduplication,
        retention: plan.kept_bytes.is_some(),
        // What was begun with a majority may be answered at any time: links hold answers, disks take their time.
        lease: Duration::MAX,
        ..Options::default()
    };
    let report = checker::check(&trace.events(), &options);
    counts.coverage = report.coverage.clone();
    match report.violations.first() {
        Some(first) => broken(&first.invariant.to_string(), report.to_string()),
        None => Ok(()),
    }
}

/// Reads everything that a node has, through its own read path.
fn drain(plan: &Plan, seat: &Seat, running: &Running, trace: &Trace) -> Verdict {
    for queue in 0..plan.queues {
        let node = host_name(seat.node);
        let actor = format!("drain-{node}");
        let call = Call::Drain {
            topic: TOPIC.to_owned(),
            q: queue,
            node,
            last: true,
        };
        let op = trace.recorder.invoke(&actor, call);
        let (min, max) = running.queue_bounds(TOPIC, queue);
        let mut got = Vec::new();
        let mut from = min;
        while from < max {
            match read(running, queue, from) {
                Ok((records, next)) if next > from => {
                    got.extend(records);
                    from = next;
                }
                other => {
                    let evidence = format!("n{} queue {queue} offset {from}: {other:?}", seat.node);
                    return broken("I-1 everything can be read", evidence);
                }
            }
        }
        let drained = What::Ok(Reply::Drain { got, min, max });
        trace.recorder.complete(&actor, op, drained);
    }
    Ok(())
}

fn read(running: &Running, queue: i32, from: i64) -> Result<(Vec<Got>, i64), String> {
    let (records, next) = running.read(TOPIC, queue, from)?;
    let records = decode_records(records).map_err(|error| error.to_string())?;
    let got = records.iter().map(|record| got_of(record, TOPIC, queue));
    Ok((got.collect(), next))
}

/// A node's tables in words, to compare with the others'.
fn view(running: &Running, plan: &Plan) -> String {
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
