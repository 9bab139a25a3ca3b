//! Flow control: the buffers of a socket, the bandwidth of a link, and the paths between zones.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Buffers, Endpoint, Machine, Network, Segment, State, Zones, wake};

impl Network {
    /// Changes the buffers of all sockets. Buffered data is kept.
    pub fn set_buffers(&self, buffers: Buffers) {
        self.state().buffers = buffers;
    }

    /// Sets or removes the bandwidth of one direction of a link. Its connections get equal shares.
    pub fn set_bandwidth(&self, from: Machine, to: Machine, bytes_per_ms: Option<usize>) {
        self.state()
            .links
            .entry((from, to))
            .or_default()
            .bytes_per_ms = bytes_per_ms;
    }

    /// Sets or removes the zones. A bandwidth of a single link takes precedence over their rate.
    pub fn set_zones(&self, zones: Option<Zones>) {
        self.state().zones = zones;
    }

    /// Sets or removes the size above which one direction of a link drops segments, as a path MTU
    /// black hole does (RFC 2923). A dropped segment blocks its connection.
    pub fn set_black_hole(&self, from: Machine, to: Machine, bytes_max: Option<usize>) {
        let mut state = self.state();
        state.links.entry((from, to)).or_default().segment_bytes_max = bytes_max;
    }

    /// Returns the number of times that a write has found its send buffer full.
    pub fn blocked_writes(&self) -> u64 {
        self.state().blocked_writes
    }

    /// Returns the number of writes that have accepted only a part of their data.
    pub fn short_writes(&self) -> u64 {
        self.state().short_writes
    }
}

/// A bottleneck: one direction of a link, or all links from one machine to the other zones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ThinLink {
    from: Machine,
    to: Option<Machine>,
    bytes_per_ms: usize,
}

impl State {
    /// Returns whether the next segment of `endpoint` is too large for its link to `to`.
    pub(super) fn drops_next_segment(&self, endpoint: &Endpoint, to: Machine) -> bool {
        let link = self.links.get(&(endpoint.owner.machine, to));
        let bytes_max = link.and_then(|link| link.segment_bytes_max);
        let next = endpoint.outgoing.front().zip(bytes_max);
        next.is_some_and(|((_, segment), bytes_max)| segment.data_bytes() > bytes_max)
    }

    /// Returns the link over which an endpoint sends, if its bandwidth is limited.
    pub(super) fn thin_link(&self, id: u64) -> Option<ThinLink> {
        let endpoint = self.endpoints.get(&id)?;
        let from = endpoint.owner.machine;
        let to = *self.addresses.get(&endpoint.remote)?;
        let link = self.links.get(&(from, to));
        let (to, bytes_per_ms) = match link.and_then(|link| link.bytes_per_ms) {
            Some(bytes_per_ms) => (Some(to), bytes_per_ms),
            None => (None, self.zones_of(endpoint)?.bytes_per_ms),
        };
        Some(ThinLink {
            from,
            to,
            bytes_per_ms,
        })
    }

    /// Delivers the data that each link carries in `elapsed_ms`, with max-min fairness among the
    /// endpoints that send over it.
    pub(super) fn share_links(&mut self, senders: BTreeMap<ThinLink, Vec<u64>>, elapsed_ms: u64) {
        for (link, mut ids) in senders {
            let mut left = link.bytes_per_ms * elapsed_ms as usize;
            ids.sort_by_key(|id| self.endpoints[id].outgoing_bytes.min(self.window(*id)));
            for (served, id) in ids.iter().enumerate() {
                left -= self.deliver_congested(*id, left / (ids.len() - served));
                self.remove_if_finished(*id);
            }
        }
    }

    /// Returns the zones if `endpoint` sends from one zone to another.
    fn zones_of(&self, endpoint: &Endpoint) -> Option<Zones> {
        let zones = self.zones?;
        let to: Machine = *self.addresses.get(&endpoint.remote)?;
        (endpoint.owner.machine.max(to) < zones.machines).then_some(zones)
    }

    /// Returns the time that the next segment of an endpoint needs to reach another zone.
    pub(super) fn distance_ms(&mut self, id: u64) -> Option<u64> {
        let sender = self.endpoints.get(&id)?;
        let zones = self.zones_of(sender)?;
        let bottleneck = self.thin_link(id)?;
        let neighbours = self.endpoints.iter().filter(|(other, endpoint)| {
            **other != id
                && endpoint.owner.machine == sender.owner.machine
                && self.thin_link(**other).as_ref() == Some(&bottleneck)
        });
        let in_flight: usize = neighbours
            .map(|(_, endpoint)| endpoint.outgoing_bytes.min(endpoint.congestion.window))
            .sum();
        let queued_ms =
            ((in_flight / bottleneck.bytes_per_ms) as u64).saturating_sub(zones.delay_ms);
        let jitter_ms = self.rng.below(2 * zones.jitter_ms as usize + 1) as u64;
        Some(zones.delay_ms - zones.jitter_ms + jitter_ms + queued_ms.min(zones.queue_ms))
    }

    /// Delivers up to `bytes_max` bytes of an endpoint within its congestion window, and returns
    /// their number.
    fn deliver_congested(&mut self, id: u64, bytes_max: usize) -> usize {
        let Some(zones) = self.zones_of(&self.endpoints[&id]) else {
            return self.deliver_arrivals(id, bytes_max);
        };
        let mut congestion = self.endpoints[&id].congestion;
        congestion.advance(self.now_ms, 2 * zones.delay_ms);
        let bytes = self.deliver_arrivals(id, bytes_max.min(congestion.window - congestion.used));
        congestion.used += bytes;
        // A round trip begins with its first data.
        if let Some(endpoint) = self.endpoints.get_mut(&id).filter(|_| bytes > 0) {
            endpoint.congestion = congestion;
        }
        bytes
    }

    /// Returns the free space in the receive buffer of an endpoint's peer. A peer that has ended
    /// does not hold data back, so that the sender gets its reset.
    pub(super) fn window(&self, id: u64) -> usize {
        let peer = self.endpoints.get(&(id ^ 1));
        let peer = peer.filter(|peer| !peer.is_closed && peer.error.is_none());
        peer.map_or(usize::MAX, |peer| {
            self.buffers.bytes.saturating_sub(peer.incoming_bytes)
        })
    }

    /// Returns `length`, or sometimes a smaller positive number.
    pub(super) fn shorten(&mut self, length: usize) -> usize {
        let percent = self.buffers.short_write_percent;
        if percent > 0 && self.rng.percent(percent) {
            1 + self.rng.below(length)
        } else {
            length
        }
    }

    /// Sends `data`, which must not be empty, in one or two segments.
    pub(super) fn send_data(&mut self, id: u64, data: &[u8]) {
        let (first, second) = data.split_at(self.shorten(data.len()));
        for part in [first, second].into_iter().filter(|part| !part.is_empty()) {
            self.send(id, Segment::Data(Bytes::copy_from_slice(part)));
        }
    }
}

impl Segment {
    pub(super) fn data_bytes(&self) -> usize {
        match self {
            Segment::Data(bytes) => bytes.len(),
            _ => 0,
        }
    }
}

impl Endpoint {
    /// Takes the first outgoing segment, or its first `bytes_max` bytes.
    pub(super) fn take_outgoing(&mut self, bytes_max: usize) -> Option<Segment> {
        let segment = match &mut self.outgoing.front_mut()?.1 {
            Segment::Data(_) if bytes_max == 0 => return None,
            Segment::Data(bytes) if bytes.len() > bytes_max => {
                Segment::Data(bytes.split_to(bytes_max))
            }
            _ => self.outgoing.pop_front()?.1,
        };
        self.outgoing_bytes -= segment.data_bytes();
        wake(&mut self.write_waker);
        Some(segment)
    }

    pub(super) fn discard_outgoing(&mut self) {
        self.outgoing.clear();
        self.outgoing_bytes = 0;
        wake(&mut self.write_waker);
    }
}
