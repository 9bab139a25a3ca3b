//! Allocates blocks of eight free loopback ports for nodes. The blocks lie below the ephemeral port
//! range, so that a restarted node finds its ports still free. A process does not reuse a block
//! until it has tried all others.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::cluster::ClusterError;
use crate::simulator;

const FIRST: u32 = 12_000;
/// First port of a simulated machine. Offline commands such as `quorumlog recover` probe the ports
/// of its nodes on the real machine, and must not find the nodes of another test there.
const FIRST_SIMULATED: u32 = 10_000;
const BLOCKS: u32 = 2_000;
/// Number of ports below a node's first port that are reserved too, because the node listens there
/// for the VIP channel.
const BELOW: u16 = 2;
const BLOCK: u16 = BELOW + 8;

static GIVEN: AtomicU32 = AtomicU32::new(0);

/// Returns the first of eight free ports. Each process starts its search at a different block, so
/// that concurrent test runs rarely collide.
pub fn block() -> Result<u16, ClusterError> {
    // A simulated machine has its own ports, and must get the same ones in every run.
    let is_simulated = simulator::installed().is_some();
    let (first, start) = match is_simulated {
        true => (FIRST_SIMULATED, 0),
        false => (FIRST, start()),
    };
    for _ in 0..BLOCKS {
        let number = (start + GIVEN.fetch_add(1, Ordering::Relaxed)) % BLOCKS;
        let base = first + number * u32::from(BLOCK);
        let base = u16::try_from(base).unwrap_or(u16::MAX - BLOCK);
        if is_simulated || (base..base + BLOCK).all(is_free) {
            return Ok(base + BELOW);
        }
    }
    Err(ClusterError::NoPorts { count: BLOCK })
}

fn start() -> u32 {
    static START: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    *START.get_or_init(|| {
        let nanos = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.subsec_nanos());
        std::process::id().wrapping_mul(397).wrapping_add(nanos) % BLOCKS
    })
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}
