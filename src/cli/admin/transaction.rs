//! `quorumlog transaction`: lists open transactions, ends them, and resumes abandoned transactions.

use std::collections::BTreeMap;
use std::ops::Range;

use quorumlog_client::admin;
use quorumlog_protocol::message::{offset_message_id, records};
use quorumlog_protocol::names::{
    TRANSACTION_DLQ_TOPIC, TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_GROUP,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::broker::Broker;
use super::cluster::{Cluster, Common};
use super::output::{counted, time};
use crate::CliError;
use crate::args::Confirm;
use crate::table::printable;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum TransactionCommand {
    /// Count the open transactions of each producer group, or list those of one group
    List {
        /// The producer group
        group: Option<String>,
        /// Start the list at this transaction id
        #[arg(
            long = "from-id",
            value_name = "ID",
            requires = "group",
            default_value_t = 0
        )]
        from: i64,
        #[command(flatten)]
        common: Common,
    },
    /// Commit open transactions: their messages are delivered
    Commit(Selection),
    /// Roll back open transactions: their messages are discarded
    Rollback(Selection),
    /// Make open transactions dead letters of CID_RMQ_SYS_TRANS, from where they can be resumed
    Abandon(Selection),
    /// Open an abandoned transaction again, so that its producer is asked for the outcome
    Resume {
        /// The unique id or a key of its message
        key: String,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct Selection {
    /// The producer group
    group: String,
    /// The transaction ids that `quorumlog transaction list GROUP` shows
    #[arg(required_unless_present = "all")]
    #[arg(value_parser = clap::value_parser!(i64).range(0..i64::MAX))]
    ids: Vec<i64>,
    /// Select all transactions of the group that are open when the command starts
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    common: Common,
}

/// The response to a request that lists transactions. It has either groups or transactions.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Listing {
    open: i64,
    /// The id that the next transaction will get.
    end_id: i64,
    groups: Vec<ProducerGroup>,
    transactions: Vec<ListedTransaction>,
}

/// A producer group and the number of its open transactions.
#[derive(Deserialize, Serialize)]
struct ProducerGroup {
    group: String,
    open: i64,
}

/// An open transaction in a [`Listing`].
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedTransaction {
    id: i64,
    topic: String,
    store_timestamp: i64,
    checks: u64,
    unique_key: Option<String>,
    keys: Option<String>,
}

/// The response to a request that ends a batch of transactions.
#[derive(Deserialize)]
struct Batch {
    resolved: i64,
    remaining: i64,
}

pub(crate) fn run(command: TransactionCommand) -> Result<(), CliError> {
    match command {
        TransactionCommand::List {
            group,
            from,
            common,
        } => match group {
            Some(group) => common.run(|cluster| list_transactions(cluster, &group, from)),
            None => common.run(list_groups),
        },
        TransactionCommand::Commit(selection) => resolve(&selection, "commit", "committed"),
        TransactionCommand::Rollback(selection) => resolve(&selection, "rollback", "rolled back"),
        TransactionCommand::Abandon(selection) => resolve(&selection, "abandon", "abandoned"),
        TransactionCommand::Resume { key, common } => {
            common.change(|cluster| resume(cluster, &key))
        }
    }
}

fn list_groups(cluster: &Cluster) -> Result<(), CliError> {
    let (mut open, mut rows) = (0, Vec::new());
    for (broker, listed) in
        cluster.ask(|broker| broker.ask(&admin::transaction_groups::<Listing>()))?
    {
        open += listed.open;
        rows.extend(
            listed
                .groups
                .into_iter()
                .map(|row| cluster.row(broker, row)),
        );
    }
    let mut text = cluster.table(&["group", "broker", "open"], &rows, "no open transactions");
    let shown: i64 = rows.iter().map(|row| row.fields.open).sum();
    if open > shown {
        text += &format!(
            "and {} in smaller groups",
            counted(open - shown, "transaction")
        );
    }
    cluster.print(&json!({"open": cluster.total(open), "groups": rows}), &text)
}

/// One row of `transaction list GROUP`.
#[derive(Serialize)]
struct TransactionRow {
    id: i64,
    topic: String,
    stored: Option<String>,
    checks: u64,
    unique_id: Option<String>,
    key: Option<String>,
}

fn list_transactions(cluster: &Cluster, group: &str, from: i64) -> Result<(), CliError> {
    if from != 0 {
        cluster.require_one("--from-id")?;
    }
    let request = admin::transactions::<Listing>(group, from..i64::MAX);
    let (mut open, mut rows, mut hints) = (0, Vec::new(), String::new());
    for (broker, listed) in cluster.ask(|broker| broker.ask(&request))? {
        open += listed.open;
        let more = listed.open - listed.transactions.len() as i64;
        let last = listed.transactions.last().map(|transaction| transaction.id);
        rows.extend(listed.transactions.into_iter().map(|transaction| {
            let row = TransactionRow {
                id: transaction.id,
                topic: transaction.topic,
                stored: time(transaction.store_timestamp),
                checks: transaction.checks,
                unique_id: transaction.unique_key,
                key: transaction.keys,
            };
            cluster.row(broker, row)
        }));
        if let Some(last) = last.filter(|_| more > 0) {
            hints += &format!("and {more} more: continue with --from-id {}", last + 1);
            if cluster.names_groups {
                hints += &format!(" --broker-name {}\n", broker.group.name);
            }
        }
    }
    let columns = [
        "broker",
        "id",
        "topic",
        "stored",
        "checks",
        "unique_id",
        "key",
    ];
    let empty = format!("no open transactions in group {group}");
    cluster.print(
        &json!({"group": group, "open": cluster.total(open), "transactions": rows}),
        &(cluster.table(&columns, &rows, &empty) + &hints),
    )
}

/// Ends the selected transactions with `outcome`. Fails if a named transaction was not open.
fn resolve(selection: &Selection, outcome: &str, participle: &str) -> Result<(), CliError> {
    let group = selection.group.as_str();
    selection.common.change(|cluster| {
        // Each broker group numbers its own transactions.
        if !selection.all {
            cluster.require_one("a transaction id")?;
        }
        let open = cluster.ask(|broker| selected(broker, selection))?;
        let count = open.iter().map(|(_, listed)| listed.open).sum();
        let plan = json!({"group": group, "outcome": outcome, "open": count});
        let verb = outcome.replace("rollback", "roll back");
        let action = format!(
            "{verb} {} of group {group}",
            counted(count, "open transaction")
        );
        if !cluster.confirm(selection.confirm, &open, &plan, &action)? {
            return Ok(());
        }
        // Transactions that began during the prompt were not confirmed.
        let ends: BTreeMap<_, _> = open
            .iter()
            .map(|(broker, listed)| (&broker.group.name, listed.end_id))
            .collect();
        let done = cluster
            .apply(|broker| resolve_in(broker, selection, ends[&broker.group.name], outcome))?;
        let resolved = done.iter().map(|(_, (resolved, _))| resolved).sum();
        let json = json!({"group": group, "outcome": outcome, "resolved": resolved});
        let count = counted(resolved, "transaction");
        cluster.print_change(
            &done,
            &json,
            &format!("{participle} {count} of group {group}"),
        )?;
        let missing = Vec::from_iter(done.into_iter().flat_map(|(_, (_, missing))| missing));
        if missing.is_empty() {
            return Ok(());
        }
        Err(CliError::new(format!(
            "group {group} has no open transaction with the id {}: it may have ended already. See \
             `quorumlog transaction list {group}`",
            missing.join(", ")
        )))
    })
}

/// Counts the selected transactions that are open in one broker group.
fn selected(broker: &Broker, selection: &Selection) -> Result<Listing, CliError> {
    let list = |ids| broker.ask(&admin::transactions::<Listing>(&selection.group, ids));
    if selection.all {
        return list(0..i64::MAX);
    }
    let mut named = Listing::default();
    for &id in &selection.ids {
        named.open += list(id..id + 1)?.open;
    }
    Ok(named)
}

/// Ends the selected transactions of one broker group. Returns their number, and the named ids that
/// were not open. `--all` selects the ids below `end_id`.
fn resolve_in(
    broker: &Broker,
    selection: &Selection,
    end_id: i64,
    outcome: &str,
) -> Result<(i64, Vec<String>), CliError> {
    let group = selection.group.as_str();
    let resolve_range = |ids: Range<i64>| {
        let request = admin::resolve_transactions(group, ids, outcome);
        let mut resolved = 0;
        loop {
            let batch: Batch = broker.submit(&request)?;
            resolved += batch.resolved;
            if batch.remaining == 0 {
                return Ok::<_, CliError>(resolved);
            }
        }
    };
    let (mut resolved, mut missing) = (0, Vec::new());
    if selection.all {
        resolved = resolve_range(0..end_id)?;
    }
    for &id in &selection.ids {
        match resolve_range(id..id + 1)? {
            0 => missing.push(id.to_string()),
            count => resolved += count,
        }
    }
    Ok((resolved, missing))
}

/// Resumes the most recently abandoned transaction whose message has `key`.
fn resume(cluster: &Cluster, key: &str) -> Result<(), CliError> {
    let found = cluster.ask(|broker| {
        let in_topic = |topic| broker.ask(&admin::abandoned_transaction(topic, key));
        // The dead letter outlives the first copy.
        in_topic(TRANSACTION_GIVEN_UP_TOPIC)?
            .map_or_else(|| in_topic(TRANSACTION_DLQ_TOPIC), |found| Ok(Some(found)))
    })?;
    let found = found
        .iter()
        .filter_map(|(broker, reply)| Some((broker, records(reply.as_ref()?).pop()?.ok()?)));
    let Some((broker, record)) = found.max_by_key(|(_, record)| record.store_ms()) else {
        return Err(cluster.absent(format!(
            "no abandoned transaction has the key or unique id {key}. See `quorumlog dead-letter \
             list {TRANSACTION_GROUP}`"
        )));
    };
    let id = offset_message_id(record.store_host(), record.physical_offset() as u64);
    broker.submit(&admin::resume_transaction(&id.to_string()))?;
    let unique_id = record.properties().hot().unique_key.unwrap_or(key);
    let text = format!(
        "resumed the transaction of message {}",
        printable(unique_id, &[])
    );
    cluster.print(&cluster.row(broker, json!({"unique_id": unique_id})), &text)
}
