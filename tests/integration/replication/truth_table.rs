//! Runs `tests/conf/truth-table.txt` on running brokers: the send result for each configuration and
//! number of in-sync replicas.

use std::collections::BTreeMap;

use crate::common::pair::{conf, send_with};
use crate::common::prelude::*;

const TOPIC: &str = "truth";
const BROKERS: usize = 3;
const LEASE: Duration = Duration::from_millis(300);

struct Row {
    in_sync: usize,
    waits: bool,
    /// Whether the out-of-sync replicas are lagging rather than dead.
    lagging: bool,
    /// Number of in-sync replicas that are paused.
    paused: usize,
    /// Expected response code of a stored message, or `None` for a rejection.
    told: Option<i32>,
}

fn told(is_elected: bool, in_sync: usize, need: &str) -> Option<i32> {
    let has_majority = !is_elected || in_sync > BROKERS / 2;
    match need {
        "refuse" => None,
        _ if !has_majority => None,
        "all" => Some(0),
        copies => {
            if copies.parse::<usize>().expect("a number") <= in_sync {
                Some(0)
            } else {
                Some(code::SLAVE_NOT_AVAILABLE)
            }
        }
    }
}

/// Returns the rows grouped by configuration, in descending order of in-sync replicas.
fn table() -> BTreeMap<String, Vec<Row>> {
    let mut table: BTreeMap<String, Vec<Row>> = BTreeMap::new();
    let text = conf("truth-table.txt");
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let in_sync: usize = cells[1].parse().expect("a number");
        let paused = match cells.get(4) {
            Some(&"paused") => in_sync + 1 - cells[3].parse().unwrap_or(in_sync),
            _ => 0,
        };
        let row = Row {
            in_sync,
            waits: cells[2] == "yes",
            lagging: cells.get(4) == Some(&"lagging"),
            paused,
            told: match paused {
                0 => told(is_elected(cells[0]), in_sync, cells[3]),
                _ => Some(code::FLUSH_SLAVE_TIMEOUT),
            },
        };
        table.entry(cells[0].to_string()).or_default().push(row);
    }
    for rows in table.values_mut() {
        rows.sort_by_key(|row| std::cmp::Reverse(row.in_sync));
    }
    table
}

fn is_elected(keys: &str) -> bool {
    keys.contains("enableControllerMode=true")
}

async fn start(keys: &str) -> Pair {
    let lines = keys.replace(' ', "\n");
    const ASYNC: &str = "brokerRole=ASYNC_MASTER";
    if let Some(of_all_brokers) = lines.strip_prefix(ASYNC) {
        let mut pair = Pair::start(BROKERS - 1, of_all_brokers).await;
        pair.restart_with(0, ASYNC);
        return pair;
    }
    if !is_elected(keys) {
        return Pair::start(BROKERS - 1, &lines).await;
    }
    Pair::of_files(vec![format!("{}{lines}\n", controller_file()); BROKERS]).await
}

async fn write_beyond_the_gap(leader: &Connection) {
    let large = Message::new(TOPIC, 0, "", vec![7; 1 << 20]).with_property("WAIT", "false");
    for _ in 0..9 {
        call_ok(leader, send_request(&large)).await;
    }
}

async fn check_results(keys: String, rows: Vec<Row>) {
    let mut group = start(&keys).await;
    let at = group.master_with_in_sync(BROKERS).await;
    let leader = group.connect(at).await;
    create_topic(&leader, TOPIC).await;
    let mut others: Vec<usize> = (0..BROKERS).filter(|other| *other != at).collect();
    for (number, row) in rows.iter().enumerate() {
        while others.len() + 1 > row.in_sync {
            let other = others.pop().expect("another broker");
            if row.lagging {
                group.pause(other)
            } else {
                group.kill(other)
            }
        }
        if row.lagging {
            write_beyond_the_gap(&leader).await;
        }
        until("the in-sync set has changed", async || {
            let table = leader.runtime_info().await.expect("runtime info");
            table["inSyncReplicas"] == row.in_sync.to_string()
        })
        .await;
        // A leader notices the loss of its majority only when its lease expires.
        if row.in_sync <= BROKERS / 2 {
            sleep(LEASE).await;
        }
        others[..row.paused]
            .iter()
            .for_each(|other| group.pause(*other));
        let found = send_with(&leader, TOPIC, &number.to_string(), row.waits).await;
        assert_eq!(found, row.told, "{keys}, {} in sync", row.in_sync);
    }
}

#[apply(simulated)]
async fn send_results_match_the_truth_table() {
    for (keys, rows) in table() {
        check_results(keys, rows).await;
    }
}
