//! The scrub on a loop device whose blocks change beneath the page cache. Mounting needs root.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Stdio;

use quorumlog_drills::cluster::disk::{Disk, DiskHome, Kind};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use super::lost_files::{segments, send_large};
use crate::common::prelude::*;

const TOPIC: &str = "scrubbed";
const MARKER: &str = "the body that is damaged on the device";
const MESSAGES: usize = 32;
/// The size of the bodies that `send_large` sends.
const BODY_BYTES: usize = 128 << 10;

fn marker_offset(path: &Path) -> Option<usize> {
    memchr::memmem::find(&std::fs::read(path).unwrap(), MARKER.as_bytes())
}

fn page_cache(action: &str) -> Command {
    let mut command = Command::new("python3");
    command.args(["-c", include_str!("page_cache.py"), action]);
    command
}

/// Keeps a file in the page cache until the input of the returned process is closed.
async fn pin(path: &Path) -> Child {
    let mut command = page_cache("pin");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.arg(path).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_u8().await.unwrap();
    child
}

/// Returns the bytes of the segments that the node has left in the page cache.
async fn kept_bytes(store: &Path) -> usize {
    let output = page_cache("kept")
        .args(segments(store))
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout)
        .trim()
        .parse()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root to mount loop devices"]
async fn the_scrub_repairs_the_device_and_leaves_the_segments_cached() {
    for kind in [Kind::Ext4, Kind::Xfs] {
        let home = done(DiskHome::create());
        let disk = done(Disk::create(home.path(), "n0", kind));
        let store = disk.store();
        let setup = Setup::single()
            .with("mappedFileSizeCommitLog", "1048576")
            .with("diskReserveBytes", "16777216");
        let mut cluster = Cluster::prepare(setup).await;
        cluster.configure(0, &format!("storePathRootDir={}", store.display()));
        cluster.restart_dead().await;
        cluster.create_topic(TOPIC, 1).await;
        let to = cluster.connect_leader().await;
        send_large(&to, TOPIC, MESSAGES).await;
        // One of the two copies lies within a block.
        let body = MARKER.repeat(2).into_bytes();
        put(&to, &Message::new(TOPIC, 0, "marked", body)).await;
        send_large(&to, TOPIC, MESSAGES).await;

        // The cache has the only intact copy, and some kernels reclaim idle pages within seconds.
        let marked = segments(&store)
            .into_iter()
            .find(|path| marker_offset(path).is_some());
        let mut pinning = pin(&marked.unwrap()).await;
        let image = home.path().join("n0.img");
        let offset = marker_offset(&image).unwrap() as u64;
        let device = File::options().read(true).write(true).open(&image).unwrap();
        device.write_all_at(b"?", offset).unwrap();
        until("the device is repaired", async || {
            let mut bytes = vec![0; MARKER.len()];
            device.read_exact_at(&mut bytes, offset).unwrap();
            bytes == MARKER.as_bytes()
        })
        .await;
        assert!(kept_bytes(&store).await >= 2 * MESSAGES * BODY_BYTES);
        pinning.wait().await.unwrap();
        cluster.kill(&[0]);
    }
}
