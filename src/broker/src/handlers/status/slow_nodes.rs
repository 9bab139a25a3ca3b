//! Names the node or the link that is slow, from the measurements of the leader.
//!
//! A bad cable of the leader makes every replica slow, and delays their reports. The verdict must
//! then blame the leader alone.

use quorumlog_api::{Names, reasons};
use quorumlog_client::status::{Health, Member, NodeReport, Replica, leader, reports};
use quorumlog_raft::thresholds::{SUPPORTED_RATE, WAIT_MAX};

/// Returns the replicas of the main site whose speed `leader` knows.
fn measured(leader: &NodeReport) -> impl Iterator<Item = &Replica> + Clone {
    let replicas = leader.leading.replicas.iter();
    replicas.filter(|replica| replica.wait_ms.is_some() && !replica.is_remote)
}

/// Returns whether a link of `leader` is slow, and no replica keeps up with it.
fn has_only_slow_links(leader: &NodeReport) -> bool {
    let is_late = |replica: &Replica| replica.wait_ms > Some(WAIT_MAX.as_millis() as u64);
    measured(leader).any(|replica| replica.has_slow_link) && measured(leader).all(is_late)
}

/// Returns whether slowness explains the lag of `member`, and its late responses.
pub(super) fn explains(member: &Member, members: &[Member]) -> bool {
    leader(members).is_some_and(|leader| {
        let replica = measured(leader).find(|replica| replica.name == member.name);
        replica.is_some_and(|replica| replica.is_slow || has_only_slow_links(leader))
    })
}

/// Adds the slow nodes and links to a verdict.
pub(super) fn amend(health: &mut Health, members: &[Member]) {
    let Some(leader) = leader(members) else {
        return;
    };
    if leader.disk.has_slow_disk {
        health.degrade(reasons::slow_disk(&leader.label));
        health.advise(reasons::check_slow_disk(&leader.label));
    }
    let replicas: Vec<_> = measured(leader).collect();
    let slow = replicas.iter().filter(|replica| replica.is_slow);
    let slow = Names(slow.map(|replica| replica.label.clone()).collect());
    let awaited = replicas
        .iter()
        .filter(|replica| replica.is_awaited && !replica.is_slow);
    let awaited = Names(awaited.map(|replica| replica.label.clone()).collect());
    let mut findings = Vec::new();
    match replicas[..] {
        [only] if only.has_slow_link => {
            findings.push(reasons::slow_link(&leader.label, &only.label))
        }
        _ if has_only_slow_links(leader) => findings.push(reasons::slow_leader(&leader.label)),
        _ if !slow.0.is_empty() => findings.push(reasons::slow_nodes(&slow)),
        // If every replica trails, the cause can be a flood.
        _ if (1..replicas.len()).contains(&awaited.0.len()) => {
            findings.push(reasons::sends_wait(&awaited))
        }
        _ if !awaited.0.is_empty() => health.mention(reasons::sends_wait(&awaited)),
        // A flood also delays the forwarded sends.
        _ if leader.traffic.output_bytes_per_second >= SUPPORTED_RATE => {}
        _ => findings.extend(
            reports(members)
                .filter(|own| own.links.forwards_slowly)
                .map(|own| match own.links.has_given_way {
                    true => reasons::slow_nodes(Names(vec![own.label.clone()])),
                    false => reasons::slow_link(&own.label, &leader.label),
                }),
        ),
    }
    if !findings.is_empty() {
        findings
            .into_iter()
            .for_each(|finding| health.degrade(finding));
        health.advise(reasons::check_slow_nodes());
    }
}
