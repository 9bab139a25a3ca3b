//! Configuration keys in environment variables.
//!
//! The name of a variable is `QUORUMLOG_` and the key. Case, `_` and `.` do not matter in the key,
//! so `QUORUMLOG_DLEGER_PEERS` sets `dLegerPeers`.

use std::ffi::OsString;

use super::Property;
use crate::keys;

const PREFIX: &str = "QUORUMLOG_";
/// The variables of the command-line tools and of the test harness, without the prefix.
const NOT_KEYS: [&str; 10] = [
    "ACCESS_KEY",
    "SECRET_KEY",
    "CLIENT_CONFIG",
    "CHAOS_OWNER",
    "OLDER",
    "POD_NAMESPACE",
    "RELEASE_NAMESPACE",
    "SABOTAGE",
    "STATIC",
    "TEST_LEVEL",
];

/// The environment variables that set configuration keys, sorted by name.
#[derive(Clone, Default)]
pub struct Variables(pub(crate) Vec<Property>);

impl Variables {
    /// Reads the environment of this process.
    pub fn of_process() -> Variables {
        Variables::of(std::env::vars_os())
    }

    /// Selects the variables with the prefix. A variable that matches no key is kept, so that the
    /// parser can warn about it.
    pub(crate) fn of(all: impl IntoIterator<Item = (OsString, OsString)>) -> Variables {
        let property = |(name, value): (OsString, OsString)| {
            let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
            let rest = name.strip_prefix(PREFIX)?;
            if NOT_KEYS.contains(&rest) || is_service_link(&name, &value) {
                return None;
            }
            let written = letters(rest);
            let key = keys::names().find(|key| letters(key) == written);
            Some(Property {
                line: 0,
                last_line: 0,
                key: key.map_or(written, str::to_string),
                // A value that comes from a file often ends in a line break.
                value: value.trim().to_string(),
                variable: Some(name.into_owned()),
            })
        };
        let mut properties: Vec<_> = all.into_iter().filter_map(property).collect();
        properties.sort_by(|a, b| a.variable.cmp(&b.variable));
        Variables(properties)
    }

    /// Returns the names of the variables, separated by commas, or `None` if there are none.
    pub fn names(&self) -> Option<String> {
        let names = Vec::from_iter(self.0.iter().filter_map(|set| set.variable.as_deref()));
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Returns the name of the variable that overrides `key`.
    pub fn overriding(&self, key: &str) -> Option<&str> {
        let mut set = self.0.iter().filter(|set| !set.value.is_empty());
        set.find(|set| set.key == key)?.variable.as_deref()
    }
}

fn letters(name: &str) -> String {
    name.replace(['_', '.'], "").to_ascii_uppercase()
}

/// Returns whether Kubernetes injected the variable for a Service whose name starts with
/// `quorumlog`. A Service named `quorumlog-listen` causes `QUORUMLOG_LISTEN_PORT=tcp://IP:PORT`.
fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<_> = name.split('_').collect();
    let is_protocol = |word: &str| matches!(word, "TCP" | "UDP" | "SCTP");
    let scheme = value.split_once("://").map_or("", |(scheme, _)| scheme);
    (name.ends_with("_PORT") && is_protocol(&scheme.to_ascii_uppercase()))
        || words
            .windows(2)
            .any(|pair| matches!(pair, ["SERVICE", "HOST" | "PORT"]))
        || words
            .windows(3)
            .any(|triple| triple[0] == "PORT" && is_protocol(triple[2]))
}
