//! The state of retention that is not replicated.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::RwLock;

use super::effect::{DeletionEffect, EffectWatch};
use super::fence::Fence;
use super::limits::VoterLimits;
use super::report::ProtectionReport;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::pending::Pending;

pub(crate) struct Retention {
    context: Arc<Context>,
    pub(super) pending: Arc<Pending>,
    /// Whether an admin has requested the deletion of expired segments, and it is incomplete.
    pub(super) expiry_requested: AtomicBool,
    pub(super) voter_limits: VoterLimits,
    pub(super) effect: EffectWatch,
    pub(super) fence: Fence,
    pub(super) protection: RwLock<ProtectionReport>,
}

impl_feature!(Retention);

impl Retention {
    pub fn new(context: Arc<Context>, pending: Arc<Pending>) -> Self {
        Retention {
            expiry_requested: AtomicBool::new(false),
            voter_limits: VoterLimits::new(),
            effect: EffectWatch::load(&context),
            fence: Fence::default(),
            protection: RwLock::default(),
            context,
            pending,
        }
    }

    /// Returns the latest findings about the protected consumer groups.
    pub fn protection_report(&self) -> ProtectionReport {
        self.protection.read().clone()
    }

    /// Returns whether a forced deletion would free space on this node's disk.
    pub fn deletion_effect(&self) -> DeletionEffect {
        self.effect.verdict(self)
    }
}
