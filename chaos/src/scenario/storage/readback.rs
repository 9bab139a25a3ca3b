//! Reads all messages from a node with damaged files. The node must serve each message intact or
//! return an error.

use quorumlog_drills::wire::Pulled;
use quorumlog_drills::workload;

use crate::scenario::prelude::*;

const WITHIN: Duration = secs(3);

/// The result of reading all messages from a node.
#[derive(Debug, Default)]
pub(super) struct ReadBack {
    /// Number of messages that were read back intact.
    pub whole: u64,
    /// The queue, offset and error of each message that could not be read.
    pub failed: Vec<(i32, i64, String)>,
}

/// Reads every queue completely, one message at a time where a pull fails. A corrupt body is a
/// violation. It first waits until the node is ready, because a node that has just started forwards
/// pulls to the leader.
pub(super) async fn read_back(run: &mut Run, at: usize) -> Result<ReadBack> {
    let cluster = &run.cluster;
    wait_until(PROGRESS_TIMEOUT, async || match cluster.view(at).await {
        Some(view) if view.ready => Ok(()),
        view => Err(format!("n{at} is not ready: {view:?}")),
    })
    .await?;
    read_through(run, at).await
}

/// Like [`read_back`], but every message must be readable.
pub(super) async fn read_all(run: &mut Run, at: usize, when: &str) -> Result {
    let back = read_back(run, at).await?;
    require_all(run, at, when, &back);
    Ok(())
}

pub(super) fn require_all(run: &mut Run, at: usize, when: &str, back: &ReadBack) {
    let ReadBack { whole, failed } = back;
    run.require(failed.is_empty() && *whole > 0, || {
        format!("{when} n{at} served {whole} messages and failed on {failed:?}")
    });
}

/// Like [`read_back`], but the node may forward pulls to the leader. A node with a full disk may be
/// unable to become ready.
pub(super) async fn read_through(run: &mut Run, at: usize) -> Result<ReadBack> {
    let address = run.cluster[at].address;
    let mut back = ReadBack::default();
    for queue in 0..QUEUES {
        // Use the readers' existing group, because creating a new group would require a write.
        let mut pull = Pull::new(workload::READERS, TOPIC, queue, i64::from(i32::MAX));
        let ends = ask(address, &pull).await?.map_err(violated)?;
        pull.offset = ends.min;
        while pull.offset < ends.max {
            let answer = ask(address, &pull).await?;
            if answer.is_err() && pull.max_messages > 1 {
                // A failed pull of several messages does not identify the bad message.
                pull.max_messages = 1;
                continue;
            }
            pull.max_messages = 32;
            pull.offset = take(run, at, &pull, answer, &mut back);
        }
    }
    Ok(back)
}

/// Adds one response to `back`, and returns the next offset to read.
fn take(
    run: &mut Run,
    at: usize,
    pull: &Pull,
    answer: Result<Pulled, WireError>,
    back: &mut ReadBack,
) -> i64 {
    let (queue, offset) = (pull.queue, pull.offset);
    let why = match answer {
        Ok(pulled) if !pulled.records.is_empty() => {
            for record in &pulled.records {
                let made = workload::key_of(&record.body);
                let right = made.as_deref().ok() == record.key() && record.offset >= offset;
                back.whole += 1;
                run.require(right, || {
                    let (offset, key) = (record.offset, record.key());
                    format!("n{at} served at {queue}/{offset} the body of {made:?} for {key:?}")
                });
            }
            return pulled.next;
        }
        // Retention deleted the message during the read.
        Ok(pulled) if run.options.retention && pulled.min > offset => return pulled.min,
        Ok(pulled) => format!("code {} without messages", pulled.code),
        // Only the client detected the corruption. The node served the bytes as valid.
        Err(WireError::Malformed(what)) => {
            run.require(false, || {
                format!("I-5: n{at} served damaged bytes at {queue}/{offset}: {what}")
            });
            return offset + 1;
        }
        Err(error) => error.to_string(),
    };
    back.failed.push((queue, offset, why));
    offset + 1
}

/// Pulls once, retrying while the cluster has no leader.
async fn ask(address: SocketAddr, pull: &Pull) -> Result<Result<Pulled, WireError>> {
    let begun = Instant::now();
    loop {
        let connection = Connection::open(address, WITHIN).await;
        let answer = connection.map_err(violated)?.pull(pull).await;
        let leaderless = answer.as_ref().is_err_and(|error| {
            let text = error.to_string();
            text.contains("[REFUSED] in-sync replicas not enough")
        });
        if !leaderless || begun.elapsed() > PROGRESS_TIMEOUT {
            return Ok(answer);
        }
        sleep(ms(50)).await;
    }
}
