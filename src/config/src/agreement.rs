//! The values that a node offers for comparison with the other members.
//!
//! Nodes of different releases compare these texts, so the text of a value must not change.

use std::collections::BTreeSet;
use std::fmt::Display;

use super::keys::{self, Agreement, DefaultValue};
use super::live::{Values, joined, values};
use super::node::Config;

/// Formats a list whose order has no effect.
fn sorted(items: impl IntoIterator<Item = impl Display>, between: &str) -> String {
    let items: BTreeSet<_> = items.into_iter().map(|item| item.to_string()).collect();
    joined(items, between)
}

impl Config {
    /// Returns the effective value of each key on which a node of this role must agree with others.
    /// A key that is not set has an empty value. No value is a secret.
    pub fn compared_values(&self) -> Values {
        let mut all = self.values();
        all.extend(self.values_of_acks());
        all.extend(self.values_of_access());
        all.extend(self.values_of_tls());
        let hours = sorted(all["deleteWhen"].split(';'), ";");
        all.insert("deleteWhen".into(), hours);
        let mut compared = Values::new();
        for key in keys::all().filter(|key| self.is_among(key.agreement)) {
            let value = all.remove(key.name).unwrap_or_else(|| match key.default {
                DefaultValue::Fixed(default) => default.into(),
                DefaultValue::Derived(_) | DefaultValue::Unset => String::new(),
            });
            compared.insert(key.name.into(), value);
        }
        compared
    }

    fn is_among(&self, members: Agreement) -> bool {
        let votes = self.role.is_none();
        match members {
            Agreement::Local | Agreement::Handshake => false,
            Agreement::Members => true,
            Agreement::Voters => votes,
            Agreement::DataVoters => votes && !self.is_witness,
            Agreement::Candidates => self.is_among(Agreement::DataVoters) || self.is_master_slave(),
            Agreement::DataNodes => !self.is_witness,
            Agreement::Site => !self.is_witness && !self.is_remote(),
        }
    }

    fn values_of_acks(&self) -> Values {
        let is_set = |flag: &str| {
            let mut written = self.durability_settings.iter();
            written.any(|(key, value)| key == flag && value.eq_ignore_ascii_case("true"))
        };
        values(&[
            (
                "enableAutoInSyncReplicas",
                &is_set("enableAutoInSyncReplicas"),
            ),
            ("allAckInSyncStateSet", &is_set("allAckInSyncStateSet")),
            ("haMaxGapNotInSync", &self.acks.behind_max),
            (
                "haMaxTimeSlaveNotCatchup",
                &self.acks.unreachable_after.as_millis(),
            ),
            ("slaveTimeout", &self.acks.wait.as_millis()),
        ])
    }

    fn values_of_access(&self) -> Values {
        let secret = self.security.secret.as_ref();
        let secret_mode = match secret {
            Some(secret) if secret.is_enforced => "enforcing",
            Some(_) => "permissive",
            None => "",
        };
        let covers_name_servers = secret.is_none_or(|secret| secret.covers_name_servers);
        let shows_messages = self.web.as_ref().is_some_and(|web| web.shows_messages);
        let auth = &self.security.auth;
        values(&[
            ("namesrvAddr", &sorted(&self.name_servers, ";")),
            ("clientWhitelist", &sorted(&self.access.clients, ";")),
            ("adminWhitelist", &sorted(&self.access.admins, ";")),
            ("peerWhitelist", &sorted(&self.access.peers, ";")),
            ("proxyProtocolFrom", &sorted(&self.access.proxies, ";")),
            ("clusterSecretMode", &secret_mode),
            ("clusterSecretForNamesrv", &covers_name_servers),
            (
                "authenticationWhitelist",
                &joined(&auth.anonymous_codes, ","),
            ),
            (
                "authorizationWhitelist",
                &joined(&auth.unrestricted_codes, ","),
            ),
            ("webShowMessages", &shows_messages),
        ])
    }

    fn values_of_tls(&self) -> Values {
        let server = &self.security.server_tls;
        let client_auth = match server.client_authorities {
            Some(_) if server.requires_certificate => "require",
            Some(_) => "optional",
            None => "none",
        };
        let client = self.security.client_tls.as_ref();
        let verifies_server = client.is_none_or(|tls| tls.authorities.is_some());
        values(&[
            (
                "tls.server.mode",
                &format!("{:?}", server.mode).to_lowercase(),
            ),
            ("tls.test.mode.enable", &server.identity.is_none()),
            ("tls.server.need.client.auth", &client_auth),
            ("tls.protocols", &sorted(&server.protocols, ",")),
            ("tls.ciphers", &sorted(&server.ciphers, ",")),
            ("tls.enable", &client.is_some()),
            ("tls.client.authServer", &verifies_server),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: &str = include_str!("../../../conf/broker-n0.conf");

    fn differing_keys(one: &str, other: &str) -> String {
        let [mut one, other] =
            [one, other].map(|text| Config::parse(text, "f").unwrap().compared_values());
        one.retain(|key, value| other.get(key).is_some_and(|other| other != value));
        joined(one.keys(), " ")
    }

    #[test]
    fn no_secret_is_compared() {
        for key in keys::all().filter(|key| keys::is_secret(key.name)) {
            assert_eq!(key.agreement, Agreement::Local, "{}", key.name);
        }
    }

    #[test]
    fn the_example_files_agree() {
        let slave = include_str!("../../../conf/slave.conf");
        for (one, other) in [
            (VOTER, include_str!("../../../conf/broker-n1.conf")),
            (slave, include_str!("../../../conf/master.conf")),
        ] {
            assert_eq!(differing_keys(one, other), "");
        }
    }

    #[test]
    fn a_slave_needs_the_acknowledgement_keys_of_its_master() {
        let master = include_str!("../../../conf/master-quorum.conf");
        let slave = include_str!("../../../conf/slave.conf");
        assert_eq!(
            differing_keys(master, slave),
            "inSyncReplicas totalReplicas"
        );
        let completed = format!("{slave}totalReplicas=3\ninSyncReplicas=2");
        assert_eq!(differing_keys(master, &completed), "");
    }

    #[test]
    fn only_effective_values_of_the_same_role_differ() {
        for (one, other, expected) in [
            ("inSyncReplicas=1\nallAckInSyncStateSet=FALSE", "", ""),
            ("namesrvAddr=a:1;b:1", "namesrvAddr=b:1;a:1", ""),
            ("messageDelayLevel=60s", "messageDelayLevel=1m", ""),
            ("deleteWhen=4;16", "deleteWhen=16;04", ""),
            ("preferredLeaderIds=n1", "preferredLeaderId=n1", ""),
            ("securityDir=/a", "securityDir=/b", ""),
            ("machineMemoryBytes=17179869184", "", ""),
            ("witness=true", "fileReservedTime=1", ""),
            ("witness=true", "flushDiskType=ASYNC_FLUSH", "flushDiskType"),
            ("asyncLearner=true", "brokerGroupAddress=a:1", ""),
            (
                "asyncLearner=true",
                "fileReservedTime=1",
                "fileReservedTime",
            ),
        ] {
            let found = differing_keys(&format!("{VOTER}{one}"), &format!("{VOTER}{other}"));
            assert_eq!(found, expected, "{one} and {other}");
        }
    }
}
