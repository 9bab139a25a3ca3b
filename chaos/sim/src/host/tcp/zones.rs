//! Distance: machines in different zones, and TCP's congestion window on the paths between them.
//!
//! A machine sends to the other zones through one bottleneck with a FIFO queue. The model loses no
//! packets. A sender whose data exceeds the queue is only slowed down.

/// The initial congestion window in bytes: ten packets (RFC 6928).
const WINDOW_INITIAL: usize = 14_600;
/// The minimum retransmission timeout of Linux. An unused window halves after each timeout
/// (RFC 2861).
const DECAY_MS: u64 = 200;

/// The paths between machines that each have a zone of their own.
#[derive(Clone, Copy, Debug)]
pub struct Zones {
    /// The machines below this index are in zones. All others are close to every machine.
    pub machines: usize,
    /// The delay in each direction.
    pub delay_ms: u64,
    /// The largest amount by which the delay of one segment differs. It must not exceed the delay.
    pub jitter_ms: u64,
    /// The rate at which one machine can send to all other zones together.
    pub bytes_per_ms: usize,
    /// The longest time that a segment waits behind the data of other connections.
    pub queue_ms: u64,
}

/// The slow start of one direction of a connection.
#[derive(Clone, Copy)]
pub(super) struct Congestion {
    /// The number of bytes that can pass in one round trip.
    pub window: usize,
    /// The start of the current round trip, and the bytes that have passed in it.
    round_ms: u64,
    pub used: usize,
    /// The time at which the window was last needed, or last decayed.
    validated_ms: u64,
}

impl Congestion {
    pub const INITIAL: Congestion = Congestion {
        window: WINDOW_INITIAL,
        round_ms: 0,
        used: 0,
        validated_ms: 0,
    };

    /// Begins the next round trip if the current one has ended.
    pub fn advance(&mut self, now_ms: u64, round_trip_ms: u64) {
        if now_ms < self.round_ms + round_trip_ms {
            return;
        }
        if 2 * self.used >= self.window {
            self.window = 2 * self.used;
            self.validated_ms = self.round_ms;
        }
        let timeouts = (now_ms - self.validated_ms) / (DECAY_MS + round_trip_ms);
        if timeouts > 0 {
            self.window = WINDOW_INITIAL.max(self.window >> timeouts.min(31));
            self.validated_ms = now_ms;
        }
        self.round_ms = now_ms;
        self.used = 0;
    }
}
