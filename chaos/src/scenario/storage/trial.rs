//! Exhaustive recovery trials. Each trial tears a copy of one node's files at one byte, starts a
//! server on it, and compares the served messages with the expected messages. The trials use
//! single-node clusters, run concurrently, and are not recorded in the history.

use quorumlog_drills::history::Got;
use quorumlog_drills::workload::{body, got_of, hash};

use super::{ENDS_WITHIN, small_segments};
use crate::faults::damage::{Segment, TEARS, Tear, tear};
use crate::offline::NodeFiles;
use crate::scenario::prelude::*;

/// Number of servers that run concurrently.
const CONCURRENCY: usize = 6;
/// Number of entries at the end of the log in which tears are tried.
const TORN: usize = 3;

/// The messages of each queue.
type Messages = Vec<Vec<Got>>;

/// One simulated torn write to test recovery with.
#[derive(Clone, Copy, Debug)]
struct Trial {
    how: Tear,
    /// File offset at which the simulated torn write starts.
    from: u64,
}

/// The files of a node that was killed under load.
struct Template {
    store: PathBuf,
    /// The node's active segment.
    log: damage::Active,
}

/// Truncates the last entries at every `step`th byte, and tries every kind of tear at selected
/// bytes.
pub async fn run(run: &mut Run, step: usize) -> Result {
    run.start(small_segments(run)).await?;
    let sites = (0..CONCURRENCY)
        .map(|_| Site::create(Placement::Loopback, 1).map(Arc::new))
        .collect::<Result<Vec<_>, _>>()?;
    let template = template(run, &sites[0]).await?;
    let trials = trials(&template, step);
    let fault = run.fault("tear", trials.len());
    let (mut refused, mut cut) = (0, 0);
    for some in trials.chunks(CONCURRENCY) {
        let mut running = Vec::new();
        for (trial, site) in some.iter().zip(&sites) {
            running.push((trial, begin(run, &template, trial, site)?));
        }
        for (trial, started) in running {
            match outcome(started).await? {
                Ok(true) => cut += 1,
                Ok(false) => refused += 1,
                Err(why) => run.require(false, || format!("{trial:?}: {why}")),
            }
        }
    }
    run.measurement("trials that truncated the tear", f64::from(cut));
    run.measurement("trials that refused to start", f64::from(refused));
    run.end(fault).await
}

/// Sends short messages to a single node and kills it, repeating until its log ends with enough
/// entries after the durable mark.
async fn template(run: &mut Run, site: &Arc<Site>) -> Result<Template> {
    for attempt in 0..20 {
        let dir = run.dir.join(format!("template-{attempt}"));
        let mut cluster = prepare(run, site, &dir, None)?;
        cluster.restart_dead().await?;
        cluster.create_topic(TOPIC, QUEUES).await?;
        let connection = cluster.connect(0).await?;
        for number in 0..60 + run.rng.below(16) {
            send(&connection, &format!("k{number}"), (number % 4) as i32).await?;
        }
        cluster.kill(&[0])?;
        let store = cluster[0].store.to_owned();
        drop(cluster);
        let log = damage::active(&store)?;
        let unmarked = log
            .entries
            .iter()
            .filter(|entry| entry.bytes.start >= log.durable);
        if unmarked.count() < TORN {
            continue;
        }
        return Ok(Template { store, log });
    }
    Err(invalid("every entry was marked durable in twenty attempts"))
}

fn trials(template: &Template, step: usize) -> Vec<Trial> {
    let torn = &template.log.entries[template.log.entries.len().saturating_sub(TORN)..];
    let (Some(first), Some(last)) = (torn.first(), torn.last()) else {
        return Vec::new();
    };
    let how = Tear::End;
    let bytes = (first.bytes.start..last.bytes.end).step_by(step);
    let mut trials: Vec<Trial> = bytes.map(|from| Trial { how, from }).collect();
    // Try every kind of tear at and within the frame boundaries, and also before the durable mark,
    // where the node must refuse to start.
    for entry in torn {
        let start = entry.bytes.start;
        for from in [
            start,
            start + 1,
            start + 9,
            start + damage::FRAME_BYTES,
            entry.bytes.end - 1,
        ] {
            trials.extend(TEARS.map(|how| Trial { how, from }));
        }
    }
    if template.log.durable > damage::HEADER_BYTES {
        let from = template.log.durable - 1;
        trials.extend([Tear::End, Tear::Zeros, Tear::Garbage].map(|how| Trial { how, from }));
    }
    trials
}

/// A server started on torn files.
struct Started {
    cluster: Cluster,
    segment: Segment,
    /// The segment's content after the simulated torn write.
    torn: Vec<u8>,
    /// The offline reader's result for the torn files.
    left: NodeFiles,
}

fn begin(run: &Run, template: &Template, trial: &Trial, site: &Arc<Site>) -> Result<Started> {
    let dir = run.dir.join(format!("trial-{}", site.first_port(0)));
    let mut cluster = prepare(run, site, &dir, Some(&template.store))?;
    let segment = damage::last_segment(&cluster[0].store)?;
    let end = template.log.entries.last().map_or(0, |last| last.bytes.end);
    tear(&segment, trial.how, trial.from, end, trial.from)?;
    let torn = fs_err::read(&segment.path)?;
    let left = damage::read_node(&cluster[0].store)?;
    cluster.spawn(0)?;
    Ok(Started {
        cluster,
        segment,
        torn,
        left,
    })
}

/// Returns true if the server correctly truncated the tear, and false if it correctly refused to
/// start. The inner error describes any other behaviour.
async fn outcome(started: Started) -> Result<Result<bool, String>> {
    let Started {
        mut cluster,
        segment,
        torn,
        left,
    } = started;
    // Durable data was lost.
    if !left.damage.is_empty() {
        let status = cluster.wait_end(0, ENDS_WITHIN).await?;
        return Ok(match status.code() {
            None | Some(0) => Err(format!("refused with {status}")),
            Some(_) if fs_err::read(&segment.path)? != torn => {
                Err("refused, but changed the file".to_owned())
            }
            Some(_) => Ok(false),
        });
    }
    cluster.wait_serving().await?;
    let connection = cluster.connect(0).await?;
    let found = read(&connection).await?;
    let last = left.last().unwrap_or_default();
    let queues = (0..QUEUES).map(|queue| left.queue(TOPIC, queue, last));
    let expected: Option<Messages> = queues.collect();
    let mut expected = expected.ok_or_else(|| invalid("the log cannot be replayed"))?;
    if found != expected {
        return Ok(Err(format!(
            "the node serves {found:?}, expected {expected:?}"
        )));
    }
    // The next write overwrites the torn bytes. None of them may reappear after it.
    expected[0].push(send(&connection, "after", 0).await?);
    cluster.kill(&[0])?;
    cluster.restart_dead().await?;
    let again = read(&cluster.connect(0).await?).await?;
    Ok(if again == expected {
        Ok(true)
    } else {
        Err(format!("after one more message serves {again:?}"))
    })
}

/// Prepares a single-node cluster in `dir` without starting it. Its data is a copy of `files`, if
/// given.
fn prepare(run: &Run, site: &Arc<Site>, dir: &Path, files: Option<&Path>) -> Result<Cluster> {
    fs_err::create_dir_all(dir)?;
    damage::wipe_dir(dir)?;
    if let Some(files) = files {
        damage::copy_dir(files, &dir.join("n0"))?;
    }
    let setup = Setup::new(&run.server, dir).with("mappedFileSizeCommitLog", "1048576");
    Ok(Cluster::prepare(site, &setup)?)
}

/// Sends one message that must be acknowledged, and returns the record that a read should yield.
async fn send(connection: &Connection, key: &str, queue: i32) -> Result<Got> {
    let message = Message::new(TOPIC, queue, key, body(key, 0));
    let outcome = connection.send(&message, &SendOptions::default()).await;
    let Some(stored) = outcome.stored() else {
        return Err(violated(format!("a cluster of one answered {outcome:?}")));
    };
    Ok(Got {
        off: stored.offset,
        key: key.to_owned(),
        hash: hash(&message.body),
        pos: stored.position.unwrap_or_default(),
    })
}

/// Reads all messages from a node.
async fn read(connection: &Connection) -> Result<Messages> {
    let mut found = Messages::new();
    for queue in 0..QUEUES {
        // Wait until the node serves up-to-date reads.
        let max = wait_until(secs(5), async || connection.max_offset(TOPIC, queue).await).await?;
        let pull = Pull::new("trial", TOPIC, queue, 0);
        let records = connection.pull_up_to(pull, max).await.map_err(violated)?;
        let got = records.iter().map(|record| got_of(record, TOPIC, queue));
        found.push(got.collect());
    }
    Ok(found)
}
