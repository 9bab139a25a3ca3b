//! The checks of the certificate. All functions are pure.
//!
//! The clocks of the hosts stand for those of the clients. Their median counts, so that one wrong
//! clock neither blocks nor permits a change.

use std::time::{Duration, SystemTime};

use quorumlog_client::tls::Validity;

use super::error::ApplyError;
use super::machines::Host;
use super::survey::Survey;
use crate::deployment::files::{SERVER_CERTIFICATE, SERVER_KEY};
use crate::deployment::folder::{CERTIFICATE, Folder};
use crate::secure::CA_CERTIFICATE;

/// A certificate is valid from a day before its issue. The rest of that day is for the clients.
const SKEW_MAX: Duration = Duration::from_secs(3600);

/// Fails unless the hosts may get the certificate of the folder.
pub(super) fn check(folder: &Folder, surveys: &[Survey]) -> Result<(), ApplyError> {
    let hosts = || surveys.iter().flat_map(|survey| &survey.observed.hosts);
    let mut clocks: Vec<_> = hosts().filter_map(|(_, host)| host.clock).collect();
    clocks.sort();
    let is_used = surveys[0].wanted.group.first_data_node().is_secured;
    let Some(&now) = clocks.get(clocks.len() / 2).filter(|_| is_used) else {
        return Ok(());
    };
    let text = folder.text(CERTIFICATE);
    let chain = format!("{text}\n{}", folder.text(CA_CERTIFICATE));
    let validity = Validity::of_pem(&chain).ok_or(ApplyError::NoCertificate)?;
    // After the first stage of a run, the operator may have taken hours to confirm.
    let is_installed = hosts().any(|(_, host)| host.file(SERVER_CERTIFICATE) == text);
    if let Some(issued) = folder.issued.filter(|_| !is_installed)
        && !(now - SKEW_MAX..now + SKEW_MAX).contains(&issued)
    {
        return Err(ApplyError::WrongClock {
            own: shown(issued),
            hosts: shown(now),
        });
    }
    for (name, host) in hosts().filter(|_| folder.issued.is_none()) {
        let installed = Validity::of_pem(host.file(SERVER_CERTIFICATE));
        let is_newer = installed.is_some_and(|own| own.contains(now) && own.end > validity.end);
        if is_newer && folder.owns(host.file(SERVER_KEY)) {
            return Err(ApplyError::OldCertificate(name.clone()));
        }
    }
    if !validity.contains(now) {
        return Err(ApplyError::InvalidCertificate {
            start: shown(validity.start),
            end: shown(validity.end),
            now: shown(now),
        });
    }
    Ok(())
}

/// Returns whether the clock of `host` lets it verify `certificate`.
pub(super) fn can_verify(host: &Host, certificate: &str) -> bool {
    let known = Validity::of_pem(certificate).zip(host.clock);
    known.is_some_and(|(validity, now)| validity.contains(now))
}

fn shown(time: SystemTime) -> String {
    format!(
        "{:.0}",
        jiff::Timestamp::try_from(time).unwrap_or(jiff::Timestamp::MAX)
    )
}
