//! Operator actions under load: membership changes (O1), and backup and restore (O10).

use quorumlog_drills::cluster::tool;
use quorumlog_drills::workload::got_of;

use super::prelude::*;

/// Runs `quorumlog voter`, and kills or pauses the leader once it has begun `steps` steps of the
/// membership change.
async fn change_voter(run: &mut Run, change: &str, at: usize, steps: usize) -> Result {
    let begun = |run: &Run| -> usize {
        let logs = run.cluster.iter().map(|node| node.log());
        logs.map(|log| log.matches("changing the group's membership").count())
            .sum()
    };
    let goal = begun(run) + steps;
    let nodes = Vec::from_iter(run.cluster.iter().map(|node| node.address.to_string())).join(",");
    let words = format!("voter {change} n{at} --yes --timeout 60s --broker {nodes}");
    let command = tool(&run.server.to_string_lossy(), &words);
    let leader = run.cluster.leader().await?;
    let _change = run.fault(change, format!("n{at}"));
    let command = tokio::task::spawn_blocking(move || command.output());
    while begun(run) < goal && !command.is_finished() {
        sleep(ms(1)).await;
    }
    if begun(run) < goal {
        let output = command.await.map_err(invalid)?.map_err(violated)?;
        return Err(invalid(format!(
            "{words} ended before step {steps}: {output}"
        )));
    }
    sleep(ms(run.rng.below(20) as u64)).await;
    let fault = match run.rng.below(2) {
        0 => Fault::Kill(vec![leader]),
        _ => Fault::Pause(vec![leader]),
    };
    // `Run::end` cannot be used, because it would wait for the removed node.
    let fault = run.inject(fault).await?;
    sleep(secs(2)).await;
    if run.cluster[leader].is_paused {
        run.cluster.resume(leader)?
    } else {
        run.cluster.spawn(leader)?
    }
    drop(fault);
    command.await.map_err(invalid)?.map_err(violated)?;
    run.wait_acknowledged(50).await?;
    let voters = damage::read_node(&run.cluster[run.cluster.leader().await?].store)?.voters;
    let wanted = (1..=5).filter(|id| change == "add" || *id != at as u64 + 1);
    run.require(wanted.eq(voters.clone()), || {
        format!("voters after {words}: {voters:?}")
    });
    Ok(())
}

pub async fn voters(run: &mut Run) -> Result {
    let setup = run
        .long_timeouts()
        .with("mappedFileSizeCommitLog", "1048576");
    run.start_loaded(setup, 200).await?;
    for round in 0..4 {
        let at = (run.cluster.leader().await? + round) % 5;
        change_voter(run, "remove", at, 1).await?;
        let before = run.cluster.leader_and_term().await?;
        sleep(secs(3)).await;
        let after = run.cluster.leader_and_term().await?;
        run.require_in_time(before == after, || {
            format!(
                "the removed n{at} disturbed the group: leader and term changed from \
                {before:?} to {after:?}"
            )
        });
        run.cluster.kill(&[at])?;
        super::storage::wipe(run, at)?;
        run.cluster.spawn(at)?;
        change_voter(run, "add", at, 1 + round % 2).await?;
        run.cluster.wait_serving().await?;
    }
    Ok(())
}

pub async fn backup(run: &mut Run) -> Result {
    super::storage::damage::start_sealed(run).await?;
    let at = run.cluster.leader().await?;
    let leader = run.cluster.connect(at).await?;
    let ends = join_all((0..QUEUES).map(|queue| leader.max_offset(TOPIC, queue))).await;
    let dir = run.dir.join("restored");
    let copying = run.fault("backup", dir.display());
    let (server, backup) = (
        run.server.to_string_lossy().into_owned(),
        run.dir.join("backup"),
    );
    let from = &run.cluster[at].store;
    tool(&server, "backup").arg(from).arg(&backup).run()?;
    run.end(copying).await?;
    run.stop_load().await;
    let site = Arc::new(Site::create(Placement::Loopback, 3)?);
    let mut restored = Cluster::prepare(&site, &Setup::new(&run.server, &dir))?;
    let file = &restored[(at + 1) % 3].file;
    let recover = || {
        let command = tool(&server, "recover --yes --from");
        command.arg(&backup).arg("-c").arg(file).run()
    };
    let is_refused = recover().is_err_and(|error| error.to_string().contains("is running"));
    run.require(is_refused, || {
        "the restore did not detect the running original".to_string()
    });
    let outage = run.inject(Fault::Kill(vec![0, 1, 2])).await?;
    recover()?;
    restored.restart_dead().await?;
    restored.create_topic("after-restore", 1).await?;
    // Without --fence, the original can return for the comparison.
    run.end(outage).await?;
    let leader = run.cluster.connect_leader().await?;
    let copy = restored.connect_leader().await?;
    for (queue, end) in (0..).zip(ends) {
        let end = end.map_err(invalid)?;
        let read = async |from: &Connection| -> Result<Vec<_>> {
            let pull = Pull::new("restore", TOPIC, queue, 0);
            let records = from.pull_up_to(pull, end).await.map_err(violated)?;
            let before = records.iter().filter(|record| record.offset < end);
            Ok(before.map(|record| got_of(record, TOPIC, queue)).collect())
        };
        let (had, has) = (read(&leader).await?, read(&copy).await?);
        run.measurement("messages of a restored queue", has.len() as f64);
        run.require(had == has && !has.is_empty(), || {
            format!("the restored queue {queue} differs")
        });
    }
    Ok(())
}
