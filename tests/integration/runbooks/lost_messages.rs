//! Sending the messages of an old data directory again.

use std::io::Write;
use std::path::Path;

use flate2::write::ZlibEncoder;

use super::document::Runbook;
use super::site::{Mode, Site};
use crate::common::prelude::*;

fn code(part: &str) -> String {
    Runbook::of("Send lost messages again").code(part).into()
}

async fn dump(site: &mut Site, dir: &Path, options: &str) {
    std::fs::create_dir_all(site.scratch()).expect("a directory");
    let source = format!("{} {options}", dir.display());
    site.run(0, &code("log dump").replace("DIR", &source)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_cut_tail_of_an_old_master_returns() {
    let mut site = Site::start(Mode::Pair("ASYNC_MASTER")).await;
    done(site.stop(1).await);
    site.load().await;
    site.kill(0);
    done(site[1].configure("brokerId=0\nbrokerRole=ASYNC_MASTER"));
    site.run(1, "quorumlog serve -c FILE --alone").await;
    site.load().await;
    done(site[0].configure("brokerId=1\nbrokerRole=SLAVE"));
    done(site.start(0));
    site.in_sync().await;
    assert!(!site.audit().await.lost.is_empty());

    let cut = site[0].store.join("cut").read_dir().unwrap().next();
    let cut = cut.unwrap().unwrap().path();
    let first = cut.to_str().unwrap().rsplit('-').nth(1).unwrap();
    dump(
        &mut site,
        &cut,
        &code("--from-entry").replace("FIRST", first),
    )
    .await;
    let output = site.run(1, &code("send --records")).await;
    assert!(output.contains(", 0 already stored"), "{output}");
    // The whole copy adds no duplicates.
    dump(&mut site, &cut, "").await;
    site.run(1, &code("send --records")).await;
    site.finish().await;
}

/// Returns the records of a topic, without the fields that a new send changes.
async fn read(site: &mut Site, topic: &str) -> Vec<Value> {
    let lines = site.run(0, &format!("quorumlog read {topic} --json")).await;
    let parse = |line: &str| {
        let mut record: Value = line.parse().expect("JSON");
        for field in ["topic", "stored", "born_host"] {
            record[field].take();
        }
        record
    };
    lines.lines().map(parse).collect()
}

/// Sends four messages with different bodies to the topic `t`, and three pending messages.
async fn send_every_kind(site: &Site) {
    let mut zlib = ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
    zlib.write_all(b"compressed").unwrap();
    let node = site.connect(0).await;
    for (id, body, sys_flag, name, value) in [
        ("text", "两\nlines".into(), 0, "TAGS", "a"),
        ("binary", vec![0, 255], 0, "KEYS", "b c"),
        ("zlib", zlib.finish().unwrap(), 0x301, "own", "值"),
        ("opaque", vec![1], 1, "own", "d"),
        ("delayed", vec![2], 0, "DELAY", "18"),
        ("timer", vec![3], 0, "TIMER_DELAY_SEC", "7200"),
        ("half", vec![4], 4, "TRAN_MSG", "true"),
    ] {
        let message = Message::new("t", 1, id, body).with_property(name, value);
        let request = send_request(&message);
        let request = request.with("f", sys_flag).with("h", 7).with("j", 2);
        node.call(request).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn every_kind_of_message_returns_unchanged() {
    let (mut old, mut new) = (
        Site::start(Mode::Single).await,
        Site::start(Mode::Single).await,
    );
    old.run(0, "quorumlog topic create t").await;
    send_every_kind(&old).await;
    let original = read(&mut old, "t").await;
    let zlib = &original[2];
    assert_eq!(
        json!([zlib["body"], zlib["flag"]]),
        json!(["compressed", 7])
    );
    old.run(0, "quorumlog topic create copy").await;
    old.run(0, "quorumlog read t --json | quorumlog send --records copy")
        .await;
    assert_eq!(read(&mut old, "copy").await, original);

    dump(
        &mut new,
        &old[0].store,
        "--force | grep -v -e orders -e copy",
    )
    .await;
    let send = code("send --records");
    let error = new.try_run(0, &send).await.unwrap_err();
    assert!(
        error.contains("5 not sent: topic t does not exist"),
        "{error}"
    );
    new.run(0, "quorumlog topic create t").await;
    let error = new.try_run(0, &send).await.unwrap_err();
    assert!(error.contains("2 not sent: these timer"), "{error}");
    for totals in ["2 sent, 5 already", "0 sent, 7 already"] {
        let output = new.run(0, &format!("{send} {}", code("--pending"))).await;
        assert!(output.contains(totals), "{output}");
    }
    assert_eq!(read(&mut new, "t").await, original);
    let due = "quorumlog log dump --force --messages /var/lib/quorumlog/store \
               | grep -o 'TIMER_OUT_MS[^,]*'";
    assert_eq!(new.run(0, due).await, old.run(0, due).await);

    // A committed message does not become a half message again.
    new.run(0, "quorumlog transaction commit chaos_producers --all -y")
        .await;
    new.run(0, "quorumlog topic create copy").await;
    new.run(0, "quorumlog read t --json | quorumlog send --records copy")
        .await;
    assert_eq!(read(&mut new, "copy").await[4]["id"], "half");
    // The old group has only the half message, which is no substitute for the committed one.
    dump(
        &mut old,
        &new[0].store,
        "--force | grep -v -e orders -e copy",
    )
    .await;
    old.run(0, &send).await;
    assert_eq!(read(&mut old, "t").await[4]["id"], "half");
    let error = new.try_run(0, "echo '{}' | quorumlog send --records").await;
    assert!(error.unwrap_err().contains("record 1: missing field"));
}
