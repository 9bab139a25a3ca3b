//! The source of all cryptographic algorithms.

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};

/// Returns ring's algorithms. The alternative, AWS-LC, adds a post-quantum key exchange, but its C
/// library would add minutes to every build from source.
#[expect(deprecated, reason = "it has no post-quantum key exchange")]
pub(super) fn provider() -> CryptoProvider {
    CryptoProvider {
        // rustls prefers P-384, which would take most of the time of a handshake.
        kx_groups: vec![X25519, SECP256R1, SECP384R1],
        ..rustls::crypto::ring::default_provider()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preferred_key_exchange_is_x25519() {
        assert_eq!(provider().kx_groups[0].name(), rustls::NamedGroup::X25519);
    }
}
