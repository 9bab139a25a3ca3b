//! An operator who lists dead letters, and resends or purges some of them after a pause.

use quorumlog_drills::wire::Frame;
use quorumlog_protocol::body::dead_letters::{Page, Settled};
use quorumlog_protocol::codes::request;

use super::client::{Client, sleep_ms};
use crate::worlds::delivery::plan::Group;

/// Settles dead letters until the faults have ended.
pub(super) async fn run(mut client: Client) {
    while !client.is_draining() {
        let group = Group::ALL[client.rng.below(Group::ALL.len())];
        let list = Frame::request(request::LIST_DEAD_LETTERS).with("group", group.name());
        let reply = client.call(list).await;
        sleep_ms(client.between(200..2500)).await;
        let Some(reply) = reply else { continue };
        let page: Page = serde_json::from_slice(&reply.body).expect("a page");
        let listed = page.letters.iter().map(|letter| letter.offset);
        let mut offsets: Vec<_> = listed.collect();
        // Several dead letters rarely wait together. Use the chance to test that one is spared.
        let spares_one = offsets.len() > 1;
        if spares_one {
            offsets.remove(client.rng.below(offsets.len()));
        } else if client.rng.percent(50) {
            continue;
        }
        let resends = client.rng.percent(if spares_one { 40 } else { 80 });
        if !offsets.is_empty() && !client.is_draining() {
            // Concurrent requests both find the dead letters waiting, so apply must decide.
            let mut twin = client.fork();
            tokio::join!(
                settle(&mut client, group, &offsets, resends),
                settle(&mut twin, group, &offsets, resends)
            );
        }
    }
}

async fn settle(client: &mut Client, group: Group, offsets: &[i64], resends: bool) {
    let code = match resends {
        true => request::RESEND_DEAD_LETTERS,
        false => request::PURGE_DEAD_LETTERS,
    };
    let list: Vec<_> = offsets.iter().map(i64::to_string).collect();
    let request = Frame::request(code)
        .with("group", group.name())
        .with("offsets", list.join(","));
    client.ledger().settle(group, offsets, resends);
    if let Some(reply) = client.call(request).await {
        let Settled { remaining, .. } = serde_json::from_slice(&reply.body).expect("a result");
        for offset in offsets.iter().filter(|offset| !remaining.contains(offset)) {
            client.ledger().check_settled(group, *offset);
        }
    }
}
