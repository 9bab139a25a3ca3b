//! The admin's directory: the description, and the files that cannot be rendered from it.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorumlog_client::tls::Acceptor;
use quorumlog_client::tls::issuer::certificate_hosts;
use quorumlog_config::{IdentityFiles, KeyError, SecurityConfig, check_public_key};
use quorumlog_runtime::crc::crc32c_append;
use ring::hmac;

use super::backup::{RESTIC_ENVIRONMENT, RESTIC_PASSWORD, RESTIC_SSH};
use super::description::{self, Description};
use super::draft::{Draft, properties};
use super::error::FolderError;
use super::package::Package;
use super::revision::Revision;
use crate::secure::{self, CA_CERTIFICATE, CA_KEY, CLIENT, Content, Entries, SecureError};

/// The keys of all nodes whose values are secret.
pub(super) const SECRET_KEYS: &str = "secrets.conf";
pub(super) const PROMETHEUS_PASSWORD: &str = "prometheus/quorumlog.password";
pub(super) const CERTIFICATE: &str = "node/server.pem";
pub(super) const HOSTS: &str = "hosts";
/// The parent of each group's list of fenced addresses.
pub(super) const FENCED: &str = "fenced";
const REQUIRED: [&str; 5] = [
    CA_CERTIFICATE,
    CLIENT,
    CERTIFICATE,
    "node/server.key",
    "node/cluster.secret",
];
const OPTIONAL: [&str; 7] = [
    "node/admin.json",
    PROMETHEUS_PASSWORD,
    SECRET_KEYS,
    RESTIC_PASSWORD,
    RESTIC_ENVIRONMENT,
    RESTIC_SSH[0],
    RESTIC_SSH[1],
];

#[derive(Clone)]
pub(super) struct Folder {
    /// The absolute path of the directory.
    pub dir: String,
    pub description: Description,
    /// The secrets, the certificates and the base files.
    pub sources: Entries,
    /// The time of this machine at which the present command has issued the certificate.
    pub issued: Option<SystemTime>,
    /// The package of the description, after [`Folder::read_package`].
    pub package: Option<Package>,
}

/// Reads a text. Comments may have another encoding; the parser rejects such a value.
pub(super) fn read(path: &Path) -> Result<String, FolderError> {
    let bytes = quorumlog_runtime::input::read(path)
        .map_err(|error| FolderError::Read(path.display().to_string(), error))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Folder {
    pub fn open(dir: &Path) -> Result<Folder, FolderError> {
        let description = match read(&dir.join(description::FILE)) {
            Err(FolderError::Read(_, error)) if error.kind() == ErrorKind::NotFound => {
                return Err(FolderError::NoDescription(dir.display().to_string()));
            }
            text => Description::parse(&text?)?,
        };
        let folder = Folder::with(dir, description)?;
        // No machine of the description would reveal that a whole group has been omitted.
        for host in folder.host_folders() {
            let file = read(&host.join("broker.conf")).unwrap_or_default();
            if let Some(name) = properties(&file).remove("brokerName")
                && !folder
                    .description
                    .groups
                    .iter()
                    .any(|group| group.name == name)
            {
                return Err(FolderError::MissingGroup(name));
            }
        }
        Ok(folder)
    }

    /// Reads the sources that `description` needs.
    fn with(dir: &Path, description: Description) -> Result<Folder, FolderError> {
        let present = OPTIONAL.into_iter().filter(|name| dir.join(name).exists());
        let nodes = description
            .groups
            .iter()
            .flat_map(|group| group.nodes.values());
        let names = present.chain(REQUIRED).map(PathBuf::from);
        let mut sources = Entries::new();
        for name in names.chain(nodes.filter_map(|node| node.base.clone())) {
            sources.insert(name.clone(), Content::Private(read(&dir.join(name))?));
        }
        let folder = Folder {
            dir: secure::absolute_path(dir)?,
            description,
            sources,
            issued: None,
            package: None,
        };
        Draft::new(Path::new(SECRET_KEYS), folder.text(SECRET_KEYS))?;
        // The error omits the key, which may be a part of a secret.
        let is_unknown = |key: &String| matches!(check_public_key(key), Err(KeyError::Unknown(..)));
        if properties(folder.text(SECRET_KEYS)).keys().any(is_unknown) {
            return Err(FolderError::UnknownSecretKey);
        }
        Ok(folder)
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        Path::new(&self.dir).join(name)
    }

    /// Returns the path of the file that shows that a group has worked.
    pub fn marker_of(&self, group: &str) -> PathBuf {
        self.path(format!("formed/{group}"))
    }

    /// Records that a group has worked, so that no later run starts it on empty machines.
    pub fn mark_formed(&self, group: &str) -> Result<(), SecureError> {
        Ok(Content::Public(String::new()).store(&self.marker_of(group))?)
    }

    /// Returns the peer addresses of the old members that the restores of a group have replaced.
    pub fn fenced(&self, group: &str) -> Result<BTreeSet<String>, FolderError> {
        let text = match read(&self.path(format!("{FENCED}/{group}"))) {
            Err(FolderError::Read(_, error)) if error.kind() == ErrorKind::NotFound => {
                String::new()
            }
            text => text?,
        };
        Ok(text.split_whitespace().map(String::from).collect())
    }

    /// Replaces the result of [`Folder::fenced`]. Returns whether it has changed.
    pub fn store_fenced(
        &self,
        group: &str,
        addresses: &BTreeSet<String>,
    ) -> Result<bool, FolderError> {
        let has_changed = self.fenced(group)? != *addresses;
        if has_changed {
            let lines = addresses.iter().map(|address| format!("{address}\n"));
            let stored =
                Content::Public(lines.collect()).store(&self.path(format!("{FENCED}/{group}")));
            stored.map_err(SecureError::from)?;
        }
        Ok(has_changed)
    }

    /// Returns the text of a source. A missing source is empty.
    pub fn text(&self, name: impl AsRef<Path>) -> &str {
        self.sources.get(name.as_ref()).map_or("", Content::text)
    }

    /// Reads the package, if the description names one, and returns its path. Blocks.
    pub fn read_package(&mut self) -> Result<Option<PathBuf>, FolderError> {
        let name = self.description.package.as_ref();
        let path = name.map(|name| self.path(name));
        self.package = path.as_deref().map(Package::read).transpose()?;
        Ok(path)
    }

    /// Returns the Debian version that all hosts must have.
    pub fn version(&self) -> Option<&str> {
        Some(&self.package.as_ref()?.version)
    }

    /// Returns the [digest](Revision::digest) of the description.
    pub fn digest(&self) -> u32 {
        let description = self.description_at(None);
        let groups = self.description.groups.iter();
        let nodes = groups.flat_map(|group| group.nodes.values());
        let bases = nodes
            .flat_map(|node| &node.base)
            .map(|base| self.text(base));
        let texts = bases.chain([description.as_str()]).chain(self.version());
        let public = texts.fold(0, |sum, text| crc32c_append(sum, text.as_bytes()));
        // The digest goes into Git, so it must not help to guess a secret.
        let key = self.text("node/cluster.secret").as_bytes();
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        let secrets =
            [SECRET_KEYS, RESTIC_PASSWORD, RESTIC_ENVIRONMENT].map(|name| self.text(name));
        // Missing SSH files add nothing, not even a separator. Stored revisions depend on that.
        let secrets = secrets.join("\0") + &RESTIC_SSH.map(|name| self.text(name)).concat();
        let signature = hmac::sign(&key, secrets.as_bytes());
        crc32c_append(public, signature.as_ref())
    }

    /// Returns the description with another revision, and without its comments and layout.
    pub fn description_at(&self, revision: Option<Revision>) -> String {
        let description = Description {
            revision,
            ..self.description.clone()
        };
        serde_norway::to_string(&description).expect("the paths are UTF-8")
    }

    /// Writes `revision` into the file of the description. Returns whether the file has changed.
    pub fn store_revision(&self, revision: Revision) -> Result<bool, FolderError> {
        // The file may be a link into a Git repository.
        let path = fs::canonicalize(self.path(description::FILE)).map_err(SecureError::from)?;
        let text = read(&path)?;
        let has_changed = Revision::of_text(&text) != Some(revision);
        if has_changed {
            let content = Content::Public(revision.write_into(&text)?);
            content.store(&path).map_err(SecureError::from)?;
        }
        Ok(has_changed)
    }

    /// Returns whether a host with this private key belongs to the folder's cluster.
    pub fn owns(&self, key: &str) -> bool {
        key == self.text("node/server.key")
    }

    /// Returns the sorted paths of the folders of the hosts.
    pub fn host_folders(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path(HOSTS))
            .into_iter()
            .flatten()
            .flatten();
        let mut paths: Vec<_> = entries
            .map(|entry| entry.path())
            .filter(|path| path.is_dir())
            .collect();
        paths.sort();
        paths
    }

    /// Adds the files that [`super::draft::describe`] has named as bases.
    pub fn add_bases(&mut self, drafts: &[Draft]) {
        for draft in drafts {
            if let Ok(host) = description::host(&draft.get("brokerIP1").unwrap_or_default()) {
                let content = Content::Private(draft.text.clone());
                self.sources
                    .insert(format!("base/{host}.conf").into(), content);
            }
        }
    }

    /// Issues the certificate again, in memory, if that is requested or if it lacks a host.
    pub fn update_certificate(
        &mut self,
        is_requested: bool,
        now: SystemTime,
    ) -> Result<(), FolderError> {
        let named = certificate_hosts(&self.path(CERTIFICATE))?;
        let hosts = self.description.hosts();
        if is_requested || hosts.iter().any(|host| !named.contains(host)) {
            if !self.path(CA_KEY).exists() {
                return Err(FolderError::NoAuthority);
            }
            let certificate = secure::reissue(Path::new(&self.dir), &hosts, now)?;
            self.issued = Some(now);
            self.sources
                .insert(CERTIFICATE.into(), Content::Public(certificate));
            return Ok(());
        }
        // A running node ignores a certificate for another key, but could not start with it.
        let mut security = SecurityConfig::default();
        security.server_tls.identity = Some(IdentityFiles {
            certificate: self.path(CERTIFICATE),
            key: self.path("node/server.key"),
            key_password: None,
        });
        Acceptor::new(&security)?;
        Ok(())
    }

    /// Writes the changed sources and the `rendered` files, and drops the outdated files of hosts.
    pub fn store(&self, rendered: &Entries) -> Result<(), SecureError> {
        let is_new =
            |name: &&PathBuf| **name == Path::new(CERTIFICATE) || !self.path(name).exists();
        for (name, content) in self
            .sources
            .iter()
            .filter(|(name, _)| is_new(name))
            .chain(rendered)
        {
            content.store(&self.path(name))?;
        }
        let is_rendered = |path: &Path| {
            rendered
                .keys()
                .any(|name| self.path(name).starts_with(path))
        };
        for host in self.host_folders() {
            for name in ["password", "environment", "ssh_key", "known_hosts"] {
                let file = host.join("backup").join(name);
                if file.exists() && !is_rendered(&file) {
                    fs::remove_file(file)?;
                }
            }
            for folder in [host.join("backup"), host] {
                if folder.exists() && !is_rendered(&folder) {
                    fs::remove_dir_all(folder)?;
                }
            }
        }
        Ok(())
    }
}
