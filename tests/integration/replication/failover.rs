//! Failover with the default timers. The leader is killed or paused; no acknowledged message is
//! lost, and writes resume in about a second.

mod abandoned;
mod placement;

use quorumlog_drills::measure::{recovery_after, sends};
use tokio::time::Instant;

use crate::common::prelude::*;

const TOPIC: &str = "failover";
const QUEUES: i32 = 4;

/// Number of acknowledged messages that counts as progress. The exact value does not matter.
const PROGRESS: u64 = 200;
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fault {
    Kill,
    Pause,
}

impl Fault {
    /// Returns the longest time from the fault to the next acknowledged write, if the first
    /// election succeeds. It includes 50 ms for timer ticks and messages.
    fn one_election(self) -> Duration {
        match self {
            // The followers see the connections close, and start an election soon after the lease
            // of 300 ms has expired.
            Fault::Kill => Duration::from_millis(500),
            // The lease, an election timeout of up to 300 ms, and 200 ms in which the old leader
            // may still respond to a forwarded send.
            Fault::Pause => Duration::from_millis(850),
        }
    }

    /// Like [`Fault::one_election`], but allows for a split vote where one is possible.
    fn failover_max(self) -> Duration {
        match self {
            // The followers start their elections in the order of their ids.
            Fault::Kill => self.one_election(),
            Fault::Pause => self.one_election() + Duration::from_millis(300),
        }
    }

    fn inject(self, cluster: &mut Cluster, at: usize) {
        match self {
            Fault::Kill => cluster.kill(&[at]),
            Fault::Pause => cluster.pause(at),
        }
    }

    async fn heal(self, cluster: &mut Cluster, at: usize) {
        if self == Fault::Pause {
            cluster.resume(at);
        }
        cluster.restart_dead().await;
    }
}

/// Lets one leader after another fail, and measures the time until a send through a follower is
/// acknowledged. No send is repeated.
async fn assert_failover_times(setup: Setup, fault: Fault) {
    const ROUNDS: usize = 20;
    let mut cluster = setup.start(TOPIC, 1).await;
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        // Vary the time between the last heartbeat and the fault.
        sleep(Duration::from_millis(100 + 7 * round as u64)).await;
        let leader = cluster.leader().await;
        let follower = cluster.connect((leader + 1 + round % 2) % 3).await;
        let message = Message::new(TOPIC, 0, &round.to_string(), "body");
        let begun = Instant::now();
        fault.inject(&mut cluster, leader);
        let outcome = send_once(&follower, &message).await;
        times.push(begun.elapsed());
        let offset = outcome.stored().map(|stored| stored.offset);
        assert_eq!(offset, Some(round as i64), "{outcome:?}, {times:?}");
        fault.heal(&mut cluster, leader).await;
    }
    // A paused leader has also received the forwarded send, but each message is stored once.
    let end = cluster.connect_leader().await.max_offset(TOPIC, 0).await;
    assert_eq!(end, Ok(ROUNDS as i64));
    times.sort();
    println!("failover times: {times:?}");
    assert!(times[ROUNDS - 1] <= fault.failover_max(), "{times:?}");
    assert!(times[ROUNDS * 3 / 4] <= fault.one_election(), "{times:?}");
}

#[apply(simulated)]
async fn a_dledger_group_replaces_a_killed_leader_within_half_a_second() {
    assert_failover_times(Setup::default(), Fault::Kill).await;
}

#[apply(simulated)]
async fn a_group_in_controller_mode_replaces_a_killed_leader_within_half_a_second() {
    let setup = Setup::default().in_controller_mode(free_port());
    assert_failover_times(setup, Fault::Kill).await;
}

/// A paused process, like a powered-off machine, does not close its connections.
#[apply(simulated)]
async fn a_paused_leader_is_replaced_in_about_a_second() {
    assert_failover_times(Setup::default(), Fault::Pause).await;
}

/// Lets the leader fail under load and return, and checks the history. Returns the time from the
/// fault to the first acknowledgement of a later send.
pub(super) async fn fail_leader_under_load(fault: Fault) -> Duration {
    let mut cluster = Setup::default().start(TOPIC, QUEUES).await;
    let recorder = cluster.recorder();
    let reading = cluster.readers(TOPIC, QUEUES).start(&recorder);
    let load = cluster.producers(TOPIC, QUEUES).start(&recorder);
    let progress = async || load.progress(PROGRESS, PATIENCE).await;
    assert!(progress().await, "no load before the fault");
    let leader = cluster.leader().await;
    let failed = recorder.now();
    recorder.fault_start("leader-fails", &[]);
    fault.inject(&mut cluster, leader);
    assert!(progress().await, "no load without the old leader");
    fault.heal(&mut cluster, leader).await;
    recorder.fault_end("leader-fails");
    assert!(progress().await, "no load after the fault");
    let acknowledged = load.stop().await;
    assert!(reading.stop().await > PROGRESS);

    let report = cluster.drain_and_check(&recorder, TOPIC, QUEUES).await;
    assert!(report.coverage.acknowledged as u64 >= acknowledged);
    let events = recorder.events().expect("the history");
    recovery_after(&events, failed).expect("an acknowledgement")
}

#[apply(simulated)]
async fn writes_resume_and_no_message_is_lost_after_a_leader_kill() {
    let recovery = fail_leader_under_load(Fault::Kill).await;
    assert!(recovery <= Fault::Kill.failover_max(), "{recovery:?}");
}

#[apply(simulated)]
async fn no_acknowledged_message_is_lost_when_the_leader_is_paused() {
    let recovery = fail_leader_under_load(Fault::Pause).await;
    assert!(recovery <= Fault::Pause.failover_max(), "{recovery:?}");
}

/// The leader's death is invisible to clients that are connected to other nodes.
#[apply(simulated)]
async fn no_send_through_another_node_fails_when_the_leader_dies() {
    let mut cluster = Setup::default().start(TOPIC, QUEUES).await;
    sleep(Duration::from_secs(1)).await;
    let recorder = cluster.recorder();
    let leader = cluster.leader().await;
    let mut load = cluster.producers(TOPIC, QUEUES);
    load.nodes.remove(leader);
    load.connections = 16;
    load.attempts = 1;
    let load = load.start(&recorder);
    assert!(load.progress(PROGRESS, PATIENCE).await, "no load before");
    cluster.kill(&[leader]);
    assert!(load.progress(PROGRESS, PATIENCE).await, "no load after");
    let acknowledged = load.stop().await;
    let events = recorder.events().expect("the history");
    let mut failed = sends(&events, 0, u64::MAX);
    failed.retain(|sent| !sent.is_acknowledged());
    assert!(failed.is_empty(), "{failed:?}");
    let mut stored = 0;
    let node = cluster.connect((leader + 1) % 3).await;
    for queue in 0..QUEUES {
        stored += node.max_offset(TOPIC, queue).await.expect("an end");
    }
    assert_eq!(stored as u64, acknowledged);
}

async fn leads(node: &Connection) -> bool {
    let said = node.runtime_info().await;
    said.is_ok_and(|said| said.get("raftRole").is_some_and(|role| role == "leader"))
}

/// The pull carries an older offset than the commit, but reaches the next leader after the commit.
#[apply(simulated)]
async fn a_pull_forwarded_to_an_unresponsive_leader_does_not_rewind_the_offset() {
    const GROUP: &str = "readers";
    let setup = Setup::default().with("slaveReadEnable", "false");
    let mut cluster = setup.start(TOPIC, QUEUES).await;
    let leader = cluster.leader().await;
    let follower = cluster.connect((leader + 1) % 3).await;
    let other = cluster.connect((leader + 2) % 3).await;
    let mut pull = Pull::new(GROUP, TOPIC, 0, 0);
    let made = follower.pull(&pull).await;
    made.expect("a pull, which creates the group");
    pull.commit = Some(3);

    cluster.pause(leader);
    let (pulled, committed) = tokio::join!(follower.pull(&pull), async {
        // Commit before the follower times out on the old leader.
        let begun = Instant::now();
        let next = loop {
            assert!(begun.elapsed() < PATIENCE, "no leader was elected");
            if leads(&follower).await {
                break &follower;
            }
            if leads(&other).await {
                break &other;
            }
        };
        next.commit_offset(GROUP, TOPIC, 0, 7).await
    });
    cluster.resume(leader);
    assert!(pulled.is_ok(), "{pulled:?}");
    assert_eq!(committed, Ok(()));
    let offset = cluster.connect_leader().await;
    let offset = offset.consumer_offset(GROUP, TOPIC, 0).await;
    assert_eq!(offset, Ok(Some(7)));
}

/// A send without a sequence number cannot be retried, and ends as `[UNKNOWN]` if the leader dies.
#[apply(simulated)]
async fn the_first_send_through_a_restarted_node_has_a_sequence_number() {
    let mut cluster = Setup::default().start("first", 1).await;
    let follower = cluster.followers().await[0];
    cluster.kill(&[follower]);
    cluster.spawn(follower);
    let open = async || Connection::open(cluster.address(follower), PATIENCE).await;
    let to = retry(PATIENCE, Duration::from_millis(1), open)
        .await
        .unwrap();
    let options = SendOptions {
        born_ms: Some(0),
        ..SendOptions::default()
    };
    let reply = to
        .request(options.request(&Message::new("first", 0, "", "body")))
        .await
        .unwrap();
    // The generated ID contains the born time if the send has a sequence number, and the leader's
    // time otherwise.
    let has_number = reply
        .ext
        .get("transactionId")
        .is_some_and(|id| &id[20..28] == "00000000");
    assert!(has_number, "{reply:?}");
}
