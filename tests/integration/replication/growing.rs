//! Adding brokers to a deployment that has messages: a slave, a third voter, or a learner in
//! controller mode. Also upgrades such a deployment.

mod remote;
mod upgrades;
mod witness;

use quorumlog_raft::log::identity_of;

use crate::common::prelude::*;

const TOPIC: &str = "grown";
const BROKER: &str = "brokerName=broker-a\nbrokerIP1=127.0.0.1\nlistenPort=LISTEN\n\
                      storePathRootDir=STORE\nslaveReadEnable=true\n";

/// Queue offsets and keys that got SEND_OK.
#[derive(Default)]
struct Sent(Vec<(i64, String)>);

impl Sent {
    async fn add(&mut self, broker: &Connection, key: &str) {
        let message = Message::new(TOPIC, 0, key, key.to_owned());
        until(key, async || {
            let outcome = send_once(broker, &message).await;
            let stored = outcome.stored().filter(|stored| stored.code == 0);
            self.0
                .extend(stored.map(|stored| (stored.offset, key.to_owned())));
            stored.is_some()
        })
        .await;
    }

    async fn are_served_by(&self, broker: &Connection) {
        until_served(broker, TOPIC, &self.0).await;
    }
}

async fn first_message(broker: &Connection) -> Sent {
    create_topic(broker, TOPIC).await;
    let mut sent = Sent::default();
    sent.add(broker, "first").await;
    sent.are_served_by(broker).await;
    sent
}

/// Returns the configuration lines that make node `at` a member of a group of three.
fn group_keys(group: &str, port: u16, at: usize) -> String {
    let peers = [0, 1, 2]
        .map(|at| format!("n{at}-127.0.0.1:{}", port + at))
        .join(";");
    format!(
        "enableDLegerCommitLog=true\ndLegerGroup={group}\ndLegerPeers={peers}\ndLegerSelfId=n{at}\n"
    )
}

/// Adds the keys of a group to both files of a pair, and starts an empty third node.
async fn make_group(brokers: &mut Pair) {
    let group = identity_of(&brokers.store(0))
        .expect("a used directory")
        .group;
    let port = free_port();
    for at in [0, 1] {
        brokers.restart_with(at, &group_keys(&group, port, at));
    }
    brokers
        .add(&format!("{BROKER}{}", group_keys(&group, port, 2)))
        .await;
    brokers.until_filled(2).await;
}

#[apply(simulated)]
async fn a_single_broker_grows_into_a_pair_and_a_group_with_its_messages_and_offsets() {
    let mut brokers = Pair::of_files(vec![BROKER.to_owned()]).await;
    let single = brokers.connect(0).await;
    let mut sent = first_message(&single).await;
    single
        .commit_offset("g", TOPIC, 0, 1)
        .await
        .expect("stored");

    brokers.restart_with(0, "brokerRole=SYNC_MASTER");
    brokers
        .add(&format!("{BROKER}brokerRole=SLAVE\nbrokerId=1"))
        .await;
    brokers.until_filled(1).await;
    sent.add(&brokers.connect(0).await, "pair").await;
    sent.are_served_by(&brokers.connect(1).await).await;

    make_group(&mut brokers).await;
    let third = brokers.connect(2).await;
    sent.add(&third, "group").await;
    brokers.empty(0);
    sent.add(&third, "without the first disk").await;
    sent.are_served_by(&third).await;
    assert_eq!(
        third
            .consumer_offset("g", TOPIC, 0)
            .await
            .expect("an answer"),
        Some(1)
    );
    // The resynced log contains a membership in which this node was the sole voter.
    brokers.spawn(0);
    brokers.until_filled(0).await;
    brokers.kill(1);
    sent.add(&third, "with a new disk").await;
    sent.are_served_by(&brokers.connect(0).await).await;
}

#[apply(simulated)]
async fn a_pair_grows_into_a_group_after_a_promotion() {
    let mut brokers = Pair::start(1, "").await;
    let mut sent = first_message(&brokers.connect(0).await).await;
    brokers.until_filled(1).await;
    brokers.promote(1).await;
    sent.add(&brokers.connect(1).await, "switched").await;
    brokers.until_filled(0).await;

    brokers.restart_with(0, &group_keys("broker-a", free_port(), 0));
    brokers.until_said(0, "and dLegerGroup=broker-a.").await;
    make_group(&mut brokers).await;
    brokers.kill(1);
    let third = brokers.connect(2).await;
    sent.add(&third, "without the master").await;
    sent.are_served_by(&third).await;
}

#[apply(simulated)]
async fn a_broker_outside_the_controllers_joins_as_a_learner() {
    let file = controller_file() + "brokerIP1=127.0.0.1\nslaveReadEnable=true\n";
    let mut brokers = Pair::of_files(vec![file.clone(); 3]).await;
    let first = brokers.master_of(3).await;
    let mut sent = first_message(&brokers.connect(first).await).await;
    brokers.add(&file).await;
    let leader = brokers.master_of(4).await;
    let id_of_learner = async |brokers: &Pair| {
        let mut ids = brokers.ids().await.into_iter();
        ids.find(|(_, port)| *port == brokers.address(3).port())
            .map(|(id, _)| id)
    };
    let id = id_of_learner(&brokers).await;
    assert!(id > Some(3), "{id:?}");

    // The learner follows the next leader, and does not claim the dead leader's address.
    brokers.kill(leader);
    sent.add(&brokers.connect(3).await, "next leader").await;
    brokers.restart_with(3, "");
    let learner = brokers.connect(3).await;
    sent.add(&learner, "started again").await;
    sent.are_served_by(&learner).await;
    until("the learner has its old ID", async || {
        id_of_learner(&brokers).await == id
    })
    .await;

    // The learner does not count towards a majority, but serves reads from its own replica.
    brokers.kill((leader + 1) % 3);
    let message = Message::new(TOPIC, 0, "minority", "minority");
    let outcome = send_once(&learner, &message).await;
    assert!(outcome.stored().is_none(), "{outcome:?}");
    brokers.kill((leader + 2) % 3);
    sent.are_served_by(&learner).await;
}

#[apply(simulated)]
async fn a_duplicate_broker_id_is_logged_for_a_member_and_refused_for_a_new_slave() {
    let mut brokers = Pair::start(1, "").await;
    brokers.until_filled(1).await;
    brokers
        .add(&format!("{BROKER}brokerRole=SLAVE\nbrokerId=2"))
        .await;
    brokers.until_filled(2).await;
    brokers.restart_with(2, "brokerId=1");
    for at in 0..3 {
        brokers.until_said(at, "both have brokerId=1").await;
    }

    brokers.empty(2);
    brokers.spawn(2);
    brokers.until_said(2, "has brokerId=1 too").await;
}
