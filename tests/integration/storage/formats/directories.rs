//! Nodes of this build start from the data directories and the backup of the first release.

use std::collections::BTreeMap;
use std::path::Path;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use quorumlog_drills::simulator;
use quorumlog_runtime::env::{random, recorded};
use serde::{Deserialize, Serialize};

use crate::common::prelude::*;
use crate::messaging::retention::displace;
use crate::storage::lost_files::send_large;
use crate::storage::recovery::restore;

const KEYS: [(&str, &str); 6] = [
    ("mappedFileSizeCommitLog", "1048576"),
    ("fileReservedBytes", "4194304"),
    ("cleanResourceInterval", "50"),
    ("brokerDeduplication", "true"),
    ("recallMessageEnable", "true"),
    ("messageDelayLevel", "10s"),
];
/// Topics that are named after the kind of segment in which they were written.
const SEALED: &str = "sealed";
const ACTIVE: &str = "active";
/// The destination of all pending messages.
const PENDING: &str = "pending";
const LONG: Duration = Duration::from_secs(3_600);
const CLIENT_FILE: &str = "client.json";

/// The client's state when the nodes were killed.
#[derive(Default, Serialize, Deserialize)]
struct Client {
    wall_ms: i64,
    /// The codes and fields of requests with receipts and handles, which must remain valid.
    requests: Vec<(i32, BTreeMap<String, String>)>,
}

impl Client {
    fn postpone(&mut self, request: Frame) {
        self.requests.push((request.code, request.ext));
    }

    /// Leaves state in the snapshot, in a checkpoint, and in the entries after that checkpoint.
    async fn fill(to: &Connection) -> Client {
        let mut client = Client::default();
        create_topic(to, PENDING).await;
        client.add_pending(to, "purged").await;
        displace(to).await;
        client.add_consumed(to, SEALED).await;
        client.add_pending(to, SEALED).await;
        send_large(to, "bulk", 9).await;
        client.add_consumed(to, ACTIVE).await;
        client.add_pending(to, ACTIVE).await;
        // Some files are written once a second.
        sleep(Duration::from_secs(2)).await;
        assert_eq!(to.max_offset(PENDING, 0).await, Ok(0));
        client.wall_ms = simulator::wall_ms();
        client
    }

    async fn add_pending(&mut self, to: &Connection, place: &str) {
        let new = |kind: &str| Message::new(PENDING, 0, &format!("{place}-{kind}"), "body");
        let send = async |message: Message| call_ok(to, send_request(&message)).await;
        send(new("delayed").with_property("DELAY", "1")).await;
        send(new("timer").with_property("TIMER_DELAY_SEC", "10")).await;
        let timer = send(new("recalled").with_property("TIMER_DELAY_SEC", "600")).await;
        self.postpone(timer.recall(PENDING));
        let half = send(new("half").half("producers")).await;
        self.postpone(half.end_transaction("producers", true));
    }

    async fn add_consumed(&mut self, to: &Connection, topic: &str) {
        create_topic(to, topic).await;
        put(to, &message(topic, "one")).await;
        put(to, &message(topic, "two")).await;
        subscribe(to, "holder", "pulls", topic).await;
        to.commit_offset("pulls", topic, 0, 1).await.unwrap();
        assert!(gets_lock(to, "holder", topic).await);
        let response = call_ok(to, Frame::pop("pops", topic, 1, LONG)).await;
        self.postpone(response.popped("pops").unwrap()[0].acknowledge());
    }

    /// Continues the work that [`Client::fill`] has begun.
    async fn resume(self, to: &Connection) {
        for topic in [SEALED, ACTIVE] {
            assert_eq!(put(to, &message(topic, "one")).await, 0, "a duplicate");
            assert_stored(to, topic).await;
            assert!(!gets_lock(to, "rival", topic).await);
            let response = call_ok(to, Frame::pop("pops", topic, 1, LONG)).await;
            let popped = response.popped("pops").unwrap();
            assert_eq!(popped[0].record.key(), Some("two"));
            assert_eq!(put(to, &message(topic, "three")).await, 2);
        }
        for (code, ext) in self.requests {
            let mut request = Frame::request(code);
            request.ext = ext;
            let attempt = async || to.call(request.clone()).await;
            until_ok("the handle is accepted", attempt).await;
        }
        let pull = Pull::new("pulls", PENDING, 0, 0);
        let records = read_at_least(to, pull, 9, Duration::from_secs(30)).await;
        let mut keys: Vec<_> = records.iter().filter_map(Record::key).collect();
        keys.sort_unstable();
        let of = |place| ["delayed", "half", "timer"].map(|kind| format!("{place}-{kind}"));
        assert_eq!(keys, [ACTIVE, "purged", SEALED].map(of).concat());
    }
}

fn message(topic: &str, key: &str) -> Message {
    Message::new(topic, 0, key, format!("body of {key}")).with_tag("tag")
}

async fn gets_lock(to: &Connection, client: &str, topic: &str) -> bool {
    let held = lock(to, "pulls", client, &[QueueRef::new(topic, 0)]).await;
    !held.unwrap().is_empty()
}

async fn assert_stored(to: &Connection, topic: &str) {
    until_served(to, topic, &[(0, "one".into()), (1, "two".into())]).await;
    let found = to.query_messages(topic, "two").await.unwrap();
    assert_eq!(found[0].body, "body of two");
    assert_eq!(to.consumer_offset("pulls", topic, 0).await, Ok(Some(1)));
}

/// Returns whether `name` must be recorded. A recording has a seed that no test uses, because the
/// nodes that start from it must not draw the same session ids again.
fn begins_recording(name: &str) -> bool {
    let is_wanted = recorded::is_wanted(name);
    if is_wanted {
        random::seed_this_thread(u64::MAX);
    }
    is_wanted
}

/// Records the client's state, and the named folders of `root`.
fn pack(name: &str, root: &Path, folders: &[String], client: &Client) {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
    archive.mode(tar::HeaderMode::Deterministic);
    let file = root.join(CLIENT_FILE);
    std::fs::write(&file, serde_json::to_vec(client).unwrap()).unwrap();
    archive.append_path_with_name(file, CLIENT_FILE).unwrap();
    assert!(root.join(&folders[0]).join("snapshot.0").exists());
    for folder in folders {
        archive.append_dir_all(folder, root.join(folder)).unwrap();
    }
    recorded::offer(name, &archive.into_inner().unwrap().finish().unwrap());
}

/// Extracts a recording, and advances the virtual time to its end.
async fn unpack(name: &str, root: &Path) -> Client {
    let bytes = recorded::read(name);
    let mut archive = tar::Archive::new(GzDecoder::new(&bytes[..]));
    archive.unpack(root).unwrap();
    let json = std::fs::read(root.join(CLIENT_FILE)).unwrap();
    let client: Client = serde_json::from_slice(&json).unwrap();
    let ahead_ms = (client.wall_ms - simulator::wall_ms()).max(0);
    sleep(Duration::from_millis(ahead_ms as u64)).await;
    client
}

/// Starts a group with two data nodes from a recording, or creates that recording.
async fn start_from(name: &str, files: &[String]) {
    let mut brokers = Pair::of_files(Vec::new()).await;
    let root = brokers.store(0).parent().unwrap().to_owned();
    let client = match begins_recording(name) {
        true => None,
        false => Some(unpack(name, &root).await),
    };
    let keys = KEYS.map(|(key, value)| format!("{key}={value}\n")).concat();
    for file in files {
        brokers.add(&format!("{file}\n{keys}")).await;
    }
    let master = brokers.master_of(2).await;
    brokers.until_in_sync(master, files.len()).await;
    let to = brokers.connect(master).await;
    if let Some(client) = client {
        return client.resume(&to).await;
    }
    let client = Client::fill(&to).await;
    let mut folders = Vec::new();
    for at in 0..files.len() {
        brokers.kill(at);
        folders.push(format!("broker{at}"));
    }
    pack(name, &root, &folders, &client);
}

#[apply(simulated)]
async fn a_frozen_group_with_a_witness_continues() {
    let data = controller_file() + "brokerIP1=127.0.0.1\n";
    let files = [data.clone(), data.clone(), data + "witness=true\n"];
    start_from("level-1/group.tar.gz", &files).await;
}

#[apply(simulated)]
async fn a_frozen_master_and_slave_continue() {
    start_from("level-1/master-slave.tar.gz", &[0, 1].map(example_file)).await;
}

#[apply(simulated)]
async fn a_frozen_backup_is_restored() {
    const NAME: &str = "level-1/backup.tar.gz";
    let mut cluster = Cluster::prepare(Setup::single().with_all(&KEYS)).await;
    let backup = cluster.dir().join("backup");
    if begins_recording(NAME) {
        cluster.restart_dead().await;
        let client = Client::fill(&cluster.connect(0).await).await;
        quorumlog(&[&"backup", &cluster[0].store, &backup]).unwrap();
        pack(NAME, cluster.dir(), &["backup".into()], &client);
        return;
    }
    unpack(NAME, cluster.dir()).await;
    restore(&cluster[0].file, &backup);
    cluster.restart_dead().await;
    for topic in [SEALED, ACTIVE] {
        assert_stored(&cluster.connect(0).await, topic).await;
    }
}
