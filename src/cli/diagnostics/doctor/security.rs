//! The checks of exposed ports, secrets and certificates.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorumlog_client::status::NodeReport;
use quorumlog_client::tls::{Acceptor, SecureNet, certificate_covers, certificate_expiry};
use quorumlog_config::{CLIENT_CHOICES, Config, TlsMode, is_loopback, password_files};
use quorumlog_runtime::env::{Env, HANDSHAKE_FAILED};
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::finding::{Finding, Level};
use super::network::TIMEOUT;
use crate::client::Identity;
use crate::runtime;

const RENEW_WITHIN_DAYS: u64 = 14;

/// Checks that the file states whom the node serves. `running` is the node's report, if it runs.
pub(super) fn reach(config: &Config, running: Option<&NodeReport>) -> Option<Finding> {
    if let Err(error) = config.reach.check() {
        return Some(Level::Fail.finding("clients", error, ""));
    }
    let notice = config.reach.notice()?;
    Some(match running.filter(|node| !is_loopback(&node.address)) {
        Some(NodeReport { address, .. }) => {
            let fact = format!(
                "the node serves at {address}, and will not start again until its file states \
                 which machines it serves"
            );
            Level::Fail.finding("clients", fact, CLIENT_CHOICES)
        }
        None => Level::Ok.finding("clients", notice, ""),
    })
}

/// Checks the exposed ports, the files of the cluster secret and of TLS, and the certificates.
pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let (keys, exposures) = (&config.security, config.exposures());
    let mut findings = Vec::from_iter(
        exposures
            .iter()
            .map(|exposure| Level::Warn.finding("security", exposure, "")),
    );
    let unusable = Acceptor::new(keys)
        .err()
        .or(Identity::get().net_beside(config).err());
    findings.extend(unusable.map(|error| Level::Fail.finding("security", error, "")));
    let identity = keys.server_tls.identity.as_ref();
    let certificates = [
        identity.map(|identity| &identity.certificate),
        keys.server_tls.client_authorities.as_ref(),
    ];
    for file in certificates.into_iter().flatten() {
        let left = certificate_expiry(file).map(|at| at.duration_since(SystemTime::now()).ok());
        findings.extend(left.ok().map(|left| validity(file, left)));
    }
    findings
}

/// Returns a finding for each file with a key or a password that all users can access. `file` is
/// the source of `config`.
pub(super) fn public_secrets(config: &Config, file: &Path) -> Vec<Finding> {
    let keys = &config.security;
    let of_client = keys.client_tls.iter().flat_map(|tls| &tls.identity);
    let identities = keys.server_tls.identity.iter().chain(of_client);
    let mut files: BTreeSet<_> = identities.map(|identity| identity.key.clone()).collect();
    files.extend(keys.secret.iter().map(|secret| secret.file.clone()));
    files.extend(password_files(file));
    files.extend(
        Identity::get()
            .file
            .iter()
            .flat_map(|file| password_files(file)),
    );
    files.retain(|file| file.metadata().is_ok_and(|meta| meta.mode() & 0o007 != 0));
    let finding = |file: PathBuf| {
        let fact = format!("every user of this machine can access {}", file.display());
        Level::Warn.finding("security", fact, "Set its mode to 600")
    };
    files.into_iter().map(finding).collect()
}

/// Returns a finding for each advertised address that the node's certificate does not name.
pub(super) fn uncertified_addresses(config: &Config) -> Vec<Finding> {
    const ADVICE: &str = "Clients that verify the host name cannot connect. Add the host to the \
                          certificate, for example with `quorumlog secure renew DIR HOST`";
    let tls = &config.security.server_tls;
    let Some(identity) = tls
        .identity
        .as_ref()
        .filter(|_| tls.mode != TlsMode::Disabled)
    else {
        return Vec::new();
    };
    let file = &identity.certificate;
    let addresses = [Some(config.address()), config.group_address.clone()];
    addresses
        .into_iter()
        .flatten()
        .filter(|address| matches!(certificate_covers(file, address), Ok(false)))
        .map(|address| format!("{} is not valid for {address}", file.display()))
        .map(|fact| Level::Warn.finding("certificate", fact, ADVICE))
        .collect()
}

/// Returns a finding for each running node or name server that rejects the cluster secret.
pub(super) fn mismatched_secrets(config: &Config, own: SocketAddr) -> Vec<Finding> {
    let mut keys = config.security.clone();
    let Some(secret) = &mut keys.secret else {
        return Vec::new();
    };
    let level = if secret.is_enforced {
        Level::Fail
    } else {
        Level::Warn
    };
    secret.is_enforced = true;
    let servers = config
        .name_servers
        .iter()
        .filter(|_| secret.covers_name_servers);
    let peers = config
        .group
        .peers
        .iter()
        .filter(|(node, _)| **node != config.group.node);
    let mut addresses = Vec::from_iter(servers.chain(peers.map(|(_, address)| address)).cloned());
    addresses.push(own.to_string());
    let (Ok(net), Ok(runtime)) = (
        SecureNet::of_node(Env::real().net, &keys, &[]),
        runtime(&mut Builder::new_current_thread()),
    ) else {
        return Vec::new();
    };
    let rejection = |address: &String| {
        let error = runtime
            .block_on(async { timeout(TIMEOUT, net.connect(address)).await })
            .ok()?
            .err()?;
        (error.kind() == HANDSHAKE_FAILED)
            .then(|| level.finding("security", format!("{address}: {error}"), ""))
    };
    addresses.iter().filter_map(rejection).collect()
}

/// Rates the time for which a certificate remains valid. `None` means that it has expired.
fn validity(file: &Path, left: Option<Duration>) -> Finding {
    let (level, fact) = match left.map(|left| left.as_secs() / 86_400) {
        Some(days) => (
            Level::Warn.when(days < RENEW_WITHIN_DAYS),
            format!("expires in {days} days"),
        ),
        None => (Level::Fail, "has expired".to_string()),
    };
    let fact = format!("{} {fact}", file.display());
    level.finding("certificate", fact, "Replace the file; the node reloads it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_rated_by_its_remaining_validity() {
        let ms = Duration::from_millis;
        for (finding, level) in [
            (
                validity(Path::new("c"), Some(ms(14 * 86_400_000))),
                Level::Ok,
            ),
            (
                validity(Path::new("c"), Some(ms(13 * 86_400_000))),
                Level::Warn,
            ),
            (validity(Path::new("c"), None), Level::Fail),
        ] {
            assert_eq!(finding.level, level, "{finding}");
        }
    }
}
