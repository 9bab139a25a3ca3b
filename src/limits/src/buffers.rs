//! The memory of all client connections: incomplete frames, requests in progress and unwritten
//! responses.
//!
//! Flow control keeps ordinary load below the limit. Large frames are received a few at a time, and
//! a connection with many writes in progress waits while the node has too many. Each address keeps
//! a part of both, so that it never waits for the requests of another address for long. A client
//! can ignore flow control by not finishing its frames or not reading its responses. Whenever the
//! total exceeds the limit, the node therefore closes one connection of the address that holds
//! most: the connection that has held most for longest. The connections of an address that have not
//! logged in count as a separate holder, and have their own turns for large frames.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::{Owner, RequestKind};
use quorumlog_protocol::frame::FRAME_BYTES_MAX;
use quorumlog_raft::NodeId;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SetOnce};
use tokio::time::{Instant, timeout};

use super::allocator::release_free_memory;
use super::resource::Gauge;
use super::responses::{Pool, Recipient, ResponseMemory};

/// Holdings are rounded down to this many bytes, so that most requests change no shared counter.
const GRANULE_BYTES: u64 = 4 * 1024;
/// The longest time that a large frame waits for the frames of its own address.
const OWN_FRAMES_WAIT: Duration = Duration::from_secs(5);
/// The longest time that it then waits for other addresses. It is below the clients' timeout.
const LARGE_FRAME_WAIT: Duration = Duration::from_millis(1500);
/// The bytes of writes that each connection may always have in progress.
const WRITE_ALLOWANCE_BYTES: u64 = 16 * 1024;
/// The bytes of writes below which an address may always start another write.
const LANE_ALLOWANCE_BYTES: u64 = 1024 * 1024;
/// The most bytes of the limit that flow control divides among writes and large frames. More memory
/// does not make the log faster: further writes would be refused instead of being slowed down.
const FLOW_BYTES_MAX: u64 = 96 * 1024 * 1024;
/// The most bytes of responses for all clients.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The bytes of responses for one peer.
const PEER_RESPONSE_BYTES: usize = 9 * 1024 * 1024;
/// The age in ms beyond which a holding no longer makes its connection more likely to be closed.
const AGE_MAX_MS: u64 = 1000;

/// The longest time for which flow control holds a send that the node has read. The router refuses
/// an older send, because its client is about to time out.
pub const SEND_WAIT_MAX: Duration = Duration::from_secs(2);

/// The classes of writes. Each class has its own flow control, so that acknowledgements and offsets
/// do not wait for sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteClass {
    /// A send.
    Send,
    /// Any other write.
    #[default]
    Command,
}

impl WriteClass {
    /// Returns the class of a write.
    pub fn of(kind: RequestKind) -> WriteClass {
        match kind {
            RequestKind::Send => WriteClass::Send,
            _ => WriteClass::Command,
        }
    }
}

/// The accounts of all connections.
pub struct Buffers {
    gauge: Arc<Gauge>,
    /// The limit, up to [`FLOW_BYTES_MAX`].
    flow_bytes: u64,
    created: Instant,
    /// The highest usage in bytes since free memory was last released.
    peak: AtomicU64,
    holdings: Mutex<BTreeMap<u64, Arc<Holding>>>,
    /// The bytes of large frames that may be received at a time: half of `flow_bytes`.
    large_frames: Arc<Semaphore>,
    /// The bytes of writes in progress by class. Each stays near a sixth of `flow_bytes`.
    writes: [AtomicU64; 2],
    lanes: Mutex<BTreeMap<Owner, Arc<AddressLane>>>,
    /// The queue of the addresses that wait because the sends of all addresses are too many.
    send_queue: tokio::sync::Mutex<()>,
    send_ended: Notify,
    responses: Arc<Pool>,
    peers: Mutex<BTreeMap<NodeId, Arc<Pool>>>,
}

/// The flow control of all connections of one address.
struct AddressLane {
    /// The number of accounts. It changes only under the lock of `Buffers::lanes`.
    connections: AtomicU64,
    /// The bytes of large frames that the address may receive at a time: from users, and from
    /// strangers.
    large_frames: [Arc<Semaphore>; 2],
    writes: [LaneWrites; 2],
}

/// The writes of one class from one address.
#[derive(Default)]
struct LaneWrites {
    bytes: AtomicU64,
    queue: tokio::sync::Mutex<()>,
    ended: Notify,
}

/// The permission to receive a large frame. Dropping it passes the turn on.
pub struct LargeFramePermit(
    #[expect(dead_code, reason = "held until the drop")] [Option<OwnedSemaphorePermit>; 2],
);

struct Holding {
    owner: Owner,
    is_stranger: AtomicBool,
    bytes: AtomicU64,
    /// The time at which the holding last was empty or shrank, in ms after `Buffers::created`.
    since_ms: AtomicU64,
    evicted: SetOnce<()>,
    recipient: Recipient,
}

/// The memory of one connection. Dropping the account releases it.
pub struct Account {
    buffers: Arc<Buffers>,
    id: u64,
    holding: Arc<Holding>,
    lane: Arc<AddressLane>,
    writes: [AtomicU64; 2],
}

impl Buffers {
    pub(super) fn new(gauge: Arc<Gauge>) -> Arc<Buffers> {
        let flow_bytes = gauge.limit.min(FLOW_BYTES_MAX);
        Arc::new(Buffers {
            flow_bytes,
            created: Instant::now(),
            peak: AtomicU64::new(0),
            holdings: Mutex::default(),
            large_frames: Arc::new(Semaphore::new(flow_bytes as usize / 2)),
            writes: Default::default(),
            lanes: Mutex::default(),
            send_queue: tokio::sync::Mutex::default(),
            send_ended: Notify::new(),
            responses: Pool::new((gauge.limit / 4).min(RESPONSE_BYTES_MAX) as usize),
            peers: Mutex::default(),
            gauge,
        })
    }

    /// Opens the account of the connection `id`.
    pub fn open(self: &Arc<Self>, id: u64, owner: Owner) -> Account {
        let lane = self.join_lane(owner);
        let holding = Arc::new(Holding {
            owner,
            is_stranger: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            since_ms: AtomicU64::new(0),
            evicted: SetOnce::new(),
            recipient: Recipient::new(self.responses.clone(), owner, Some(id)),
        });
        self.holdings.lock().insert(id, holding.clone());
        Account {
            lane,
            buffers: self.clone(),
            id,
            holding,
            writes: Default::default(),
        }
    }

    fn join_lane(&self, owner: Owner) -> Arc<AddressLane> {
        let mut lanes = self.lanes.lock();
        let lane = lanes.entry(owner).or_insert_with(|| {
            let large_bytes = (self.flow_bytes / 4).max(FRAME_BYTES_MAX as u64);
            Arc::new(AddressLane {
                connections: AtomicU64::new(0),
                large_frames: [(); 2].map(|()| Arc::new(Semaphore::new(large_bytes as usize))),
                writes: Default::default(),
            })
        });
        lane.connections.fetch_add(1, Relaxed);
        lane.clone()
    }

    /// Returns an empty reservation for a response on the connection `id`.
    pub fn response_to_client(&self, id: u64) -> ResponseMemory {
        let recipient = self
            .holdings
            .lock()
            .get(&id)
            .map(|holding| holding.recipient.clone());
        ResponseMemory::new(recipient)
    }

    /// Returns an empty reservation for a response to a read that `peer` has forwarded for `owner`.
    /// The peer limits the responses of each connection.
    pub fn response_to_peer(&self, peer: NodeId, owner: Owner) -> ResponseMemory {
        let mut peers = self.peers.lock();
        let pool = peers
            .entry(peer)
            .or_insert_with(|| Pool::new(PEER_RESPONSE_BYTES));
        ResponseMemory::new(Some(Recipient::new(pool.clone(), owner, None)))
    }

    /// Returns whether the allowances of many addresses are about to fill the write queue.
    fn is_full_of(&self, class: WriteClass) -> bool {
        class == WriteClass::Send
            && self.writes[class as usize].load(Relaxed) >= self.flow_bytes / 3
    }

    fn now_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }

    /// Releases free memory each time that the usage falls by a quarter of the limit from above
    /// half of it. Ordinary load stays below that, and keeps reusing its pages.
    fn release_after_peak(&self) {
        let (used, limit) = (self.gauge.used(), self.gauge.limit);
        let peak = self.peak.fetch_max(used, Relaxed);
        if peak > limit / 2 && used < peak - limit / 4 {
            self.peak.store(used, Relaxed);
            release_free_memory();
        }
    }

    /// Closes one connection if the open connections hold more than the limit.
    fn evict(&self) {
        let mut holdings = self.holdings.lock();
        let holder = |holding: &Holding| (holding.owner, holding.is_stranger.load(Relaxed));
        // Omits the responses that a client still has time to read. gRPC holds each of them twice.
        let leased = self.responses.leased_bytes();
        let unleased = |id: &u64, holding: &Holding| {
            let bytes = holding.bytes.load(Relaxed);
            bytes.saturating_sub(2 * leased.get(id).unwrap_or(&0))
        };
        let mut by_owner = BTreeMap::<_, u64>::new();
        let mut total = 0;
        for (id, holding) in holdings.iter() {
            total += holding.bytes.load(Relaxed);
            *by_owner.entry(holder(holding)).or_default() += unleased(id, holding);
        }
        // The gauge also counts connections that are closed already and still release memory.
        let is_over = total > self.gauge.limit;
        let largest = by_owner.into_iter().max_by_key(|(_, held)| *held);
        let Some((largest @ (owner, _), held)) = largest.filter(|_| is_over) else {
            return;
        };
        let now_ms = self.now_ms();
        let cost = |id: &u64, holding: &Holding| {
            let age_ms = now_ms.saturating_sub(holding.since_ms.load(Relaxed));
            unleased(id, holding) * (1 + age_ms.min(AGE_MAX_MS))
        };
        let own = holdings
            .iter()
            .filter(|(_, holding)| holder(holding) == largest);
        let victim = own
            .max_by_key(|(id, held)| cost(id, held))
            .map(|(id, _)| *id);
        if let Some(victim) = victim.and_then(|id| holdings.remove(&id)) {
            let _is_first = victim.evicted.set(());
            self.gauge.reject(owner, held);
        }
    }
}

/// Sets `own` to `bytes`, rounded down, and adds the difference to `total`. Returns the old and the
/// new value if they differ.
fn update(own: &AtomicU64, total: &AtomicU64, bytes: usize) -> Option<(u64, u64)> {
    let (before, now) = (own.load(Relaxed), bytes as u64 & !(GRANULE_BYTES - 1));
    if before == now {
        return None;
    }
    own.store(now, Relaxed);
    total.fetch_add(now.wrapping_sub(before), Relaxed);
    Some((before, now))
}

impl Account {
    /// Sets the bytes that the connection holds, and the parts of them that are writes in progress,
    /// by [`WriteClass`]. Calls must not be concurrent. May evict any connection.
    pub fn set(&self, bytes: usize, write_bytes: [usize; 2]) {
        let Account {
            buffers, holding, ..
        } = self;
        for class in [WriteClass::Send, WriteClass::Command] {
            self.set_writes(class, write_bytes[class as usize]);
        }
        let Some((before, now)) = update(&holding.bytes, &buffers.gauge.used, bytes) else {
            return;
        };
        if before == 0 || now < before {
            holding.since_ms.store(buffers.now_ms(), Relaxed);
        }
        buffers.release_after_peak();
        if now > before && buffers.gauge.used() > buffers.gauge.limit {
            buffers.evict();
        }
    }

    fn set_writes(&self, class: WriteClass, bytes: usize) {
        let at = class as usize;
        if let Some((before, now)) = update(&self.writes[at], &self.buffers.writes[at], bytes) {
            let lane = &self.lane.writes[at];
            lane.bytes.fetch_add(now.wrapping_sub(before), Relaxed);
            if now < before && self.has_write_capacity(class) {
                lane.ended.notify_one();
            }
            if now < before && class == WriteClass::Send {
                self.buffers.send_ended.notify_one();
            }
        }
    }

    /// Records whether the connection still has to log in.
    pub fn set_stranger(&self, is_stranger: bool) {
        self.holding.is_stranger.store(is_stranger, Relaxed);
    }

    /// Returns whether the connection must be closed because it holds too much.
    pub fn is_evicted(&self) -> bool {
        self.holding.evicted.initialized()
    }

    /// Resolves when [`Account::is_evicted`] is true.
    pub async fn evicted(&self) {
        self.holding.evicted.wait().await;
    }

    /// Waits for the turn to receive a frame of `bytes` bytes. The frame may be received
    /// without a turn too, because the other frames may never be finished.
    pub async fn large_frame_permit(&self, bytes: usize) -> LargeFramePermit {
        let take = async |from: &Arc<Semaphore>, within| {
            let permit = from.clone().acquire_many_owned(u32::try_from(bytes).ok()?);
            timeout(within, permit).await.ok()?.ok()
        };
        let lane = &self.lane.large_frames[usize::from(self.holding.is_stranger.load(Relaxed))];
        let Some(own) = take(lane, OWN_FRAMES_WAIT).await else {
            return LargeFramePermit([None, None]);
        };
        LargeFramePermit([
            Some(own),
            take(&self.buffers.large_frames, LARGE_FRAME_WAIT).await,
        ])
    }

    /// Returns whether the node has few writes in progress, or this address has.
    fn has_write_capacity(&self, class: WriteClass) -> bool {
        self.buffers.writes[class as usize].load(Relaxed) < self.buffers.flow_bytes / 6
            || self.lane.writes[class as usize].bytes.load(Relaxed) < LANE_ALLOWANCE_BYTES
    }

    /// Returns whether the connection may start a write of `bytes` bytes without waiting.
    pub fn may_write(&self, class: WriteClass, bytes: usize) -> bool {
        (self.has_write_capacity(class) && !self.buffers.is_full_of(class))
            || self.writes[class as usize].load(Relaxed) + bytes as u64 <= WRITE_ALLOWANCE_BYTES
    }

    /// Waits until the address may start another write. Its connections are served in order. The
    /// wait can be cancelled.
    pub async fn wait_for_write_memory(&self, class: WriteClass) {
        let lane = &self.lane.writes[class as usize];
        let _first = lane.queue.lock().await;
        while !self.has_write_capacity(class) {
            lane.ended.notified().await;
        }
        if self.buffers.is_full_of(class) {
            let _first = self.buffers.send_queue.lock().await;
            while self.buffers.is_full_of(class) {
                self.buffers.send_ended.notified().await;
            }
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set(0, [0; 2]);
        self.buffers.holdings.lock().remove(&self.id);
        let mut lanes = self.buffers.lanes.lock();

        if self.lane.connections.fetch_sub(1, Relaxed) == 1 {
            lanes.remove(&self.holding.owner);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Resource;
    use crate::allocator::RELEASES;

    const MIB: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_large_holding_of_the_largest_owner_is_evicted() {
        let buffers = Buffers::new(Arc::new(Gauge::new(Resource::Buffers, 10 << 20)));
        let open = |id, host| buffers.open(id, Owner::of_address([10, 0, 0, host].into()));
        let accounts = [open(0, 1), open(1, 2), open(2, 2), open(3, 2)];
        accounts[0].set(4 * MIB, [0; 2]);
        accounts[1].set(MIB, [0; 2]);
        accounts[2].set(2 * MIB, [0; 2]);
        tokio::time::advance(Duration::from_millis(100)).await;
        accounts[3].set(4 * MIB, [0; 2]);
        let evicted = accounts.each_ref().map(Account::is_evicted);
        assert_eq!(evicted, [false, false, true, false]);

        // The evicted connection has not released its memory yet.
        accounts[3].set(4 * MIB + MIB / 2, [0; 2]);
        assert_eq!(buffers.gauge.rejections(), 1);
        drop(accounts);
        assert_eq!(buffers.gauge.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn free_memory_is_released_only_after_a_peak() {
        let buffers = Buffers::new(Arc::new(Gauge::new(Resource::Buffers, 8 << 20)));
        let account = buffers.open(0, Owner::of_address([10, 0, 0, 1].into()));
        let before = RELEASES.get();
        for (mib, releases) in [
            (4, 0),
            (0, 0),
            (8, 0),
            (6, 0),
            (5, 1),
            (2, 2),
            (0, 2),
            (5, 2),
        ] {
            account.set(mib * MIB, [0; 2]);
            assert_eq!(RELEASES.get() - before, releases, "at {mib} MiB");
        }
        drop(account);
        assert_eq!(RELEASES.get() - before, 3, "after the connection's end");
    }

    #[tokio::test(start_paused = true)]
    async fn strangers_neither_delay_nor_evict_a_user_at_their_address() {
        let buffers = Buffers::new(Arc::new(Gauge::new(Resource::Buffers, 96 << 20)));
        let open = |id| buffers.open(id, Owner::of_address([10, 0, 0, 1].into()));
        let (user, strangers) = (open(0), (1..100).map(open).collect::<Vec<_>>());
        user.set(4 * MIB, [0; 2]);
        for stranger in &strangers {
            stranger.set_stranger(true);
            stranger.set(MIB, [0; 2]);
        }
        let _held = strangers[0].large_frame_permit(16 * MIB).await;
        let begun = Instant::now();
        user.large_frame_permit(16 * MIB).await;
        assert!(begun.elapsed().is_zero() && !user.is_evicted());
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_limit_admits_no_more_writes() {
        let buffers = Buffers::new(Arc::new(Gauge::new(Resource::Buffers, 1 << 30)));
        let account = buffers.open(0, Owner::of_address([10, 0, 0, 1].into()));
        account.set(0, [16 * MIB, 0]);
        assert!(!account.may_write(WriteClass::Send, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_cannot_hold_all_turns() {
        let buffers = Buffers::new(Arc::new(Gauge::new(Resource::Buffers, 96 << 20)));
        let open = |id, host| buffers.open(id, Owner::of_address([10, 0, 0, host].into()));
        let (hog, other) = (open(0, 1), open(1, 2));
        hog.set(0, [20 * MIB, 0]);
        assert!(!hog.may_write(WriteClass::Send, MIB));
        assert!(hog.may_write(WriteClass::Command, MIB));
        assert!(other.may_write(WriteClass::Send, 4 * MIB));

        let mut held = Vec::new();
        for _ in 0..4 {
            held.push(hog.large_frame_permit(16 * MIB).await);
        }
        let begun = Instant::now();
        other.large_frame_permit(16 * MIB).await;
        assert_eq!(begun.elapsed(), Duration::ZERO);
        drop((hog, other));
        assert!(buffers.lanes.lock().is_empty());
    }
}
