//! The rule that a server serves other machines only if its operator has said whom.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use super::security::SecurityConfig;
use super::{bind_address, networks};
use crate::read::{ConfigError, Source};

/// The keys whose values are hosts, with or without a port. RocketMQ's `brokerIP2` and
/// `haMasterAddress` have no other effect.
const HOST_KEYS: [&str; 8] = [
    "brokerIP1",
    "brokerIP2",
    "namesrvAddr",
    "dLegerPeers",
    "controllerAddr",
    "haMasterAddress",
    "brokerGroupAddress",
    "metricsPromExporterHost",
];
const NETWORK_KEYS: [&str; 3] = ["adminWhitelist", "peerWhitelist", "proxyProtocolFrom"];

/// The lines with which an operator chooses the clients of a server. `bindAddress=127.0.0.1` is not among
/// them, because routes could then name an address at which the node does not listen.
pub const CLIENT_CHOICES: &str =
    "Add one of these lines (docs/guides/deployment.md#access-control):
  # Serve these machines. Write the addresses or networks of your applications:
  clientWhitelist=10.0.0.0/24
  # Serve every machine that can connect, as RocketMQ does:
  clientWhitelist=0.0.0.0/0;::/0
  # Serve only this machine and its group:
  clientWhitelist=127.0.0.1
To require logins instead, see docs/guides/security.md";

/// The operator's decision about the machines that a server serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Nothing in the configuration concerns another machine, so the server listens on loopback.
    ThisMachine,
    /// The configuration has logins, `clientWhitelist`, or a `bindAddress` on loopback. A witness
    /// needs none of them.
    Chosen,
    /// The server would listen beyond loopback for unknown clients, so it must not start.
    Undecided(ConfigError),
}

impl Reach {
    /// Decides from the keys alone. It resolves no name, so every machine gets the same result.
    pub(crate) fn read(
        source: &Source<'_>,
        security: &SecurityConfig,
    ) -> Result<Reach, ConfigError> {
        if security.has_logins() || !networks(source, "clientWhitelist")?.is_empty() {
            return Ok(Reach::Chosen);
        }
        let is_bound = source.value("bindAddress").is_some();
        let outward = match is_bound {
            true if !bind_address(source)?.is_loopback() => Some("bindAddress"),
            // Only the HTTP port has another key for its address.
            true => Some("metricsPromExporterHost").filter(|key| names_other_host(source, key)),
            false => key_of_other_machines(source)?,
        };
        Ok(match outward {
            None if !is_bound => Reach::ThisMachine,
            Some(key) if !source.flag("witness")? => {
                let problem = "involves other machines, but nothing states which of them may send \
                               and read messages";
                Reach::Undecided(source.invalid(key, problem, CLIENT_CHOICES))
            }
            _ => Reach::Chosen,
        })
    }

    /// Returns the address at which the server listens.
    pub(crate) fn bind_address(&self, source: &Source<'_>) -> Result<IpAddr, ConfigError> {
        if *self != Reach::ThisMachine {
            return bind_address(source);
        }
        // Routes contain `brokerIP1`, which may be any loopback address.
        let advertised = source.value("brokerIP1").and_then(ip_of);
        Ok(advertised.unwrap_or(Ipv4Addr::LOCALHOST.into()))
    }

    /// Checks that the server may start.
    ///
    /// # Errors
    ///
    /// Returns the lines to choose from, if the operator has not decided.
    pub fn check(&self) -> Result<(), ConfigError> {
        match self {
            Reach::Undecided(error) => Err(error.clone()),
            Reach::ThisMachine | Reach::Chosen => Ok(()),
        }
    }

    /// Returns the text that tells the operator that other machines cannot connect.
    pub fn notice(&self) -> Option<&'static str> {
        (*self == Reach::ThisMachine).then_some(
            "listening only on loopback, because the configuration names no other machine. To \
             serve other machines, list them in clientWhitelist, and remove any loopback \
             address from brokerIP1 (docs/guides/deployment.md#access-control)",
        )
    }
}

/// Returns the first key with an address that is not on loopback.
fn key_of_other_machines(source: &Source<'_>) -> Result<Option<&'static str>, ConfigError> {
    if let Some(key) = HOST_KEYS.iter().find(|key| names_other_host(source, key)) {
        return Ok(Some(key));
    }
    let is_loopback = |net: &IpNet| net.network().is_loopback() && net.broadcast().is_loopback();
    for key in NETWORK_KEYS {
        if !networks(source, key)?.iter().all(is_loopback) {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

fn names_other_host(source: &Source<'_>, key: &str) -> bool {
    let items = source.value(key).unwrap_or_default().split(';');
    let mut items = items.map(str::trim).filter(|item| !item.is_empty());
    items.any(|item| match item.split_once('-') {
        Some((_id, address)) if key == "dLegerPeers" => !is_loopback(address.trim()),
        _ => !is_loopback(item),
    })
}

fn ip_of(host: &str) -> Option<IpAddr> {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    ip.ok().map(|ip| ip.to_canonical())
}

/// Returns whether `host` or `host:port` is `localhost` or a loopback address.
pub fn is_loopback(address: &str) -> bool {
    let host = match address.rsplit_once(':') {
        Some((host, _port)) if ip_of(address).is_none() => host,
        _ => address,
    };
    host.eq_ignore_ascii_case("localhost") || ip_of(host).is_some_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, NameServerConfig};

    const DLEDGER: &str = "enableDLegerCommitLog=true\ndLegerGroup=g\ndLegerSelfId=n0\n\
                           dLegerPeers=n0-127.0.0.1:1;n1-localhost:2;n2-";

    fn parse(text: &str) -> Config {
        Config::parse(text, "b.conf").unwrap()
    }

    #[test]
    fn a_file_that_names_no_other_machine_listens_and_advertises_on_loopback() {
        for (text, ip, host) in [
            ("", "127.0.0.1", "127.0.0.1"),
            ("brokerIP1=127.0.0.2", "127.0.0.2", "127.0.0.2"),
            ("brokerIP1=::1", "::1", "[::1]"),
            ("brokerIP1=localhost", "127.0.0.1", "localhost"),
            ("adminWhitelist=127.0.0.0/8", "127.0.0.1", "127.0.0.1"),
            ("clientWhitelist=;", "127.0.0.1", "127.0.0.1"),
            (&format!("{DLEDGER}[::1]:3"), "127.0.0.1", "127.0.0.1"),
        ] {
            let config = parse(text);
            assert_eq!(config.reach, Reach::ThisMachine, "{text}");
            assert_eq!(config.bind_address.to_string(), ip, "{text}");
            assert_eq!(config.broker_host, host, "{text}");
            assert!(is_loopback(&config.peer_listen()), "{text}");
        }
    }

    #[test]
    fn each_offered_line_ends_the_refusal_of_a_file_that_names_another_machine() {
        for text in [
            "brokerIP1=10.0.0.5",
            "brokerIP1=localhost.example",
            "brokerIP2=10.0.0.5",
            "namesrvAddr=127.0.0.1:9876;mq:9876",
            "brokerGroupAddress=mq:10911",
            "bindAddress=0.0.0.0",
            "bindAddress=10.0.0.5",
            "metricsPromExporterHost=0.0.0.0",
            "bindAddress=127.0.0.1\nmetricsPromExporterHost=::",
            "adminWhitelist=127.0.0.0/7",
            "peerWhitelist=10.0.0.6",
            "proxyProtocolFrom=10.0.0.6",
            &format!("{DLEDGER}10.0.0.6:3"),
        ] {
            let error = parse(text).reach.check().unwrap_err();
            assert!(error.problem.starts_with(text.lines().last().unwrap()));
            assert_eq!(error.line, Some(text.lines().count()));
            let offered = Vec::from_iter(error.fix.lines().filter(|line| line.contains('=')));
            assert_eq!(offered.len(), 3);
            for line in offered {
                let reach = parse(&format!("{text}\n{line}")).reach;
                assert_eq!(reach.check(), Ok(()), "{text} with {line}");
            }
        }
    }

    #[test]
    fn logins_a_list_and_a_witness_listen_on_all_addresses() {
        for (text, serves_strangers) in [
            ("authenticationEnabled=true\nclusterSecretFile=s", true),
            ("securityDir=s\nclientWhitelist=10.0.0.0/8", false),
            ("clientWhitelist=10.0.0.0/8", false),
            ("clientWhitelist=0.0.0.0/0", true),
            (&format!("{DLEDGER}10.0.0.6:3\nwitness=true"), false),
        ] {
            let config = parse(text);
            assert_eq!(config.reach, Reach::Chosen, "{text}");
            assert!(config.bind_address.is_unspecified(), "{text}");
            let is_served = config.access.serves([203, 0, 113, 7].into());
            assert_eq!(is_served, serves_strangers, "{text}");
        }
    }

    #[test]
    fn each_accepted_entry_of_the_list_matches_a_client() {
        let config = parse("clientWhitelist=::ffff:10.0.0.7");
        assert!(config.access.serves([10, 0, 0, 7].into()));
        for all in ["0.0.0.0", "::"] {
            let error = Config::parse(&format!("clientWhitelist={all}"), "b.conf").unwrap_err();
            assert!(error.fix.contains("0.0.0.0/0"), "{error}");
        }
    }

    #[test]
    fn the_examples_for_one_machine_need_no_choice() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut count = 0;
        for entry in ["conf", "tests/conf"]
            .iter()
            .flat_map(|dir| root.join(dir).read_dir().unwrap())
        {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy();
            let others = ["container", "drill", "haproxy", "keepalived"];
            if name.ends_with(".conf") && !others.iter().any(|other| name.starts_with(other)) {
                let text = std::fs::read_to_string(&path).unwrap();
                let source = Source::parse(&text, &name, &mut Vec::new()).unwrap();
                let reach = Reach::read(&source, &SecurityConfig::default());
                assert_eq!(reach, Ok(Reach::ThisMachine), "{name}");
                count += 1;
            }
        }
        assert!(count > 20, "{count}");
    }

    #[test]
    fn a_name_server_follows_the_same_rule() {
        let ip = |text| NameServerConfig::parse(text, "n.conf").map(|config| config.address.ip());
        assert!(ip("").unwrap().is_loopback());
        assert!(ip("clientWhitelist=10.0.0.0/8").unwrap().is_unspecified());
        for text in ["bindAddress=0.0.0.0", "peerWhitelist=10.0.0.0/8"] {
            assert_eq!(ip(text).unwrap_err().fix, CLIENT_CHOICES);
        }
    }
}
