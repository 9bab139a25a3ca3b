//! The part of `quorumlog group lag` that shows the unread messages that retention has deleted.

use quorumlog_client::admin;
use quorumlog_protocol::body::stats::DeletedUnread;
use serde::Serialize;

use crate::CliError;
use crate::admin::cluster::{Cluster, InGroup};
use crate::admin::output::counted;

/// The losses of a consumer group in both output formats.
pub(super) struct Losses {
    /// One row for each broker group and topic. A broker group that does not count has one row
    /// without a topic.
    pub rows: Vec<InGroup<LossRow>>,
    /// One line for each row. Each line starts with a line break.
    pub text: String,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum LossRow {
    Counted(DeletedUnread),
    /// The broker group does not count, so `is_incomplete` is true.
    Uncounted {
        is_incomplete: bool,
    },
}

pub(super) fn of(cluster: &Cluster, group: &str, topic: Option<&str>) -> Result<Losses, CliError> {
    let mut rows = Vec::new();
    let mut text = String::new();
    for (broker, losses) in cluster.ask(|broker| broker.ask(&admin::losses(group, topic)))? {
        let Some(losses) = losses else {
            rows.push(cluster.row(
                broker,
                LossRow::Uncounted {
                    is_incomplete: true,
                },
            ));
            let line = "this broker does not count the unread messages that retention deletes";
            text += &format!("\n{}", broker.group.label(line));
            continue;
        };
        for loss in losses {
            text += &format!("\n{}", broker.group.label(describe(&loss)));
            rows.push(cluster.row(broker, LossRow::Counted(loss)));
        }
    }
    Ok(Losses { rows, text })
}

fn describe(loss: &DeletedUnread) -> String {
    let known = counted(loss.messages, "unread message");
    let what = match (loss.is_incomplete, loss.messages) {
        (false, _) => format!("deleted {known}"),
        (true, 0) => "may have deleted an unknown number of unread messages".to_string(),
        (true, _) => format!("deleted {known}, and an unknown number before them,"),
    };
    let when = match loss.age_ms {
        Some(ms) => format!("last {} ago", counted(ms / 60_000, "minute")),
        None => "before the node's start".to_string(),
    };
    format!("retention {what} of {} ({when})", loss.topic)
}
