//! The private certificate authority of `quorumlog secure`. Its keys are ECDSA P-256, which all
//! clients support.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use pkcs8::der::Decode;
use quorumlog_config::IdentityFiles;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SerialNumber,
};
use ring::rand::SystemRandom;
use rustls::pki_types::ServerName;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use super::files::{self, TlsError};

const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 3650;
const SERVER_DAYS: u32 = 730;

/// A certificate and its private key, in PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// A certificate authority that signs server certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    now: SystemTime,
    expiry: SystemTime,
}

impl Authority {
    /// Creates an authority, and returns it with the content of its files.
    ///
    /// # Errors
    ///
    /// Fails if the operating system supplies no random bytes.
    pub fn generate(now: SystemTime) -> Result<(Authority, Issued), TlsError> {
        let (key, expiry) = (generate_key()?, now + AUTHORITY_DAYS * DAY);
        let parameters = authority_parameters(now, expiry)?;
        let issued = Issued {
            certificate: parameters.self_signed(&key)?.pem(),
            key: key.serialize_pem(),
        };
        let issuer = Issuer::new(parameters, key);
        Ok((
            Authority {
                issuer,
                now,
                expiry,
            },
            issued,
        ))
    }

    /// Reads the files of an authority from [`Authority::generate`]. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if a file is invalid, or if the authority has expired.
    pub fn load(files: &IdentityFiles, now: SystemTime) -> Result<Authority, TlsError> {
        let expiry = files::certificate_expiry(&files.certificate)?;
        if expiry <= now {
            let fix = "Create a new authority with `quorumlog secure init`";
            return Err(TlsError::file(
                &files.certificate,
                "the authority has expired",
                fix,
            ));
        }
        let issuer = Issuer::new(authority_parameters(now, expiry)?, key_of(files)?);
        Ok(Authority {
            issuer,
            now,
            expiry,
        })
    }

    /// Creates a key, and a server certificate for `hosts`.
    ///
    /// # Errors
    ///
    /// Fails if a host is invalid.
    pub fn issue(&self, hosts: &[String]) -> Result<Issued, TlsError> {
        let key = generate_key()?;
        Ok(Issued {
            certificate: self.sign(&key, hosts)?,
            key: key.serialize_pem(),
        })
    }

    /// Returns a new certificate for the key and the hosts of `server`, and for `added`. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if a file or a host is invalid.
    pub fn renew(&self, server: &IdentityFiles, added: &[String]) -> Result<String, TlsError> {
        let hosts = [&certificate_hosts(&server.certificate)?, added].concat();
        self.sign(&key_of(server)?, &hosts)
    }

    fn sign(&self, key: &KeyPair, hosts: &[String]) -> Result<String, TlsError> {
        // The nodes do not have the authority's file, so their own expiry alert must cover it.
        let expiry = self.expiry.min(self.now + SERVER_DAYS * DAY);
        let mut parameters = parameters("quorumlog node", hosts, self.now, expiry)?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        parameters.use_authority_key_identifier_extension = true;
        Ok(parameters.signed_by(key, &self.issuer)?.pem())
    }
}

/// Creates a P-256 key. With P-384, which is rcgen's default, the signature would take most of the
/// time of a handshake.
pub(super) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn authority_parameters(now: SystemTime, end: SystemTime) -> Result<CertificateParams, TlsError> {
    let mut parameters = parameters("quorumlog CA", &[], now, end)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(parameters)
}

fn parameters(
    name: &str,
    hosts: &[String],
    now: SystemTime,
    expiry: SystemTime,
) -> Result<CertificateParams, TlsError> {
    let distinct: BTreeSet<_> = hosts.iter().cloned().collect();
    let mut parameters = CertificateParams::new(distinct.into_iter().collect::<Vec<_>>())?;
    parameters.distinguished_name.push(DnType::CommonName, name);
    let date = |time: SystemTime| {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH);
        rcgen::date_time_ymd(1970, 1, 1) + since_epoch.unwrap_or_default()
    };
    // The clock of a client may be behind.
    (parameters.not_before, parameters.not_after) = (date(now - DAY), date(expiry));
    // The default serial number depends on the key, which a renewal keeps.
    let random = ring::rand::generate::<[u8; 16]>(&SystemRandom::new());
    let random = random.map_err(|_| rcgen::Error::RingUnspecified)?;
    parameters.serial_number = Some(SerialNumber::from_slice(&random.expose()));
    Ok(parameters)
}

/// Reads a key, and checks that it belongs to its certificate.
fn key_of(files: &IdentityFiles) -> Result<KeyPair, TlsError> {
    let (chain, key) = files::identity(files)?;
    files::certified(chain, &key).map_err(|_| {
        let problem = "the key does not belong to its certificate";
        TlsError::file(&files.key, problem, "Restore both files")
    })?;
    Ok(KeyPair::try_from(&key)?)
}

/// Returns an IP address or a DNS name, which may begin with `*.`, as a certificate names it.
pub fn parse_host(text: &str) -> Option<String> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return (!address.is_unspecified()).then(|| address.to_string());
    }
    let name = ServerName::try_from(text.trim_prefix("*."));
    matches!(name, Ok(ServerName::DnsName(_))).then(|| text.trim_end_matches('.').to_lowercase())
}

/// Returns the hosts that the first certificate in a PEM file names. Blocks.
///
/// # Errors
///
/// Fails if the file has no valid certificate with names.
pub fn certificate_hosts(path: &Path) -> Result<Vec<String>, TlsError> {
    let parsed = x509_cert::Certificate::from_der(&files::certificates(path)?[0]);
    let names =
        parsed.and_then(|parsed| parsed.tbs_certificate().get_extension::<SubjectAltName>());
    let (_, names) = names
        .ok()
        .flatten()
        .ok_or_else(|| files::invalid_certificate(path))?;
    let host = |name: &GeneralName| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(address) => {
            let v4 = <[u8; 4]>::try_from(address.as_bytes()).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(address.as_bytes()).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    };
    Ok(names.0.iter().filter_map(host).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_an_authority_and_a_server_are_p256() {
        let (authority, own) = Authority::generate(SystemTime::UNIX_EPOCH + DAY).unwrap();
        for issued in [own, authority.issue(&["node".into()]).unwrap()] {
            let key = KeyPair::from_pem(&issued.key).unwrap();
            assert_eq!(key.algorithm(), &PKCS_ECDSA_P256_SHA256);
        }
    }
}
