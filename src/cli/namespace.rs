//! Stops every command in a copy of a Helm release.
//!
//! The chart writes its namespace into the addresses of the peers, the name servers and the group.
//! A backup tool can restore these objects into another namespace. The pods there have the node ids
//! and the secrets of the original, and would connect to the original's nodes.

use super::error::CliError;

/// The namespace for which the chart was rendered. A copy of the pod keeps this value.
const OF_RELEASE: &str = "QUORUMLOG_RELEASE_NAMESPACE";
/// The namespace in which the pod runs, from the downward API.
const OF_POD: &str = "QUORUMLOG_POD_NAMESPACE";

/// Checks that this process does not run in a copied pod.
///
/// # Errors
///
/// Fails if both variables are set, and differ.
pub(super) fn check() -> Result<(), CliError> {
    match (std::env::var(OF_RELEASE), std::env::var(OF_POD)) {
        (Ok(release), Ok(pod)) if release != pod => Err(CliError::new(format!(
            "this pod runs in the namespace {pod}, but is a copy from a release in the namespace \
             {release}, whose nodes it would contact. Scale the copy to zero. To read its \
             messages, or to replace a lost original, see \
             docs/guides/kubernetes.md#copies-of-a-release"
        ))),
        _ => Ok(()),
    }
}
