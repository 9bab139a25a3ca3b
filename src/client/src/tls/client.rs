//! The client side of TLS with certificates.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorumlog_config::ClientTlsConfig;
use quorumlog_runtime::env::PeerStream;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio_rustls::TlsConnector;

use super::files::{self, TlsError};
use super::provider::provider;

/// Reads the files of a client's TLS settings. Blocks.
///
/// # Errors
///
/// Fails if a file cannot be read or is invalid.
pub fn connector(config: &ClientTlsConfig) -> Result<TlsConnector, TlsError> {
    let provider = Arc::new(provider());
    let any_server = Arc::new(AnyServer(provider.signature_verification_algorithms));
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(TlsError::settings)?;
    let builder = match &config.authorities {
        Some(path) => builder.with_root_certificates(files::authorities(path)?),
        None => builder
            .dangerous()
            .with_custom_certificate_verifier(any_server),
    };
    let built = match config.identity.as_ref().map(files::identity).transpose()? {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key),
        None => Ok(builder.with_no_client_auth()),
    };
    Ok(Arc::new(built.map_err(TlsError::settings)?).into())
}

/// Performs the handshake with the server at `address` (`host:port`) on an open connection.
///
/// # Errors
///
/// Fails if the handshake fails.
pub async fn connect(
    connector: &TlsConnector,
    address: &str,
    stream: Box<dyn PeerStream>,
) -> io::Result<Box<dyn PeerStream>> {
    let stream = connector.connect(server_name(address)?, stream);
    Ok(Box::new(stream.await.map_err(with_remedy)?))
}

fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    ServerName::try_from(host.trim_matches(['[', ']']).to_string()).map_err(io::Error::other)
}

/// Returns whether the first certificate in a PEM file is valid for the host of `address`
/// (`host:port`). Blocks.
///
/// # Errors
///
/// Fails if the file cannot be read or has no certificate.
pub fn certificate_covers(path: &Path, address: &str) -> Result<bool, TlsError> {
    let chain = files::certificates(path)?;
    Ok(
        match (ParsedCertificate::try_from(&chain[0]), server_name(address)) {
            (Ok(certificate), Ok(name)) => verify_server_name(&certificate, &name).is_ok(),
            _ => false,
        },
    )
}

/// Adds the remedy to an error about the server's certificate.
fn with_remedy(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    let Some(Error::InvalidCertificate(problem)) = cause else {
        return error;
    };
    let fix = match problem {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "Set tls.client.trustCertPath to the authority that signed the server's certificate"
        }
        CertificateError::NotValidForNameContext { .. } => {
            "Add this host to the certificate, for example with `quorumlog secure renew`"
        }
        CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => {
            "Check this machine's clock, or renew the certificate"
        }
        _ => {
            "The server needs an X.509 version 3 certificate with CA:FALSE and a subjectAltName, \
             which `quorumlog secure init` creates"
        }
    };
    let text = format!("{error}. {fix} (docs/guides/security.md#tls-for-clients)");
    io::Error::new(error.kind(), text)
}

/// Accepts every server certificate (`tls.client.authServer=false`).
#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
