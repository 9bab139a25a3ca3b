//! The state of retention that is not replicated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard, RwLock};
use quorumlog_client::status::{DeletionEffect, ProtectionReport};
use tokio::sync::{Notify, watch};

use super::effect::EffectWatch;
use super::fence::Fence;
use super::hindrance::Hindrance;
use super::limits::VoterLimits;
use super::questions::{Questions, Round};
use super::skipped::Skipped;
use super::starts::TentativeStarts;
use super::streaks::{Key, Streak};
use crate::handlers::clients::Clients;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::naming::Naming;
use crate::handlers::pending::Pending;

pub(crate) struct Retention {
    context: Arc<Context>,
    pub(super) clients: Arc<Clients>,
    pub(super) naming: Arc<Naming>,
    pub(super) pending: Arc<Pending>,
    /// Whether an admin has requested the deletion of expired segments, and it is incomplete.
    pub(super) expiry_requested: AtomicBool,
    pub(super) voter_limits: VoterLimits,
    pub(super) effect: EffectWatch,
    pub(super) fence: Fence,
    pub(super) protection: RwLock<ProtectionReport>,
    /// Is notified when this leader has applied the settings of a protected group.
    pub(super) has_protected: Notify,
    /// The filters of the groups that lag. Only the leader has any.
    pub(super) streaks: Mutex<BTreeMap<Key, Streak>>,
    pub(super) skipped: Skipped,
    pub(super) questions: Mutex<Questions>,
    /// The open and the recent questions of `late_readers`, by topic.
    pub(super) rounds: watch::Sender<BTreeMap<String, Round>>,
    pub(super) starts: Mutex<TentativeStarts>,
    /// The reason for which this leader's latest round has kept a question open.
    pub(super) unanswered: RwLock<Option<Hindrance>>,
    /// The result of the latest round, if this node leads.
    pub(super) hindrance: RwLock<Option<Hindrance>>,
}

impl_feature!(Retention);

impl Retention {
    pub fn new(
        context: Arc<Context>,
        clients: Arc<Clients>,
        naming: Arc<Naming>,
        pending: Arc<Pending>,
    ) -> Self {
        Retention {
            expiry_requested: AtomicBool::new(false),
            voter_limits: VoterLimits::new(),
            effect: EffectWatch::load(&context),
            fence: Fence::default(),
            protection: RwLock::default(),
            has_protected: Notify::new(),
            streaks: Mutex::default(),
            skipped: Skipped::default(),
            questions: Mutex::default(),
            rounds: watch::Sender::default(),
            starts: Mutex::default(),
            unanswered: RwLock::default(),
            hindrance: RwLock::default(),
            context,
            clients,
            naming,
            pending,
        }
    }

    /// Returns the latest findings about the consumer groups that hold the log.
    pub fn protection_report(&self) -> ProtectionReport {
        ProtectionReport {
            unknown_readers: self.unanswered.read().as_ref().map(Hindrance::to_string),
            ..self.protection.read().clone()
        }
    }

    pub fn tentative_starts(&self) -> MutexGuard<'_, TentativeStarts> {
        self.starts.lock()
    }

    pub(super) fn term(&self) -> u64 {
        self.routing.group.view().borrow().term
    }

    /// Returns why this leader's latest round could free no space, with the remedy.
    pub fn space_advice(&self) -> Option<String> {
        self.hindrance.read().as_ref().map(Hindrance::to_string)
    }

    /// Returns whether a forced deletion would free space on this node's disk.
    pub fn deletion_effect(&self) -> DeletionEffect {
        self.effect.verdict(self)
    }
}
