//! A slave on a small file system that has no free byte. Mounting the file system needs root.

use std::time::Duration;

use quorumlog_chaos::wire::{Pull, Topic, code};

use super::lost_files::send_large;
use crate::common::pair::{Pair, conf, send, until};
use crate::common::read_at_least;
use crate::common::small_disk::SmallDisk;

const TOPIC: &str = "full";
const KEYS: &str = "mappedFileSizeCommitLog=1048576\ndiskReserveBytes=8388608\n";
/// Number of messages of 128 KiB that the slave stores before its disk fills.
const MESSAGES: usize = 160;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root; run by .ci/run"]
async fn a_full_slave_is_out_of_sync_and_recovers_when_the_master_has_deleted_enough() {
    let mut pair = Pair::start(0, KEYS).await;
    let disk = SmallDisk::mount(pair.store(1));
    let slave = conf("12-slave.conf").replace("10921", "LISTEN");
    let slave = slave.replace("10922", "HA").replace("store/slave", "STORE");
    pair.add(&format!("{slave}\n{KEYS}slaveReadEnable=true\n"))
        .await;
    pair.until_filled(1).await;
    let master = pair.connect(0).await;
    master.create_topic(&Topic::new(TOPIC, 1)).await.unwrap();
    until("the slave is in sync", async || {
        send(&master, TOPIC, "first").await == Some(0)
    })
    .await;
    send_large(&master, TOPIC, MESSAGES).await;

    disk.fill();
    pair.until_said(1, "the disk is nearly full").await;
    // A send that waited for the slave would end with FLUSH_SLAVE_TIMEOUT.
    for _ in 0..5 {
        let result = send(&master, TOPIC, "without the slave").await;
        assert_eq!(result, Some(code::SLAVE_NOT_AVAILABLE));
    }

    pair.restart_with(0, "fileReservedBytes=2097152");
    pair.until_said(1, "restarting to install").await;
    pair.until_filled(1).await;
    let master = pair.connect(0).await;
    until("the slave is in sync again", async || {
        send(&master, TOPIC, "last").await == Some(0)
    })
    .await;
    assert!(disk.path().join("ballast").exists());
    // The slave has kept the newest messages that it had confirmed.
    let pull = Pull::new("readers", TOPIC, 0, MESSAGES as i64 - 4);
    read_at_least(&pair.connect(1).await, pull, 10, Duration::from_secs(60)).await;
}
