//! Status reports of nodes and of the group. The field names are part of `/status.json`.

mod group;
mod node;
mod rules;
mod subjects;

pub use self::group::*;
pub use self::node::*;
pub use self::rules::Impairment;
pub use self::subjects::*;

/// The extension field that requests a report. Its value is `node` or `group`.
pub const FIELD: &str = "report";
