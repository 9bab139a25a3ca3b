//! Group files and reports of `quorumlog drill`.
//!
//! Tests assert on the report. The exit code and the layout of the terminal output depend on the
//! overall verdict, which a busy machine can change.

use std::path::{Path, PathBuf};

use quorumlog_drills::drill::report::Report;
use quorumlog_drills::wire::Frame;

use super::Cluster;
use super::requests::call_ok;

/// Reads the report that a drill has written to the directory `out`.
pub fn read_report(out: &Path) -> Report {
    let json = std::fs::read(out.join("report.json")).expect("a report");
    serde_json::from_slice(&json).expect("a report")
}

/// Writes a group file, and returns its path. `commands` are the keys and the commands of each
/// node, in which `PID` stands for the node's process id.
pub fn group_file(cluster: &Cluster, commands: &[(&str, &str)]) -> PathBuf {
    let mut text = String::new();
    for at in 0..cluster.len() {
        text += &format!("n{at}.address = {}\n", cluster.address(at));
        for (key, command) in commands {
            let command = command.replace("PID", &cluster.pid(at).to_string());
            text += &format!("n{at}.{key} = {command}\n");
        }
    }
    let file = cluster.dir().join("group.conf");
    std::fs::write(&file, text).expect("a file");
    file
}

/// The commands of a group file that pause and resume a node.
pub const PAUSE: [(&str, &str); 2] = [("pause", "kill -STOP PID"), ("resume", "kill -CONT PID")];

/// Asserts that the cluster has no topic and no consumer group of a drill.
pub async fn assert_nothing_left(cluster: &Cluster) {
    const ALL_TOPICS: i32 = 21;
    const ALL_GROUPS: i32 = 201;
    let leader = cluster.connect_leader().await;
    for request in [ALL_TOPICS, ALL_GROUPS] {
        let reply = call_ok(&leader, Frame::request(request)).await;
        let list = String::from_utf8_lossy(&reply.body);
        assert!(
            !list.contains("drill_") && !list.contains("chaos_"),
            "{list}"
        );
    }
}
