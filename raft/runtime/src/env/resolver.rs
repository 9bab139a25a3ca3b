//! Name lookups that outlive a connection attempt, and staggered attempts at a name's addresses.
//!
//! Every attempt starts a lookup, unless one is running. Only the first lookup of a name is awaited
//! for long. Later attempts use the last answer if the lookup is slow or fails (RFC 8767), and a
//! late answer serves the next attempt.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::sabotage::{self, Sabotage};

/// Longest wait for the first lookup of a name. A silent DNS server costs 5 s.
const FIRST_WAIT: Duration = Duration::from_secs(12);
/// Longest wait for a later lookup, and shortest time between two lookups of a name.
const REFRESH_WAIT: Duration = Duration::from_millis(250);
/// Duration from which a lookup is logged.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// Delay before the next address is tried in parallel (RFC 8305 section 5).
const STAGGER: Duration = Duration::from_millis(250);
/// Maximum number of names whose answers are kept.
const NAMES_MAX: usize = 1024;

type Answer = Result<Vec<SocketAddr>, String>;
type Lookup = Shared<BoxFuture<'static, Answer>>;

/// Resolves `host:port` addresses for one process.
pub struct Resolver {
    look_up: Box<dyn Fn(String) -> Lookup + Send + Sync>,
    names: Mutex<BTreeMap<String, Name>>,
}

/// The state of one `host:port` address.
struct Name {
    /// The latest lookup, which may have ended.
    lookup: Lookup,
    started: Instant,
    /// The last successful answer, or else the last error.
    known: Option<Answer>,
    /// The last two addresses that have accepted a connection, latest first.
    accepted: Vec<SocketAddr>,
    /// An address at which another process than the wanted peer may answer.
    avoided: Option<SocketAddr>,
    /// Whether a problem was logged, and no lookup has succeeded in time since.
    has_warned: bool,
}

impl Name {
    fn connected(&mut self, target: SocketAddr) {
        self.avoided.take_if(|avoided| *avoided == target);
        self.accepted.retain(|known| *known != target);
        self.accepted.insert(0, target);
        self.accepted.truncate(2);
    }

    /// Records the result of the latest lookup, and returns it if that lookup has ended.
    fn collect(&mut self) -> Option<Answer> {
        let answer = self.lookup.clone().now_or_never()?;
        if answer.is_ok() || !matches!(self.known, Some(Ok(_))) {
            self.known = Some(answer.clone());
        }
        Some(answer)
    }

    /// Returns the best answer so far. Logs a problem that this answer hides.
    fn answer(&mut self, address: &str) -> Answer {
        let is_slow = self.started.elapsed() >= SLOW_AFTER;
        let slow = || format!("the lookup of {address} is slow. Check the DNS servers");
        let problem = match self.collect() {
            Some(Err(error)) => Some(error),
            _ if is_slow => Some(slow()),
            ended => {
                self.has_warned &= ended.is_none();
                None
            }
        };
        let known = self.known.clone().ok_or_else(slow)??;
        if let Some(problem) = problem.filter(|_| !std::mem::replace(&mut self.has_warned, true)) {
            tracing::warn!(last_answer = ?known, "{problem}");
        }
        Ok(known)
    }
}

impl Resolver {
    /// Creates a resolver. A future of `look_up` must progress after its first poll without further
    /// polls, as a timer or a blocking task does.
    pub fn new<F>(look_up: impl Fn(String) -> F + Send + Sync + 'static) -> Resolver
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        let look_up = move |address: String| {
            let lookup = look_up(address.clone());
            let failed = move |error| format!("the lookup of {address} failed: {error}");
            lookup.map(|found| found.map_err(failed)).boxed().shared()
        };
        Resolver {
            look_up: Box::new(look_up),
            names: Mutex::default(),
        }
    }

    fn with_name<T>(&self, address: &str, then: impl FnOnce(&mut Name) -> T) -> T {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(address) {
            let oldest = names.values().map(|name| name.started).min();
            names.retain(|_, name| Some(name.started) > oldest);
        }
        then(names.entry(address.into()).or_insert_with(|| Name {
            lookup: (self.look_up)(address.into()),
            started: Instant::now(),
            known: None,
            accepted: Vec::new(),
            avoided: None,
            has_warned: false,
        }))
    }

    async fn addresses(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (lookup, deadline) = self.with_name(address, |name| {
            if name.collect().is_some() && name.started.elapsed() >= REFRESH_WAIT {
                (name.lookup, name.started) = ((self.look_up)(address.into()), Instant::now());
                name.known
                    .take_if(|_| sabotage::on(Sabotage::LookupNotKept));
            }
            let wait = name.known.as_ref().map_or(FIRST_WAIT, |_| REFRESH_WAIT);
            (name.lookup.clone(), name.started + wait)
        });
        let _ = timeout_at(deadline, lookup).await;
        self.with_name(address, |name| name.answer(address))
            .map_err(io::Error::other)
    }

    /// Returns the IP addresses of `address`. Waits up to 12 s for a new name, and up to 250 ms
    /// otherwise. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if no lookup of the name has succeeded yet.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<IpAddr>> {
        Ok(self
            .addresses(address)
            .await?
            .iter()
            .map(SocketAddr::ip)
            .collect())
    }

    /// Implements [`super::Net::avoid_last`].
    pub fn avoid_last(&self, address: &str) {
        if let Some(name) = self.names.lock().get_mut(address) {
            name.avoided = name.accepted.first().copied();
        }
    }

    /// Returns the first connection that `dial` opens to an address of `address`. If the caller
    /// `verifies_peer`, the last addresses that worked are tried too, even if the name has lost
    /// them.
    ///
    /// # Errors
    ///
    /// Returns the error of the lookup, or of the last attempt.
    pub async fn connect<S, F>(
        &self,
        address: &str,
        verifies_peer: bool,
        dial: impl Fn(SocketAddr) -> F,
    ) -> io::Result<S>
    where
        F: Future<Output = io::Result<S>>,
    {
        if let Ok(literal) = address.parse() {
            return dial(literal).await;
        }
        let mut targets = self.addresses(address).await?;
        self.with_name(address, |name| {
            for known in name.accepted.iter().filter(|_| verifies_peer) {
                targets.extend((!targets.contains(known)).then_some(*known));
            }
            targets.sort_by_key(|target| Some(*target) == name.avoided);
        });
        let (mut targets, mut attempts) = (targets.into_iter(), FuturesUnordered::new());
        let mut failure = io::ErrorKind::AddrNotAvailable.into();
        loop {
            if let Some(target) = targets.next() {
                attempts.push(dial(target).map(move |dialled| (target, dialled)));
            }
            tokio::select! {
                biased;
                ended = attempts.next() => match ended {
                    None => return Err(failure),
                    Some((_, Err(error))) => failure = error,
                    Some((target, Ok(stream))) => {
                        self.with_name(address, |name| name.connected(target));
                        return Ok(stream);
                    }
                },
                () = sleep(STAGGER), if targets.len() > 0 => {}
            }
        }
    }
}

/// Returns the first connection that one of `dials` opens. The dials lead from different source
/// addresses to one target, and start at intervals of [`STAGGER`].
///
/// # Errors
///
/// Returns the error of the first dial. Callers take a refusal for a stopped process, so a firewall
/// that rejects another source must not cause one.
pub(super) async fn from_any_source<S, F>(dials: Vec<F>) -> io::Result<S>
where
    F: Future<Output = io::Result<S>>,
{
    let mut attempts = FuturesUnordered::new();
    for (rank, dial) in (0u32..).zip(dials) {
        attempts.push(async move {
            if rank > 0 {
                sleep(STAGGER * rank).await;
            }
            (rank, dial.await)
        });
    }
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    while let Some(ended) = attempts.next().await {
        match ended {
            (_, Ok(stream)) => return Ok(stream),
            // The host has responded. Further attempts would delay the detection of a stopped peer.
            (0, Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err(error);
            }
            (0, Err(error)) => failure = error,
            _ => {}
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn another_source_is_tried_unless_the_target_responds_to_the_first() {
        use io::ErrorKind::{ConnectionRefused, TimedOut};
        async fn dial((rank, letter): (usize, char)) -> io::Result<usize> {
            match letter {
                'c' => Ok(rank),
                'r' => Err(ConnectionRefused.into()),
                't' => Err(TimedOut.into()),
                _ => std::future::pending().await,
            }
        }
        // A source connects (`c`), is refused (`r`), times out (`t`), or gets no response (`-`).
        for (sources, expected) in [
            ("cc", Ok(0)),
            ("-c", Ok(1)),
            ("trc", Ok(2)),
            ("r-", Err(ConnectionRefused)),
            ("tr", Err(TimedOut)),
        ] {
            let dials: Vec<_> = sources.char_indices().map(dial).collect();
            let result = from_any_source(dials).await;
            assert_eq!(result.map_err(|error| error.kind()), expected, "{sources}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_survive_slow_failing_and_wrong_lookups() {
        let next = Arc::new(Mutex::new((0, Vec::<u16>::new())));
        let answers = next.clone();
        let resolver = Resolver::new(move |_| {
            let (delay_s, ports) = answers.lock().clone();
            sleep(Duration::from_secs(delay_s)).map(move |()| match ports[..] {
                [] => Err(io::Error::other("no such name")),
                _ => Ok(ports
                    .iter()
                    .map(|port| ([10, 0, 0, 1], *port).into())
                    .collect()),
            })
        });
        // Port 0 drops packets, and port 9 refuses connections.
        let dial = async |target: SocketAddr| match target.port() {
            0 => std::future::pending().await,
            9 => Err(io::Error::other("refused")),
            port => Ok(port),
        };
        // Columns: the lookup, whether the peer is verified, the result, and its time in ms.
        for (lookup, verifies_peer, expected, expected_ms) in [
            ((20, vec![]), true, "the lookup of n:1 is slow", 12_000),
            ((5, vec![1]), true, "the lookup of n:1 failed", 250),
            ((5, vec![2]), true, "1", 250),
            ((0, vec![]), true, "2", 0),
            ((0, vec![0, 9, 3]), true, "3", 250),
            ((0, vec![9]), true, "3", 0),
            ((0, vec![9]), false, "refused", 0),
        ] {
            *next.lock() = lookup;
            let begun = Instant::now();
            let result = resolver.connect("n:1", verifies_peer, dial).await;
            let result = result.map_or_else(|error| error.to_string(), |port| port.to_string());
            assert!(result.starts_with(expected), "{result}, not {expected}");
            assert_eq!(begun.elapsed().as_millis(), expected_ms, "{expected}");
            sleep(Duration::from_secs(30)).await;
        }
        // A stranger answers at the name's new address.
        *next.lock() = (0, vec![4]);
        assert_eq!(resolver.connect("n:1", true, dial).await.unwrap(), 4);
        resolver.avoid_last("n:1");
        assert_eq!(resolver.connect("n:1", true, dial).await.unwrap(), 3);
    }
}
