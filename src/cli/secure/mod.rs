//! `quorumlog secure`: creates the files of a secure cluster, and renews its certificate.
//!
//! All nodes share one certificate that names every host. They trust each other fully anyway, and a
//! client may reach any node under the name of a load balancer.

pub(super) mod secret;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use fs_err::{self as fs, File};
use jiff::Timestamp;
use quorumlog_client::tls::issuer::{Authority, certificate_hosts, parse_host};
use quorumlog_client::tls::{TlsError, certificate_expiry, generate_secret};
use quorumlog_config::{IdentityFiles, security_dir};
use serde_json::json;

use super::CliError;

pub(super) const NODE: &str = "node";
pub(super) const CA_CERTIFICATE: &str = "ca.pem";
pub(super) const CA_KEY: &str = "ca.key";
pub(super) const CLIENT: &str = "client.conf";
pub(super) const ADMIN_NAME: &str = "admin";

#[derive(clap::Subcommand, Debug)]
pub(super) enum SecureCommand {
    /// Create the cluster secret, a CA, the nodes' certificate, an admin and its client file
    Init {
        /// The directory to create
        dir: PathBuf,
        /// Every IP address and DNS name at which clients reach a node or a name server
        #[arg(required = true, value_parser = host)]
        hosts: Vec<String>,
    },
    /// Renew the nodes' certificate, and optionally add hosts to it
    Renew {
        /// The directory from `quorumlog secure init`
        dir: PathBuf,
        /// The IP addresses and DNS names to add
        #[arg(value_parser = host)]
        hosts: Vec<String>,
    },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SecureError {
    #[error(
        "the directory exists and is not empty. Name a new one, or use `quorumlog secure renew`"
    )]
    Exists,
    #[error("a client file cannot name this path. Use UTF-8 without control characters or `\\`")]
    Path,
    #[error("{0}. Check the path, its owner and the free space")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The files of a new directory, by their relative paths.
pub(super) type Entries = BTreeMap<PathBuf, Content>;

#[derive(Clone)]
pub(super) enum Content {
    /// A text that every user may read.
    Public(String),
    /// A text that only the owner may read.
    Private(String),
    /// A text that only the owner may read and execute.
    Script(String),
}

impl Content {
    pub fn text(&self) -> &str {
        let (Content::Public(text) | Content::Private(text) | Content::Script(text)) = self;
        text
    }

    /// Replaces the file at `path` atomically, unless it already has this text.
    pub fn store(&self, path: &Path) -> io::Result<()> {
        if fs::read_to_string(path).is_ok_and(|text| text == self.text()) {
            return Ok(());
        }
        let parent = path.parent().unwrap_or(path);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(parent)?;
        let draft = tempfile::tempdir_in(parent)?;
        self.create(&draft.path().join("draft"))?;
        fs::rename(draft.path().join("draft"), path)
    }

    fn create(&self, path: &Path) -> io::Result<()> {
        let (text, mode) = match self {
            Content::Public(text) => (text, 0o644),
            Content::Private(text) => (text, 0o600),
            Content::Script(text) => (text, 0o700),
        };
        let mut file = File::create_new(path)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    }
}

fn host(text: &str) -> Result<String, &'static str> {
    parse_host(text).ok_or("use one IP address or DNS name that clients connect to, without a port")
}

pub(super) fn run(command: &SecureCommand) -> Result<(), CliError> {
    let (dir, result) = match command {
        SecureCommand::Init { dir, hosts } => (dir, init(dir, hosts)),
        SecureCommand::Renew { dir, hosts } => (dir, renew(dir, hosts)),
    };
    result.map_err(|error| match error {
        SecureError::Tls(error) => CliError::of(error),
        error => CliError::new(format!("{}: {error}", dir.display())),
    })
}

fn init(dir: &Path, hosts: &[String]) -> Result<(), SecureError> {
    let path = absolute_path(dir)?;
    let dir = Path::new(&path);
    create_directory(dir, &generate(&path, hosts, ADMIN_NAME)?)?;
    println!(
        "created {path}. {}\n\
         1. Copy {path}/{NODE} to every node, and make the node's user its owner.\n\
         2. Set securityDir to that copy, and restart all nodes (docs/guides/security.md).\n\
         3. For the commands, set QUORUMLOG_CLIENT_CONFIG={path}/{CLIENT}\n\
         Give {CA_CERTIFICATE} to applications. Keep {CA_KEY} for renewals, and not on the nodes.",
        describe(&dir.join(NODE).join(security_dir::CERTIFICATE))?
    );
    Ok(())
}

/// Returns the absolute path of `dir`, if a properties file can contain it.
pub(super) fn absolute_path(dir: &Path) -> Result<String, SecureError> {
    let dir: PathBuf = std::path::absolute(dir)?.components().collect();
    let is_plain = |text: &&str| !text.contains(char::is_control) && !text.contains('\\');
    let path = dir.to_str().filter(is_plain).ok_or(SecureError::Path)?;
    Ok(path.to_string())
}

/// Returns the lines of a client file that trust the CA in the directory `dir`.
pub(super) fn tls_settings(dir: &str) -> String {
    format!("tls.enable=true\ntls.client.trustCertPath={dir}/{CA_CERTIFICATE}\n")
}

/// Generates the secrets and certificates for a directory with the absolute path `dir`, and the
/// login of an admin with this `name`.
pub(super) fn generate(dir: &str, hosts: &[String], name: &str) -> Result<Entries, SecureError> {
    let (authority, ca) = Authority::generate(SystemTime::now())?;
    let server = authority.issue(hosts)?;
    let password = generate_secret()?;
    let admin = json!({"username": name, "password": password});
    let tls = tls_settings(dir);
    let client = format!("accessKey={name}\nsecretKey={password}\n{tls}");
    let node = Path::new(NODE);
    Ok(Entries::from([
        (
            PathBuf::from(CA_CERTIFICATE),
            Content::Public(ca.certificate),
        ),
        (PathBuf::from(CA_KEY), Content::Private(ca.key)),
        (PathBuf::from(CLIENT), Content::Private(client)),
        (
            node.join(security_dir::SECRET),
            Content::Private(generate_secret()? + "\n"),
        ),
        (
            node.join(security_dir::CERTIFICATE),
            Content::Public(server.certificate),
        ),
        (
            node.join(security_dir::PRIVATE_KEY),
            Content::Private(server.key),
        ),
        (
            node.join(security_dir::ADMIN),
            Content::Private(format!("{admin}\n")),
        ),
    ]))
}

/// Creates `dir` with all of `entries` or with none. Only the owner can enter its folders.
pub(super) fn create_directory(dir: &Path, entries: &Entries) -> Result<(), SecureError> {
    let parent = dir.parent().ok_or(SecureError::Exists)?;
    let mut draft = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)?;
    let folders: BTreeSet<PathBuf> = entries
        .keys()
        .flat_map(|name| name.ancestors().skip(1))
        .map(|folder| draft.path().join(folder))
        .collect();
    for folder in &folders {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
    }
    for (name, content) in entries {
        content.create(&draft.path().join(name))?;
    }
    for folder in &folders {
        File::open(folder)?.sync_all()?;
    }
    // A directory can replace only an empty directory.
    fs::rename(&draft, dir).map_err(|error| match error.kind() {
        io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists => SecureError::Exists,
        _ => error.into(),
    })?;
    draft.disable_cleanup(true);
    Ok(File::open(parent)?.sync_all()?)
}

/// Returns a new certificate for the nodes' key, which also names the `added` hosts.
pub(super) fn reissue(dir: &Path, added: &[String], now: SystemTime) -> Result<String, TlsError> {
    let files = |dir: &Path, certificate, key| IdentityFiles {
        certificate: dir.join(certificate),
        key: dir.join(key),
        key_password: None,
    };
    let authority = Authority::load(&files(dir, CA_CERTIFICATE, CA_KEY), now)?;
    let server = files(
        &dir.join(NODE),
        security_dir::CERTIFICATE,
        security_dir::PRIVATE_KEY,
    );
    authority.renew(&server, added)
}

/// Replaces only the certificate, so that a node never reads a key that does not match it.
fn renew(dir: &Path, added: &[String]) -> Result<(), SecureError> {
    let certificate = dir.join(NODE).join(security_dir::CERTIFICATE);
    secret::replace(&certificate, &reissue(dir, added, SystemTime::now())?)?;
    println!(
        "{}\nCopy {} to the securityDir of every node. No restart is needed.",
        describe(&certificate)?,
        certificate.display()
    );
    Ok(())
}

fn describe(certificate: &Path) -> Result<String, TlsError> {
    Ok(format!(
        "The certificate is valid for {} until {:.0}.",
        certificate_hosts(certificate)?.join(", "),
        Timestamp::try_from(certificate_expiry(certificate)?).unwrap_or(Timestamp::MAX)
    ))
}
