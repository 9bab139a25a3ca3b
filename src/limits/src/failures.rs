//! The budget of failed logins, which slows down the guessing of passwords.
//!
//! A login waits *before* its password is checked, so the wait reveals nothing. If only failures
//! were delayed, an attacker would take a missing response for a failure and move on. Each check
//! takes a token from the bucket of its address and user name, and a success returns the token.
//!
//! A user who shares both the address and the name with an attacker cannot be distinguished from
//! it. An empty bucket therefore rejects nobody. A connection without an earlier failure goes ahead
//! of the others, and is checked without a token after [`FIRST_LOGIN_WAIT`].

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use xxhash_rust::xxh3::xxh3_64;

/// The time in which a bucket gains one token, and the time in which it fills.
const TOKEN_TIME: Duration = Duration::from_millis(100);
const FILL_TIME: Duration = Duration::from_secs(2);
/// The wait that replaces a token. It is below the clients' timeout.
const FIRST_LOGIN_WAIT: Duration = Duration::from_secs(2);
/// The number of buckets of one address. Names are hashed, so that a bucket does not reveal whether
/// a user exists.
const NAME_CLASSES: u64 = 64;
/// The number of buckets beyond which all further addresses count as one.
const BUCKETS_MAX: usize = 16_384;

/// The buckets of all addresses.
#[derive(Default)]
pub(super) struct FailureBudget {
    /// The buckets by network and class of name.
    buckets: BTreeMap<(Option<IpAddr>, u64), Arc<Bucket>>,
    pruned: Option<Instant>,
}

pub(super) struct Bucket {
    full_at: Mutex<Instant>,
    queue: tokio::sync::Mutex<()>,
    /// The connections with an earlier failure. Together they have one place in `queue`.
    retries: tokio::sync::Mutex<()>,
}

/// The price of one check. It is spent unless it is refunded.
pub(super) struct Token(Arc<Bucket>);

/// Returns an IPv4 address, or the /48 network of an IPv6 address, which one site can own.
fn network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 80 << 80).into(),
        ip => ip,
    }
}

impl FailureBudget {
    /// Returns the bucket for logins as `name` from `ip`.
    pub fn bucket(&mut self, ip: IpAddr, name: &str) -> Arc<Bucket> {
        let now = Instant::now();
        if self.pruned.is_none_or(|pruned| now - pruned >= FILL_TIME) {
            self.pruned = Some(now);
            self.buckets
                .retain(|_, bucket| Arc::strong_count(bucket) > 1 || *bucket.full_at.lock() > now);
        }
        let mut key = (Some(network(ip)), xxh3_64(name.as_bytes()) % NAME_CLASSES);
        if self.buckets.len() >= BUCKETS_MAX && !self.buckets.contains_key(&key) {
            key.0 = None;
        }
        let full = || {
            Arc::new(Bucket {
                full_at: Mutex::new(now),
                queue: Default::default(),
                retries: Default::default(),
            })
        };
        self.buckets.entry(key).or_insert_with(full).clone()
    }
}

impl Bucket {
    /// Waits until a connection may have a password checked. Can be cancelled.
    pub async fn turn(self: &Arc<Self>, has_failed: bool) -> Option<Token> {
        if has_failed {
            let _first = self.retries.lock().await;
            return Some(self.token().await);
        }
        timeout(FIRST_LOGIN_WAIT, self.token()).await.ok()
    }

    async fn token(self: &Arc<Self>) -> Token {
        let _first = self.queue.lock().await;
        let full_after = *self.full_at.lock() + TOKEN_TIME;
        if full_after > Instant::now() + FILL_TIME {
            sleep_until(full_after - FILL_TIME).await;
        }
        let mut full_at = self.full_at.lock();
        *full_at = Instant::now().max(*full_at) + TOKEN_TIME;
        Token(self.clone())
    }
}

impl Token {
    pub fn refund(self) {
        *self.0.full_at.lock() -= TOKEN_TIME;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_bucket_belongs_to_a_network_and_a_name() {
        let mut budget = FailureBudget::default();
        for (first, second, name, is_shared) in [
            ("10.0.0.1", "::ffff:10.0.0.1", "root", true),
            ("10.0.0.1", "10.0.0.1", "ann", false),
            ("10.0.0.1", "10.0.0.2", "root", false),
            ("2001:db8:1:1::1", "2001:db8:1:ffff::2", "root", true),
            ("2001:db8:1::1", "2001:db8:2::1", "root", false),
        ] {
            let one = budget.bucket(first.parse().unwrap(), "root");
            let other = budget.bucket(second.parse().unwrap(), name);
            assert_eq!(Arc::ptr_eq(&one, &other), is_shared, "{second} {name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_million_addresses_take_bounded_memory() {
        let mut budget = FailureBudget::default();
        for number in 0..1_000_000_u32 {
            budget.bucket(number.to_be_bytes().into(), "root");
        }
        assert_eq!(budget.buckets.len(), BUCKETS_MAX + 1);
        sleep(FILL_TIME).await;
        budget.bucket([10, 0, 0, 1].into(), "root");
        assert_eq!(budget.buckets.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn successes_are_free_and_no_number_of_guessers_locks_a_user_out() {
        let bucket = FailureBudget::default().bucket([10, 0, 0, 1].into(), "root");
        let begun = Instant::now();
        for _ in 0..10_000 {
            bucket.turn(false).await.unwrap().refund();
        }
        assert_eq!(begun.elapsed(), Duration::ZERO);

        let checks = join_all((0..8000).map(|_| bucket.turn(false))).await;
        let early = checks.iter().flatten().count();
        assert!((20..=40).contains(&early), "{early}");
        assert_eq!(begun.elapsed(), FIRST_LOGIN_WAIT);
    }
}
