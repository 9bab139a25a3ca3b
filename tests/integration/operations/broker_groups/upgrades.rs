//! `quorumlog upgrade` with two broker groups.

use quorumlog_drills::cluster::Deployment;

use super::{Shell, UNKNOWN, deployment};
use crate::common::prelude::*;

async fn upgrade(group: &mut Deployment, at: usize) {
    done(group.stop(at).await);
    group[at].launch.environment = vec![("QUORUMLOG_TEST_LEVEL".into(), "3".into())];
    done(group.start(at));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn no_group_is_finalized_until_all_selected_groups_are_ready() {
    let (_dir, mut first) = deployment();
    let mut second = first.beside("broker-b");
    done(first.start_group(1, ""));
    done(second.start_group(3, ""));
    let shell = Shell::of(first.name_server);
    shell
        .until("status", 0, &["2 of 2", "format level 1"])
        .await;
    let (status, finalize) = ("upgrade status", "upgrade finalize --yes");
    shell.until(finalize, 0, &["broker-b from 1 to 2"]).await;

    upgrade(&mut first, 0).await;
    upgrade(&mut second, 0).await;
    shell
        .until(status, 0, &["all members read level 3", "Upgrade n1, n2"])
        .await;
    shell
        .run(finalize, 1, &["broker-b: nothing was changed"])
        .await;
    upgrade(&mut second, 1).await;
    second.kill(2);
    shell
        .until(status, UNKNOWN, &["no response from n2."])
        .await;
    shell.run(finalize, UNKNOWN, &["nothing was changed"]).await;

    upgrade(&mut second, 2).await;
    shell.until("status", 0, &["2 of 2"]).await;
    shell.run("upgrade finalize", 1, &["Add --yes"]).await;
    shell
        .run("upgrade finalize --dry-run", 0, &["broker-b from 2 to 3"])
        .await;
    assert_eq!(shell.json(status, 0, "/0/state").await, json!(["ready"]));
    shell
        .run(
            &format!("{finalize} --broker-name broker-b"),
            0,
            &["raised"],
        )
        .await;
    let groups = json!([[
        {"broker": "broker-a", "previous": 2, "level": 3},
        {"broker": "broker-b", "previous": 3, "level": 3},
    ]]);
    assert_eq!(shell.json(finalize, 0, "/groups").await, groups);
    assert_eq!(shell.json("status", 0, "/0/format_level").await, json!([3]));
}
