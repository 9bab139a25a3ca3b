//! `quorumlog recover --accept-loss` after random damage, checked by the independent reader.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quorumlog_chaos::offline::{self, Entry, NodeFiles, SEGMENT_HEADER_BYTES, Stored};
use quorumlog_drills::rng::Rng;
use quorumlog_drills::workload::body;
use quorumlog_protocol::codes::request;

use crate::common::prelude::*;
use crate::offline::copies;
use crate::security::fixture::{add_user, connect, identity, password, secured};

const TOPICS: [&str; 2] = ["first", "second"];
const GROUP: &str = "readers";

pub(super) fn small_segments(nodes: usize) -> Setup {
    Setup::of(nodes).with("mappedFileSizeCommitLog", "1048576")
}

/// Salvages the directories `from` into the data directory that `file` names.
pub(crate) fn salvage(file: &Path, from: &[PathBuf]) -> Result<String, Finished> {
    let mut args: Vec<&dyn AsRef<std::ffi::OsStr>> =
        vec![&"recover", &"-c", &file, &"--accept-loss", &"--yes"];
    // Random damage can hit the list of voters.
    args.push(&"--ignore-unknown-peers");
    for dir in from {
        args.push(&"--from");
        args.push(dir);
    }
    quorumlog(&args)
}

/// Renames a data directory, and returns its new path.
pub(crate) fn set_aside(store: &Path) -> PathBuf {
    let mut paths = (0..).map(|number| store.with_extension(format!("old{number}")));
    let path = paths.find(|path| !path.exists()).unwrap();
    fs::rename(store, &path).unwrap();
    path
}

/// Kills all nodes, and sets their directories aside.
async fn retire(cluster: &mut Cluster) -> Vec<PathBuf> {
    sleep(Duration::from_secs(2)).await;
    let all = Vec::from_iter(0..cluster.len());
    cluster.kill(&all);
    all.iter()
        .map(|at| set_aside(&cluster.store(*at)))
        .collect()
}

/// A group's directories before any damage.
struct Original {
    dirs: Vec<PathBuf>,
    files: NodeFiles,
    /// The offsets of `GROUP`, by topic and queue.
    consumed: BTreeMap<(&'static str, i32), i64>,
}

/// Fills a group through all of its nodes, with a recovery and an election in between.
async fn fill(cluster: &mut Cluster, rng: &mut Rng) -> Original {
    let mut consumed = BTreeMap::new();
    for phase in 0..3 {
        cluster.create_topic(TOPICS[phase % 2], 2).await;
        let to = cluster.connect(phase).await;
        // A pull creates the group.
        to.pull(&Pull::new(GROUP, TOPICS[0], 0, 0)).await.unwrap();
        for number in 0..60 {
            let (topic, queue) = (TOPICS[rng.below(2).min(phase)], rng.below(2) as i32);
            let key = format!("k{phase}-{number}");
            let message = Message::new(topic, queue, &key, body(&key, 100 + rng.below(50_000)));
            let offset = put(&to, &message).await;
            if rng.percent(20) && number < 40 {
                to.commit_offset(GROUP, topic, queue, offset).await.unwrap();
                consumed.insert((topic, queue), offset);
            }
        }
        if phase == 0 {
            fs::rename(&retire(cluster).await[0], cluster.store(0)).unwrap();
            quorumlog(&[&"recover", &"-c", &cluster[0].file, &"--yes"]).unwrap();
        } else {
            cluster.kill(&[cluster.leader().await]);
        }
        cluster.restart_dead().await;
        sleep(Duration::from_secs(2)).await;
    }
    let dirs = retire(cluster).await;
    let files = offline::read(&dirs[0]).unwrap();
    Original {
        dirs,
        files,
        consumed,
    }
}

/// Damages one file at one place, in one directory or in all of them.
fn damage_at_random(original: &Path, dirs: &[PathBuf], rng: &mut Rng) {
    let paths = match rng.below(6) {
        0 => ["node.id", "vote"].map(|name| original.join(name)).to_vec(),
        1 => {
            let checkpoint = |path: &PathBuf| {
                original
                    .join("checkpoint")
                    .join(path.file_name().unwrap())
                    .with_extension("ckpt")
            };
            copies::of_kind(original, "seg")[1..]
                .iter()
                .map(checkpoint)
                .collect()
        }
        _ => copies::of_kind(original, "seg"),
    };
    let path = &paths[rng.below(paths.len())];
    let (at, kind) = (
        rng.below(path.metadata().unwrap().len() as usize),
        rng.below(6),
    );
    let only = rng.percent(40).then(|| &dirs[rng.below(dirs.len())]);
    for dir in dirs
        .iter()
        .filter(|dir| only.is_none_or(|only| only == *dir))
    {
        let path = dir.join(path.strip_prefix(original).unwrap());
        let mut bytes = fs::read(&path).unwrap_or_default();
        match kind {
            _ if at >= bytes.len() => continue,
            0 => bytes[at] ^= 1 << rng.below(8),
            1 => rng.fill(bytes.chunks_mut(4096).nth(at / 4096).unwrap()),
            2 => bytes.chunks_mut(4096).nth(at / 4096).unwrap().fill(0),
            3 => bytes[..at].fill(0),
            _ => bytes.truncate(at),
        }
        match kind {
            5 => fs::remove_file(path).unwrap(),
            _ => fs::write(path, bytes).unwrap(),
        }
    }
}

/// Returns the segment file and the bytes of an entry, relative to the data directory.
fn place(files: &NodeFiles, entry: &Entry) -> (String, std::ops::Range<usize>) {
    let first = files
        .segments
        .iter()
        .rfind(|first| **first <= entry.position)
        .unwrap();
    let start = SEGMENT_HEADER_BYTES + (entry.position - first) as usize;
    (
        format!("log/{first:020}.seg"),
        start..start + entry.len as usize,
    )
}

fn messages(files: &NodeFiles) -> &[Stored] {
    &files.replayed.as_ref().expect("a complete log").stored
}

/// Flips a bit in the entry of the first message that `selects` accepts.
pub(crate) fn flip_message(dir: &Path, selects: impl Fn(&Stored) -> bool) {
    let files = offline::read(dir).unwrap();
    let message = messages(&files)
        .iter()
        .find(|message| selects(message))
        .unwrap();
    let (name, bytes) = place(&files, files.entry(message.index).unwrap());
    copies::edit(&dir.join(name), |file| file[bytes.end - 1] ^= 1);
}

/// Returns the indexes of the entries that none of `dirs` has intact.
fn lost_entries(old: &NodeFiles, dirs: &[PathBuf]) -> Vec<u64> {
    let mut contents = BTreeMap::new();
    let is_lost = |entry: &&Entry| {
        let (name, bytes) = place(old, entry);
        let all: &Vec<_> = contents.entry(name).or_insert_with_key(|name| {
            let read = |dir: &PathBuf| fs::read(dir.join(name)).unwrap_or_default();
            [&old.dir].into_iter().chain(dirs).map(read).collect()
        });
        all[1..]
            .iter()
            .all(|file| file.get(bytes.clone()) != all[0].get(bytes.clone()))
    };
    old.entries
        .iter()
        .filter(is_lost)
        .map(|entry| entry.index)
        .collect()
}

fn check_report(report: &str, old: &NodeFiles, lost: &[u64]) {
    let holes = report.lines().filter_map(|line| {
        let (first, last) = line
            .strip_prefix("LOST: entries ")?
            .split_once(',')?
            .0
            .split_once(" to ")?;
        Some(first.parse::<u64>().unwrap()..=last.parse().unwrap())
    });
    let last = old
        .entries
        .iter()
        .rfind(|entry| !lost.contains(&entry.index))
        .unwrap();
    let reported: Vec<_> = holes.flatten().collect();
    assert!(lost.starts_with(&reported), "{lost:?}");
    assert!(
        lost[reported.len()..]
            .iter()
            .all(|index| *index > last.index),
        "{lost:?}"
    );
    assert!(report.contains(&format!(
        "anything after entry {}/{} ",
        last.term, last.index
    )));
}

async fn check_messages(original: &Original, lost: &[u64], new: &NodeFiles, leader: &Connection) {
    let old = messages(&original.files);
    let highest = old.iter().map(|message| message.got.off).max().unwrap();
    let kept: Vec<_> = old
        .iter()
        .filter(|message| !lost.contains(&message.index))
        .collect();
    assert_eq!(
        (kept.len(), &new.damage),
        (messages(new).len(), &Vec::new())
    );
    for (old, new) in kept.into_iter().zip(messages(new)) {
        assert_eq!(
            (&old.topic, old.queue, old.got.hash),
            (&new.topic, new.queue, new.got.hash)
        );
        let is_after_hole = lost.first().is_some_and(|first| *first < old.index);
        assert!(
            new.got.off == old.got.off || (is_after_hole && new.got.off > highest),
            "{old:?} {new:?}"
        );
        let Some(consumed) = original.consumed.get(&(&*old.topic, old.queue)).copied() else {
            continue;
        };
        let resumed = leader
            .consumer_offset(GROUP, &old.topic, old.queue)
            .await
            .unwrap();
        if old.got.off >= consumed || lost.is_empty() {
            assert_eq!(
                resumed > Some(new.got.off),
                old.got.off < consumed,
                "{old:?} {resumed:?}"
            );
        }
    }
    assert!(put(leader, &Message::new(TOPICS[0], 0, "new", "new")).await > highest);
}

#[apply(simulated)]
#[ignore]
async fn every_intact_message_survives_random_damage() {
    let seed = std::env::var("TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (mut cluster, mut rng) = (Cluster::start_with(small_segments(3)).await, Rng::new(seed));
    let original = fill(&mut cluster, &mut rng).await;
    for case in 0..50 {
        let dirs: Vec<_> = (0..=rng.below(3))
            .map(|at| cluster.dir().join(format!("damaged{at}")))
            .collect();
        for (from, to) in original.dirs.iter().zip(&dirs) {
            copies::copy(from, to);
        }
        for _ in 0..=rng.below(5) {
            damage_at_random(&original.dirs[0], &dirs, &mut rng);
        }
        let lost = lost_entries(&original.files, &dirs);
        let report = salvage(&cluster[0].file, &dirs).unwrap();
        println!("case {case}: {report}");
        check_report(&report, &original.files, &lost);
        let new = offline::read(&cluster.store(0)).unwrap();
        cluster.restart_dead().await;
        check_messages(&original, &lost, &new, &cluster.connect_leader().await).await;
        retire(&mut cluster)
            .await
            .iter()
            .chain(&dirs)
            .try_for_each(fs::remove_dir_all)
            .unwrap();
    }
}

#[apply(simulated)]
async fn pending_and_popped_messages_survive_and_a_checkpoint_restores_the_state() {
    let mut cluster = Cluster::start_with(small_segments(1)).await;
    let to = cluster.connect(0).await;
    let message = |topic, key| Message::new(topic, 0, key, body(key, 100));
    for topic in ["later", "popped", "deleted", "large"] {
        cluster.create_topic(topic, 1).await;
        put(&to, &message(topic, topic)).await;
    }
    for (key, name, value) in [
        ("delivered", "DELAY", "1"),
        ("delivery-lost", "TIMER_DELAY_SEC", "2"),
        ("delayed", "DELAY", "4"),
        ("timer", "TIMER_DELAY_SEC", "35"),
    ] {
        put(&to, &message("later", key).with_property(name, value)).await;
    }
    let pop = Frame::pop(GROUP, "popped", 1, Duration::from_secs(600));
    to.call(pop.clone()).await.unwrap();
    sleep(Duration::from_secs(4)).await;
    call_ok(
        &to,
        Frame::request(request::DELETE_TOPIC_IN_BROKER).with("topic", "deleted"),
    )
    .await;
    super::lost_files::send_large(&to, "large", 10).await;
    to.commit_offset(GROUP, "large", 0, 10).await.unwrap();
    let old = retire(&mut cluster).await;
    flip_message(&old[0], |message| {
        &*message.topic == "later" && message.got.off == 2
    });

    salvage(&cluster[0].file, &old).unwrap();
    cluster.restart_dead().await;
    let to = cluster.connect(0).await;
    assert_eq!(to.call(pop).await.unwrap().popped(GROUP).unwrap().len(), 1);
    let end = to.max_offset("large", 0).await.unwrap();
    assert_eq!(
        to.consumer_offset(GROUP, "large", 0).await.unwrap(),
        Some(end - 1)
    );
    let keys = |topic| {
        let queue = offline::read(&cluster.store(0))
            .unwrap()
            .queue(topic, 0, u64::MAX);
        Vec::from_iter(queue.unwrap().into_iter().map(|got| got.key))
    };
    assert!(keys("deleted").is_empty());
    sleep(Duration::from_secs(3)).await;
    assert_eq!(keys("later"), ["later", "delivered", "delivery-lost"]);
    sleep(Duration::from_secs(35)).await;
    assert_eq!(keys("later")[3..], ["delayed", "timer"]);
}

#[apply(simulated)]
#[ignore]
async fn a_salvage_neither_replaces_data_nor_combines_two_histories() {
    let mut cluster = Cluster::prepare(small_segments(1)).await;
    let (file, mut old) = (cluster[0].file.clone(), Vec::new());
    for topic in TOPICS {
        cluster.restart_dead().await;
        cluster.create_topic(topic, 1).await;
        assert!(
            salvage(&file, &[cluster.store(0)])
                .unwrap_err()
                .contains("is not empty")
        );
        old.extend(retire(&mut cluster).await);
    }
    assert!(
        salvage(&file, &old)
            .unwrap_err()
            .contains("different histories")
    );
}

#[apply(simulated)]
#[ignore]
async fn users_and_removed_queues_survive_repeated_salvages() {
    let initial = serde_json::json!({"username": "deleted", "password": password("deleted")});
    let key = "innerClientAuthenticationCredentials";
    let mut cluster = secured(small_segments(1).with(key, &initial.to_string())).await;
    cluster.create_topic("other", 2).await;
    cluster.create_topic("own", 1).await;
    let root = cluster.connect(0).await;
    add_user(&root, "ann", Some("own")).await;
    let delete = Frame::request(request::AUTH_DELETE_USER).with("username", "deleted");
    root.call(delete).await.unwrap();
    put(&root, &Message::new("other", 1, "k", "removed")).await;
    cluster.create_topic("other", 1).await;
    let mut offsets = vec![put(&root, &Message::new("own", 0, "k", "k")).await];
    for key in ["a", "b", "c"] {
        let old = retire(&mut cluster).await;
        let report = salvage(&cluster[0].file, &old).unwrap();
        assert!(
            report.contains(&format!("Intact messages: {}.", offsets.len() + 1)),
            "{report}"
        );
        cluster.restart_dead().await;
        let ann = connect(&identity("ann"), cluster.address(0)).await;
        offsets.push(put(&ann, &Message::new("own", 0, key, key)).await);
        let pull = Pull::new("own", "own", 0, 0);
        let records = read_at_least(&ann, pull, offsets.len(), Duration::from_secs(5)).await;
        assert_eq!(
            Vec::from_iter(records.iter().map(|record| record.offset)),
            offsets
        );
        let denied = send_request(&Message::new("other", 0, key, key));
        assert!(ann.call(denied).await.is_err());
        let deleted = connect(&identity("deleted"), cluster.address(0)).await;
        assert!(
            deleted
                .call(Frame::request(request::AUTH_LIST_USER))
                .await
                .is_err()
        );
    }
    assert!(offsets.is_sorted_by(|a, b| a < b), "{offsets:?}");
}

/// Starts a single broker with the messages `0` to `2`, none of which `GROUP` has consumed.
async fn three_messages(setup: Setup) -> (Cluster, Connection) {
    let cluster = setup.start(TOPICS[0], 1).await;
    cluster.create_topic("large", 1).await;
    let to = cluster.connect(0).await;
    for key in ["0", "1", "2"] {
        put(&to, &Message::new(TOPICS[0], 0, key, body(key, 100))).await;
    }
    to.pull(&Pull::new(GROUP, TOPICS[0], 0, 0)).await.unwrap();
    to.commit_offset(GROUP, TOPICS[0], 0, 0).await.unwrap();
    (cluster, to)
}

/// Salvages the log without the first message of `topic`, and returns the offset of `GROUP`.
async fn offset_after_losing(mut cluster: Cluster, topic: &str) -> Option<i64> {
    let old = retire(&mut cluster).await;
    flip_message(&old[0], |message| &*message.topic == topic);
    salvage(&cluster[0].file, &old).unwrap();
    cluster.restart_dead().await;
    cluster
        .connect(0)
        .await
        .consumer_offset(GROUP, TOPICS[0], 0)
        .await
        .unwrap()
}

#[apply(simulated)]
async fn a_group_that_moved_back_after_a_hole_stays_there() {
    let (cluster, to) = three_messages(small_segments(1)).await;
    to.commit_offset(GROUP, TOPICS[0], 0, 3).await.unwrap();
    put(&to, &Message::new("large", 0, "k", body("k", 100))).await;
    to.commit_offset(GROUP, TOPICS[0], 0, 1).await.unwrap();
    assert_eq!(offset_after_losing(cluster, "large").await, Some(1));
}

#[apply(simulated)]
async fn a_group_whose_send_back_is_lost_receives_the_message_again() {
    let (cluster, to) = three_messages(small_segments(1)).await;
    let pulled = to.pull(&Pull::new(GROUP, TOPICS[0], 0, 0)).await.unwrap();
    let back = Frame::request(request::CONSUMER_SEND_MSG_BACK)
        .with("group", GROUP)
        .with("delayLevel", 18);
    call_ok(&to, back.with("offset", pulled.records[0].position)).await;
    to.commit_offset(GROUP, TOPICS[0], 0, 3).await.unwrap();
    super::lost_files::send_large(&to, "large", 10).await;
    assert_eq!(
        offset_after_losing(cluster, "SCHEDULE_TOPIC_XXXX").await,
        Some(0)
    );
}

#[apply(simulated)]
async fn a_dump_continues_after_damage() {
    let (mut cluster, _) = three_messages(small_segments(1)).await;
    let old = retire(&mut cluster).await;
    flip_message(&old[0], |message| message.got.key == "0");
    let output = cli("log dump --messages").arg(&old[0]).finish();
    assert_eq!((output.code, output.stdout.lines().count()), (Some(1), 2));
}

#[apply(simulated)]
async fn a_purged_backup_of_another_log_is_not_combined() {
    let (mut cluster, to) =
        three_messages(small_segments(1).with("fileReservedBytes", "3000000")).await;
    super::lost_files::send_large(&to, "large", 40).await;
    let first = cluster.store(0).join(format!("log/{:020}.seg", 0));
    until("the first segment is purged", async || !first.exists()).await;
    let backup = cluster.dir().join("backup");
    quorumlog(&[&"backup", &retire(&mut cluster).await[0], &backup]).unwrap();
    cluster.restart_dead().await;
    let from = [retire(&mut cluster).await.remove(0), backup];
    assert!(
        salvage(&cluster[0].file, &from)
            .unwrap_err()
            .contains("different histories")
    );
}

#[apply(simulated)]
async fn a_log_without_its_identity_and_its_end_is_copied_and_salvaged_to_a_linked_directory() {
    let (mut cluster, to) = three_messages(small_segments(1)).await;
    super::lost_files::send_large(&to, "large", 10).await;
    let old = retire(&mut cluster).await.remove(0);
    fs::remove_file(old.join("node.id")).unwrap();
    fs::remove_file(copies::of_kind(&old, "seg").pop().unwrap()).unwrap();
    let (copy, disk) = (cluster.dir().join("copy"), cluster.dir().join("disk"));
    for expected in ["--accept-loss", "is not empty"] {
        let error = quorumlog(&[&"backup", &old, &copy]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    fs::create_dir(&disk)
        .and(fs::create_dir(cluster.store(0)))
        .unwrap();
    std::os::unix::fs::symlink(&disk, cluster.store(0).join("log")).unwrap();
    let report = salvage(&cluster[0].file, &[copy]).unwrap();
    assert!(report.contains("LOST: the newest segment"), "{report}");
    assert!(disk.read_dir().unwrap().next().is_some());
}
