//! Network settings: the node's addresses and the trusted source addresses.

pub(super) mod grpc;
pub(super) mod reach;
pub(super) mod security;
pub mod security_dir;
pub(super) mod tls;

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};

use ipnet::IpNet;
use quorumlog_runtime::env::real::source_towards;

use self::security::SecurityConfig;
use super::durability_settings::Shape;
use super::group::check_address;
use super::read::{ConfigError, Source};

/// The rights of source addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The networks that are served, in addition to this machine, the members, `admins` and `peers`
    /// (`clientWhitelist`).
    pub clients: Vec<IpNet>,
    /// Whether clients need a login or a certificate. An empty `clients` then means every address.
    pub has_logins: bool,
    /// Whether the addresses of this machine have admin rights (`localAdminEnabled`).
    pub is_local_admin: bool,
    /// The networks that may send restricted admin requests, in addition to this machine
    /// (`adminWhitelist`).
    pub admins: Vec<IpNet>,
    /// `peerWhitelist`: addresses that may connect to the peer port in addition to this machine,
    /// the members and `admins`. It grants no admin rights on the client ports.
    pub peers: Vec<IpNet>,
    /// The load balancers whose PROXY protocol header is trusted (`proxyProtocolFrom`).
    pub proxies: Vec<IpNet>,
}

impl Default for Access {
    /// Returns the rights without any key: this machine has all, and other machines have none.
    fn default() -> Access {
        Access {
            clients: Vec::new(),
            has_logins: false,
            is_local_admin: true,
            admins: Vec::new(),
            peers: Vec::new(),
            proxies: Vec::new(),
        }
    }
}

fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || source_towards(ip) == Some(ip)
}

impl Access {
    /// Returns whether a client at `ip` is served, even if it is not a member of the group.
    pub fn serves(&self, ip: IpAddr) -> bool {
        let mut listed = self.clients.iter().chain(&self.admins).chain(&self.peers);
        (self.has_logins && self.clients.is_empty())
            || listed.any(|net| net.contains(&ip))
            || is_local(ip)
    }

    /// Returns whether every machine is served without a login.
    pub(crate) fn is_open(&self) -> bool {
        let mut listed = self.clients.iter().chain(&self.admins).chain(&self.peers);
        !self.has_logins && listed.any(|net| net.prefix_len() == 0)
    }

    /// Returns whether `ip` is in `adminWhitelist`, or has admin rights as an address of this
    /// machine.
    pub fn is_admin(&self, ip: IpAddr) -> bool {
        self.admins.iter().any(|net| net.contains(&ip)) || (self.is_local_admin && is_local(ip))
    }

    /// Returns whether `ip` may act as a broker without the cluster secret.
    pub fn is_peer(&self, ip: IpAddr) -> bool {
        self.peers.iter().any(|net| net.contains(&ip)) || self.is_admin(ip)
    }

    /// Returns the networks that may connect to the peer port.
    pub fn peer_networks(&self) -> Vec<IpNet> {
        [&self.admins[..], &self.peers].concat()
    }

    /// Returns whether a PROXY protocol header from `ip` is trusted.
    pub fn is_proxy(&self, ip: IpAddr) -> bool {
        self.proxies.iter().any(|net| net.contains(&ip))
    }
}

/// The addresses of callers are canonical, and none is in 0.0.0.0/8.
fn has_no_client(net: &IpNet) -> bool {
    match (net.network(), net.broadcast()) {
        (_, IpAddr::V4(last)) => last.octets()[0] == 0,
        (first, last) => last.is_unspecified() || first.to_canonical().is_ipv4(),
    }
}

pub(super) fn access(
    source: &Source<'_>,
    security: &SecurityConfig,
) -> Result<Access, ConfigError> {
    let clients = networks(source, "clientWhitelist")?;
    if let Some(net) = clients.iter().find(|net| has_no_client(net)) {
        let problem = format!("clientWhitelist: no client has an address in {net}");
        let fix = "Write IPv4 networks as in 10.0.0.0/24. To serve every machine, write \
                   clientWhitelist=0.0.0.0/0;::/0";
        return Err(source.error("clientWhitelist", &problem, fix));
    }
    Ok(Access {
        clients,
        has_logins: security.has_logins(),
        is_local_admin: source.flag("localAdminEnabled")?,
        admins: networks(source, "adminWhitelist")?,
        peers: networks(source, "peerWhitelist")?,
        proxies: networks(source, "proxyProtocolFrom")?,
    })
}

fn networks(source: &Source<'_>, key: &str) -> Result<Vec<IpNet>, ConfigError> {
    let network = |text: &str| {
        // The addresses of callers are canonical too.
        let one = text
            .parse()
            .map(|ip: IpAddr| IpNet::from(ip.to_canonical()));
        one.or_else(|_| text.parse()).map_err(|_| {
            let problem = format!("{key}: {text} is neither an IP address nor a network");
            source.error(
                key,
                &problem,
                &format!(
                    "Use addresses or networks, for example {key}=10.0.0.7;10.1.0.0/16;fd00::/8"
                ),
            )
        })
    };
    let list = source.text(key).split([';', ',', ' ']);
    list.filter(|text| !text.is_empty()).map(network).collect()
}

/// Reads `brokerGroupAddress`.
pub(super) fn group_address(
    source: &Source<'_>,
    shape: Shape,
    warnings: &mut Vec<String>,
) -> Result<Option<String>, ConfigError> {
    const KEY: &str = "brokerGroupAddress";
    let Some(address) = source.value(KEY) else {
        return Ok(None);
    };
    if shape == Shape::Pair {
        let problem = "brokerGroupAddress is not supported in master/slave mode, where clients \
                       must be able to choose a slave";
        return Err(source.error(
            KEY,
            problem,
            "Remove the key, or use DLedger or controller mode",
        ));
    }
    let name = address.rsplit_once(':').map_or(address, |(name, _)| name);
    let unusable = || format!("clients cannot connect to {name}");
    check_address(address)
        .map_err(|why| why.to_string())
        .and_then(|()| host(name).ok_or_else(unusable))
        .map_err(|why| {
            let fix = "Use the address of the load balancer, for example mq.example.com:10911";
            source.error(KEY, &format!("{KEY}={address}: {why}"), fix)
        })?;
    if source.boolean("writeFronts")? == Some(true) {
        warnings.push(source.warn("writeFronts", "has no effect with brokerGroupAddress"));
    }
    let is_here = name == "localhost" || name.trim_matches(['[', ']']).parse().is_ok_and(is_local);
    // A node that listens at the group address itself, as with keepalived, has no load balancer.
    let listen_port: u16 = source.number("listenPort")?;
    let is_direct =
        bind_address(source)?.is_unspecified() && address.ends_with(&format!(":{listen_port}"));
    let trusts_balancer =
        source.value("proxyProtocolFrom").is_none() && source.flag("localAdminEnabled")?;
    if is_here && !is_direct && trusts_balancer {
        let text = "is on this machine: make the load balancer send a PROXY header and set \
                    proxyProtocolFrom, or all its clients have admin rights";
        warnings.push(source.warn(KEY, text));
    }
    Ok(Some(address.to_string()))
}

/// The way in which a node checks the group address (`brokerGroupAddressCheck`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressCheck {
    /// The node may be unable to reach a working address, so it does not try.
    Off,
    /// The node sends requests to the address.
    Connect,
    /// The node also expects a single holder, and the probes of a keepalived on its machine.
    Keepalived,
}

pub(super) fn address_check(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<AddressCheck, ConfigError> {
    const KEY: &str = "brokerGroupAddressCheck";
    let words = [
        ("off", AddressCheck::Off),
        ("connect", AddressCheck::Connect),
        ("keepalived", AddressCheck::Keepalived),
    ];
    let check = source.choice(KEY, &words)?;
    let is_unused = source.value("brokerGroupAddress").is_none() || source.flag("asyncLearner")?;
    if check != AddressCheck::Off && is_unused {
        let text = "has no effect without brokerGroupAddress, or on a remote replica";
        warnings.push(source.warn(KEY, text));
        return Ok(AddressCheck::Off);
    }
    Ok(check)
}

/// Reads `bindAddress`. The default is the unspecified address.
fn bind_address(source: &Source<'_>) -> Result<IpAddr, ConfigError> {
    let value = source.value("bindAddress").unwrap_or("0.0.0.0");
    let address = value.trim_matches(['[', ']']).parse::<IpAddr>();
    address.map(|ip| ip.to_canonical()).map_err(|_| {
        source.error(
            "bindAddress",
            &format!("bindAddress={value} is not an IP address"),
            "Use an address of this machine, or 0.0.0.0 for all addresses",
        )
    })
}

/// Returns `brokerIP1` as routes contain it, and the IPv4 address for message ids. `brokerIP1`
/// defaults to a specific `bindAddress`, because clients could reach no other address.
pub(super) fn broker_host(
    source: &Source<'_>,
    bind_address: IpAddr,
    warnings: &mut Vec<String>,
) -> Result<(String, Ipv4Addr), ConfigError> {
    let bound = (!bind_address.is_unspecified()).then(|| bind_address.to_string());
    let Some(value) = source.value("brokerIP1").or(bound.as_deref()) else {
        let ip = first_address().unwrap_or_else(|| {
            let text = "no network address of this machine was found, so routes will contain \
                        127.0.0.1: set brokerIP1";
            warnings.push(text.to_string());
            Ipv4Addr::LOCALHOST
        });
        return Ok((ip.to_string(), ip));
    };
    let host = host(value).ok_or_else(|| {
        source.error(
            "brokerIP1",
            &format!(
                "brokerIP1={value} is not an address or host name that clients can connect to"
            ),
            "Use the address at which clients reach this node, for example brokerIP1=10.0.0.5",
        )
    })?;
    let mut found = format!("{host}:1").to_socket_addrs().into_iter().flatten();
    let ip = found
        .find_map(|address| ipv4(address.ip()))
        .unwrap_or_else(|| {
            let ip = first_address().unwrap_or(Ipv4Addr::LOCALHOST);
            let text =
                format!("does not resolve to an IPv4 address: message ids will contain {ip}");
            warnings.push(source.warn("brokerIP1", &text));
            ip
        });
    Ok((host, ip))
}

/// Returns `value` in the form used in `host:port`, or `None` if clients cannot connect to it.
fn host(value: &str) -> Option<String> {
    match value.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST => None,
        Ok(IpAddr::V4(ip)) => Some(ip.to_string()),
        Ok(IpAddr::V6(ip)) => Some(format!("[{ip}]")),
        Err(_) => {
            let is_name =
                value.contains(char::is_alphabetic) && check_address(&format!("{value}:1")).is_ok();
            is_name.then(|| value.to_string())
        }
    }
}

fn ipv4(ip: IpAddr) -> Option<Ipv4Addr> {
    match ip {
        IpAddr::V4(ip) if !ip.is_unspecified() => Some(ip),
        _ => None,
    }
}

/// Returns the IPv4 source address of this machine's default route.
fn first_address() -> Option<Ipv4Addr> {
    // This address is reserved for documentation. It only selects a route, and no packet is sent.
    ipv4(source_towards([198, 51, 100, 1].into())?)
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    #[test]
    fn this_machine_and_the_whitelist_have_admin_rights() {
        let text = "adminWhitelist=203.0.113.7; 203.0.113.128/25,2001:db8::/64";
        let access = Config::parse(text, "b.conf").unwrap().access;
        for (ip, is_admin) in [
            ("127.0.0.9", true),
            ("::1", true),
            ("203.0.113.7", true),
            ("203.0.113.8", false),
            ("203.0.113.200", true),
            ("2001:db8::5", true),
            ("2001:db8:1::5", false),
            ("0.0.0.0", false),
            ("::", false),
        ] {
            assert_eq!(access.is_admin(ip.parse().unwrap()), is_admin, "{ip}");
        }
        assert!(first_address().is_none_or(|own| access.is_admin(own.into())));
        let wrong = Config::parse("adminWhitelist=10.0.*.*", "b.conf").unwrap_err();
        assert!(wrong.problem.contains("10.0.*.* is neither"), "{wrong}");
    }

    #[test]
    fn this_machine_and_all_three_whitelists_are_served() {
        let text = "clientWhitelist=203.0.113.1\nadminWhitelist=203.0.113.2\n\
                    peerWhitelist=203.0.113.3\nproxyProtocolFrom=203.0.113.4";
        let access = Config::parse(text, "b.conf").unwrap().access;
        let served = [1, 2, 3, 4].map(|last| access.serves([203, 0, 113, last].into()));
        assert_eq!(served, [true, true, true, false]);
        assert!(access.serves(Ipv4Addr::LOCALHOST.into()));
        assert!(!access.is_peer([203, 0, 113, 1].into()));
    }

    #[test]
    fn without_local_admin_rights_this_machine_is_an_ordinary_client() {
        let text = "localAdminEnabled=false\nadminWhitelist=127.0.0.2";
        let access = Config::parse(text, "b.conf").unwrap().access;
        let local = Ipv4Addr::LOCALHOST.into();
        assert!(access.serves(local) && !access.is_admin(local) && !access.is_peer(local));
        assert!(first_address().is_none_or(|own| !access.is_admin(own.into())));
        assert!(access.is_admin([127, 0, 0, 2].into()));
    }

    #[test]
    fn the_peer_whitelist_grants_no_admin_rights() {
        let access = Config::parse("peerWhitelist=203.0.113.0/24", "b.conf")
            .unwrap()
            .access;
        assert_eq!(access.peers.len(), 1);
        assert!(!access.is_admin([203, 0, 113, 7].into()));
    }

    #[test]
    fn bind_address_applies_to_the_peer_port_and_is_the_default_broker_address() {
        let parse = |lines| Config::parse(&format!("haListenPort=7\n{lines}"), "b.conf");
        for (lines, host, peer_listen) in [
            ("bindAddress=10.0.0.5", "10.0.0.5", "10.0.0.5:7"),
            ("bindAddress=fd00::5", "[fd00::5]", "[fd00::5]:7"),
            (
                "bindAddress=10.0.0.5\nbrokerIP1=10.9.9.9",
                "10.9.9.9",
                "10.0.0.5:7",
            ),
            (
                "bindAddress=0.0.0.0\nbrokerIP1=127.0.0.1",
                "127.0.0.1",
                "127.0.0.1:7",
            ),
        ] {
            let config = parse(lines).unwrap();
            assert_eq!(config.broker_host, host);
            assert_eq!(config.peer_listen(), peer_listen);
        }
        assert!(parse("bindAddress=eth0").is_err());
    }

    #[test]
    fn the_group_address_is_validated() {
        for (lines, wanted) in [
            ("brokerGroupAddress=mq.example.com:1", ""),
            (
                "brokerGroupAddress=127.0.0.1:1\nproxyProtocolFrom=127.0.0.1",
                "",
            ),
            (
                "brokerGroupAddress=127.0.0.1:1",
                "all its clients have admin rights",
            ),
            (
                "brokerGroupAddress=mq:1\nwriteFronts=true",
                "has no effect with",
            ),
            ("brokerGroupAddress=127.0.0.1:10911", ""),
            (
                "brokerGroupAddress=127.0.0.1:10911\nbindAddress=10.0.0.1",
                "all its clients have admin rights",
            ),
            ("brokerGroupAddress=mq", "has no port"),
            ("brokerGroupAddress=0.0.0.0:1", "cannot connect to 0.0.0.0"),
            (
                "brokerGroupAddress=mq:1\nbrokerRole=SYNC_MASTER\nnamesrvAddr=n:1",
                "not supported in master/slave mode",
            ),
        ] {
            let parsed = Config::parse(&format!("brokerIP1=10.0.0.1\n{lines}"), "b.conf");
            let text =
                parsed.map_or_else(|error| error.to_string(), |config| config.warnings.concat());
            assert!(
                text.contains(wanted) && text.is_empty() == wanted.is_empty(),
                "{lines}: {text}"
            );
        }
    }

    #[test]
    fn a_host_is_an_address_or_a_name() {
        for (value, wanted) in [
            ("10.0.0.5", Some("10.0.0.5")),
            ("fd00::5", Some("[fd00::5]")),
            ("[fd00::5]", Some("[fd00::5]")),
            ("broker-0.mq", Some("broker-0.mq")),
            ("0.0.0.0", None),
            ("10.0.0.256", None),
            ("broker:10911", None),
        ] {
            assert_eq!(host(value).as_deref(), wanted, "{value}");
        }
    }

    #[test]
    fn a_client_list_with_a_network_that_has_no_client_is_an_error() {
        for (list, is_valid) in [
            ("0.0.0.0", false),
            ("::", false),
            ("0.0.0.0/24", false),
            ("::ffff:10.0.0.0/120", false),
            ("::ffff:10.0.0.7", true),
            ("0.0.0.0/0;::/0", true),
        ] {
            let parsed = crate::Config::parse(&format!("clientWhitelist={list}"), "test");
            assert_eq!(parsed.is_ok(), is_valid, "{list}");
        }
    }
}
