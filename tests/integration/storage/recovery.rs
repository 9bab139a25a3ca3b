//! `quorumlog backup` and `quorumlog recover`, in every replication mode.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorumlog_protocol::codes::request::SET_MAINTENANCE;

use crate::common::prelude::*;

const TOPIC: &str = "recovered";
const GROUP: &str = "readers";

fn recover(file: &Path) -> Result<String, Finished> {
    quorumlog(&[&"recover", &"-c", &file, &"--yes", &"--reason", &"fire"])
}

pub fn restore(file: &Path, backup: &Path) {
    let restored = quorumlog(&[&"recover", &"-c", &file, &"--yes", &"--from", &backup]);
    restored.unwrap();
}

#[track_caller]
fn assert_refused(result: Result<String, Finished>, reason: &str) {
    let text = result.expect_err("the command is refused");
    assert!(text.contains(reason), "{text}");
}

fn wipe(cluster: &Cluster, at: usize) {
    std::fs::remove_dir_all(&cluster[at].store).expect("the node's directory");
}

fn keys(name: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{name}{number}")).collect()
}

/// Stores one message per key. Repeats only sends that were definitely refused.
async fn store(to: &Connection, keys: &[String]) {
    for key in keys {
        put(to, &Message::new(TOPIC, 0, key, key.clone())).await;
    }
}

/// Consumes from `offset` to the end of the queue as a push consumer does: it adopts and commits
/// every offset that the broker returns. Returns the bodies.
async fn consume(from: &Connection, offset: &mut i64) -> Vec<String> {
    let mut bodies = Vec::new();
    until("the consumer is at the end of the queue", async || {
        let mut pull = Pull::new(GROUP, TOPIC, 0, *offset);
        pull.commit = Some(*offset);
        let Ok(pulled) = from.pull(&pull).await else {
            return false;
        };
        let records = pulled.records.iter();
        bodies.extend(records.map(|record| String::from_utf8_lossy(&record.body).into_owned()));
        std::mem::replace(offset, pulled.next) == pulled.max
    })
    .await;
    bodies
}

#[apply(simulated)]
async fn a_consumer_misses_nothing_after_each_restore_of_a_backup() {
    let mut cluster = Setup::single().start(TOPIC, 1).await;
    let (broker, backup) = (cluster.connect(0).await, cluster.dir().join("backup"));
    store(&broker, &keys("kept", 100)).await;
    let backed_up = quorumlog(&[&"backup", &cluster[0].store, &backup]);
    backed_up.unwrap();
    store(&broker, &keys("lost", 100)).await;
    let mut offset = 0;
    assert_eq!(consume(&broker, &mut offset).await.len(), 200);

    // The backup cannot be used as a data directory.
    cluster.kill(&[0]);
    wipe(&cluster, 0);
    std::fs::rename(&backup, &cluster[0].store).unwrap();
    let served = quorumlog(&[&"serve", &"-c", &cluster[0].file]);
    assert_refused(served, "`quorumlog recover`");
    std::fs::rename(&cluster[0].store, &backup).unwrap();

    for name in ["first", "second"] {
        restore(&cluster[0].file, &backup);
        cluster.restart_dead().await;
        let broker = cluster.connect(0).await;
        store(&broker, &keys(name, 150)).await;
        assert_eq!(consume(&broker, &mut offset).await, keys(name, 150));
        // An offset beyond the end, as from a branch that a wrong clock started, skips nothing.
        store(&broker, &keys("late", 1)).await;
        let again = consume(&broker, &mut (offset << 1)).await;
        assert_eq!(again.last(), keys("late", 1).last());
        assert_eq!(consume(&broker, &mut 0).await[..100], keys("kept", 100));
        cluster.kill(&[0]);
        wipe(&cluster, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the lock of a real process"]
async fn the_backup_of_a_stopped_node_warns_and_states_its_age() {
    let mut cluster = Setup::single().start(TOPIC, 1).await;
    store(&cluster.connect(0).await, &keys("kept", 1)).await;
    cluster.kill(&[0]);
    for is_running in [false, true] {
        let backup = cluster.dir().join(format!("backup-{is_running}"));
        let output = cli("backup --json")
            .args([cluster.store(0), backup])
            .finish();
        assert!(output.succeeded(), "{output}");
        for words in ["is stopped", "The newest message is"] {
            assert_eq!(output.stderr.contains(words), !is_running, "{output}");
        }
        let json: Value = serde_json::from_str(&output.stdout).unwrap();
        assert_eq!(json["node_running"], is_running);
        cluster.restart_dead().await;
    }
}

/// Starts a single broker, stores a message, takes a backup, and kills the broker.
async fn backed_up_broker() -> (Cluster, PathBuf) {
    let mut cluster = Setup::single().start(TOPIC, 1).await;
    let backup = cluster.dir().join("backup");
    store(&cluster.connect(0).await, &keys("kept", 1)).await;
    quorumlog(&[&"backup", &cluster[0].store, &backup]).unwrap();
    cluster.kill(&[0]);
    (cluster, backup)
}

#[apply(simulated)]
async fn a_node_does_not_start_empty_after_a_failed_restore_or_salvage() {
    let (mut cluster, backup) = backed_up_broker().await;
    let file = cluster[0].file.clone();
    let missing = cluster.dir().join("missing");
    let attempt = |from: &Path, option: &str| {
        quorumlog(&[&"recover", &"-c", &file, &"--from", &from, &option])
    };
    // A directory with data stays usable.
    assert_refused(attempt(&backup, "--yes"), "is not empty");
    assert!(!cluster[0].store.join("unrecovered").exists());

    // The last attempt fails because it is not confirmed.
    for (from, option) in [
        (&missing, "--yes"),
        (&missing, "--accept-loss"),
        (&backup, "--reason=fire"),
    ] {
        wipe(&cluster, 0);
        assert_refused(attempt(from, option), "No node starts with");
        assert_refused(quorumlog(&[&"serve", &"-c", &file]), "is incomplete");
    }
    assert_refused(quorumlog(&[&"doctor", &"-c", &file]), "unfinished recovery");
    // A salvage would delete data in the marked directory, whether or not that is its source.
    let inside = cluster[0].store.join("backup");
    std::fs::rename(&backup, &inside).unwrap();
    for from in [&inside, &missing] {
        assert_refused(attempt(from, "--accept-loss"), "is not empty");
    }
    std::fs::rename(&inside, &backup).unwrap();

    restore(&file, &backup);
    cluster.restart_dead().await;
    let broker = cluster.connect(0).await;
    assert_eq!(consume(&broker, &mut 0).await, keys("kept", 1));
}

#[apply(simulated)]
async fn a_recovery_ends_the_maintenance_of_the_old_nodes() {
    let begin = |at: usize| {
        Frame::request(SET_MAINTENANCE)
            .with("node", format!("n{at}"))
            .with("begins", true)
    };
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let survivor = cluster.leader().await;
    let lost = [(survivor + 1) % 3, (survivor + 2) % 3];
    call_ok(&cluster.connect(survivor).await, begin(lost[0])).await;
    cluster.kill(&[0, 1, 2]);
    lost.into_iter().for_each(|at| wipe(&cluster, at));
    recover(&cluster[survivor].file).unwrap();
    cluster.restart_dead().await;
    let leader = cluster.connect_leader().await;
    store(&leader, &keys("after", 1)).await;
    // A group of three refuses a second node in maintenance.
    call_ok(&leader, begin(lost[1])).await;
}

/// Needs root.
#[apply(simulated)]
#[ignore]
async fn a_backup_of_root_is_restored_after_the_advised_chown() {
    const NOBODY: u32 = 65534;
    let (cluster, _) = backed_up_broker().await;
    // The other user may have no access to the build directory.
    let home = tempfile::tempdir_in("/tmp").unwrap();
    let path = |name: &str| home.path().join(name);
    let copied = Command::new("cp")
        .arg(PROGRAM)
        .arg(path("quorumlog"))
        .finish();
    copied.into_result().unwrap();
    quorumlog(&[&"backup", &cluster[0].store, &path("backup")]).unwrap();
    let settings = std::fs::read_to_string(&cluster[0].file).unwrap();
    let settings = format!("{settings}\nstorePathRootDir={}\n", path("store").display());
    std::fs::write(path("broker.conf"), settings).unwrap();
    std::fs::create_dir(path("store")).unwrap();
    for name in ["", "quorumlog", "broker.conf", "store"] {
        chown(path(name), Some(NOBODY), None).unwrap();
    }
    let run_as = |user: u32, line: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(home.path()).uid(user);
        shell.finish().into_result()
    };

    let command = "./quorumlog recover -c broker.conf --from backup --yes";
    let advice = format!("chown -R {NOBODY} backup");
    assert_refused(run_as(0, command), "Run the command as that user");
    assert!(path("store/unrecovered").exists());
    assert_refused(run_as(NOBODY, command), &advice);
    run_as(0, &advice).unwrap();
    run_as(NOBODY, command).unwrap();
    assert!(!path("store/unrecovered").exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_group_is_recovered_from_one_node_and_excludes_its_old_nodes() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let survivor = cluster.leader().await;
    let (emptied, old) = ((survivor + 1) % 3, (survivor + 2) % 3);
    store(&cluster.connect(survivor).await, &keys("before", 20)).await;
    let own = cluster[survivor].file.clone();
    assert_refused(recover(&own), "in use by a running node");

    cluster.kill(&[emptied, old]);
    wipe(&cluster, emptied);
    let address = cluster.address(survivor).to_string();
    until("status names the runbooks", async || {
        let status = quorumlog(&[&"status", &"--broker", &address]);
        status.is_err_and(|text| text.contains("cannot start, see docs/guides/runbooks.md"))
    })
    .await;
    assert_refused(recover(&cluster[old].file), "running and has data");
    cluster.kill(&[survivor]);
    assert_refused(quorumlog(&[&"recover", &"-c", &own]), "not confirmed");
    let identity = || std::fs::read(cluster[survivor].store.join("node.id")).unwrap();
    let before = identity();
    quorumlog(&[&"recover", &"-c", &own, &"--dry-run", &"--yes"]).unwrap();
    assert_eq!(identity(), before);
    recover(&own).unwrap();

    // The old node finds the empty node first, and must not resync it.
    cluster.spawn(old);
    cluster.spawn(emptied);
    let says = |cluster: &Cluster, at: usize, text| cluster[at].log().contains(text);
    until("the empty node waits", async || {
        says(&cluster, emptied, "is unreachable")
    })
    .await;
    cluster.spawn(survivor);
    assert_eq!(cluster.wait_end(old).await.code(), Some(70));
    assert!(says(&cluster, old, "may hold the only copy"));

    // A majority suffices.
    cluster.wait_serving().await;
    let leader = cluster.connect_leader().await;
    store(&leader, &keys("after", 20)).await;
    let audit = leader.runtime_info().await.unwrap()["settingChanges"].clone();
    assert!(audit.contains("may be lost: fire"), "{audit}");

    // Once the old node has been replaced, the group tolerates the loss of the recovered node.
    wipe(&cluster, old);
    cluster.restart_dead().await;
    until("all nodes have resynced", async || {
        let is_marked = |at: usize, name| cluster[at].store.join(name).exists();
        !(0..3).any(|at| is_marked(at, "unfilled") || is_marked(at, "founder"))
    })
    .await;
    cluster.kill(&[survivor]);
    cluster.wait_serving().await;
    let all = consume(&cluster.connect_leader().await, &mut 0).await;
    assert_eq!(all, [keys("before", 20), keys("after", 20)].concat());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn backups_under_load_and_retention_restore_on_another_node() {
    let setup = Setup::default()
        .with_slow_elections()
        .with("mappedFileSizeCommitLog", "1048576")
        .with("fileReservedBytes", "4194304")
        .with("cleanResourceInterval", "50");
    let mut cluster = setup.start(TOPIC, 1).await;
    let leader = cluster.leader().await;
    let (to, stop) = (
        cluster.connect(leader).await,
        Arc::new(AtomicBool::new(false)),
    );
    let stopped = stop.clone();
    let load = tokio::spawn(async move {
        for number in (0..).take_while(|_| !stopped.load(Ordering::Relaxed)) {
            let message = Message::new(TOPIC, 0, &format!("{number}"), vec![b'x'; 100_000]);
            send_once(&to, &message).await;
        }
    });
    let broker = cluster.connect(leader).await;
    let (mut backup, mut min, mut end) = (PathBuf::new(), 0, 0);
    // The last backup is the leader's, so it has every message that was stored before it.
    for round in 1..=9 {
        let before = min;
        until("retention deletes a segment", async || {
            min = min_offset(&broker, TOPIC, 0).await.unwrap_or(before);
            min > before
        })
        .await;
        end = broker.max_offset(TOPIC, 0).await.unwrap();
        backup = cluster.dir().join(format!("backup{round}"));
        let from = &cluster[(leader + round) % 3].store;
        quorumlog(&[&"backup", from, &backup]).unwrap();
        quorumlog(&[&"log", &"verify", &backup]).unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    load.await.unwrap();

    cluster.kill(&[0, 1, 2]);
    (0..3).for_each(|at| wipe(&cluster, at));
    restore(&cluster[(leader + 1) % 3].file, &backup);
    // A node restarts to install a snapshot, so wait until no node needs one.
    (0..3).for_each(|at| cluster.spawn(at));
    until("all nodes have resynced", async || {
        let has = |at: usize, name| cluster[at].store.join(name).exists();
        (0..3).all(|at| has(at, "node.id") && !has(at, "unfilled"))
    })
    .await;
    cluster.wait_serving().await;
    let broker = cluster.connect_leader().await;
    let mut offset = min_offset(&broker, TOPIC, 0).await.unwrap();
    let first = offset;
    let restored = consume(&broker, &mut offset).await.len() as i64;
    assert!(
        restored > 0 && first + restored >= end,
        "{first} {restored} {end}"
    );
}

#[apply(simulated)]
async fn a_pair_is_recovered_from_either_role() {
    let mut pair = Pair::start(1, "").await;
    pair.until_filled(1).await;
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    let mut stored = keys("before", 10);
    store(&master, &stored).await;
    // First from the slave, and then from the same broker as the master.
    for name in ["slave", "master"] {
        pair.kill(1);
        pair.kill(0);
        if name == "slave" {
            assert_refused(recover(pair.file(1)), "configured as a slave");
            pair.set_master(1, true);
        }
        recover(pair.file(1)).unwrap();
        pair.spawn(1);
        pair.connect(1).await;
        let before = pair.log(0).len();
        pair.spawn(0);
        until("the old broker is excluded", async || {
            pair.log(0)[before..].contains("may hold the only copy")
        })
        .await;
        pair.empty(0);
        pair.set_master(0, false);
        pair.spawn(0);
        pair.until_filled(0).await;
        let master = pair.connect(1).await;
        store(&master, &keys(name, 10)).await;
        stored.extend(keys(name, 10));
        assert_eq!(consume(&master, &mut 0).await, stored);
    }
}

#[apply(simulated)]
async fn a_group_in_controller_mode_is_recovered_from_one_node_and_from_a_backup() {
    let mut group = Pair::of_files(vec![controller_file(); 3]).await;
    let mut at = group.master_of(3).await;
    let leader = group.connect(at).await;
    create_topic(&leader, TOPIC).await;
    let mut stored = keys("before", 10);
    store(&leader, &stored).await;
    for name in ["survivor", "backup"] {
        let backup = group.store(at).with_extension(name);
        let backed_up = quorumlog(&[&"backup", &group.store(at), &backup]);
        backed_up.unwrap();
        group.kill(at);
        group.empty((at + 1) % 3);
        group.empty((at + 2) % 3);
        if name == "backup" {
            group.empty(at);
            restore(group.file((at + 1) % 3), &backup);
        } else {
            recover(group.file(at)).unwrap();
        }
        (0..3).for_each(|at| group.spawn(at));
        for at in 0..3 {
            group.until_filled(at).await;
        }
        at = group.master_of(3).await;
        let leader = group.connect(at).await;
        store(&leader, &keys(name, 10)).await;
        stored.extend(keys(name, 10));
        assert_eq!(consume(&leader, &mut 0).await, stored);
    }
}
