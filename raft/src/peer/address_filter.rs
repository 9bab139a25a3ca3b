//! Source address check of the peer port, for callers that have not proved the cluster secret.
//!
//! A caller is accepted if its IP address belongs to this machine, to the whitelist, or to a node
//! of the group. The check runs before any byte is read or written. It is not authentication:
//! every process on an accepted machine passes it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ipnet::IpNet;
use parking_lot::{Mutex, RwLock};
use quorumlog_runtime::env::Net;
use tokio::time::{Instant, timeout};

/// Minimum time between two rounds of DNS lookups, so that unknown callers cannot flood DNS.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval within which a rejected address is logged only once. At most [`LOGGED_MAX`] addresses
/// are logged per interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const LOGGED_MAX: usize = 16;

/// Decides which IP addresses may connect to the peer port.
pub(crate) struct AddressFilter {
    whitelist: RwLock<Vec<IpNet>>,
    net: Arc<dyn Net>,
    /// The last successful lookup of each member that is addressed by host name.
    resolved: Mutex<BTreeMap<String, Vec<IpAddr>>>,
    /// The earliest time of the next round of DNS lookups. Locked during a round.
    next_lookup: tokio::sync::Mutex<Instant>,
    /// The start of the current log interval, and the addresses logged in it.
    logged: Mutex<(Instant, BTreeSet<IpAddr>)>,
}

impl AddressFilter {
    pub(crate) fn new(whitelist: Vec<IpNet>, net: Arc<dyn Net>) -> AddressFilter {
        AddressFilter {
            whitelist: whitelist.into(),
            net,
            resolved: Mutex::default(),
            next_lookup: Instant::now().into(),
            logged: Mutex::new((Instant::now(), BTreeSet::new())),
        }
    }

    /// Replaces the whitelist, for new connections.
    pub(crate) fn set_whitelist(&self, networks: Vec<IpNet>) {
        *self.whitelist.write() = networks;
    }

    /// Returns whether `ip` may connect, and logs a rejection. `members` holds the `host:port`
    /// addresses of the group's nodes. Only an unknown caller waits for DNS.
    pub(crate) async fn accepts(&self, ip: IpAddr, members: &[String]) -> bool {
        // A dual-stack socket reports IPv4 callers as IPv4-mapped IPv6 addresses.
        let ip = ip.to_canonical();
        if self.is_member(ip, members)
            || self.whitelist.read().iter().any(|net| net.contains(&ip))
            || self.net.is_local(ip)
        {
            return true;
        }
        let is_member = self.finds_member(ip, members).await;
        if !is_member && self.should_log(ip) {
            tracing::warn!(
                "rejected a connection from {ip} on the peer port: no node of the group has this \
                 address. If the caller is a node, add {ip} to peerWhitelist"
            );
        }
        is_member
    }

    /// Returns whether one of the `members` has the canonical address `ip`. Only a miss waits for
    /// DNS.
    pub(crate) async fn finds_member(&self, ip: IpAddr, members: &[String]) -> bool {
        if !self.is_member(ip, members) {
            self.resolve(members).await;
        }
        self.is_member(ip, members)
    }

    fn is_member(&self, ip: IpAddr, members: &[String]) -> bool {
        let resolved = self.resolved.lock();
        let named = members.iter().filter_map(|member| resolved.get(member));
        let literal = members.iter().filter_map(|member| literal_ip(member));
        let mut all = literal.chain(named.flatten().copied());
        all.any(|known| known.to_canonical() == ip)
    }

    /// Looks up the members' host names, unless that was done recently. A failed lookup keeps the
    /// previous result, so that a DNS outage does not lock members out.
    async fn resolve(&self, members: &[String]) {
        let mut next_lookup = self.next_lookup.lock().await;
        if Instant::now() < *next_lookup {
            return;
        }
        // Set before the lookups too, because the listener may cancel this task.
        *next_lookup = Instant::now() + RESOLVE_INTERVAL;
        let is_name = |member: &&String| !member.is_empty() && literal_ip(member).is_none();
        let names = BTreeSet::from_iter(members.iter().filter(is_name));
        self.resolved.lock().retain(|name, _| names.contains(name));
        join_all(names.into_iter().map(|name| async move {
            if let Ok(Ok(found)) = timeout(RESOLVE_TIMEOUT, self.net.resolve(name)).await {
                self.resolved.lock().insert(name.clone(), found);
            }
        }))
        .await;
        *next_lookup = Instant::now() + RESOLVE_INTERVAL;
    }

    /// Returns whether a rejection of `ip` may be logged now.
    pub(crate) fn should_log(&self, ip: IpAddr) -> bool {
        let (since, logged) = &mut *self.logged.lock();
        if since.elapsed() >= LOG_INTERVAL {
            *since = Instant::now();
            logged.clear();
        }
        logged.len() < LOGGED_MAX && logged.insert(ip)
    }
}

fn literal_ip(address: &str) -> Option<IpAddr> {
    address.parse().ok().map(|address: SocketAddr| address.ip())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    use futures_util::future::BoxFuture;
    use quorumlog_runtime::env::{PeerListener, PeerStream};
    use tokio::time::sleep;

    use super::*;

    /// Resolves every name to `answer`, or fails if there is none.
    #[derive(Default)]
    struct Dns {
        answer: Mutex<Option<IpAddr>>,
        lookups: AtomicUsize,
    }

    impl Net for Dns {
        fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
            unreachable!()
        }

        fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
            unreachable!()
        }

        fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
            self.lookups.fetch_add(1, SeqCst);
            let found = self.answer.lock().map(|ip| vec![ip]);
            Box::pin(async { found.ok_or(io::ErrorKind::TimedOut.into()) })
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[tokio::test]
    async fn accepts_only_this_machine_the_members_and_the_whitelist() {
        let whitelist = vec!["10.1.0.0/16".parse().unwrap()];
        let filter = AddressFilter::new(whitelist, Arc::new(Dns::default()));
        let members = ["10.0.0.2:1", "[fd00::2]:1", ""].map(String::from);
        for (caller, expected) in [
            ("127.0.0.2", true),
            ("::ffff:127.0.0.1", true),
            ("10.0.0.2", true),
            ("::ffff:10.0.0.2", true),
            ("fd00::2", true),
            ("::ffff:10.1.2.3", true),
            ("10.0.0.3", false),
            ("fd00::3", false),
        ] {
            assert_eq!(
                filter.accepts(ip(caller), &members).await,
                expected,
                "{caller}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_miss_resolves_names_again_at_a_limited_rate() {
        let dns = Arc::new(Dns::default());
        let filter = AddressFilter::new(Vec::new(), dns.clone());
        let members = ["n1.mq:1".to_string()];
        let accepts = async |caller| filter.accepts(caller, &members).await;
        let (old, new) = (ip("10.0.0.2"), ip("10.0.0.3"));
        *dns.answer.lock() = Some(old);
        assert!(accepts(old).await);
        *dns.answer.lock() = Some(new);
        assert!(!accepts(new).await);
        assert_eq!(dns.lookups.load(SeqCst), 1);
        sleep(RESOLVE_INTERVAL).await;
        assert!(accepts(new).await);
        *dns.answer.lock() = None;
        sleep(RESOLVE_INTERVAL).await;
        assert!(!accepts(old).await);
        assert!(accepts(new).await, "a failed lookup keeps the last result");
        assert_eq!(dns.lookups.load(SeqCst), 3);
    }
}
