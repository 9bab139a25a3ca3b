//! Rejection of misspelt keys for security, retention and replicas.
//!
//! Any other unknown key causes only a warning, because RocketMQ has hundreds of keys. A node that
//! ignored one of these keys would serve strangers, delete messages or keep too few copies.

use super::keys::{self, SECTIONS, UNSUPPORTED};
use super::read::{ConfigError, Source};

/// The sections of the key table in which every key is critical.
const CRITICAL_SECTIONS: [&str; 6] = [
    "DLedger and controller mode",
    "Master and slave mode",
    "Acknowledgement",
    "Retention",
    "Security",
    "TLS",
];
/// The critical keys of other sections, apart from the whitelists.
const CRITICAL_KEYS: [&str; 4] = [
    "bindAddress",
    "localAdminEnabled",
    "proxyProtocolFrom",
    "storePathRootDir",
];
/// The keys of RocketMQ 4.9 to 5.5 that resemble a critical key, and are not in the key table.
const SIMILAR_ROCKETMQ_KEYS: [&str; 2] = ["jRaftElectionTimeoutMs", "tlsTestModeEnable"];

/// Fails if an unknown key in `source` nearly matches a critical key.
pub(super) fn check(source: &Source<'_>) -> Result<(), ConfigError> {
    for key in source.properties().map(|property| property.key.as_str()) {
        // The key of an unknown variable is in upper case.
        let is_of_rocketmq = |name: &&str| name.eq_ignore_ascii_case(key);
        if keys::names().any(|name| name == key) || SIMILAR_ROCKETMQ_KEYS.iter().any(is_of_rocketmq)
        {
            continue;
        }
        if let Some(near) = keys::nearest(key).filter(|near| is_critical(near)) {
            return Err(source.error(
                key,
                &format!("{key} is unknown, and would have no effect"),
                &format!("Did you mean {near}? Correct the key, or remove it"),
            ));
        }
    }
    Ok(())
}

fn is_critical(name: &str) -> bool {
    let in_section = SECTIONS.iter().any(|(title, keys)| {
        CRITICAL_SECTIONS.contains(title) && keys.iter().any(|key| key.name == name)
    });
    in_section
        || name.ends_with("Whitelist")
        || CRITICAL_KEYS.contains(&name)
        || UNSUPPORTED.iter().any(|(names, ..)| names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientConfig, Config, NameServerConfig, Variables};

    #[test]
    fn a_key_that_nearly_matches_a_critical_key_is_an_error() {
        for (wrong, right) in [
            ("authenticationEnable", "authenticationEnabled"),
            ("authorization_enabled", "authorizationEnabled"),
            ("aclEnabled", "aclEnable"),
            ("adminWhiteList", "adminWhitelist"),
            ("bindAdress", "bindAddress"),
            ("tls.server.mod", "tls.server.mode"),
            ("fileReserveTime", "fileReservedTime"),
            ("storePathRoot", "storePathRootDir"),
            ("inSyncReplica", "inSyncReplicas"),
            ("brokerrole", "brokerRole"),
            ("enableControlerMode", "enableControllerMode"),
        ] {
            let text = format!("brokerIP1=10.0.0.5\n{wrong}=hunter2\n");
            assert_eq!(
                Config::parse(&text, "b.conf").unwrap_err().to_string(),
                format!(
                    "b.conf:2: {wrong} is unknown, and would have no effect. Did you mean \
                     {right}? Correct the key, or remove it"
                )
            );
        }
    }

    #[test]
    fn every_source_of_keys_rejects_a_misspelt_critical_key() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("tls.properties");
        let line = "tls.enabled=true";
        std::fs::write(&file, line).unwrap();
        let including = format!("tls.config.file={}", file.display());
        let variables = Variables::of([("QUORUMLOG_TLS_ENABLED".into(), "true".into())]);
        for error in [
            NameServerConfig::parse(line, "n.conf").unwrap_err(),
            ClientConfig::load(&file).unwrap_err(),
            Config::parse(&including, "b.conf").unwrap_err(),
            Config::read("", &variables, "b.conf", &|_: &std::path::Path| None).unwrap_err(),
        ] {
            assert!(error.fix.contains("Did you mean tls.enable?"), "{error}");
        }
    }

    #[test]
    fn a_similar_key_of_rocketmq_causes_only_a_warning() {
        for key in SIMILAR_ROCKETMQ_KEYS {
            assert!(keys::nearest(key).is_some_and(is_critical), "{key}");
            let config = Config::parse(&format!("brokerIP1=10.0.0.5\n{key}=1"), "b.conf");
            assert_eq!(config.unwrap().warnings.len(), 1, "{key}");
        }
    }

    #[test]
    fn the_key_table_has_the_critical_sections_and_keys() {
        for title in CRITICAL_SECTIONS {
            assert!(SECTIONS.iter().any(|(own, _)| *own == title), "{title}");
        }
        for name in CRITICAL_KEYS {
            assert!(keys::find(name).is_some(), "{name}");
        }
    }
}
