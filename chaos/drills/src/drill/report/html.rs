//! Renders the report as one self-contained HTML page, which can be opened from a disk or attached
//! to an email.

use serde::Serialize;

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPTS: [&str; 3] = [
    include_str!("page.js"),
    include_str!("timeline.js"),
    include_str!("runs.js"),
];

/// Returns the HTML page with `report` embedded as JSON.
pub fn page(report: &impl Serialize) -> String {
    // Only `<` can end a script element. In JSON it occurs only inside strings, where it can be
    // escaped.
    let data = serde_json::to_string(report)
        .unwrap_or_else(|error| format!("{{\"error\":\"{error}\"}}"))
        .replace('<', "\\u003c");
    PAGE.replace("{{STYLE}}", STYLE)
        .replace("{{SCRIPT}}", &SCRIPTS.join("\n"))
        .replace("{{DATA}}", &data)
}
