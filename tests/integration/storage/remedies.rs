//! Damage that a node cannot repair in place. The tests follow the remedy that the node logs.

use std::fs;
use std::path::Path;

use super::lost_files::{segments, send_large};
use super::salvage::{flip_message, salvage, set_aside, small_segments};
use crate::common::prelude::*;
use crate::offline::copies;

const TOPIC: &str = "damaged";
const MESSAGES: usize = 20;
const SALVAGE: &str = "`quorumlog recover --accept-loss`";
const RESYNC: &str = "start it with an empty one";

async fn filled(setup: Setup) -> Cluster {
    let cluster = setup.start(TOPIC, 1).await;
    send_large(&cluster.connect_leader().await, TOPIC, MESSAGES).await;
    sleep(Duration::from_secs(3)).await;
    cluster
}

/// Starts a node that must fail, and returns its log.
async fn refusal(cluster: &mut Cluster, at: usize) -> String {
    cluster.spawn(at);
    assert!(!cluster.wait_end(at).await.success());
    cluster[at].log()
}

/// Asserts that the queue has `count` messages, and that the next offset is new. Returns the first
/// offset.
async fn assert_kept(leader: &Connection, count: usize) -> i64 {
    let next = put(leader, &Message::new(TOPIC, 0, "new", "new")).await;
    assert!(next >= MESSAGES as i64);
    let first = min_offset(leader, TOPIC, 0).await.unwrap();
    let pull = Pull::new("readers", TOPIC, 0, first);
    let records = read_at_least(leader, pull, count + 1, Duration::from_secs(30)).await;
    assert_eq!(records[count].offset, next);
    first
}

fn damage_snapshots(store: &Path) {
    for name in ["snapshot.0", "snapshot.1"] {
        copies::edit(&store.join(name), |file| file[20] ^= 1);
    }
}

#[apply(simulated)]
#[ignore]
async fn a_single_broker_loses_only_its_damaged_message() {
    for (offset, is_in_newest) in [(2, false), (15, true)] {
        let mut cluster = filled(small_segments(1)).await;
        cluster.terminate(0).await;
        let (file, backup) = (cluster[0].file.clone(), cluster.dir().join("backup"));
        flip_message(&cluster.store(0), |message| message.got.off == offset);
        if is_in_newest {
            let log = refusal(&mut cluster, 0).await;
            assert!(log.contains(SALVAGE) && !log.contains(RESYNC), "{log}");
        }
        let copied = quorumlog(&[&"backup", &set_aside(&cluster.store(0)), &backup]);
        assert!(copied.unwrap_err().contains("includes the damage"));
        let restored = quorumlog(&[&"recover", &"-c", &file, &"--yes", &"--from", &backup]);
        assert!(restored.unwrap_err().contains(SALVAGE));
        assert!(salvage(&file, &[backup]).unwrap().contains("LOST"));
        cluster.restart_dead().await;
        assert_eq!(
            assert_kept(&cluster.connect(0).await, MESSAGES - 1).await,
            0
        );
    }
}

#[apply(simulated)]
async fn a_majority_with_unreadable_segments_gets_the_harmless_remedy_first() {
    let mut cluster = filled(small_segments(3)).await;
    cluster.kill(&[1, 2]);
    sleep(Duration::from_secs(5)).await;
    for at in [1, 2] {
        let newest = segments(&cluster.store(at)).pop().unwrap();
        fs::remove_file(&newest).unwrap();
        fs::create_dir(&newest).unwrap();
        cluster.spawn(at);
    }
    let is_advised = async || cluster[1].log().contains(SALVAGE);
    until("the node names the remedies", is_advised).await;
    let health = group_report_of(&cluster.connect(0).await).await.health;
    for (text, harmful) in [(cluster[1].log(), RESYNC), (health.advice, "runbooks.md")] {
        let (before, _) = text.split_once(harmful).expect(&text);
        assert!(before.contains("mount it again"), "{text}");
    }
}

#[apply(simulated)]
async fn followers_keep_their_logs_while_the_leader_has_no_majority() {
    let mut cluster = filled(small_segments(3)).await;
    let followers = cluster.followers().await;
    // The first follower must be behind. A log that ends like the leader's completes any resync.
    cluster.kill(&followers[..1]);
    let leader = cluster.connect_leader().await;
    put(&leader, &Message::new(TOPIC, 0, "last", "last")).await;
    cluster.kill(&followers[1..]);
    sleep(Duration::from_secs(2)).await;
    let mut moved = Vec::new();
    for &at in &followers {
        let newest = segments(&cluster.store(at)).pop().unwrap();
        let aside = cluster.dir().join(format!("newest-{at}"));
        fs::rename(&newest, &aside).unwrap();
        moved.push((aside, newest));
        cluster.spawn(at);
    }
    sleep(Duration::from_secs(20)).await;
    cluster.kill(&followers);

    // One readable log restores the majority, and the other follower then resyncs.
    let (aside, newest) = &moved[0];
    fs::rename(aside, newest).unwrap();
    cluster.restart_dead().await;
    assert_kept(&cluster.connect_leader().await, MESSAGES + 1).await;
}

#[apply(simulated)]
#[ignore]
async fn a_single_broker_without_its_vote_is_recovered() {
    let mut cluster = filled(small_segments(1)).await;
    cluster.kill(&[0]);
    fs::remove_file(cluster.store(0).join("vote")).unwrap();
    assert!(
        refusal(&mut cluster, 0)
            .await
            .contains("`quorumlog recover`")
    );
    quorumlog(&[&"recover", &"-c", &cluster[0].file, &"--yes"]).unwrap();
    cluster.restart_dead().await;
    assert_kept(&cluster.connect(0).await, MESSAGES).await;
}

#[apply(simulated)]
#[ignore]
async fn a_group_without_its_oldest_segment_keeps_the_later_offsets() {
    let mut cluster = filled(small_segments(3)).await;
    cluster.kill(&[0, 1, 2]);
    for at in 0..3 {
        fs::remove_file(&segments(&cluster.store(at))[0]).unwrap();
        cluster.spawn(at);
    }
    let is_advised = async || cluster[0].log().contains(SALVAGE);
    until("the node names the remedy", is_advised).await;
    cluster.kill(&[0, 1, 2]);
    let old = [0, 1, 2].map(|at| set_aside(&cluster.store(at)));
    assert!(
        salvage(&cluster[1].file, &old)
            .unwrap()
            .contains("LOST: entries 0 to")
    );
    cluster.restart_dead().await;
    assert_eq!(
        assert_kept(&cluster.connect_leader().await, MESSAGES - 7).await,
        7
    );
}

#[apply(simulated)]
#[ignore]
async fn a_backup_cannot_replace_the_newest_segment_but_fills_its_holes() {
    let mut cluster = filled(small_segments(1)).await;
    let (store, backup) = (cluster.store(0), cluster.dir().join("backup"));
    quorumlog(&[&"backup", &store, &backup]).unwrap();
    put(
        &cluster.connect(0).await,
        &Message::new(TOPIC, 0, "late", "late"),
    )
    .await;
    cluster.kill(&[0]);
    flip_message(&store, |message| message.got.off == 15);
    let old = set_aside(&store);
    copies::copy(&old, &store);
    let newest = |dir| segments(dir).pop().unwrap();
    fs::copy(newest(&backup), newest(&store)).unwrap();
    assert!(
        refusal(&mut cluster, 0)
            .await
            .contains("last segment of a backup")
    );

    set_aside(&store);
    assert!(
        !salvage(&cluster[0].file, &[backup, old])
            .unwrap()
            .contains("LOST")
    );
    cluster.restart_dead().await;
    assert_kept(&cluster.connect(0).await, MESSAGES + 1).await;
}

#[apply(simulated)]
#[ignore]
async fn a_lost_snapshot_is_fetched_from_a_peer_or_else_salvaged() {
    let setup = small_segments(3).with("fileReservedBytes", "1048576");
    let mut cluster = filled(setup.with("cleanResourceInterval", "100")).await;
    let first = min_offset(&cluster.connect_leader().await, TOPIC, 0)
        .await
        .unwrap();
    let follower = cluster.followers().await[0];
    cluster.kill(&[follower]);
    damage_snapshots(&cluster.store(follower));
    cluster.restart_dead().await;
    assert!(
        cluster[follower]
            .log()
            .contains("repaired with another node's snapshot")
    );

    cluster.kill(&[0, 1, 2]);
    // The follower's restart has deleted the checkpoint that duplicates its snapshot.
    let old = [0, 1, 2].map(|at| set_aside(&cluster.store((follower + at) % 3)));
    damage_snapshots(&old[1]);
    damage_snapshots(&old[2]);
    fs::remove_dir_all(old[2].join("checkpoint")).unwrap();
    for (source, is_exact) in old.into_iter().zip([true, true, false]) {
        let report = salvage(&cluster[0].file, &[source]).unwrap();
        assert_eq!(report.contains("Changes of users"), !is_exact, "{report}");
        cluster.restart_dead().await;
        let kept = assert_kept(&cluster.connect_leader().await, MESSAGES - first as usize).await;
        assert!(
            kept == first || (report.contains("LOST") && kept > MESSAGES as i64),
            "{kept}"
        );
        cluster.kill(&[0, 1, 2]);
        (0..3).for_each(|at| drop(set_aside(&cluster.store(at))));
    }
}

/// Damages one replica and resyncs it. Then damages all `count` brokers and salvages them.
async fn resync_and_salvage(mut group: Pair, count: usize) {
    let master = group.master_with_in_sync(count).await;
    let (to, replica) = (group.connect(master).await, (master + 1) % count);
    create_topic(&to, TOPIC).await;
    create_topic(&to, "probe").await;
    until_stored(&to, "probe").await;
    send_large(&to, TOPIC, MESSAGES).await;
    group.kill(replica);
    fs::write(group.store(replica).join("purged"), "damaged").unwrap();
    group.spawn(replica);
    group.until_said(replica, RESYNC).await;
    group.kill(replica);
    set_aside(&group.store(replica));
    group.spawn(replica);
    group.until_filled(replica).await;

    for at in 0..count {
        group.kill(at);
        flip_message(&group.store(at), |message| {
            &*message.topic == TOPIC && message.got.off == 2
        });
    }
    group.spawn(master);
    group.until_said(master, SALVAGE).await;
    group.kill(master);
    let old = Vec::from_iter((0..count).map(|at| set_aside(&group.store(at))));
    assert!(salvage(group.file(master), &old).unwrap().contains("LOST"));
    (0..count).for_each(|at| group.spawn(at));
    let master = group.master_with_in_sync(count).await;
    assert_kept(&group.connect(master).await, MESSAGES - 1).await;
}

#[apply(simulated)]
#[ignore]
async fn a_pair_is_resynced_and_salvaged() {
    resync_and_salvage(Pair::start(1, "").await, 2).await;
}

#[apply(simulated)]
#[ignore]
async fn a_group_in_controller_mode_is_resynced_and_salvaged() {
    resync_and_salvage(Pair::of_files(vec![controller_file(); 3]).await, 3).await;
}
