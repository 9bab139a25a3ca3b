//! The login state of a client connection, which is the same on every port.
//!
//! With authentication, a connection is a *stranger* until one of its requests has logged in or
//! needs no login. A stranger has a deadline, and gives way when its address runs out of
//! connections. A connection checks one unproved user at a time, within the budget of `failures`.
//! That also applies after a login, because a user can guess the password of another user.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::Owner;
use tokio::sync::{MutexGuard, SetOnce};
use tokio::time::{Instant, sleep, timeout_at};

use super::failures::{FailureBudget, Token};
use super::quota::{Permit, Quota};
use super::resource::Exceeded;

/// The time in which a connection must log in. A remoting signature covers the body, so the time
/// must suffice for a large first message on a slow link.
const LOGIN_TIME: Duration = Duration::from_secs(30);
/// The least wait of a login on a connection whose latest login has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The number of proved users that a connection remembers. Several clients can share a connection.
const USERS_MAX: usize = 16;

/// The connections of a node that have not logged in, and its budget of failed logins.
pub struct Strangers {
    connections: Arc<Quota>,
    next_number: AtomicU64,
    /// The strangers of each address, oldest first.
    places: Mutex<BTreeMap<(Owner, u64), Arc<Place>>>,
    failures: Mutex<FailureBudget>,
}

/// A connection's part of `maxClientConnections`.
#[derive(Default)]
struct Place {
    permit: Mutex<Option<Permit>>,
    evicted: SetOnce<()>,
}

/// The login state of one connection.
pub struct Admission {
    strangers: Arc<Strangers>,
    number: u64,
    ip: IpAddr,
    deadline: Instant,
    place: Arc<Place>,
    admitted: SetOnce<()>,
    /// The users whose passwords the connection has proved.
    users: Mutex<VecDeque<Arc<str>>>,
    /// Whether the latest check of an unproved user failed. The lock is held during each check.
    has_failed: tokio::sync::Mutex<bool>,
}

/// The identity that a request claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimedIdentity<'a> {
    /// The request needs no login.
    Exempt,
    /// The node is loading its users, and rejects right and wrong passwords alike.
    Unverifiable,
    /// The name of a user. It is empty if the request has no credentials.
    User(&'a str),
}

/// The permission to check the credentials of one request.
#[must_use]
pub struct LoginAttempt<'a> {
    admission: &'a Admission,
    check: Check<'a>,
}

/// The user whose credentials an attempt checks.
enum Check<'a> {
    NoUser,
    Proved(Arc<str>),
    Unproved(Unproved<'a>),
}

struct Unproved<'a> {
    name: String,
    has_failed: MutexGuard<'a, bool>,
    token: Option<Token>,
}

impl Strangers {
    pub(super) fn new(connections: Arc<Quota>) -> Arc<Strangers> {
        Arc::new(Strangers {
            connections,
            next_number: AtomicU64::new(0),
            places: Mutex::default(),
            failures: Mutex::default(),
        })
    }

    /// Returns the state of a new connection from `ip`, which is a stranger if it `needs_login`.
    pub fn arrive(self: &Arc<Self>, ip: IpAddr, needs_login: bool) -> Admission {
        Admission {
            strangers: self.clone(),
            number: self.next_number.fetch_add(1, Relaxed),
            ip,
            deadline: Instant::now() + LOGIN_TIME,
            place: Arc::default(),
            admitted: SetOnce::new_with((!needs_login).then_some(())),
            users: Mutex::default(),
            has_failed: Default::default(),
        }
    }
}

impl Admission {
    fn key(&self) -> (Owner, u64) {
        (Owner::of_address(self.ip), self.number)
    }

    /// Counts the connection for `ip`, instead of its earlier address. Evicts the oldest strangers
    /// of that address if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the address has no room even without strangers.
    pub fn occupy(&mut self, ip: IpAddr) -> Result<(), Exceeded> {
        let mut places = self.strangers.places.lock();
        places.remove(&self.key());
        *self.place.permit.lock() = None;
        self.ip = ip;
        let owner = Owner::of_address(ip);
        let permit = loop {
            let exceeded = match self.strangers.connections.acquire(owner, 1) {
                Ok(permit) => break permit,
                Err(exceeded) => exceeded,
            };
            let mut own = places.extract_if((owner, 0)..(owner, u64::MAX), |_, _| true);
            let (_, oldest) = own.next().ok_or(exceeded)?;
            *oldest.permit.lock() = None;
            let _is_first = oldest.evicted.set(());
        };
        *self.place.permit.lock() = Some(permit);
        if self.is_stranger() {
            places.insert(self.key(), self.place.clone());
        }
        Ok(())
    }

    /// Returns whether the connection still has to log in.
    pub fn is_stranger(&self) -> bool {
        !self.admitted.initialized()
    }

    /// Lifts the limits of a stranger.
    pub fn admit(&self) {
        if self.is_stranger() && self.admitted.set(()).is_ok() {
            self.strangers.places.lock().remove(&self.key());
        }
    }

    /// Resolves when the connection is no stranger.
    pub async fn admitted(&self) {
        self.admitted.wait().await;
    }

    /// Returns the time by which a stranger must have logged in.
    pub fn deadline(&self) -> Option<Instant> {
        self.is_stranger().then_some(self.deadline)
    }

    /// Resolves if the connection is still a stranger at its deadline.
    pub async fn expired(&self) {
        if timeout_at(self.deadline, self.admitted()).await.is_ok() {
            pending().await
        }
    }

    /// Resolves when the connection has lost its place to a newer one, and must close immediately.
    pub fn evicted(&self) -> impl Future<Output = ()> + use<> {
        let place = self.place.clone();
        async move { *place.evicted.wait().await }
    }

    /// Waits until the credentials of a request may be checked. Can be cancelled.
    pub async fn attempt(&self, claim: ClaimedIdentity<'_>) -> LoginAttempt<'_> {
        let check = match claim {
            ClaimedIdentity::User(name) => match self.proved(name) {
                Some(user) => Check::Proved(user),
                // The future is boxed to keep the tasks of connections and calls small.
                None => Box::pin(self.turn(name)).await,
            },
            ClaimedIdentity::Exempt | ClaimedIdentity::Unverifiable => Check::NoUser,
        };
        LoginAttempt {
            admission: self,
            check,
        }
    }

    fn proved(&self, name: &str) -> Option<Arc<str>> {
        let users = self.users.lock();
        users.iter().find(|user| &user[..] == name).cloned()
    }

    /// Returns [`Check::Proved`] if another request has proved the user in the meantime.
    async fn turn(&self, name: &str) -> Check<'_> {
        let has_failed = self.has_failed.lock().await;
        if let Some(user) = self.proved(name) {
            return Check::Proved(user);
        }
        if *has_failed {
            sleep(RETRY_PAUSE).await;
        }
        // A request without credentials guesses nothing.
        let token = if name.is_empty() {
            None
        } else {
            let bucket = self.strangers.failures.lock().bucket(self.ip, name);
            bucket.turn(*has_failed).await
        };
        Check::Unproved(Unproved {
            name: name.to_string(),
            has_failed,
            token,
        })
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.strangers.places.lock().remove(&self.key());
    }
}

impl LoginAttempt<'_> {
    /// Returns whether the attempt was subject to the budget, and may therefore have waited.
    pub fn is_budgeted(&self) -> bool {
        matches!(self.check, Check::Unproved(_))
    }

    /// Records the result of the check.
    pub fn finish(self, is_authentic: bool) {
        let admission = self.admission;
        match (self.check, is_authentic) {
            (Check::NoUser | Check::Proved(_), true) => admission.admit(),
            (Check::NoUser, false) => {}
            // A password has changed, and the old one must not permit free guesses of the new one.
            (Check::Proved(name), false) => admission.users.lock().retain(|user| *user != name),
            (Check::Unproved(mut unproved), false) => *unproved.has_failed = true,
            (Check::Unproved(mut unproved), true) => {
                // A guesser gains no more from this than from a new connection.
                *unproved.has_failed = false;
                admission.admit();
                if let Some(token) = unproved.token {
                    token.refund();
                }
                let mut users = admission.users.lock();
                users.push_front(unproved.name.into());
                users.truncate(USERS_MAX);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[tokio::test(start_paused = true)]
    async fn a_wrong_password_does_not_slow_down_the_other_users_of_a_connection() {
        let strangers = Limits::new(&Default::default()).strangers;
        let admission = strangers.arrive([10, 0, 0, 1].into(), true);
        for (name, is_authentic) in [("ann", true), ("bob", true), ("bob", false), ("bob", false)] {
            let attempt = admission.attempt(ClaimedIdentity::User(name)).await;
            attempt.finish(is_authentic);
        }
        assert!(
            !admission
                .attempt(ClaimedIdentity::User("ann"))
                .await
                .is_budgeted()
        );

        admission
            .attempt(ClaimedIdentity::User("bob"))
            .await
            .finish(true);
        let begun = Instant::now();
        admission
            .attempt(ClaimedIdentity::User("eve"))
            .await
            .finish(true);
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_permits_no_free_guesses() {
        let strangers = Limits::new(&Default::default()).strangers;
        let admission = strangers.arrive([10, 0, 0, 1].into(), true);
        for (claim, is_authentic, is_budgeted, is_stranger) in [
            (ClaimedIdentity::Unverifiable, false, false, true),
            (ClaimedIdentity::User("eve"), false, true, true),
            (ClaimedIdentity::User("eve"), true, true, false),
            (ClaimedIdentity::User("root"), false, true, false),
            (ClaimedIdentity::User("eve"), true, false, false),
            (ClaimedIdentity::Exempt, true, false, false),
            (ClaimedIdentity::User("root"), false, true, false),
            (ClaimedIdentity::User("eve"), false, false, false),
            (ClaimedIdentity::User("eve"), false, true, false),
        ] {
            let attempt = admission.attempt(claim).await;
            assert_eq!(attempt.is_budgeted(), is_budgeted, "{claim:?}");
            attempt.finish(is_authentic);
            assert_eq!(admission.is_stranger(), is_stranger, "{claim:?}");
        }
    }
}
