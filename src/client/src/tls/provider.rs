//! The source of all cryptographic algorithms.

use rustls::crypto::CryptoProvider;

/// Returns ring's algorithms. The alternative, AWS-LC, adds a post-quantum key exchange, but its C
/// library would add minutes to every build from source.
#[expect(deprecated, reason = "it has no post-quantum key exchange")]
pub(super) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
