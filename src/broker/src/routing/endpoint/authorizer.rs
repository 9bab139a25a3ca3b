//! Authentication and authorization against this node's copy of the users.
//!
//! A node that has just started may have an old copy. It accepts no login until it has replayed its
//! log, or has found that no leader exists. In the second case it accepts the users that it knows,
//! so that they receive the same responses as without access control. It cannot know that a login
//! is wrong, so it reports a failure as temporary. The same applies to a node that falls behind, or
//! loses its leader, after the replay.
//!
//! Before the replay ends, a node also refuses each user that its unapplied entries change. A node
//! without a leader that knows that its log is incomplete accepts no login.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::RwLock;
use quorumlog_api::{Caller, Cause, Failure, Login};
use quorumlog_config::AuthConfig;
use quorumlog_limits::ClaimedIdentity;
use quorumlog_protocol::access::{Denied, Grant, Secret, User, Users};
use quorumlog_protocol::remarks::LOGIN_FAILED;
use tokio::sync::watch;

/// Returns the refusal of every failed login. It does not reveal whether the user exists.
fn login_failed() -> Failure {
    Cause::Denied.refusal(format!(
        "{LOGIN_FAILED}: check the accessKey and the secretKey, and that the user is enabled"
    ))
}

/// How much this node knows about the users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Knowledge {
    /// The node is replaying its log, or knows that its log is incomplete.
    Loading,
    /// The users may have changed without this node.
    LastKnown,
    /// The node keeps up with a leader.
    Current,
}

/// Decides who a caller is, and what it may do.
pub(crate) struct Authorizer {
    pub config: AuthConfig,
    cluster: String,
    users: watch::Receiver<Arc<Users>>,
    pub knowledge: watch::Sender<Knowledge>,
    /// The users that stored entries change, while the node has not applied those entries since its
    /// start. The names must be set before `knowledge` leaves [`Knowledge::Loading`].
    pub unapplied: RwLock<BTreeSet<String>>,
}

impl Authorizer {
    pub fn new(
        config: AuthConfig,
        cluster: &str,
        users: watch::Receiver<Arc<Users>>,
    ) -> Authorizer {
        Authorizer {
            config,
            cluster: cluster.to_string(),
            users,
            knowledge: watch::Sender::new(Knowledge::Loading),
            unapplied: RwLock::default(),
        }
    }

    /// Returns the authorizer of a server without users.
    pub fn disabled() -> Authorizer {
        let users = watch::Sender::default().subscribe();
        Authorizer::new(AuthConfig::default(), "", users)
    }

    /// Returns the current users.
    pub fn users(&self) -> Arc<Users> {
        self.users.borrow().clone()
    }

    /// Returns a receiver that is notified of each later change of the users.
    pub fn changes(&self) -> watch::Receiver<Arc<Users>> {
        let mut changes = self.users.clone();
        changes.mark_unchanged();
        changes
    }

    /// Returns whether [`Authorizer::login`] can accept users, or is not needed.
    pub fn is_loaded(&self) -> bool {
        !self.config.authenticates || *self.knowledge.borrow() != Knowledge::Loading
    }

    /// Resolves when [`Authorizer::login`] can accept users.
    pub async fn loaded(&self) {
        if self.config.authenticates {
            let mut knowledge = self.knowledge.subscribe();
            // The wait cannot fail, because `self` owns the sender.
            let _ = knowledge.wait_for(|now| *now != Knowledge::Loading).await;
        }
    }

    /// Returns how much this node knows about the user `name`.
    pub fn knowledge_of(&self, name: &str) -> Knowledge {
        let knowledge = *self.knowledge.borrow();
        match knowledge {
            Knowledge::LastKnown if self.unapplied.read().contains(name) => Knowledge::Loading,
            _ => knowledge,
        }
    }

    /// Returns the claim of a request that must log in as `name`.
    pub fn claim<'a>(&self, name: &'a str) -> ClaimedIdentity<'a> {
        match self.knowledge_of(name) {
            Knowledge::Loading => ClaimedIdentity::Unverifiable,
            Knowledge::LastKnown | Knowledge::Current => ClaimedIdentity::User(name),
        }
    }

    /// Authenticates the user `name`. `proves` checks the caller's proof of a password.
    pub fn login(
        &self,
        name: &str,
        proves: impl FnOnce(&Secret) -> bool,
    ) -> Result<Login, Failure> {
        // The knowledge is read first. Otherwise the users from before a replay could count as
        // current, which would deny a valid login.
        let knowledge = self.knowledge_of(name);
        let users = self.users();
        let user = users.get(name);
        // The proof is checked for an unknown user too, so that the time reveals nothing.
        let is_proved = proves(user.map_or(&Secret::new(""), |user| &user.password));
        match (
            user.and_then(|user| user.login).filter(|_| is_proved),
            knowledge,
        ) {
            (None, Knowledge::Current) => Err(login_failed()),
            (None, _) | (_, Knowledge::Loading) => Err(Failure::NoQuorum(
                "this node cannot verify the credentials until it has caught up with a leader"
                    .into(),
            )),
            (Some(id), _) if self.config.authorizes => Ok(Login::Restricted(id)),
            (Some(id), _) => Ok(Login::Authenticated(id)),
        }
    }

    /// Calls `look` with the user of a login. Returns `None` if the login is exempt or has ended.
    pub fn user<T>(&self, login: Login, look: impl FnOnce(&User) -> T) -> Option<T> {
        let id = login.id()?;
        self.users().of_login(id).map(look)
    }

    /// Returns whether a login is that of a Super user, and has not ended.
    pub fn is_super(&self, login: Login) -> bool {
        self.user(login, |user| user.is_super) == Some(true)
    }

    /// Checks that the caller's login has not ended, and that it satisfies `rule` if its policies
    /// apply.
    pub fn check(
        &self,
        caller: &Caller,
        rule: impl FnOnce(&Grant<'_>) -> Result<(), Denied>,
    ) -> Result<(), Failure> {
        let check = |user: &User| {
            let ip = caller.address.ip().to_canonical();
            let cluster = &self.cluster;
            match caller.login {
                Login::Restricted(_) => Ok(rule(&Grant { user, ip, cluster })?),
                _ => Ok(()),
            }
        };
        match caller.login {
            Login::Exempt => Ok(()),
            login => self
                .user(login, check)
                .unwrap_or_else(|| Err(login_failed())),
        }
    }
}
