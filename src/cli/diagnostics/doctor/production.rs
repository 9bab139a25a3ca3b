//! The differences between a node's configuration and one that is ready for production.

use quorumlog_config::{Config, TlsMode, is_loopback};

/// Returns each missing feature, with its consequence and its remedy.
pub(super) fn gaps(config: &Config) -> Vec<&'static str> {
    let tls = &config.security.server_tls;
    let is_voter = config.role.is_none();
    let has_failover = is_voter && config.group.peers.len() >= 3;
    let has_data = !config.is_witness;
    let checks = [
        (
            config.is_master_slave() || (is_voter && !has_failover),
            "no automatic failover: the loss of one machine can stop all writes. Run three \
             voters; `quorumlog init` writes their files",
        ),
        (
            has_failover && has_data && config.group_address.is_none(),
            "no group address: after a fault, clients can pause until their next route refresh. \
             Set one up (docs/guides/failover.md)",
        ),
        (
            tls.identity.is_none(),
            "no certificate that clients can verify. Run `quorumlog secure init`, and set \
             securityDir (docs/guides/security.md)",
        ),
        (
            tls.identity.is_some() && tls.mode != TlsMode::Enforcing,
            "no enforced TLS. Set tls.server.mode=enforcing when all clients use TLS; the \
             remoting clients for Go (v2.1.2), C++ and Node cannot (docs/guides/security.md)",
        ),
        (
            !config.security.auth.authorizes,
            "no users with policies: every client can use every topic. Run `quorumlog secure \
             init`, and set securityDir (docs/guides/security.md)",
        ),
        (
            has_data && config.retention.force_enabled,
            "no protection at a full disk: this file lets unexpired, unread messages be deleted. \
             Set cleanFileForciblyEnable=false to refuse sends instead",
        ),
        (
            config.web.as_ref().is_none_or(|web| is_loopback(&web.host)),
            "no metrics for other machines. Set metricsExporterType=PROM and \
             metricsPromExporterHost=0.0.0.0 (docs/guides/monitoring.md)",
        ),
    ];
    let missing = checks.into_iter().filter(|(is_missing, _)| *is_missing);
    missing.map(|(_, text)| text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const READY: &str = "enableDLegerCommitLog=true\ndLegerGroup=G\ndLegerSelfId=n0\n\
        dLegerPeers=n0-h:1;n1-h:2;n2-h:3\nbrokerGroupAddress=mq:10911\nsecurityDir=/nowhere\n\
        cleanFileForciblyEnable=false\nmetricsPromExporterHost=0.0.0.0\n";

    #[test]
    fn each_missing_feature_is_listed_once() {
        for (lines, expected) in [
            ("", None),
            (
                "witness=true\nbrokerGroupAddress=\ncleanFileForciblyEnable=true",
                None,
            ),
            ("asyncLearner=true\nbrokerGroupAddress=", None),
            ("dLegerPeers=n0-h:1;n1-h:2", Some("no automatic failover")),
            ("brokerGroupAddress=", Some("no group address")),
            ("tls.server.mode=permissive", Some("no enforced TLS")),
            ("tls.test.mode.enable=true", Some("no certificate")),
            ("authorizationEnabled=false", Some("no users")),
            ("cleanFileForciblyEnable=true", Some("no protection")),
            ("metricsPromExporterHost=", Some("no metrics")),
            ("metricsExporterType=DISABLE", Some("no metrics")),
        ] {
            let found = gaps(&Config::parse(&format!("{READY}{lines}"), "f").unwrap());
            assert_eq!(
                found.len(),
                usize::from(expected.is_some()),
                "{lines}: {found:?}"
            );
            assert!(
                found.concat().starts_with(expected.unwrap_or_default()),
                "{found:?}"
            );
        }
    }
}
