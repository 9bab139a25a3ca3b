//! The source of all cryptographic algorithms.

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, X25519};

/// Returns ring's algorithms. The alternative, AWS-LC, adds a post-quantum key exchange, but its C
/// library would add minutes to every build from source.
#[expect(deprecated, reason = "it has no post-quantum key exchange")]
pub(super) fn provider() -> CryptoProvider {
    CryptoProvider {
        // A rustls server selects P-384 whenever both sides support it, in any order. That costs
        // most clients another round trip, and takes most of the time of a handshake.
        kx_groups: vec![X25519, SECP256R1],
        ..rustls::crypto::ring::default_provider()
    }
}
