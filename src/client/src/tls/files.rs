//! Reads certificates and keys from PEM files.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use pkcs8::der::{Decode, Encode};
use pkcs8::{EncryptedPrivateKeyInfoRef, SecretDocument};
use quorumlog_config::IdentityFiles;
use rustls::RootCertStore;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

/// The first byte of a TLS connection: the record type of a handshake.
pub(super) const HANDSHAKE_BYTE: u8 = 0x16;

/// The reason why TLS cannot be set up. No variant quotes the content of a file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or is invalid.
    #[error("{path}: {problem}. {fix}")]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        problem: String,
        /// The action for the operator.
        fix: &'static str,
    },
    /// The settings contradict each other.
    #[error("invalid TLS settings: {0}. Check the tls.* keys and their files")]
    Settings(String),
    /// A key or a certificate cannot be generated.
    #[error("cannot create a certificate: {0}")]
    Issue(#[from] rcgen::Error),
}

impl TlsError {
    pub(super) fn file(path: &Path, problem: impl Display, fix: &'static str) -> TlsError {
        TlsError::File {
            path: path.to_path_buf(),
            problem: problem.to_string(),
            fix,
        }
    }

    pub(super) fn settings(problem: impl Display) -> TlsError {
        TlsError::Settings(problem.to_string())
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    quorumlog_runtime::input::read(path)
        .map_err(|error| TlsError::file(path, error, "Check the path and its owner"))
}

pub(super) fn invalid_certificate(path: &Path) -> TlsError {
    let fix = "Use a PEM file with X.509 version 3 certificates";
    TlsError::file(path, "the file has no valid certificate", fix)
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let chain = parsed.ok().filter(|chain| !chain.is_empty());
    chain.ok_or_else(|| invalid_certificate(path))
}

pub(super) fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(path)? {
        store
            .add(certificate)
            .map_err(|_| invalid_certificate(path))?;
    }
    Ok(store)
}

/// Reads a certificate chain and its key.
pub(super) fn identity(
    files: &IdentityFiles,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let pem = read(&files.key)?;
    let decrypt = || {
        const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
        let text = str::from_utf8(&pem).ok()?;
        let block = text.get(text.find("-----BEGIN ENCRYPTED")?..text.find(END)? + END.len())?;
        let (_, document) = SecretDocument::from_pem(block).ok()?;
        let encrypted = EncryptedPrivateKeyInfoRef::try_from(document.as_bytes()).ok()?;
        let key = encrypted
            .decrypt(files.key_password.as_ref()?.expose())
            .ok()?;
        Some(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
    };
    let key = PrivateKeyDer::from_pem_slice(&pem).ok().or_else(decrypt);
    let key = key.ok_or_else(|| {
        let problem = "the file has no private key, or keyPassword does not decrypt it";
        let fix = "Convert a key with an old cipher with `openssl pkcs8 -topk8 -v2 aes-256-cbc`";
        TlsError::file(&files.key, problem, fix)
    })?;
    Ok((certificates(&files.certificate)?, key))
}

/// Pairs a chain with its key. Unlike rustls' own check, this accepts an X.509 version 1
/// certificate, which `openssl x509 -req` creates by default.
pub(super) fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'_>,
) -> Result<CertifiedKey, TlsError> {
    let signer = any_supported_type(key).map_err(|_| {
        TlsError::settings("the key is not RSA with 2048 bits or more, P-256, P-384 or Ed25519")
    })?;
    let own = chain
        .first()
        .and_then(|der| x509_cert::Certificate::from_der(der).ok());
    let certified = own.and_then(|own| {
        own.tbs_certificate()
            .subject_public_key_info()
            .to_der()
            .ok()
    });
    if certified.as_deref() != signer.public_key().as_deref() {
        return Err(TlsError::settings(
            "the key does not belong to the first certificate",
        ));
    }
    Ok(CertifiedKey::new(chain, signer))
}

/// The period in which all certificates of a chain are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The latest `notBefore`.
    pub start: SystemTime,
    /// The earliest `notAfter`.
    pub end: SystemTime,
}

impl Validity {
    /// Returns `None` if the text has no valid certificate in PEM.
    pub fn of_pem(text: &str) -> Option<Validity> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        Validity::of(&chain.ok()?)
    }

    pub(super) fn of(chain: &[CertificateDer<'_>]) -> Option<Validity> {
        let parsed = chain
            .iter()
            .filter_map(|der| x509_cert::Certificate::from_der(der).ok());
        let periods = parsed.map(|certificate| {
            let period = certificate.tbs_certificate().validity();
            Validity {
                start: UNIX_EPOCH + period.not_before.to_unix_duration(),
                end: UNIX_EPOCH + period.not_after.to_unix_duration(),
            }
        });
        periods.reduce(|one, other| Validity {
            start: one.start.max(other.start),
            end: one.end.min(other.end),
        })
    }

    /// Returns whether a client whose clock shows `time` accepts the period.
    pub fn contains(&self, time: SystemTime) -> bool {
        (self.start..=self.end).contains(&time)
    }
}

/// Returns the time at which the earliest certificate in a PEM file expires. Blocks.
///
/// # Errors
///
/// Fails if the file cannot be read or has no valid certificate.
pub fn certificate_expiry(path: &Path) -> Result<SystemTime, TlsError> {
    let validity = Validity::of(&certificates(path)?);
    Ok(validity.ok_or_else(|| invalid_certificate(path))?.end)
}
