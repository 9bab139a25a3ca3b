//! Dead letters that retention copies forward, beside a follower of the previous release (O8).

use quorumlog_drills::wire::Topic;
use serde_json::Value;

use super::small_segments;
use crate::doctor::older_program;
use crate::scenario::prelude::*;

const SEND_BACK: i32 = 36;
const LIST: i32 = 30010;
const RESEND: i32 = 30011;
const GROUP: &str = "failing";
const RETRIES: &str = "%RETRY%failing";
const LETTERS: i64 = 1_000;
const TURNOVERS: i64 = 10;
/// Replicas take a digest about once a minute.
const DIGEST_WITHIN: Duration = secs(90);

pub async fn between_versions(run: &mut Run) -> Result {
    let setup = small_segments(run)
        .with("fileReservedBytes", "2097152")
        .with("cleanResourceInterval", "100")
        .with("deadLetterReservedCount", &LETTERS.to_string());
    run.options.retention = true;
    run.start(setup).await?;
    let older = run.some_follower().await?;
    let outage = run.inject(Fault::Stop(older)).await?;
    run.cluster.server = older_program()?;
    run.end(outage).await?;
    run.cluster.server = run.server.clone();

    let leader = run.cluster.connect_leader().await?;
    fail_messages(&leader).await.map_err(invalid)?;
    run.begin_load_of(|load| (load.connections, load.body) = (4, (4_096, 16_384)));
    // Each turnover gives every letter a new offset.
    wait_until(6 * PROGRESS_TIMEOUT, async || {
        let first = page(&leader).await?["letters"][0]["offset"].as_i64();
        ensure(first >= Some(TURNOVERS * LETTERS), format!("at {first:?}"))
    })
    .await?;
    let known = digests(&leader).await.map_err(invalid)?;
    wait_until(DIGEST_WITHIN, async || {
        let latest = digests(&leader).await?;
        let are_equal = latest.len() == 3 && latest.iter().all(|digest| *digest == latest[0]);
        ensure(are_equal && latest[0] > known[0], format!("{latest:?}"))
    })
    .await?;
    run.stop_load().await;
    // The last round of retention must not move the letters during the resend.
    sleep(secs(1)).await;
    let resent = resend_all(&leader).await.map_err(violated)?;
    run.require(resent == LETTERS, || {
        format!("{resent} letters were resent")
    });
    Ok(())
}

async fn fail_messages(leader: &Connection) -> Result<(), WireError> {
    leader.create_topic(&Topic::new(GROUP, 1)).await?;
    for key in 0..LETTERS {
        let message = Message::new(GROUP, 0, &key.to_string(), "body");
        let send = SendOptions::default().request(&message);
        leader.call(send).await?;
    }
    let pull = Pull::new(GROUP, GROUP, 0, 0);
    for record in leader.pull_up_to(pull, LETTERS).await? {
        let back = Frame::request(SEND_BACK).with("group", GROUP);
        let back = back.with("offset", record.position).with("delayLevel", -1);
        leader.call(back).await?;
    }
    Ok(())
}

async fn json_of(leader: &Connection, request: Frame) -> Result<Value, String> {
    let reply = leader.call(request).await.map_err(|why| why.to_string())?;
    serde_json::from_slice(&reply.body).map_err(|why| why.to_string())
}

async fn page(leader: &Connection) -> Result<Value, String> {
    json_of(leader, Frame::request(LIST).with("group", GROUP)).await
}

/// Returns the entry index and the value of each member's latest digest.
async fn digests(leader: &Connection) -> Result<Vec<Option<(u64, u64)>>, String> {
    let request = Frame::request(code::RUNTIME_INFO).with("report", "group");
    let report = json_of(leader, request).await?;
    let latest = |member: &Value| {
        let all = member["report"]["digests"].as_object()?.iter();
        all.filter_map(|(index, digest)| index.parse().ok().zip(digest.as_u64()))
            .max()
    };
    let members = report["members"].as_array().into_iter().flatten();
    Ok(members.map(latest).collect())
}

/// Resends each waiting letter twice, and returns the number of messages in the retry topic.
async fn resend_all(leader: &Connection) -> Result<i64, String> {
    let failed = |why: WireError| why.to_string();
    let retries = Topic::new(RETRIES, 1);
    leader.create_topic(&retries).await.map_err(failed)?;
    let commit = leader.commit_offset(GROUP, RETRIES, 0, 0);
    commit.await.map_err(failed)?;
    while let Some(letters @ [_, ..]) = page(leader).await?["letters"].as_array().map(Vec::as_slice)
    {
        let offsets: Vec<_> = letters.iter().map(|of| of["offset"].to_string()).collect();
        let resend = Frame::request(RESEND).with("group", GROUP);
        for _ in 0..2 {
            json_of(leader, resend.clone().with("offsets", offsets.join(","))).await?;
        }
    }
    leader.max_offset(RETRIES, 0).await.map_err(failed)
}
