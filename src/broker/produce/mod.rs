//! Handlers that store messages.

pub(super) mod reply;
pub(super) mod send;
pub(super) mod send_back;
pub(super) mod send_rules;
