//! Operator actions under load: membership changes (O1), leadership transfers (O2), creating and
//! deleting topics (O9), and backup and restore (O10).

use quorumlog_drills::cluster::{Deployment, tool};
use quorumlog_drills::measure::unavailable;
use quorumlog_drills::wire::Topic;
use quorumlog_drills::workload::got_of;

use super::prelude::*;

/// The request code of `mqadmin electMaster`.
const ELECT_MASTER: i32 = 1002;
/// Allowed write outage around one leadership transfer. The goal on an idle machine is 500 ms.
const OUTAGE_MAX: Duration = secs(3);
const OUTAGE_MIN: Duration = ms(250);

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

/// Asks the leader to transfer leadership to node `to`, and lets the workload run for 2 s. Returns
/// whether the leader reported success.
pub(super) async fn hand_over(
    run: &mut Run,
    to: usize,
    name: &'static str,
    spans: &mut Vec<(&str, u64, u64)>,
) -> Result<bool> {
    let leader = run.cluster.connect_leader().await?;
    let fault = run.fault(name, format!("n{to}"));
    let request = Frame::request(ELECT_MASTER).with("brokerId", to + 1);
    let is_done = leader.call(request).await.is_ok();
    sleep(secs(2)).await;
    run.wait_acknowledged(20).await?;
    spans.push((name, fault.since, run.now()));
    Ok(is_done)
}

pub async fn hand_overs(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    let mut spans = Vec::new();
    for _ in 0..10 {
        let to = run.some_follower().await?;
        hand_over(run, to, "hand-over", &mut spans).await?;
    }
    for fault in [Fault::Pause, Fault::Kill] {
        let to = run.some_follower().await?;
        let fault = run.inject(fault(vec![to])).await?;
        let is_done = hand_over(run, to, "hand-over to an unreachable node", &mut spans).await?;
        run.require(!is_done, || {
            format!("the transfer to the unreachable n{to} was reported as successful")
        });
        if run.cluster[to].is_paused {
            run.cluster.resume(to)?;
            hand_over(run, to, "hand-over to a lagging node", &mut spans).await?;
        }
        run.end(fault).await?;
    }
    run.stop_load().await;
    let events = run.events()?;
    for (name, from, until) in spans {
        let outage = unavailable(&events, from, until, OUTAGE_MIN);
        run.measurement(
            format!("ms unavailable in a {name}"),
            outage.as_millis() as f64,
        );
        run.require_in_time(outage <= OUTAGE_MAX, || {
            format!("writes were unavailable for {outage:?} in a {name}")
        });
    }
    Ok(())
}

/// Creates and deletes topics until a request fails. Records whether each topic must exist, or
/// `None` if that is unknown.
async fn churn(to: &Connection, topics: &mut BTreeMap<String, Option<bool>>) {
    for _ in 0..200 {
        let name = format!("churn-{}", topics.len());
        let mut exists = to.create_topic(&Topic::new(&name, 1)).await.map(|()| true);
        if exists.is_ok() && !topics.len().is_multiple_of(3) {
            exists = to.delete_topic(&name).await.map(|()| false);
        }
        topics.insert(name, exists.as_ref().ok().copied());
        if exists.is_err() {
            return;
        }
    }
}

/// Waits until all name servers agree on which topics exist, consistently with `topics`.
async fn routes_converge(
    run: &Run,
    apart: SocketAddr,
    topics: &mut BTreeMap<String, Option<bool>>,
) -> Result {
    let mut servers = Vec::new();
    for at in 0..3 {
        run.catches_up(at, PROGRESS_TIMEOUT).await?;
        // A name server closes connections for a while after its start.
        let is_warm = async || {
            let server = run.cluster.connect_name_server(at).await?;
            let table = server.cluster().await.map_err(invalid);
            table.map(|_| server)
        };
        servers.push(wait_until(RECOVERS_WITHIN, is_warm).await?);
    }
    servers.push(
        Connection::open(apart, CLIENT_LIMIT)
            .await
            .map_err(invalid)?,
    );
    wait_until(RECOVERS_WITHIN, async || {
        let leader = run.cluster[run.cluster.leader().await?].address.to_string();
        let route = servers[3].route(TOPIC).await.map_err(invalid)?;
        let master = route
            .broker(BROKER)
            .and_then(|group| group.broker_addrs.get(&0));
        let is_right = master == Some(&leader);
        ensure(is_right, violated(format!("{leader} leads: {route:?}")))
    })
    .await?;
    for (name, exists) in topics {
        let agreed = wait_until(RECOVERS_WITHIN, async || {
            let routes = join_all(servers.iter().map(|server| server.route(name))).await;
            let wanted = exists.unwrap_or(routes[0].is_ok());
            let agrees = |route: &Result<_, _>| match route {
                Ok(_) => wanted,
                Err(error) => !wanted && matches!(error, WireError::Code { code: 17, .. }),
            };
            if routes.iter().all(agrees) {
                Ok(wanted)
            } else {
                Err(format!("{name} must exist: {exists:?}; routes: {routes:?}"))
            }
        });
        *exists = Some(agreed.await?);
    }
    Ok(())
}

pub async fn topics(run: &mut Run) -> Result {
    // A standalone name server knows only what the nodes register.
    let standalone = Deployment::create(&run.server, &run.dir)?;
    let apart = standalone.name_server;
    run.keep(standalone);
    run.start_loaded(run.setup().with("namesrvAddr", &apart.to_string()), 200)
        .await?;
    let mut topics = BTreeMap::new();
    for round in 0..4 {
        let leader = run.cluster.leader().await?;
        let to = run.cluster.connect((leader + round / 2) % 3).await?;
        let fault = [Fault::Kill, Fault::Pause][round % 2](vec![leader]);
        let ((), fault) = tokio::join!(churn(&to, &mut topics), async {
            sleep(ms(50 + run.rng.below(150) as u64)).await;
            run.inject(fault).await
        });
        run.wait_acknowledged(100).await?;
        // Delete a topic that the old leader knows, so that it misses the deletion.
        if let Some((name, exists)) = topics.iter_mut().find(|(_, exists)| **exists == Some(true)) {
            let next = run.cluster.connect_leader().await?;
            *exists = next.delete_topic(name).await.ok().map(|()| false);
        }
        run.end(fault?).await?;
        routes_converge(run, apart, &mut topics).await?;
    }
    let kill = run.inject(Fault::Kill(vec![0, 1, 2])).await?;
    run.end(kill).await?;
    run.measurement("topics", topics.len() as f64);
    routes_converge(run, apart, &mut topics).await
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
