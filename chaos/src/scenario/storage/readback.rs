//! Reading everything from one node with damaged files: what it serves must be what was sent, and what it
//! cannot serve it must say.

use crate::scenario::prelude::*;
use crate::wire::Pulled;
use crate::workload;

const WITHIN: Duration = secs(3);

/// What a node answered.
#[derive(Debug, Default)]
pub(super) struct ReadBack {
    /// Messages that were read, each with its own bytes.
    pub whole: u64,
    /// Queue offsets that could not be read, with the answer.
    pub failed: Vec<(i32, i64, String)>,
}

/// Pulls every queue from its beginning to its end, message by message where an answer fails. A body that is not
/// what its key says is a violation. What the node answers comes from its own files: one that has just started
/// passes pulls to the leader, whose files are whole.
pub(super) async fn read_back(run: &mut Run, at: usize) -> Result<ReadBack> {
    let cluster = &run.cluster;
    wait_until(PATIENCE, async || match cluster.view(at).await {
        Some(view) if view.ready => Ok(()),
        view => Err(format!("n{at} is not ready: {view:?}")),
    })
    .await?;
    read_through(run, at).await
}

/// As [`read_back`], and nothing may fail.
pub(super) async fn read_all(run: &mut Run, at: usize, when: &str) -> Result {
    let back = read_back(run, at).await?;
    require_all(run, at, when, &back);
    Ok(())
}

pub(super) fn require_all(run: &mut Run, at: usize, when: &str, back: &ReadBack) {
    let ReadBack { whole, failed } = back;
    run.require(failed.is_empty() && *whole > 0, || {
        format!("{when} n{at} serves {whole} messages and fails {failed:?}")
    });
}

/// As [`read_back`], but the node may ask the leader: one whose disk is full cannot take what it would need to answer
/// by itself.
pub(super) async fn read_through(run: &mut Run, at: usize) -> Result<ReadBack> {
    let address = run.cluster[at].address;
    let mut back = ReadBack::default();
    for queue in 0..QUEUES {
        // A group that the run's readers are: a new one would have to be written down first.
        let mut pull = Pull::new(workload::READERS, TOPIC, queue, i64::from(i32::MAX));
        let ends = ask(address, &pull).await?.map_err(violated)?;
        pull.offset = ends.min;
        while pull.offset < ends.max {
            let answer = ask(address, &pull).await?;
            if answer.is_err() && pull.max_messages > 1 {
                // A failed answer to many says nothing of which one is bad.
                pull.max_messages = 1;
                continue;
            }
            pull.max_messages = 32;
            pull.offset = take(run, at, &pull, answer, &mut back);
        }
    }
    Ok(back)
}

/// Sorts an answer in; returns the offset to go on with.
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
        Ok(pulled) => format!("code {} and nothing", pulled.code),
        // Only this client has noticed: to the node the bytes were good.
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

/// One pull; asked again while the cluster has no leader, which says nothing of the files.
async fn ask(address: SocketAddr, pull: &Pull) -> Result<Result<Pulled, WireError>> {
    let begun = Instant::now();
    loop {
        let connection = Connection::open(address, WITHIN).await;
        let answer = connection.map_err(violated)?.pull(pull).await;
        let leaderless = answer.as_ref().is_err_and(|error| {
            let text = error.to_string();
            text.contains("[REFUSED] in-sync replicas not enough")
        });
        if !leaderless || begun.elapsed() > PATIENCE {
            return Ok(answer);
        }
        sleep(ms(50)).await;
    }
}
