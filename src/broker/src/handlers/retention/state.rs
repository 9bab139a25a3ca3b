//! The state of retention that is not replicated.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::effect::{DeletionEffect, EffectWatch};
use super::limits::VoterLimits;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::pending::Pending;

pub(crate) struct Retention {
    context: Arc<Context>,
    pub(super) pending: Arc<Pending>,
    /// Whether an admin has requested the deletion of expired segments, and it is incomplete.
    pub(super) expiry_requested: AtomicBool,
    pub(super) voter_limits: VoterLimits,
    pub(super) effect: EffectWatch,
}

impl_feature!(Retention);

impl Retention {
    pub fn new(context: Arc<Context>, pending: Arc<Pending>) -> Self {
        Retention {
            expiry_requested: AtomicBool::new(false),
            voter_limits: VoterLimits::new(),
            effect: EffectWatch::load(&context),
            context,
            pending,
        }
    }

    /// Returns whether a forced deletion would free space on this node's disk.
    pub fn deletion_effect(&self) -> DeletionEffect {
        self.effect.verdict(self)
    }
}
