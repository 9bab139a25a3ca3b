//! A rolling upgrade from format level 1 of the previous release to level 2 (O8).

use std::collections::BTreeSet;

use quorumlog_drills::cluster::tool;
use quorumlog_drills::history::{Call, Event, What};

use crate::doctor::older_program;
use crate::scenario::prelude::*;

/// The number of attempts of a send in RocketMQ's clients.
const ATTEMPTS: u32 = 3;

/// Upgrades the group, returns to the older binary, upgrades again and finalizes, under load.
pub async fn rolling_upgrade(run: &mut Run) -> Result {
    let (older, newer) = (older_program()?, run.server.clone());
    let mut setup = run.setup().with("mappedFileSizeCommitLog", "1048576");
    setup.server = older.clone();
    run.start(setup).await?;
    if value(run, 0, "formatLevelMax").await? != "1" {
        return Err(invalid(
            "QUORUMLOG_OLDER is not a release with format level 1",
        ));
    }
    run.begin_load_of(|load| (load.attempts, load.pace) = (ATTEMPTS, ms(2)));
    run.wait_acknowledged(200).await?;
    for (program, level_max) in [(&newer, "2"), (&older, "1"), (&newer, "2")] {
        run.cluster.server = program.clone();
        roll(run).await?;
        until_all_report(run, "formatLevelMax", level_max).await?;
        until_all_report(run, "formatLevel", "1").await?;
    }
    finalize(run).await?;
    until_all_report(run, "formatLevel", "2").await?;
    older_binary_exits(run, older).await?;

    run.stop_load().await;
    let failed = failed_sends(&run.events()?);
    run.measurement("sends that failed despite retries", failed as f64);
    run.require_in_time(failed == 0, || {
        format!("{failed} sends failed {ATTEMPTS} times")
    });
    Ok(())
}

/// Asks the leader to transfer leadership to node `to`, and lets the workload run for 2 s. Returns
/// whether the leader reported success.
async fn hand_over(run: &mut Run, to: usize) -> Result<bool> {
    /// The request code of `mqadmin electMaster`.
    const ELECT_MASTER: i32 = 1002;
    let leader = run.cluster.connect_leader().await?;
    let _fault = run.fault("hand-over", format!("n{to}"));
    let request = Frame::request(ELECT_MASTER).with("brokerId", to + 1);
    let is_done = leader.call(request).await.is_ok();
    sleep(secs(2)).await;
    run.wait_acknowledged(20).await?;
    Ok(is_done)
}

/// Restarts each node with the cluster's binary. In every mix, both versions become the leader.
async fn roll(run: &mut Run) -> Result {
    let faults = [Fault::Stop(0), Fault::Kill(vec![1]), Fault::Stop(2)];
    for (at, fault) in faults.into_iter().enumerate() {
        let fault = run.inject(fault).await?;
        run.wait_acknowledged(100).await?;
        run.end(fault).await?;
        run.catches_up(at, PROGRESS_TIMEOUT).await?;
        for to in [at, (at + 1) % 3] {
            let leads = hand_over(run, to).await?;
            run.require_in_time(leads, || format!("n{to} did not take over"));
        }
        if at < 2 {
            let outcome = format!("{:?}", finalize(run).await);
            let is_refused = outcome.contains("nothing was changed");
            run.require_in_time(is_refused, || format!("with mixed versions: {outcome}"));
        }
    }
    Ok(())
}

async fn finalize(run: &Run) -> Result<String> {
    let words = format!("upgrade finalize --yes --broker {}", run.cluster[1].address);
    let command = tool(&run.server.to_string_lossy(), &words);
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    output.map_err(invalid)?.map_err(violated)
}

/// Starts a follower with the older binary, which must exit, and then with the newer binary.
async fn older_binary_exits(run: &mut Run, older: PathBuf) -> Result {
    let at = run.some_follower().await?;
    let fault = run.inject(Fault::Stop(at)).await?;
    run.cluster.server = older;
    let spawned = run.cluster.spawn(at);
    run.cluster.server = run.server.clone();
    spawned?;
    let status = run.cluster.wait_end(at, RECOVERS_WITHIN).await?;
    let log = run.cluster[at].log();
    run.require(
        !status.success() && log.contains("needs format level 2"),
        || format!("the older binary exited with {status}: {log}"),
    );
    run.end(fault).await
}

/// Returns a value of a node's runtime info, or an empty string if the key is absent.
async fn value(run: &Run, at: usize, key: &str) -> Result<String> {
    let table = run.cluster.connect(at).await?.runtime_info().await;
    Ok(table.map_err(invalid)?.remove(key).unwrap_or_default())
}

async fn until_all_report(run: &Run, key: &str, expected: &str) -> Result {
    for at in 0..run.cluster.len() {
        wait_until(RECOVERS_WITHIN, async || match value(run, at, key).await {
            Ok(found) if found == expected => Ok(()),
            other => Err(format!("{key} of n{at} is {other:?}, not {expected}")),
        })
        .await?;
    }
    Ok(())
}

/// Counts the sends whose last attempt was not acknowledged.
fn failed_sends(events: &[Event]) -> usize {
    let mut failed = BTreeSet::new();
    for event in events {
        match event.what {
            What::Invoke(Call::Send {
                attempt: ATTEMPTS, ..
            }) => failed.insert(event.op),
            What::Ok(_) => failed.remove(&event.op),
            _ => false,
        };
    }
    failed.len()
}
