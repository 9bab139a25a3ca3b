//! TLS for clients: the modes, client certificates, and the renewal of a certificate.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorumlog_config::{ClientTlsConfig, IdentityFiles};
use quorumlog_drills::wire::Identity;
use quorumlog_protocol::codes::request;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SignatureAlgorithm,
};
use tokio::net::TcpStream;

use super::fixture::*;
use crate::common::prelude::*;

/// The key type of the tests on real processes.
pub const ECDSA: &SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;
/// The key type of simulated tests. Its signatures have a fixed length, so every run is the same.
const ED25519: &SignatureAlgorithm = &rcgen::PKCS_ED25519;

/// Each value of `tls.server.mode`, and whether it accepts plain text and TLS.
const MODES: [(&str, bool, bool); 3] = [
    ("disabled", true, false),
    ("permissive", true, true),
    ("enforcing", false, true),
];

/// A certificate authority with the file `ca.pem`.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
}

impl Authority {
    pub fn new(dir: &Path, algorithm: &'static SignatureAlgorithm) -> Authority {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters
            .distinguished_name
            .push(DnType::CommonName, "authority");
        let key = KeyPair::generate_for(algorithm).unwrap();
        let issuer = CertifiedIssuer::self_signed(parameters, key).unwrap();
        std::fs::write(dir.join("ca.pem"), issuer.pem()).unwrap();
        Authority {
            issuer,
            dir: dir.into(),
        }
    }

    /// Writes `NAME.pem` and `NAME.key` for 127.0.0.1, and returns the key.
    pub fn issue(&self, name: &str, until_year: i32) -> String {
        let mut parameters = CertificateParams::new(["127.0.0.1".to_string()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(until_year, 1, 1);
        // The default serial number varies in length.
        parameters.serial_number = Some(u64::from(until_year.unsigned_abs()).into());
        let key = KeyPair::generate_for(self.issuer.key().algorithm()).unwrap();
        let certificate = parameters.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.dir.join(format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
        key.serialize_pem()
    }

    /// Returns a client that trusts this authority, and presents the certificate `files`, if any.
    pub fn client(&self, files: Option<PathBuf>) -> Identity {
        let identity = files.map(|stem| IdentityFiles {
            certificate: stem.with_extension("pem"),
            key: stem.with_extension("key"),
            key_password: None,
        });
        let config = ClientTlsConfig {
            authorities: Some(self.dir.join("ca.pem")),
            identity,
        };
        Identity {
            signer: None,
            tls: Some(quorumlog_client::tls::connector(&config).unwrap()),
        }
    }
}

/// Makes a cluster accept only TLS, with a certificate of the returned authority.
pub fn enforce(cluster: &mut Cluster, algorithm: &'static SignatureAlgorithm) -> Authority {
    let (authority, dir) = (
        Authority::new(cluster.dir(), algorithm),
        cluster.dir().display().to_string(),
    );
    authority.issue("server", 2100);
    cluster.configure_all("tls.server.mode=enforcing");
    cluster.configure_all(&format!("tls.server.certPath={dir}/server.pem"));
    cluster.configure_all(&format!("tls.server.keyPath={dir}/server.key"));
    authority
}

async fn is_served(identity: &Identity, to: SocketAddr) -> bool {
    let call = async {
        Connection::open_as(identity, to, TIMEOUT)
            .await?
            .request(Frame::request(request::GET_BROKER_CLUSTER_INFO))
            .await
    };
    call.await.is_ok()
}

#[apply(simulated)]
async fn each_mode_accepts_only_its_connections_on_every_client_port() {
    let mut cluster = prepare(Setup::single()).await;
    let client = enforce(&mut cluster, ED25519).client(None);
    for (mode, plain, tls) in MODES {
        Identity::set_for_thread(if plain {
            Identity::default()
        } else {
            client.clone()
        });
        cluster.configure(0, &format!("tls.server.mode={mode}"));
        cluster.restart_dead().await;
        for to in [0, -2, 3].map(|distance| port(&cluster, 0, distance)) {
            assert_eq!(
                is_served(&Identity::default(), to).await,
                plain,
                "{mode} {to}"
            );
            assert_eq!(is_served(&client, to).await, tls, "{mode} {to}");
        }
        cluster.kill(&[0]);
    }
}

/// The HTTP port has no simulated socket, so this test needs a real process.
#[tokio::test]
async fn each_mode_accepts_only_its_connections_on_the_http_port() {
    let mut cluster = prepare(Setup::single()).await;
    let client = enforce(&mut cluster, ECDSA).client(None);
    for (mode, plain, tls) in MODES {
        Identity::set_for_thread(if tls {
            client.clone()
        } else {
            Identity::default()
        });
        cluster.configure(0, &format!("tls.server.mode={mode}"));
        cluster.restart_dead().await;
        let to = web(&cluster, 0);
        assert_eq!(http(to, "/metrics", None).await.0 == 200, plain, "{mode}");
        let stream = TcpStream::connect(to).await.unwrap();
        let is_served = match client
            .tls
            .as_ref()
            .unwrap()
            .connect(to.ip().into(), stream)
            .await
        {
            Ok(stream) => http_over(stream, "/metrics", None).await.0 == 200,
            Err(_) => false,
        };
        assert_eq!(is_served, tls, "{mode}");
        cluster.kill(&[0]);
    }
}

#[apply(simulated)]
async fn a_required_client_certificate_is_verified() {
    let mut cluster = prepare(Setup::single()).await;
    let (authority, dir) = (enforce(&mut cluster, ED25519), cluster.dir().to_owned());
    cluster.configure(0, "tls.server.need.client.auth=require");
    cluster.configure(
        0,
        &format!("tls.server.trustCertPath={}/ca.pem", dir.display()),
    );
    authority.issue("valid", 2100);
    authority.issue("expired", 2000);
    Authority::new(&dir.join("n0"), ED25519).issue("../foreign", 2100);
    std::fs::remove_file(dir.join("n0/ca.pem")).unwrap();
    Identity::set_for_thread(authority.client(Some(dir.join("valid"))));
    cluster.restart_dead().await;
    for name in [Some("valid"), Some("expired"), Some("foreign"), None] {
        let client = authority.client(name.map(|name| dir.join(name)));
        assert_eq!(
            is_served(&client, cluster.address(0)).await,
            name == Some("valid"),
            "{name:?}"
        );
    }
}

#[tokio::test]
async fn a_renewed_certificate_takes_effect_without_a_restart() {
    let mut cluster = prepare(Setup::single()).await;
    let (authority, dir) = (enforce(&mut cluster, ECDSA), cluster.dir().to_owned());
    let client = authority.client(None);
    Identity::set_for_thread(client.clone());
    cluster.restart_dead().await;
    let open = cluster.connect(0).await;
    let (status, text) = http(web(&cluster, 0), "/metrics", None).await;
    assert_ne!(status, 200, "a request without TLS is served: {text}");
    let expires_at = async |seconds: &str| {
        let to = web(&cluster, 0);
        let stream = client
            .tls
            .as_ref()
            .unwrap()
            .connect(to.ip().into(), TcpStream::connect(to).await.unwrap());
        let (_, text) = http_over(stream.await.unwrap(), "/metrics", None).await;
        text.lines().any(|line| {
            line.starts_with("quorumlog_tls_certificate_expiry") && line.ends_with(seconds)
        })
    };
    assert!(expires_at(" 4102444800").await);
    std::fs::write(dir.join("server.pem"), "half written").unwrap();
    until("the file is rejected", async || {
        cluster[0].log().contains("previous TLS certificate")
    })
    .await;
    assert!(expires_at(" 4102444800").await);
    authority.issue("server", 2101);
    until("the certificate is renewed", async || {
        expires_at(" 4133980800").await
    })
    .await;
    open.runtime_info().await.unwrap();
    authority.issue("server", 2000);
    let (passed, output) = run(&dir, "doctor -c n0.conf");
    assert!(
        !passed && output.contains("server.pem has expired"),
        "{output}"
    );
}
