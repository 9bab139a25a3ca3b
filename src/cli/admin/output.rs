//! Output of the admin commands, as text for a terminal or as JSON.

use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;

pub(crate) use crate::args::{print, to_json};
use crate::table;

/// The remark on a stored attribute that the broker ignores.
pub(crate) const NO_EFFECT: &str = "no effect in quorumlog";

/// Renders the fields `columns` of JSON objects as a table, or returns `empty` if there are no
/// rows.
pub(crate) fn table(columns: &[&str], rows: &[impl Serialize], empty: &str) -> String {
    let objects: Vec<Value> = rows.iter().map(to_json).collect();
    table_of_objects(columns, &objects, empty)
}

fn table_of_objects(columns: &[&str], rows: &[Value], empty: &str) -> String {
    if rows.is_empty() {
        return format!("{empty}\n");
    }
    let heading = Vec::from_iter(
        columns
            .iter()
            .map(|name| name.to_uppercase().replace('_', " ")),
    );
    let rows = rows
        .iter()
        .map(|row| columns.iter().map(|name| cell(&row[name])).collect());
    table::render(
        &Vec::from_iter(heading.iter().map(String::as_str)),
        &Vec::from_iter(rows),
    )
}

/// Formats a table cell, in one line and without control characters.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_string(),
        Value::String(text) => table::printable(text, &[]),
        Value::Array(list) => Vec::from_iter(list.iter().map(cell)).join(", "),
        other => other.to_string(),
    }
}

/// Formats milliseconds since the Unix epoch as RFC 3339. Returns `None` unless `ms` is positive.
pub(super) fn time(ms: i64) -> Option<String> {
    let time = Timestamp::from_millisecond(ms).ok().filter(|_| ms > 0)?;
    Some(format!("{time:.3}"))
}

/// Formats a count with a singular or plural noun: "1 queue", "1,200 messages".
pub(crate) fn counted(count: i64, what: &str) -> String {
    format!(
        "{} {what}{}",
        table::thousands(count.unsigned_abs()),
        if count == 1 { "" } else { "s" }
    )
}
