//! Loss of two of three nodes. Every send fails in time as `[REFUSED]` or `[UNKNOWN]`, and no
//! refused message appears after the group has recovered.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorumlog_chaos::checker::Options;
use quorumlog_chaos::history::{Call, Event, QUORUM_LOSS, Recorder, What};
use quorumlog_chaos::wire::{Consumer, Frame, Message, SendOptions, SendOutcome, WireError, code};
use quorumlog_chaos::workload::Producers;

use crate::common::Cluster;

const TOPIC: &str = "majority_loss";
const QUEUES: i32 = 2;
/// Time for which a leader may still accept or acknowledge writes after it has lost its majority.
const LEASE: Duration = Duration::from_millis(400);
/// Default send timeout of clients. Every response must arrive earlier.
const CLIENT_LIMIT: Duration = Duration::from_secs(3);
/// Longer than any response takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn a_short_lapse_of_the_lease_keeps_the_order_of_a_connection() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 1).await;
    for round in 0..20 {
        if let Some(offsets) = send_during_a_lapse(&mut cluster, round).await {
            assert!(offsets.is_sorted(), "{offsets:?}");
            return;
        }
    }
    panic!("every pause of the followers caused an election or a refusal");
}

/// Pauses the followers and sends five messages on one connection. Two messages are then in flight,
/// two are queued in the proposer, and the last arrives after the lease has lapsed.
///
/// Returns their queue offsets, or `None` if a send has failed or the term has changed.
async fn send_during_a_lapse(cluster: &mut Cluster, round: usize) -> Option<Vec<i64>> {
    let leader = cluster.connect_leader().await;
    let term = async || Some(leader.runtime_info().await.ok()?["raftTerm"].clone());
    let (first_term, followers) = (term().await?, cluster.followers().await);
    followers.iter().for_each(|at| cluster.pause(*at));
    let send = async |after: Duration| {
        tokio::time::sleep(after).await;
        let key = format!("{round}-{after:?}");
        let message = Message::new(TOPIC, 0, &key, key.clone());
        let options = SendOptions::default();
        let reply = leader.send_reply(&message, &options).await.ok()?;
        reply
            .number("queueOffset")
            .filter(|_| reply.code == code::SUCCESS)
    };
    let step = Duration::from_millis(30);
    let sends = join_all([Duration::ZERO, step, 2 * step, 3 * step, LEASE + step].map(send));
    let resume = async {
        tokio::time::sleep(LEASE + 3 * step).await;
        followers.iter().for_each(|at| cluster.resume(*at));
    };
    let (offsets, ()) = tokio::join!(sends, resume);
    let offsets = offsets.into_iter().collect::<Option<_>>()?;
    (term().await? == first_term).then_some(offsets)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_followers_refuses_writes_that_then_never_appear() {
    run(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_alone_refuses_writes_that_then_never_appear() {
    run(false).await;
}

/// Java clients before 5.0 interpret any error response as "this group has no offset", and then
/// restart from the beginning or skip unread messages. After a timeout they retry instead.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run by .ci/run"]
async fn old_clients_get_no_error_for_an_offset_query_without_a_majority() {
    const GROUP: &str = "majority_loss_readers";
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, QUEUES).await;
    let leader = cluster.leader().await;
    let connection = cluster.connect(leader).await;
    let consumer = Consumer::new(GROUP, TOPIC, "*", 1);
    let joined = connection.heartbeat("c", &[], &[consumer]).await;
    joined.expect("a heartbeat");
    let committed = connection.commit_offset(GROUP, TOPIC, 0, 0).await;
    committed.expect("a commit");
    let others: Vec<usize> = (0..cluster.len()).filter(|at| *at != leader).collect();
    cluster.kill(&others);
    tokio::time::sleep(LEASE).await;
    let ask = |version, queue| {
        let request = Frame::request(code::QUERY_OFFSET).with("consumerGroup", GROUP);
        let request = request.with("topic", TOPIC).with("queueId", queue);
        let request = Frame { version, ..request };
        connection.request_within(request, PATIENCE)
    };
    // V4_9_7 and V5_1_2 query a queue without an offset. Its absence cannot be confirmed.
    let (old, new) = tokio::join!(ask(407, 1), ask(437, 1));
    assert!(matches!(old, Err(WireError::Timeout(_))), "{old:?}");
    assert!(new.is_ok_and(|reply| reply.code == code::SYSTEM_BUSY));
    // A known offset is returned even if it may be stale: at worst, messages are redelivered.
    let (old, new) = tokio::join!(ask(407, 0), ask(437, 0));
    for reply in [old, new] {
        assert_eq!(reply.map(|reply| reply.number("offset")), Ok(Some(0)));
    }
}

/// Under load, earlier sends use up the in-flight limit and few later sends reach the log. A leader
/// that wrongly accepts writes without a majority is therefore easiest to detect when it is idle.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_leader_without_followers_refuses_the_first_send() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, QUEUES).await;
    let recorder = cluster.recorder();
    load(&cluster, "before").start(&recorder).finish().await;
    let leader = cluster.leader().await;
    let others: Vec<usize> = (0..cluster.len()).filter(|at| *at != leader).collect();
    cluster.kill(&others);
    tokio::time::sleep(3 * LEASE).await;
    assert_sends_refused(&cluster, leader).await;
}

async fn run(leader_survives: bool) {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, QUEUES).await;
    let recorder = cluster.recorder();
    let mut before = load(&cluster, "before");
    before.messages = u64::MAX;
    let before = before.start(&recorder);
    // The timeout allows for leases that expire on a busy machine.
    assert!(before.progress(100, CLIENT_LIMIT * 5).await, "no load");
    before.stop().await;

    let leader = cluster.leader().await;
    let survivor = if leader_survives {
        leader
    } else {
        cluster.followers().await[0]
    };
    let others: Vec<usize> = (0..cluster.len()).filter(|at| *at != survivor).collect();
    // Sends are in flight while the other nodes die.
    let mut during = load(&cluster, "during");
    during.nodes = vec![cluster.node(survivor)];
    during.messages = u64::MAX;
    let during = during.start(&recorder);
    assert!(
        during.progress(20, CLIENT_LIMIT * 5).await,
        "no load at the survivor"
    );
    cluster.kill(&others);
    let lost_at = Instant::now();
    let lost = recorder.now();
    recorder.fault_start(QUORUM_LOSS, &[]);
    // Wait until the in-flight sends have failed and new sends have started.
    tokio::time::sleep_until((lost_at + CLIENT_LIMIT).into()).await;
    during.stop().await;
    assert!(lost_at.elapsed() > LEASE);
    assert_sends_refused(&cluster, survivor).await;
    late_sends(&cluster, survivor, &recorder).await;
    recorder.fault_end(QUORUM_LOSS);
    assert_outcome_prefixes(&recorder.events().expect("the history"), lost);

    cluster.restart_dead().await;
    let options = Options {
        lease: LEASE,
        ..Options::default()
    };
    let report = cluster
        .drain_and_check(&recorder, TOPIC, QUEUES, &options)
        .await;
    assert!(report.coverage.refused >= 20, "{report}");
    assert!(report.coverage.acknowledged >= 100, "{report}");
}

fn load(cluster: &Cluster, prefix: &str) -> Producers {
    Producers {
        messages: 25,
        attempts: 1,
        timeout: CLIENT_LIMIT,
        prefix: prefix.to_owned(),
        ..cluster.producers(TOPIC, QUEUES)
    }
}

/// Checks that sends which start after the lease has expired are `[REFUSED]`, not `[UNKNOWN]`.
async fn assert_sends_refused(cluster: &Cluster, survivor: usize) {
    let connection = cluster.connect(survivor).await;
    // These sends are not recorded in the history. The final drain checks that they are absent.
    for at in 0..3 {
        let message = Message::new(TOPIC, 0, &format!("certain-{at}"), &b"refused"[..]);
        let options = SendOptions {
            timeout: Some(CLIENT_LIMIT),
            ..SendOptions::default()
        };
        match connection.send(&message, &options).await {
            SendOutcome::Fail { code: 1, remark } => assert!(
                remark.starts_with("[REFUSED] in-sync replicas not enough"),
                "{remark}"
            ),
            outcome => panic!("a send without a majority ended as {outcome:?}"),
        }
    }
}

async fn late_sends(cluster: &Cluster, survivor: usize, recorder: &Arc<Recorder>) {
    let mut late = load(cluster, "late");
    late.nodes = vec![cluster.node(survivor)];
    // Send concurrently, because the survivor may hold each send for a second.
    late.messages = 1;
    late.connections = 20;
    let acknowledged = late.start(recorder).finish().await;
    assert_eq!(acknowledged, 0, "acknowledged without a majority");
}

/// Checks that every send started after the loss got code 1 and an outcome prefix, within the
/// client's timeout.
fn assert_outcome_prefixes(events: &[Event], lost: u64) {
    let mut begun = std::collections::BTreeMap::new();
    let mut answers = 0;
    for event in events.iter().filter(|event| event.t >= lost) {
        if let What::Invoke(Call::Send { key, .. }) = &event.what {
            begun.insert(event.op, (event.t, key));
            continue;
        }
        let Some((t, key)) = begun.remove(&event.op) else {
            continue;
        };
        answers += 1;
        let (code, text) = match &event.what {
            What::Fail { code, remark } => (Some(*code), remark),
            What::Info { code, why } => (*code, why),
            other => panic!("{key} ended as {other:?} without a majority"),
        };
        assert_eq!(code, Some(1), "{key}: {text}");
        assert!(
            text.starts_with("[REFUSED]") || text.starts_with("[UNKNOWN]"),
            "{key}: {text}"
        );
        let took = Duration::from_nanos(event.t - t);
        assert!(took < CLIENT_LIMIT, "{key} took {took:?}");
    }
    assert!(begun.is_empty(), "never answered: {begun:?}");
    assert!(answers >= 20, "only {answers} answers");
}
