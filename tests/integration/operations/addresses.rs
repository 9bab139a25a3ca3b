//! Nodes of a group that elects its leader return with their data directories at new addresses.

use std::collections::BTreeSet;
use std::process::Command;

use quorumlog_raft::log::identity_of;

use crate::common::prelude::*;

const TOPIC: &str = "moved";
/// With the list, a broker listens on all addresses, so the test reaches it at 127.0.0.1.
const BROKER: &str =
    "brokerName=broker-a\nlistenPort=LISTEN\nstorePathRootDir=STORE\nclientWhitelist=127.0.0.1\n";
const VOTERS: usize = 3;

#[derive(Clone, Copy)]
enum Mode {
    Controller,
    DLedger,
}

struct Group {
    brokers: Pair,
    mode: Mode,
    peer_port: u16,
    /// The last byte of each broker's loopback address. Brokers after the voters are learners.
    hosts: Vec<u8>,
    /// The queue offsets and keys of the acknowledged messages.
    sent: Vec<(i64, String)>,
}

impl Group {
    async fn start(mode: Mode, hosts: &[u8]) -> Group {
        let mut group = Group {
            brokers: Pair::of_files(Vec::new()).await,
            mode,
            peer_port: free_port(),
            hosts: hosts.to_vec(),
            sent: Vec::new(),
        };
        for at in 0..hosts.len() {
            let file = format!("{BROKER}{}", group.lines(at));
            group.brokers.add(&file).await;
        }
        let leader = group.brokers.master_of(hosts.len()).await;
        create_topic(&group.brokers.connect(leader).await, TOPIC).await;
        group.check().await;
        group
    }

    /// Returns the keys that depend on the addresses.
    fn lines(&self, at: usize) -> String {
        let peer = |at: usize| format!("127.0.0.{}:{}", self.hosts[at], self.peer_port);
        let [a, b, c] = [0, 1, 2].map(peer);
        let members = match self.mode {
            Mode::Controller => format!("enableControllerMode=true\ncontrollerAddr={a};{b};{c}"),
            Mode::DLedger => format!(
                "enableDLegerCommitLog=true\ndLegerGroup=g\ndLegerSelfId=n{at}\n\
                 dLegerPeers=n2-{c};n0-{a};n1-{b}"
            ),
        };
        format!("brokerIP1=127.0.0.{}\n{members}", self.hosts[at])
    }

    fn stop(&mut self) {
        (0..self.hosts.len()).for_each(|at| self.brokers.kill(at));
    }

    fn restart(&mut self, at: usize) {
        let lines = self.lines(at);
        self.brokers.restart_with(at, &lines);
    }

    fn node_ids(&self) -> Vec<Option<u64>> {
        let identity = |at| identity_of(&self.brokers.store(at));
        Vec::from_iter((0..self.hosts.len()).map(|at| Some(identity(at)?.node)))
    }

    fn swap_directories(&self, one: usize, other: usize) {
        let (one, other) = (self.brokers.store(one), self.brokers.store(other));
        let aside = one.with_extension("aside");
        for (from, to) in [(&one, &aside), (&other, &one), (&aside, &other)] {
            std::fs::rename(from, to).expect("a directory");
        }
    }

    async fn send_through(&mut self, at: usize) {
        let key = self.sent.len().to_string();
        let message = Message::new(TOPIC, 0, &key, key.clone());
        until("a send is acknowledged", async || {
            let broker = self.brokers.connect(at).await;
            let outcome = send_once(&broker, &message).await;
            let stored = outcome.stored().filter(|stored| stored.code == 0);
            let sent = stored.map(|stored| (stored.offset, key.clone()));
            self.sent.extend(sent);
            stored.is_some()
        })
        .await;
    }

    /// Checks that every broker replicates and accepts sends, that no message is lost, and that the
    /// route lists exactly the current hosts.
    async fn check(&mut self) {
        for at in 0..self.hosts.len() {
            self.brokers.until_filled(at).await;
            self.send_through(at).await;
        }
        until_served(&self.brokers.connect(0).await, TOPIC, &self.sent).await;
        let hosts = BTreeSet::from_iter(self.hosts.iter().map(|host| format!("127.0.0.{host}")));
        // Brokers also answer route queries themselves, as their built-in name servers do.
        for server in [self.brokers.name_server, self.brokers.address(0)] {
            until("the route lists the new addresses", async || {
                let naming = Connection::open(server, Duration::from_secs(4)).await;
                let naming = naming.expect("a name server");
                let (route, table) = (naming.route(TOPIC).await, naming.cluster().await);
                let brokers = route.unwrap_or_default().broker_datas;
                let table = table.unwrap_or_default().broker_addr_table;
                let entries = brokers.iter().chain(table.values());
                let addresses = entries.flat_map(|data| data.broker_addrs.values());
                let routed = addresses.filter_map(|address| address.split(':').next());
                let routed = BTreeSet::from_iter(routed.map(String::from));
                brokers.len() == 1 + VOTERS && routed == hosts
            })
            .await;
        }
    }

    /// Follows the runbook for all nodes together.
    async fn move_all(&mut self, hosts: &[u8]) {
        let ids = self.node_ids();
        self.stop();
        self.hosts = hosts.to_vec();
        (0..hosts.len()).for_each(|at| self.restart(at));
        self.check().await;
        assert_eq!(self.node_ids(), ids);
    }

    /// Follows the runbook for one node.
    async fn move_first(&mut self, host: u8) {
        self.hosts[0] = host;
        for at in 0..self.hosts.len() {
            self.restart(at);
            if at > 0 {
                self.send_through(at).await;
            }
        }
        self.check().await;
    }
}

#[apply(simulated)]
async fn voters_and_learners_in_controller_mode_move_to_new_addresses() {
    let mut group = Group::start(Mode::Controller, &[1, 2, 3, 4]).await;
    // The order of the addresses is reversed, so it no longer matches the order of the ids.
    group.move_all(&[13, 12, 11, 14]).await;
    group.move_first(10).await;

    // An empty node that starts alone guesses an id that is taken, and corrects it later.
    let ids = group.node_ids();
    group.stop();
    group.brokers.empty(1);
    group.restart(1);
    group.brokers.connect(1).await;
    assert_ne!(group.node_ids(), ids);
    [0, 2, 3].into_iter().for_each(|at| group.restart(at));
    group.check().await;
    assert_eq!(group.node_ids(), ids);
}

#[apply(simulated)]
async fn a_leader_at_an_unknown_address_keeps_serving_until_the_other_nodes_restart() {
    let mut group = Group::start(Mode::DLedger, &[1, 2, 3]).await;
    // The moved node is the only possible leader while one of its peers is paused.
    group.brokers.kill(0);
    group.brokers.pause(2);
    tokio::time::sleep(Duration::from_secs(1)).await;
    group.hosts[0] = 10;
    group.restart(0);
    group.send_through(0).await;
    let broker = group.brokers.connect(0).await;
    until(
        "the status names the node that cannot forward",
        async || {
            let report = Frame::request(code::RUNTIME_INFO).with("report", "group");
            let report = broker.call(report).await.expect("a report").body;
            String::from_utf8_lossy(&report).contains("n1 cannot connect to n0")
        },
    )
    .await;
    group.brokers.resume(2);
    tokio::time::sleep(Duration::from_secs(5)).await;
    for at in [1, 2] {
        group.send_through(0).await;
        group.restart(at);
        group.send_through(at).await;
    }
    group.check().await;
}

#[apply(simulated)]
async fn controller_mode_accepts_swapped_directories_and_rejects_a_copy() {
    let mut group = Group::start(Mode::Controller, &[1, 2, 3]).await;
    group.stop();
    group.swap_directories(0, 2);
    (0..VOTERS).for_each(|at| group.restart(at));
    group.check().await;

    // The copy waits while the broker with the original does not respond, and then fails.
    group.brokers.empty(1);
    group.brokers.pause(0);
    let (original, copy) = (group.brokers.store(0), group.brokers.store(1));
    let copied = Command::new("cp").arg("-a").args([original, copy]).status();
    assert!(copied.expect("cp runs").success());
    group.restart(1);
    let brokers = &group.brokers;
    brokers.until_said(1, "waiting for the broker at").await;
    brokers.resume(0);
    brokers.until_said(1, "data directories is a copy").await;
    group.send_through(0).await;
}

#[apply(simulated)]
async fn a_dledger_group_moves_to_new_addresses_and_rejects_swapped_directories() {
    let mut group = Group::start(Mode::DLedger, &[1, 2, 3]).await;
    group.move_all(&[13, 12, 11]).await;
    group.move_first(10).await;
    group.stop();
    group.swap_directories(0, 1);
    for at in [0, 1] {
        group.restart(at);
        let reason = format!("belongs to node n{} of group g", 1 - at);
        group.brokers.until_said(at, &reason).await;
    }
}

#[apply(simulated)]
async fn a_cloned_group_with_new_addresses_does_not_start_at_the_name_server() {
    for mode in [Mode::DLedger, Mode::Controller] {
        let mut group = Group::start(mode, &[1, 2, 3]).await;
        for at in 0..VOTERS {
            let (original, clone) = (group.brokers.store(at), group.brokers.store(VOTERS + at));
            let copied = Command::new("cp")
                .arg("-a")
                .args([original, clone])
                .status();
            assert!(copied.expect("cp runs").success());
            let originals = std::mem::replace(&mut group.hosts, vec![11, 12, 13]);
            let file = format!("{BROKER}{}", group.lines(at));
            group.hosts = originals;
            group.brokers.launch(&file);
            let original = format!("which runs at 127.0.0.{}:", at + 1);
            group.brokers.until_said(VOTERS + at, &original).await;
        }
        group.check().await;
    }
}

#[apply(simulated)]
async fn a_moved_group_starts_although_a_new_group_has_its_name_and_its_old_addresses() {
    let mut group = Group::start(Mode::DLedger, &[1, 2, 3]).await;
    // A node saves the id of its log within a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    group.stop();
    for at in 0..VOTERS {
        let file = format!("{BROKER}{}", group.lines(at));
        group.brokers.launch(&file);
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    create_topic(&group.brokers.connect(VOTERS).await, TOPIC).await;
    group.hosts = vec![11, 12, 13];
    (0..VOTERS).for_each(|at| group.restart(at));
    group.send_through(0).await;
    until_served(&group.brokers.connect(0).await, TOPIC, &group.sent).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_restore_is_refused_while_the_moved_group_is_running() {
    let mut group = Group::start(Mode::Controller, &[1, 2, 3]).await;
    // The two other nodes no longer have the ids that the order of their addresses suggests.
    group.move_all(&[4, 6, 5]).await;
    let (store, file) = (group.brokers.store(0), group.brokers.file(0).to_owned());
    let backup = store.with_extension("backup");
    quorumlog(&[&"backup", &store, &backup]).unwrap();
    group.brokers.empty(0);
    let restored = quorumlog(&[&"recover", &"--yes", &"-c", &file, &"--from", &backup]);
    let errors = restored.unwrap_err().stderr;
    assert!(errors.contains("running and has data"), "{errors}");
}
