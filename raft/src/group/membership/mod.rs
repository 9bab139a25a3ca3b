//! Bootstrap and lost-data recovery.

pub(crate) mod bootstrap;
pub(crate) mod lost_data;
pub(crate) mod lost_data_rules;
