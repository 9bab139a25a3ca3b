//! Tables of the decisions about accounts.

use quorumlog_protocol::access::Secret;
use quorumlog_protocol::access::wire::EntryInfo;

use super::*;

const CLUSTERS: ClusterNames<'static> = ClusterNames {
    old: "prod-a",
    new: "prod-b",
};

/// Parses words that change an enabled Normal user: `Super`, `disable`, `=PASSWORD`, and entries
/// such as `+Topic:a@10.0.0.1`. A leading `d` selects the `Default` policy. Adjacent entries of one
/// type form one policy.
fn listed(text: &str) -> Listed {
    let mut info = UserInfo {
        username: None,
        password: Some(Secret::new("planted-0123456789")),
        user_type: Some("Normal".into()),
        user_status: Some("enable".into()),
    };
    let mut acl = AclInfo::default();
    for word in text.split_terminator(' ') {
        if word == "Super" {
            info.user_type = Some(word.into());
        } else if word == "disable" {
            info.user_status = Some(word.into());
        } else if let Some(secret) = word.strip_prefix('=') {
            info.password = Some(Secret::new(secret));
        } else {
            let (sign, rest) = word.trim_start_matches('d').split_at(1);
            let mut parts = rest.split('@').map(String::from);
            let entry = EntryInfo {
                resource: parts.next().unwrap(),
                actions: vec!["All".into()],
                source_ips: Some(parts.collect()),
                decision: if sign == "+" { "Allow" } else { "Deny" }.into(),
            };
            let policy_type = word.starts_with('d').then(|| "Default".into());
            match acl.policies.last_mut() {
                Some(last) if last.policy_type == policy_type => last.entries.push(entry),
                _ => acl.policies.push(PolicyInfo {
                    policy_type,
                    entries: vec![entry],
                }),
            }
        }
    }
    Listed {
        info,
        acl,
        is_native: false,
    }
}

#[test]
fn a_user_is_copied_only_if_no_right_widens() {
    // Each case: the members' copies, and a part of the result.
    for (members, expected) in [
        ("", "0 entries []"),
        ("+Topic:a d-Topic:a", "2 entries []"),
        ("+Topic:a +Topic:a", "1 entries []"),
        ("-Topic:a +Topic:a", "occurs twice"),
        ("+Topic:a d+Topic:b +Topic:c", "two policies"),
        ("+* +Topic:%RETRY%g", "1 entries [omits Allow"),
        ("+* -Topic:%RETRY%g", "cannot express"),
        ("+Topic:a\t", "0 entries [omits Allow"),
        ("Super -Topic:%RETRY%g", "0 entries [omits the entries"),
        ("+* -Cluster:prod-a", "only one group"),
        ("+Cluster:prod-b*", "only one group"),
        ("+Cluster:prod* -Cluster:test", "2 entries []"),
        ("+* -Topic:a@::/0", "IPv6"),
        ("+Topic:a@10.*", "is not valid"),
        ("=", "does not reveal"),
        ("=******", "does not reveal"),
        ("=planted", "0 entries [weak password]"),
        ("+* -Topic:a|-Topic:a +*", "2 entries []"),
        ("+*@1.0.0.1@2.0.0.0/8|+*@2.0.0.0/8@1.0.0.1", "[depends on"),
        ("+*|+* -Topic:a|+*", "some members"),
        ("+*|absent", "some members"),
        ("absent|+*", "some members"),
        ("|disable", "some members"),
        ("Super|", "some members"),
        ("|=planted", "some members"),
    ] {
        let copy = |text: &str| (text != "absent").then(|| listed(text));
        let owned: Vec<_> = members.split('|').map(copy).collect();
        let copies: Vec<_> = owned.iter().map(Option::as_ref).collect();
        let result = match agreed("shop", &copies, CLUSTERS) {
            Ok(Account { user, notes }) => {
                format!("{} entries [{}]", user.policies.0.len(), notes.join(", "))
            }
            Err(obstacle) => obstacle.to_string(),
        };
        assert!(result.contains(expected), "{members}: {result}");
        assert!(!result.contains("planted"), "{members}: {result}");
    }
    assert!(convert("a b", &listed(""), CLUSTERS).is_err());
}

#[test]
fn an_existing_user_is_completed_only_if_it_has_no_entries() {
    for (wanted, found, expected) in [
        ("", "", Some(true)),
        ("+* d-*", "+* d-*", Some(true)),
        ("Super +*", "Super -*", Some(true)),
        ("+*", "", Some(false)),
        ("disable +*", "disable", Some(false)),
        ("+Topic:a +Topic:b", "+Topic:a", None),
        ("+*", "d+*", None),
        ("", "+*", None),
        ("+*", "disable", None),
        ("disable", "", None),
        ("Super", "", None),
        ("", "Super", None),
    ] {
        let user = convert("shop", &listed(wanted), CLUSTERS).unwrap().user;
        let result = is_complete(&user, &listed(found)).ok();
        assert_eq!(result, expected, "{wanted} over {found}");
    }
}

#[test]
fn both_groups_must_enforce_copied_accounts_alike() {
    let conf = |count: usize| {
        let keys = [AUTHENTICATION, AUTHORIZATION].into_iter().take(count);
        BrokerConf(keys.map(|key| (key.into(), "true".into())).collect())
    };
    let plain = BrokerConf([(ACL_1.into(), "true".into())].into());
    assert_eq!(
        [0, 1, 2].map(|new| mismatch(&plain, &conf(new))),
        [Some(AUTHENTICATION), Some(AUTHORIZATION), None]
    );
    // Each case: the numbers of enabled keys, the mismatch, and whether there is a warning.
    for (old, new, key, warns) in [
        (0, 0, None, false),
        (0, 2, None, true),
        (1, 1, None, false),
        (2, 2, None, false),
        (2, 0, Some(AUTHENTICATION), false),
        (2, 1, Some(AUTHORIZATION), false),
        (1, 2, Some(AUTHORIZATION), false),
    ] {
        assert_eq!(mismatch(&conf(old), &conf(new)), key, "{old} {new}");
        assert_eq!(warning(&conf(old), &conf(new)).is_some(), warns);
    }
}
