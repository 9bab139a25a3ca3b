//! The server side of TLS on the client ports and the HTTP port.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use quorumlog_config::{SecurityConfig, ServerTlsConfig, TlsMode};
use quorumlog_runtime::crc::crc32c_append;
use quorumlog_runtime::env::PeerStream;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{PeerMisbehaved, ServerConfig, SupportedCipherSuite};
use tokio::io::{AsyncBufRead, AsyncBufReadExt};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::cluster::{ADMIN_NAME, ClusterSecret, PROTOCOL};
use super::files::{self, HANDSHAKE_BYTE, TlsError, Validity};
use super::issuer::generate_key;
use super::provider::provider;

/// Netty's default, which RocketMQ uses. It includes the wait behind other handshakes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const RELOAD_INTERVAL: Duration = Duration::from_millis(500);
/// The most encrypted bytes that a connection buffers for a client that does not read.
const SEND_BUFFER_BYTES: usize = 32 * 1024;

/// The kind of a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// The client does not use TLS.
    Plain,
    /// The client has started a TLS handshake.
    Tls,
}

/// A connection whose TLS handshake is complete.
pub struct Accepted {
    /// The decrypted stream.
    pub stream: TlsStream<Box<dyn PeerStream>>,
    /// Whether the other end has proved the cluster secret.
    pub is_node: bool,
}

impl Accepted {
    /// Returns whether the other end is a tool that has proved the cluster secret.
    pub fn is_admin(&self) -> bool {
        self.is_node && self.stream.get_ref().1.server_name() == Some(ADMIN_NAME)
    }
}

/// The certificate in use.
struct Loaded {
    config: Arc<ServerConfig>,
    /// The same settings with the ALPN protocol `h2`, which gRPC clients require.
    http2: Arc<ServerConfig>,
    /// `None` if the certificate is self-signed at startup.
    validity: Option<Validity>,
}

impl Loaded {
    fn is_valid_at(&self, time: SystemTime) -> bool {
        self.validity.is_none_or(|period| period.contains(time))
    }
}

/// The last content of the certificate files.
#[derive(Default)]
struct Seen {
    checksum: Option<u32>,
    /// Their certificate, until it is in use.
    waiting: Option<Loaded>,
}

/// Accepts the TLS connections of clients and of nodes.
pub struct Acceptor {
    settings: ServerTlsConfig,
    secret: Option<ClusterSecret>,
    /// `None` if TLS is disabled for clients.
    loaded: RwLock<Option<Loaded>>,
}

impl Acceptor {
    /// Reads the certificate and the cluster secret. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or is invalid.
    pub fn new(config: &SecurityConfig) -> Result<Acceptor, TlsError> {
        let settings = config.server_tls.clone();
        let loaded = (settings.mode != TlsMode::Disabled).then(|| load(&settings));
        Ok(Acceptor {
            secret: config
                .secret
                .as_ref()
                .map(ClusterSecret::load)
                .transpose()?,
            loaded: RwLock::new(loaded.transpose()?),
            settings,
        })
    }

    /// Returns whether clients may connect without TLS.
    pub fn accepts_plain(&self) -> bool {
        self.settings.mode != TlsMode::Enforcing
    }

    /// Returns whether a connection must prove the cluster secret to act as a node.
    pub fn enforces_secret(&self) -> bool {
        self.secret
            .as_ref()
            .is_some_and(|secret| secret.config.is_enforced)
    }

    /// Returns the time at which the configured certificate in use expires.
    pub fn expiry(&self) -> Option<SystemTime> {
        Some(self.loaded.read().as_ref()?.validity?.end)
    }

    /// Waits for the first byte of a connection, without consuming it.
    ///
    /// # Errors
    ///
    /// Fails if the connection fails.
    pub async fn transport(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Transport> {
        Ok(match stream.fill_buf().await? {
            [HANDSHAKE_BYTE, ..] => Transport::Tls,
            _ => Transport::Plain,
        })
    }

    /// Performs the handshake.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails or times out, or if this kind of TLS is disabled.
    pub async fn accept(&self, stream: Box<dyn PeerStream>) -> io::Result<Accepted> {
        self.handshake(stream, |loaded| &loaded.config).await
    }

    /// Like [`Acceptor::accept`], but negotiates HTTP/2.
    ///
    /// # Errors
    ///
    /// Also fails if the client offers only other protocols.
    pub async fn accept_http2(&self, stream: Box<dyn PeerStream>) -> io::Result<Accepted> {
        self.handshake(stream, |loaded| &loaded.http2).await
    }

    async fn handshake(
        &self,
        stream: Box<dyn PeerStream>,
        select: fn(&Loaded) -> &Arc<ServerConfig>,
    ) -> io::Result<Accepted> {
        let handshake = async {
            let hello = LazyConfigAcceptor::new(Default::default(), stream);
            let begun = hello.await.map_err(explain_server_name)?;
            let is_node = {
                let protocols = begun.client_hello().alpn();
                protocols.is_some_and(|mut all| all.any(|name| name == PROTOCOL))
            };
            let config = if is_node {
                let config = self.secret.as_ref().map(|secret| secret.server.clone());
                config.ok_or("the caller has a cluster secret, but clusterSecretFile is not set")
            } else {
                let config = self.loaded.read().as_ref().map(select).cloned();
                config.ok_or("tls.server.mode is disabled")
            };
            let mut stream = begun.into_stream(config.map_err(io::Error::other)?).await?;
            stream.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES));
            Ok(Accepted { stream, is_node })
        };
        timeout(HANDSHAKE_TIMEOUT, handshake).await?
    }

    /// Uses the certificate files for new connections whenever they change. Invalid files leave
    /// the previous certificate in use, because a renewal replaces two files one after the other.
    /// A valid certificate also stays in use while its successor is not valid.
    pub async fn reload(self: Arc<Self>) -> ! {
        let has_files =
            self.settings.identity.is_some() || self.settings.client_authorities.is_some();
        if !has_files || self.settings.mode == TlsMode::Disabled {
            std::future::pending::<()>().await;
        }
        let mut seen = Seen::default();
        loop {
            let acceptor = self.clone();
            let checked = spawn_blocking(move || acceptor.reload_at(SystemTime::now(), seen));
            seen = checked.await.unwrap_or_default();
            sleep(RELOAD_INTERVAL).await;
        }
    }

    /// Loads the files if they have changed, and uses their certificate if it is no worse. Blocks.
    fn reload_at(&self, now: SystemTime, mut seen: Seen) -> Seen {
        let identity = self.settings.identity.iter();
        let paths = identity.flat_map(|files| [&files.certificate, &files.key]);
        let paths = paths.chain(&self.settings.client_authorities);
        let contents = paths.map(|path| files::read(path).unwrap_or_default());
        let checksum = contents.fold(0, |sum, bytes| crc32c_append(sum, &bytes));
        if seen.checksum.replace(checksum) != Some(checksum) {
            seen.waiting = load(&self.settings)
                .inspect_err(|error| {
                    tracing::warn!("the previous TLS certificate stays in use: {error}");
                })
                .ok();
        }
        let mut used = self.loaded.write();
        let has_valid = used.as_ref().is_some_and(|used| used.is_valid_at(now));
        if let Some(next) = seen
            .waiting
            .take_if(|next| next.is_valid_at(now) || !has_valid)
        {
            *used = Some(next);
            tracing::info!("loaded the TLS certificate");
        }
        seen
    }
}

/// Adds the remedy to the error for a malformed server name. rustls has no option to ignore the
/// name, and a filter cannot replace it, because the handshake authenticates the client's hello.
fn explain_server_name(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName)) => {
            io::Error::other(
                "the client's server name is not one host name: give the client one address, or \
                 set its authority (docs/reference/grpc.md, section Go)",
            )
        }
        _ => error,
    }
}

fn load(settings: &ServerTlsConfig) -> Result<Loaded, TlsError> {
    let (chain, key) = match &settings.identity {
        Some(paths) => files::identity(paths)?,
        None => self_signed().map_err(TlsError::settings)?,
    };
    let validity = settings.identity.as_ref().and(Validity::of(&chain));
    let mut provider = provider();
    let suites = provider
        .cipher_suites
        .iter()
        .map(|suite| (suite_name(suite), *suite));
    provider.cipher_suites = select("tls.ciphers", &settings.ciphers, suites)?;
    let versions = [
        ("TLSv1.2".to_string(), &TLS12),
        ("TLSv1.3".to_string(), &TLS13),
    ];
    let versions = select("tls.protocols", &settings.protocols, versions)?;
    let provider = Arc::new(provider);
    let clients = match &settings.client_authorities {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(path) => {
            let roots = files::authorities(path)?.into();
            let mut verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
            if !settings.requires_certificate {
                verifier = verifier.allow_unauthenticated();
            }
            verifier.build().map_err(TlsError::settings)?
        }
    };
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(TlsError::settings)?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(files::certified(
            chain, &key,
        )?)));
    let now = SystemTime::now();
    if validity.is_some_and(|period| period.end < now) {
        tracing::warn!("the certificate in tls.server.certPath has expired; replace it");
    } else if validity.is_some_and(|period| now < period.start) {
        tracing::warn!("the certificate in tls.server.certPath is not valid yet; check the clocks");
    }
    let mut http2 = config.clone();
    http2.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Loaded {
        config: Arc::new(config),
        http2: Arc::new(http2),
        validity,
    })
}

/// Returns the name that IANA and Java use for a cipher suite.
fn suite_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}

/// Returns the supported items whose names are `wanted`, or all items if the list is empty.
fn select<T>(
    key: &str,
    wanted: &[String],
    supported: impl IntoIterator<Item = (String, T)>,
) -> Result<Vec<T>, TlsError> {
    let (names, items): (Vec<_>, Vec<_>) = supported.into_iter().unzip();
    if let Some(unknown) = wanted.iter().find(|name| !names.contains(name)) {
        let names = names.join(", ");
        return Err(TlsError::settings(format!(
            "{key} has {unknown}, which is not one of {names}"
        )));
    }
    let selected = names.iter().zip(items);
    let selected = selected.filter(|(name, _)| wanted.is_empty() || wanted.contains(name));
    Ok(selected.map(|(_, item)| item).collect())
}

fn self_signed() -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), rcgen::Error> {
    let key = generate_key()?;
    let certificate =
        rcgen::CertificateParams::new(["localhost".to_string()])?.self_signed(&key)?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    Ok((vec![certificate.der().clone()], key.into()))
}

#[cfg(test)]
mod tests {
    use quorumlog_config::{ClientTlsConfig, IdentityFiles};

    use super::*;
    use crate::tls::client;
    use crate::tls::issuer::Authority;

    #[test]
    fn a_valid_certificate_stays_in_use_while_its_successor_is_not_valid() {
        let day = |number: u32| SystemTime::UNIX_EPOCH + number * Duration::from_secs(86_400);
        // A certificate is valid from the day before its issue, and for 730 days.
        for (issued, checks) in [
            (10_002, &[(10_000, false), (10_001, true)][..]),
            (9_000, &[(10_000, false)]),
            (11_000, &[(10_730, false), (10_731, true)]),
            (10_800, &[(10_800, true)]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let files = IdentityFiles {
                certificate: dir.path().join("certificate"),
                key: dir.path().join("key"),
                key_password: None,
            };
            let issue = |number| {
                let (authority, _) = Authority::generate(day(number)).unwrap();
                let issued = authority.issue(&["localhost".into()]).unwrap();
                std::fs::write(&files.certificate, issued.certificate).unwrap();
                std::fs::write(&files.key, issued.key).unwrap();
            };
            issue(10_000);
            let mut config = SecurityConfig::default();
            config.server_tls.identity = Some(files.clone());
            let acceptor = Acceptor::new(&config).unwrap();
            issue(issued);
            let mut seen = Seen::default();
            for &(now, is_replaced) in checks {
                seen = acceptor.reload_at(day(now), seen);
                let in_use = if is_replaced { issued } else { 10_000 };
                assert_eq!(acceptor.expiry(), Some(day(in_use + 730)), "{issued} {now}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_has_ten_seconds_for_its_handshake() {
        let acceptor = Acceptor::new(&SecurityConfig::default()).unwrap();
        let settings = ClientTlsConfig {
            authorities: None,
            identity: None,
        };
        let connector = client::connector(&settings).unwrap();
        for (delay, expected) in [(9, None), (11, Some(io::ErrorKind::TimedOut))] {
            let (server, stream) = tokio::io::duplex(SEND_BUFFER_BYTES);
            let connect = async {
                sleep(Duration::from_secs(delay)).await;
                client::connect(&connector, "localhost:9876", Box::new(stream)).await
            };
            let (accepted, _) = tokio::join!(acceptor.accept(Box::new(server)), connect);
            assert_eq!(accepted.err().map(|error| error.kind()), expected);
        }
    }

    #[test]
    fn the_self_signed_key_is_p256() {
        let key = rcgen::KeyPair::try_from(&self_signed().unwrap().1).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }

    #[tokio::test(start_paused = true)]
    async fn the_error_for_a_malformed_server_name_has_the_remedy() {
        let hello = [
            &b"\x16\x03\x01\x00\x3f\x01\x00\x00\x3b\x03\x03"[..],
            &[0; 33],
            b"\x00\x02\x13\x01\x01\x00\x00\x10\x00\x00\x00\x0c\x00\x0a\x00\x00\x07a:1;b:2",
        ];
        let stream = tokio::io::join(io::Cursor::new(hello.concat()), tokio::io::sink());
        let begun = LazyConfigAcceptor::new(Default::default(), stream).await;
        let error = explain_server_name(begun.err().unwrap()).to_string();
        assert!(error.contains("give the client one address"), "{error}");
    }
}
