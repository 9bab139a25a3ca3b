//! Loss of two of three nodes. Every send fails in time as `[REFUSED]` or `[UNKNOWN]`, and no
//! refused message appears after the group has recovered.

use futures_util::future::join_all;
use quorumlog_drills::history::{Call, Event, QUORUM_LOSS, What};
use quorumlog_drills::workload::Producers;
use quorumlog_protocol::codes::response::RPC_TIME_OUT;

use crate::common::prelude::*;

const TOPIC: &str = "majority_loss";
const QUEUES: i32 = 2;
/// Time for which a leader may still accept or acknowledge writes after it has lost its majority.
const LEASE: Duration = Duration::from_millis(400);
/// The documented deadline of 2.6 s for the response to a write, plus the network's latency.
const RESPONSE_MAX: Duration = Duration::from_millis(2605);
const PATIENCE: Duration = Duration::from_secs(60);

/// Pauses the followers and sends five messages on one connection. Two messages are then in flight,
/// two are queued in the proposer, and the last arrives after the lease of 300 ms has lapsed. The
/// followers resume before they can start an election, which is at least 400 ms after the pause.
#[apply(simulated)]
async fn a_short_lapse_of_the_lease_keeps_the_order_of_a_connection() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let (leader, followers) = (cluster.connect_leader().await, cluster.followers().await);
    let number = async |key: &str| -> u64 {
        let table = leader.runtime_info().await.expect("runtime info");
        table[key].parse().expect("a number")
    };
    let term = number("raftTerm").await;
    for round in 0..10_i64 {
        // Vary the time between the last heartbeat and the pause. With a lapse in every second, the
        // followers would be slow, and the leader would give way.
        sleep(Duration::from_millis(2100 + 7 * round as u64)).await;
        followers.iter().for_each(|at| cluster.pause(*at));
        let send = async |after_ms: u64| {
            sleep(Duration::from_millis(after_ms)).await;
            let message = Message::new(TOPIC, 0, &format!("{round}-{after_ms}"), "body");
            let outcome = send_once(&leader, &message).await;
            outcome.stored().map(|stored| stored.offset)
        };
        let resume = async {
            sleep(Duration::from_millis(320)).await;
            let silence_ms = number("raftSinceQuorumMs").await;
            assert!(silence_ms > number("raftLeaseMs").await, "no lapse");
            sleep(Duration::from_millis(60)).await;
            followers.iter().for_each(|at| cluster.resume(*at));
        };
        let (offsets, ()) = tokio::join!(join_all([0, 30, 60, 90, 350].map(send)), resume);
        assert_eq!(number("raftTerm").await, term, "round {round}");
        let expected: Vec<_> = (5 * round..5 * (round + 1)).map(Some).collect();
        assert_eq!(offsets, expected);
    }
}

#[apply(simulated)]
async fn a_leader_without_followers_refuses_writes_that_then_never_appear() {
    lose_majority_under_load(true, RESPONSE_MAX).await;
}

#[apply(simulated)]
async fn a_follower_alone_refuses_writes_that_then_never_appear() {
    lose_majority_under_load(false, RESPONSE_MAX).await;
}

/// Java clients before 5.0 interpret any error response as "this group has no offset", and then
/// restart from the beginning or skip unread messages. After a timeout they retry instead.
#[apply(simulated)]
async fn old_clients_get_no_error_for_an_offset_query_without_a_majority() {
    const GROUP: &str = "majority_loss_readers";
    let mut cluster = Setup::default().start(TOPIC, QUEUES).await;
    let leader = cluster.leader().await;
    let connection = cluster.connect(leader).await;
    subscribe(&connection, "c", GROUP, TOPIC).await;
    let committed = connection.commit_offset(GROUP, TOPIC, 0, 0).await;
    committed.expect("a commit");
    let others: Vec<usize> = (0..cluster.len()).filter(|at| *at != leader).collect();
    cluster.kill(&others);
    sleep(LEASE).await;
    let ask = |version, queue| {
        let request = Frame::request(code::QUERY_OFFSET).with("consumerGroup", GROUP);
        let request = request.with("topic", TOPIC).with("queueId", queue);
        let request = Frame { version, ..request };
        connection.request_within(request, Duration::from_secs(10))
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
#[apply(simulated)]
async fn an_idle_leader_without_followers_refuses_the_first_send() {
    let mut cluster = Setup::default().start(TOPIC, QUEUES).await;
    let mut before = cluster.producers(TOPIC, QUEUES);
    before.messages = 25;
    before.start(&cluster.recorder()).finish().await;
    let leader = cluster.leader().await;
    let others: Vec<usize> = (0..cluster.len()).filter(|at| *at != leader).collect();
    cluster.kill(&others);
    sleep(LEASE).await;
    assert_send_refused(&cluster, leader, RESPONSE_MAX).await;
}

/// Kills two nodes under load, and checks the responses of the survivor and the history. Every
/// response must arrive within `timeout`.
pub(super) async fn lose_majority_under_load(leader_survives: bool, timeout: Duration) {
    let mut cluster = Setup::default().start(TOPIC, QUEUES).await;
    let recorder = cluster.recorder();
    let leader = cluster.leader().await;
    let survivor = if leader_survives {
        leader
    } else {
        cluster.followers().await[0]
    };
    let others: Vec<usize> = (0..cluster.len()).filter(|at| *at != survivor).collect();
    let load = Producers {
        nodes: vec![cluster[survivor].node()],
        attempts: 1,
        timeout,
        ..cluster.producers(TOPIC, QUEUES)
    };
    // Sends are in flight while the other nodes die.
    let during = load.start(&recorder);
    assert!(during.progress(100, PATIENCE).await, "no load");
    cluster.kill(&others);
    let lost = recorder.now();
    recorder.fault_start(QUORUM_LOSS, &[]);
    sleep(LEASE).await;
    during.stop().await;
    assert_send_refused(&cluster, survivor, timeout).await;
    // Send concurrently, because the survivor may hold each send for a second.
    let late = Producers {
        messages: 1,
        connections: 20,
        prefix: "late".to_owned(),
        ..load
    };
    let acknowledged = late.start(&recorder).finish().await;
    assert_eq!(acknowledged, 0, "acknowledged without a majority");
    recorder.fault_end(QUORUM_LOSS);
    assert_outcome_prefixes(&recorder.events().expect("the history"), lost);

    cluster.restart_dead().await;
    let report = cluster.drain_and_check(&recorder, TOPIC, QUEUES).await;
    assert!(report.coverage.refused >= 20, "{report}");
    assert!(report.coverage.acknowledged >= 100, "{report}");
}

/// Checks that a send which starts after the lease has expired is `[REFUSED]`, not `[UNKNOWN]`. The
/// send is not recorded in the history, so a drain fails if it finds the message.
async fn assert_send_refused(cluster: &Cluster, survivor: usize, timeout: Duration) {
    let connection = cluster.connect(survivor).await;
    let message = Message::new(TOPIC, 0, "certain", "refused");
    let options = SendOptions {
        timeout: Some(timeout),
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

/// Checks that every send started after the loss got its documented code and an outcome prefix.
/// A send that timed out has no code.
fn assert_outcome_prefixes(events: &[Event], lost: u64) {
    let mut begun = std::collections::BTreeMap::new();
    let mut answers = 0;
    for event in events.iter().filter(|event| event.t >= lost) {
        if let What::Invoke(Call::Send { key, .. }) = &event.what {
            begun.insert(event.op, (key, Duration::from_nanos(event.t - lost)));
            continue;
        }
        let Some((key, after)) = begun.remove(&event.op) else {
            continue;
        };
        answers += 1;
        let (code, text) = match &event.what {
            What::Fail { code, remark } => (Some(*code), remark),
            What::Info { code, why } => (*code, why),
            other => panic!("{key} ended as {other:?} without a majority"),
        };
        // The leader proposes a send that arrives before it has noticed the loss.
        let was_proposed = after < LEASE && text.starts_with("[UNKNOWN]");
        assert!(
            code == Some(1) || (was_proposed && code == Some(RPC_TIME_OUT)),
            "{key}: {text}"
        );
        assert!(
            text.starts_with("[REFUSED]") || text.starts_with("[UNKNOWN]"),
            "{key}: {text}"
        );
    }
    assert!(begun.is_empty(), "never answered: {begun:?}");
    assert!(answers >= 20, "only {answers} answers");
}

/// The pause outlasts `writeHoldTimeout`, so the expired lease alone would cause a refusal.
#[apply(simulated)]
async fn a_leader_that_resumes_forwards_the_sends_in_its_sockets() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    for pause_ms in [1500, 4000, 20_000] {
        let leader = cluster.leader().await;
        let connection = cluster.connect(leader).await;
        cluster.pause(leader);
        sleep(Duration::from_millis(pause_ms)).await;
        let resume = async {
            sleep(Duration::from_millis(100)).await;
            cluster.resume(leader);
        };
        let message = Message::new(TOPIC, 0, &format!("{pause_ms}"), "body");
        let (outcome, ()) = tokio::join!(send_once(&connection, &message), resume);
        assert!(outcome.stored().is_some(), "{pause_ms}: {outcome:?}");
        cluster.wait_serving().await;
    }
}

/// Such a leader never becomes ready. If each send waited for it, the retries of a Java client
/// would end in a timeout instead of the refusal.
#[apply(simulated)]
async fn a_leader_that_loses_its_majority_at_its_election_refuses_without_a_wait() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let before: Vec<_> = followers
        .iter()
        .map(|at| cluster[*at].log().len())
        .collect();
    cluster.kill(&[leader]);
    let winner = loop {
        let has_won =
            |at: &usize| cluster[followers[*at]].log()[before[*at]..].contains("role=Leader");
        match (0..2).find(has_won) {
            Some(at) => break at,
            None => sleep(Duration::from_millis(1)).await,
        }
    };
    cluster.kill(&[followers[1 - winner]]);
    sleep(Duration::from_secs(3)).await;
    assert_send_refused(&cluster, followers[winner], Duration::from_millis(300)).await;
}

#[apply(simulated)]
async fn the_last_follower_counts_the_nodes_and_refuses_without_a_wait() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    cluster.kill(&[followers[0], leader]);
    sleep(Duration::from_secs(3)).await;
    let connection = cluster.connect(followers[1]).await;
    // The first send ends the pass at the dead leader.
    send_once(&connection, &Message::new(TOPIC, 0, "first", "body")).await;
    for key in ["a", "b", "c"] {
        let begun = tokio::time::Instant::now();
        let outcome = send_once(&connection, &Message::new(TOPIC, 0, key, "body")).await;
        let took = begun.elapsed();
        assert!(took < Duration::from_millis(50), "{key} took {took:?}");
        let text = format!("{outcome:?}");
        assert!(text.contains("only 1 of 3 nodes responds"), "{text}");
    }
}
