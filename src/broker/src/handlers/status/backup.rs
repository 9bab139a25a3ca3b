//! Reports the age and the result of the scheduled backup.
//!
//! The scheduled backup writes a [`BackupStatus`] into the data directory. A task reads that file,
//! so that a report never waits for the disk. No finding degrades the group, because a change that
//! repairs the backup waits for `healthy`.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{Reason, reasons};
use quorumlog_client::status::{
    BackupResult, BackupStatus, GroupReport, Member, NodeReport, reports,
};
use quorumlog_runtime::env::{Files, WriterMode};
use quorumlog_runtime::tasks::Tasks;
use quorumlog_store::read_file;
use tokio::time::sleep;

use super::Reporting;

const FILE: &str = "backup-status";
/// The file in which `quorumlog apply` names the machine with the schedule, on the other data nodes.
const HOST_FILE: &str = "backup-host";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn start(node: &Arc<Reporting>, tasks: &Tasks) {
    // No scheduled backup runs beside a simulated node.
    if node.routing.group.env().writer == WriterMode::Thread {
        tasks.spawn("read the backup's status", poll(node.clone()));
    }
}

async fn poll(node: Arc<Reporting>) {
    loop {
        let env = node.routing.group.env();
        let files = env.files.clone();
        let dir = node.config.dir.clone();
        let read_both = move || {
            let host = read_file(&*files, &dir.join(HOST_FILE)).unwrap_or_default();
            let host = String::from_utf8_lossy(&host).trim().to_string();
            (read(&*files, &dir.join(FILE)), host)
        };
        if let Ok((status, host)) = env.writer.spawn_blocking(read_both).await {
            *node.backup.lock() = status;
            *node.backup_host.lock() = Some(host).filter(|host| !host.is_empty());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns `None` if the node takes no backups. An unreadable file counts as a failure.
fn read(files: &dyn Files, path: &Path) -> Option<BackupStatus> {
    let parsed = match read_file(files, path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(_) => None,
        Ok(bytes) => serde_json::from_slice(&bytes).ok(),
    };
    Some(parsed.unwrap_or_else(|| BackupStatus {
        step: FILE.into(),
        ..BackupStatus::default()
    }))
}

fn notes(node: &NodeReport) -> Vec<Reason> {
    let Some(status) = &node.backup else {
        return Vec::new();
    };
    let age = |seconds: i64| {
        let minutes = (node.program.now_ms / 1000).saturating_sub(seconds) / 60;
        format!("{} h {} min", minutes / 60, minutes % 60)
    };
    let label = &node.label;
    let good = status
        .good_seconds
        .map(|seconds| reasons::backup_good(label, age(seconds)));
    let running = (status.result == BackupResult::Running)
        .then(|| reasons::backup_running(label, age(status.begun_seconds), &status.step));
    good.into_iter().chain(running).collect()
}

/// Adds the age of each member's backup to the notes.
pub(super) fn amend(group: &mut GroupReport) {
    let found: Vec<_> = group.reports().flat_map(notes).collect();
    group.notes.extend(found);
    let absence = absence(&group.members);
    group.notes.extend(absence);
}

/// Returns a note if the state of the backups is missing together with the report of a member.
fn absence(members: &[Member]) -> Option<Reason> {
    let host = reports(members).find_map(|node| node.backup_host.as_ref())?;
    let is_known = reports(members).any(|node| node.backup.is_some());
    let is_silent = |member: &Member| {
        let is_at_host = |address: &String| {
            let own = address.rsplit_once(':').map_or("", |(own, _)| own);
            own.trim_matches(['[', ']']) == host
        };
        member.report.is_none() && member.address.as_ref().is_some_and(is_at_host)
    };
    (!is_known && members.iter().any(is_silent)).then(|| reasons::backup_node_silent(host))
}

#[cfg(test)]
mod tests {
    use quorumlog_client::status::{ProgramReport, backup_warnings};
    use quorumlog_runtime::env::Env;

    use super::*;

    const NOW: i64 = 1_000_000;

    fn report(file: Option<&str>) -> NodeReport {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        if let Some(text) = file {
            std::fs::write(&path, text).unwrap();
        }
        NodeReport {
            label: "n1".into(),
            backup: read(&*Env::real().files, &path),
            program: ProgramReport {
                now_ms: NOW * 1000,
                ..ProgramReport::default()
            },
            ..NodeReport::default()
        }
    }

    fn codes(reasons: Vec<Reason>) -> String {
        let codes = reasons
            .iter()
            .map(|reason| reason.code.replace("backup_", ""));
        codes.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_recent_backup_without_a_later_failure_has_no_warning() {
        for (age, result, warned, noted) in [
            (Some(7199), "good", "", "good"),
            (Some(7200), "good", "old", "good"),
            (Some(-7200), "good", "old", "good"),
            (Some(60), "running", "", "good running"),
            (Some(7200), "running", "old", "good running"),
            (None, "running", "missing", "running"),
            (None, "failed", "failed missing", ""),
            (Some(60), "links_removed", "links_removed", "good"),
            (Some(60), "of_a_later_version", "failed", "good"),
        ] {
            let good = age.map(|age| NOW - age);
            let file =
                serde_json::json!({"good_seconds": good, "result": result, "alert_after_hours": 2});
            let node = report(Some(&file.to_string()));
            assert_eq!(
                [codes(backup_warnings(&node)), codes(notes(&node))],
                [warned, noted],
                "{file}"
            );
        }
    }

    #[test]
    fn the_backups_of_another_history_are_named() {
        let file = serde_json::json!({
            "good_seconds": NOW, "result": "good", "alert_after_hours": 2, "other_backups": ["a", "b"]
        });
        let [warning] = &backup_warnings(&report(Some(&file.to_string())))[..] else {
            panic!("one warning");
        };
        assert!(warning.text.contains("2 backup(s)") && warning.text.contains("a and b"));
    }

    #[test]
    fn the_other_nodes_report_that_the_node_with_the_schedule_is_silent() {
        let member = |host: &str, report| Member {
            name: host.into(),
            label: host.into(),
            broker_id: None,
            address: Some(format!("{host}:10911")),
            votes: true,
            is_witness: false,
            in_maintenance: false,
            report,
        };
        let informed = NodeReport {
            backup_host: Some("b".into()),
            ..NodeReport::default()
        };
        for (silent, expected) in [("b", "node_silent"), ("c", "")] {
            let members = [member("a", Some(informed.clone())), member(silent, None)];
            assert_eq!(codes(Vec::from_iter(absence(&members))), expected);
        }
    }

    #[test]
    fn a_damaged_file_is_a_failure_and_a_missing_file_is_none() {
        assert_eq!(codes(backup_warnings(&report(Some("{")))), "failed missing");
        assert_eq!(report(None).backup, None);
    }
}
