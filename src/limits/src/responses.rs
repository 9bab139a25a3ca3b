//! Flow control for the records of pulls and pops: a read reserves their memory before it builds
//! them, and keeps it until the client has read them.
//!
//! A reservation passes two limits, in this order:
//!
//! 1. The *window* of its connection. The reads of a slow client wait here, behind the client's own
//!    responses, however many queues the client has.
//! 2. The [`Pool`] of the node. A reservation must leave as many bytes free as its *claim*: its own
//!    size, plus the bytes that its connection and its address already hold. Large holders thus
//!    stop first, and leave memory for a client that reads promptly. This is the dynamic threshold
//!    of Choudhury and Hahne for shared buffers.
//!
//! Small claims could overtake a large claim for ever. An address with unread responses therefore
//! gets nothing while an address without them waits. Also, one waiting read at a time is admitted
//! in addition to the pool. The addresses take turns in that.
//!
//! A reservation in the pool of the clients is a lease. After the time in which the client should
//! have read the response, the bytes count only against the window and `maxClientBufferBytes`. At
//! that limit, a client that does not read loses its connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorumlog_api::Owner;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

/// A response of up to this many bytes needs about as much memory as its long poll did.
pub const UNRESERVED_BYTES_MAX: usize = 4 * 1024;
/// The bytes of responses that one connection may hold. A larger response takes the whole window.
const WINDOW_BYTES: usize = 1024 * 1024;
/// A connection with more unwritten bytes is *backlogged*, and its pops take no messages. A full
/// window must exceed this amount.
pub const BACKLOG_BYTES: usize = WINDOW_BYTES / 2;
/// An address that holds less has no unread responses, because the kernel accepts about this much.
const PROMPT_BYTES: usize = 128 * 1024;
/// A lease lasts for this time, and for the time to read the window or the response at this rate.
const READ_GRACE: Duration = Duration::from_secs(2);
const READ_BYTES_PER_SECOND: f64 = 2.0 * 1024.0 * 1024.0;
/// The shortest time between two searches for expired leases.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);

/// The memory for the responses to all clients, or to one peer.
pub(super) struct Pool(Mutex<State>);

/// The number of a reservation, in the order of the requests.
type Ticket = u64;

struct State {
    size: usize,
    /// The bytes of all grants but the extra one.
    used: usize,
    /// The grant that is admitted in addition to the pool.
    extra: Option<Ticket>,
    grants: BTreeMap<Ticket, Grant>,
    /// The granted bytes of each address that has any.
    held: BTreeMap<Owner, usize>,
    /// The queue of each address that has waiting reads.
    queues: BTreeMap<Owner, Queue>,
    last_ticket: Ticket,
    next_expiry: Instant,
}

/// A request for memory of a pool.
#[derive(Clone, Copy)]
struct Demand {
    owner: Owner,
    /// The id of the client's connection. The grants for a peer have none, and never expire.
    connection: Option<u64>,
    bytes: usize,
    /// The sum of `bytes` and the earlier responses in the connection's window.
    own_claim: usize,
}

struct Grant {
    demand: Demand,
    expires: Option<Instant>,
}

#[derive(Default)]
struct Queue {
    /// The next ticket at the time of the address's last extra grant, or 0.
    last_turn: Ticket,
    /// The waiting reads, by `Demand::own_claim`.
    waiters: BTreeMap<(usize, Ticket), (Demand, oneshot::Sender<()>)>,
}

impl State {
    fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        self.last_ticket
    }

    fn held(&self, owner: &Owner) -> usize {
        self.held.get(owner).copied().unwrap_or(0)
    }

    fn claim(&self, demand: &Demand) -> usize {
        let held = self.held(&demand.owner);
        // The grant raises the claims of the address's other connections. Without the last term, it
        // could leave nothing for the prompt client among them.
        demand.own_claim + held + demand.bytes.min(held)
    }

    fn fits(&self, demand: &Demand) -> bool {
        self.used + demand.bytes + self.claim(demand) <= self.size
    }

    /// Returns a test of whether an address need not let the waiting reads of others go first.
    fn has_precedence(&self) -> impl Fn(&Owner) -> bool {
        let is_prompt = |owner: &Owner| self.held(owner) < PROMPT_BYTES;
        let prompt_waits = self.queues.keys().any(is_prompt);
        move |owner| !prompt_waits || is_prompt(owner)
    }

    fn admits(&self, demand: &Demand) -> bool {
        self.fits(demand) && self.has_precedence()(&demand.owner)
    }

    fn grant(&mut self, ticket: Ticket, demand: Demand) {
        if self.extra != Some(ticket) {
            self.used += demand.bytes;
        }
        *self.held.entry(demand.owner).or_default() += demand.bytes;
        let seconds = demand.bytes.max(WINDOW_BYTES) as f64 / READ_BYTES_PER_SECOND;
        let lease = READ_GRACE + Duration::from_secs_f64(seconds);
        let expires = demand.connection.map(|_| Instant::now() + lease);
        self.grants.insert(ticket, Grant { demand, expires });
    }

    /// Ends the grant of `ticket`, if there is one.
    fn revoke(&mut self, ticket: Ticket) {
        let Some(Grant { demand, .. }) = self.grants.remove(&ticket) else {
            return;
        };
        if self.extra.take_if(|extra| *extra == ticket).is_none() {
            self.used -= demand.bytes;
        }
        let held = self.held.get_mut(&demand.owner);
        let held = held.expect("a grant counts for its address");
        *held -= demand.bytes;
        if *held == 0 {
            self.held.remove(&demand.owner);
        }
    }

    /// Removes a read from its queue, if it waits.
    fn dequeue(&mut self, ticket: Ticket, demand: &Demand) -> Option<oneshot::Sender<()>> {
        let queue = self.queues.get_mut(&demand.owner)?;
        let (_, granted) = queue.waiters.remove(&(demand.own_claim, ticket))?;
        if queue.waiters.is_empty() {
            self.queues.remove(&demand.owner);
        }
        Some(granted)
    }

    /// Admits as many waiting reads as possible.
    fn admit_waiters(&mut self) {
        while let Some((ticket, demand)) = self.smallest_claim().or_else(|| self.take_extra()) {
            let granted = self.dequeue(ticket, &demand).expect("the read waits");
            self.grant(ticket, demand);
            // A cancelled read releases its grant itself.
            let _ = granted.send(());
        }
    }

    /// Returns the admissible waiting read with the smallest claim.
    fn smallest_claim(&self) -> Option<(Ticket, Demand)> {
        let has_precedence = self.has_precedence();
        let queues = self.queues.values();
        queues
            .filter_map(|queue| queue.waiters.first_key_value())
            .map(|((_, ticket), (demand, _))| (*ticket, *demand))
            .filter(|(_, demand)| self.fits(demand) && has_precedence(&demand.owner))
            .min_by_key(|(ticket, demand)| (self.claim(demand), *ticket))
    }

    /// Assigns the extra grant, if it is free, to the read that has waited longest. A wait counts
    /// only from the last extra grant of its address.
    fn take_extra(&mut self) -> Option<(Ticket, Demand)> {
        if self.extra.is_some() {
            return None;
        }
        let waits = self.queues.values().flat_map(|queue| {
            let waiters = queue.waiters.iter();
            waiters
                .map(|((_, ticket), (demand, _))| (queue.last_turn.max(*ticket), *ticket, demand))
        });
        let (_, ticket, &demand) = waits.min_by_key(|(since, ticket, _)| (*since, *ticket))?;
        let queue = self.queues.get_mut(&demand.owner).expect("the read waits");
        queue.last_turn = self.last_ticket + 1;
        self.extra = Some(ticket);
        Some((ticket, demand))
    }

    /// Ends the expired leases. Returns the time at which another lease can expire.
    fn expire(&mut self) -> Instant {
        let now = Instant::now();
        if now >= self.next_expiry {
            let grants = self.grants.iter();
            let (expired, valid): (Vec<_>, Vec<_>) = grants
                .filter_map(|(ticket, grant)| Some((*ticket, grant.expires?)))
                .partition(|(_, expires)| *expires <= now);
            for (ticket, _) in expired {
                self.revoke(ticket);
            }
            self.admit_waiters();
            let times = valid.into_iter().map(|(_, expires)| expires);
            let first = times.fold(now + READ_GRACE, Instant::min);
            self.next_expiry = first.max(now + EXPIRY_INTERVAL);
        }
        self.next_expiry
    }
}

impl Pool {
    pub fn new(size: usize) -> Arc<Pool> {
        Arc::new(Pool(Mutex::new(State {
            size,
            used: 0,
            extra: None,
            grants: BTreeMap::new(),
            held: BTreeMap::new(),
            queues: BTreeMap::new(),
            last_ticket: 0,
            next_expiry: Instant::now(),
        })))
    }

    /// Returns the bytes that each connection still has time to read, by the connection's id.
    pub fn leased_bytes(&self) -> BTreeMap<u64, u64> {
        let mut state = self.0.lock();
        state.expire();
        let mut leased = BTreeMap::new();
        for Grant { demand, .. } in state.grants.values() {
            if let Some(id) = demand.connection {
                *leased.entry(id).or_default() += demand.bytes as u64;
            }
        }
        leased
    }

    fn take_if(
        self: &Arc<Self>,
        demand: Demand,
        is_permitted: fn(&State, &Demand) -> bool,
    ) -> Option<Share> {
        let mut state = self.0.lock();
        is_permitted(&state, &demand).then(|| {
            let ticket = state.ticket();
            state.grant(ticket, demand);
            self.share(ticket, demand)
        })
    }

    async fn take(self: &Arc<Self>, demand: Demand) -> Share {
        let (sender, mut granted) = oneshot::channel();
        let share = {
            let mut state = self.0.lock();
            let ticket = state.ticket();
            let queue = state.queues.entry(demand.owner).or_default();
            let key = (demand.own_claim, ticket);
            queue.waiters.insert(key, (demand, sender));
            state.admit_waiters();
            self.share(ticket, demand)
        };
        loop {
            let next_expiry = self.0.lock().expire();
            if timeout_at(next_expiry, &mut granted).await.is_ok() {
                return share;
            }
        }
    }

    fn share(self: &Arc<Self>, ticket: Ticket, demand: Demand) -> Share {
        Share {
            pool: self.clone(),
            ticket,
            demand,
        }
    }
}

/// A grant of a pool, or a place in its queue. Dropping the share gives up either.
struct Share {
    pool: Arc<Pool>,
    ticket: Ticket,
    demand: Demand,
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = self.pool.0.lock();
        if state.dequeue(self.ticket, &self.demand).is_none() {
            state.revoke(self.ticket);
            state.admit_waiters();
        }
    }
}

/// The destination of responses: the connection of a client, or a client at a peer.
#[derive(Clone)]
pub(super) struct Recipient {
    pool: Arc<Pool>,
    owner: Owner,
    connection: Option<u64>,
    /// The free bytes of the window.
    window: Arc<Semaphore>,
}

impl Recipient {
    /// Creates a recipient with a window of its own.
    pub fn new(pool: Arc<Pool>, owner: Owner, connection: Option<u64>) -> Recipient {
        Recipient {
            pool,
            owner,
            connection,
            window: Arc::new(Semaphore::new(WINDOW_BYTES)),
        }
    }

    /// Describes a demand for `bytes`, which have already taken their part of the window.
    fn demand(&self, bytes: usize) -> Demand {
        Demand {
            owner: self.owner,
            connection: self.connection,
            bytes,
            own_claim: bytes.max(WINDOW_BYTES - self.window.available_permits()),
        }
    }
}

/// The memory for the records of one response. Dropping it releases the memory.
#[derive(Default)]
pub struct ResponseMemory {
    /// Without a recipient, nothing is limited.
    recipient: Option<Recipient>,
    bytes: usize,
    shares: Vec<Share>,
    window: Vec<OwnedSemaphorePermit>,
}

impl ResponseMemory {
    pub(super) fn new(recipient: Option<Recipient>) -> ResponseMemory {
        ResponseMemory {
            recipient,
            ..ResponseMemory::default()
        }
    }

    /// Returns the size of the largest response that needs no further memory.
    pub fn bytes(&self) -> usize {
        self.bytes.max(UNRESERVED_BYTES_MAX)
    }

    /// Grows the reservation to `bytes` in total if that needs no wait, and returns whether it did.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes() {
            return true;
        }
        if let Some(recipient) = &self.recipient {
            let permits = window_permits(bytes) - window_permits(self.bytes);
            let Ok(window) = recipient.window.clone().try_acquire_many_owned(permits) else {
                return false;
            };
            let demand = recipient.demand(bytes - self.bytes);
            let Some(share) = recipient.pool.take_if(demand, State::admits) else {
                return false;
            };
            self.window.push(window);
            self.shares.push(share);
        }
        self.bytes = bytes;
        true
    }

    /// Like [`ResponseMemory::try_grow`], for records that exist already and must not be dropped.
    /// They may exceed the window, and the pool by half of its size. The bytes of their address
    /// count twice, so that one address cannot fill the pool.
    pub fn try_overdraw(&mut self, bytes: usize) -> bool {
        if self.try_grow(bytes) {
            return true;
        }
        let fits = |pool: &State, demand: &Demand| {
            pool.used + demand.bytes + pool.held(&demand.owner) <= pool.size * 3 / 2
        };
        let recipient = self.recipient.as_ref().expect("the memory is limited");
        let demand = recipient.demand(bytes - self.bytes);
        let Some(share) = recipient.pool.take_if(demand, fits) else {
            return false;
        };
        self.shares.push(share);
        self.bytes = bytes;
        true
    }

    /// Releases the reservation, and waits for `bytes`. The wait can be cancelled.
    ///
    /// Without the release, two reads could each hold memory that the other read waits for.
    pub async fn wait(&mut self, bytes: usize) {
        self.release();
        if let Some(recipient) = &self.recipient {
            let window = recipient.window.clone();
            let window = window.acquire_many_owned(window_permits(bytes)).await;
            let share = recipient.pool.take(recipient.demand(bytes)).await;
            self.window.push(window.expect("a window stays open"));
            self.shares.push(share);
        }
        self.bytes = bytes;
    }

    /// Releases the reservation.
    pub fn release(&mut self) {
        *self = ResponseMemory::new(self.recipient.take());
    }

    /// Passes the reservation on to `records`, until their last reference is dropped.
    pub fn attach(self, records: &mut Bytes) {
        if records.len() > UNRESERVED_BYTES_MAX {
            *records = holding(std::mem::take(records), self);
        }
    }
}

fn window_permits(bytes: usize) -> u32 {
    bytes.min(WINDOW_BYTES) as u32
}

struct Holding<T>(Bytes, T);

impl<T> AsRef<[u8]> for Holding<T> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Returns the same bytes, which keep `guard` until their last reference is dropped.
pub fn holding(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Holding(bytes, guard))
}

#[cfg(test)]
mod tests;
