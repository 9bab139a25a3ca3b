//! Handlers for the admin requests of mqadmin and the dashboard.

pub(super) mod client_calls;
pub(super) mod connections;
pub(super) mod consume_stats;
pub(super) mod controller;
pub(super) mod groups;
pub(super) mod ha;
pub(super) mod node_commands;
pub(super) mod query_message;
pub(super) mod rates;
pub(super) mod reset;
pub(super) mod settings;
pub(super) mod topics;
pub(super) mod transactions;
pub(super) mod users;
