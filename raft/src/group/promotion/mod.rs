//! Promotion in master/slave mode.

pub(crate) mod handover;
pub(crate) mod rules;
pub(crate) mod sole_voter;
