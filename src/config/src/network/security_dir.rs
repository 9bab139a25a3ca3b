//! `securityDir`: a directory from `quorumlog secure init`, which supplies defaults for other keys.

use std::io::ErrorKind;
use std::path::Path;

use crate::read::{ConfigError, Source};

const KEY: &str = "securityDir";
/// The file with the cluster secret.
pub const SECRET: &str = "cluster.secret";
/// The file with the certificate of the nodes.
pub const CERTIFICATE: &str = "server.pem";
/// The file with the key of that certificate.
pub const PRIVATE_KEY: &str = "server.key";
/// The optional file with the value of `initAuthenticationUser`.
pub const ADMIN: &str = "admin.json";

/// Sets the defaults of the cluster secret and of TLS.
pub(crate) fn imply_encryption(source: &mut Source<'_>) {
    let Some(dir) = source.value(KEY).map(str::to_string) else {
        return;
    };
    source.imply(KEY, "clusterSecretFile", &format!("{dir}/{SECRET}"));
    if source.value("tls.config.file").is_none() {
        source.imply(KEY, "tls.server.mode", "enforcing");
        source.imply(KEY, "tls.server.certPath", &format!("{dir}/{CERTIFICATE}"));
        source.imply(KEY, "tls.server.keyPath", &format!("{dir}/{PRIVATE_KEY}"));
    }
}

/// Sets the defaults of access control. Blocks.
///
/// # Errors
///
/// Fails if [`ADMIN`] exists and cannot be read.
pub(crate) fn imply_users(source: &mut Source<'_>) -> Result<(), ConfigError> {
    let Some(file) = source.value(KEY).map(|dir| Path::new(dir).join(ADMIN)) else {
        return Ok(());
    };
    source.imply(KEY, "authenticationEnabled", "true");
    if source.flag("authenticationEnabled")? {
        source.imply(KEY, "authorizationEnabled", "true");
    }
    match quorumlog_runtime::input::read_text(&file) {
        Ok(admin) => source.imply(KEY, "initAuthenticationUser", &admin),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => {
            let problem = format!("{} cannot be read: {error}", file.display());
            let fix = "Make the node's user the owner of the directory and its files";
            return Err(source.error(KEY, &problem, fix));
        }
    }
    Ok(())
}
