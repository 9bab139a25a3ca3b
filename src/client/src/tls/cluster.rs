//! Links on which both ends prove that they hold the cluster secret.
//!
//! Each secret is expanded with HKDF-SHA256 (RFC 5869) into an Ed25519 key pair. A link is TLS 1.3
//! with raw public keys (RFC 7250) and client authentication. Each end presents the key of its
//! first secret, and accepts the keys of all its secrets. The secret itself is never sent.
//!
//! A stranger can learn the public key and test guesses against it, so a secret must be random.

use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorumlog_config::SecretConfig;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};

use super::files::{self, TlsError};
use super::provider::provider;

/// The application protocol (ALPN) of a link.
pub(super) const PROTOCOL: &[u8] = b"quorumlog-cluster/1";
/// The server name (SNI) with which a holder of the secret connects as an admin, and not as a node.
pub(super) const ADMIN_NAME: &str = "admin";
const SECRET_BYTES_MIN: usize = 32;
/// The PKCS#8 encoding of an Ed25519 private key, up to its seed (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: &[u8] =
    b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Returns a new secret with 256 random bits.
///
/// # Errors
///
/// Fails if the operating system supplies no random bytes.
pub fn generate_secret() -> std::io::Result<String> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| std::io::Error::other("no random bytes are available"))?;
    Ok(STANDARD.encode(bytes))
}

/// The TLS settings of both ends of a link.
#[derive(Clone)]
pub struct ClusterSecret {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    pub(super) config: SecretConfig,
}

impl ClusterSecret {
    /// Reads the secret file: one secret, or two during a rotation, each on a line. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or does not have one or two secrets of 32 bytes or more.
    pub fn load(config: &SecretConfig) -> Result<ClusterSecret, TlsError> {
        let text = files::read(&config.file)?;
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let secrets = Vec::from_iter(lines.filter(|line| !line.is_empty() && line[0] != b'#'));
        if !(1..=2).contains(&secrets.len())
            || secrets.iter().any(|secret| secret.len() < SECRET_BYTES_MIN)
        {
            let problem = "clusterSecretFile needs one or two lines of at least 32 characters";
            let fix = "Create the file with `quorumlog secret`";
            return Err(TlsError::file(&config.file, problem, fix));
        }
        let keys: Result<Vec<_>, _> = secrets.into_iter().map(key_pair).collect();
        let links = keys.and_then(|keys| ClusterSecret::with_keys(&keys, config));
        links.map_err(TlsError::settings)
    }

    fn with_keys(
        keys: &[Arc<CertifiedKey>],
        config: &SecretConfig,
    ) -> Result<ClusterSecret, Error> {
        let provider = Arc::new(provider());
        let verifier = Arc::new(KnownKeys {
            keys: keys.iter().flat_map(|key| key.cert.clone()).collect(),
            algorithms: provider.signature_verification_algorithms,
        });
        let own = &keys[0];
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                own.clone(),
            )));
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(
                own.clone(),
            )));
        // Every link proves the secret with a full handshake.
        (client.resumption, server.send_tls13_tickets) = (Resumption::disabled(), 0);
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(ClusterSecret {
            client: Arc::new(client),
            server: Arc::new(server),
            config: config.clone(),
        })
    }
}

fn key_pair(secret: &[u8]) -> Result<Arc<CertifiedKey>, Error> {
    let failed = || Error::General("cannot derive a key from the secret".into());
    let mut seed = [0; 32];
    let extracted = Salt::new(HKDF_SHA256, PROTOCOL).extract(secret);
    let expanded = extracted.expand(&[b"ed25519 seed"], HKDF_SHA256);
    expanded
        .and_then(|key| key.fill(&mut seed))
        .map_err(|_| failed())?;
    let signer = any_eddsa_type(&PrivatePkcs8KeyDer::from(
        [ED25519_PKCS8_PREFIX, &seed].concat(),
    ))?;
    let public = signer.public_key().ok_or_else(failed)?.to_vec();
    Ok(Arc::new(CertifiedKey::new(vec![public.into()], signer)))
}

/// Accepts the other end of a link if it signs the handshake with one of the keys.
struct KnownKeys {
    keys: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl fmt::Debug for KnownKeys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("KnownKeys")
    }
}

impl KnownKeys {
    fn check(&self, key: &CertificateDer<'_>) -> Result<(), Error> {
        let is_known = self.keys.iter().any(|known| known.as_ref() == key.as_ref());
        let unknown = || Error::General("the other end has a different cluster secret".into());
        is_known.ok_or_else(unknown)
    }
}

/// The methods that the verifiers of both ends share.
macro_rules! raw_key_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("a link needs TLS 1.3".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = key.as_ref().into();
            verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for KnownKeys {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }

    raw_key_signatures!();
}

impl ClientCertVerifier for KnownKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }

    raw_key_signatures!();
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::recorded::Samples;

    use super::*;

    #[test]
    fn the_key_of_a_secret_is_frozen() {
        let mut samples = Samples::default();
        let key = key_pair(&[7; 32]).unwrap();
        samples.add("public key", &key.cert[0]);
        samples.assert_recorded("level-1/cluster-key.txt");
    }

    #[test]
    fn the_name_of_the_protocol_is_frozen() {
        assert_eq!(PROTOCOL, b"quorumlog-cluster/1");
    }
}
