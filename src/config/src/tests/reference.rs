//! Generates `docs/reference/configuration.md` from the key table, and checks the table against the
//! parser.

use std::fmt::Write;
use std::path::Path;

use super::{GROUP, SINGLE};
use crate::keys::{self, Agreement, DefaultValue, Key, Kind};
use crate::{AckPolicy, Config};

const INTRODUCTION: &str = "\
# Configuration reference

<!-- Generated from src/config/src/keys.rs. Do not edit: CONTRIBUTING.md explains how to regenerate. \
                            -->

A configuration file is a Java properties file in UTF-8, like RocketMQ's `broker.conf`. The
[conf](../../conf) directory has examples. Check a file with `quorumlog config check FILE`.

- An invalid value prevents the start. An unknown or ignored key causes a warning. A key that
  nearly matches a key for security, retention, replicas or the data directory is an error, unless
  RocketMQ has it.
- A path may start with `~`, `$HOME`, `${HOME}` or `${user.home}`. Other variables, quotes and a
  comment behind a path are errors. A path that exists as written is used, with a warning.
- An empty value counts as not set. If a key is set twice, the last value applies.
- Numbers are plain integers without a unit suffix.
- Keys with \"yes\" in the *Run time* column can be
  [changed in a running group](../guides/administration.md#change-settings-at-run-time).
  On SIGHUP, a node reads `dLegerPeers` and the client, admin and peer whitelists from its file again.
  With `clusterSecretForNamesrv`, a DLedger voter also takes changes of `namesrvAddr`.
  All other keys need a [restart](../guides/runbooks.md#restart-a-group).
- The column *Same on* names the members that must have the same value. They
  [compare their settings](../guides/monitoring.md#differing-settings). A *data node* is any member
  except a witness. *Local* excludes remote replicas. Masters and slaves do not count as voters.

`quorumlog namesrv` reads `listenPort` (default 9876), `bindAddress`, `clientWhitelist`,
`adminWhitelist`, `localAdminEnabled`,
`peerWhitelist`, `proxyProtocolFrom`, `securityDir`, `clusterSecretFile`, `clusterSecretMode`,
`machineMemoryBytes`, `maxClientConnections`, `maxClientBufferBytes` and the `tls.*` keys. It warns
about all other keys.

## Environment variables

Every key can be set by a variable named `QUORUMLOG_` and the key. Case, `_` and `.` do not matter \
                            in
the key: `QUORUMLOG_DLEGER_PEERS` sets `dLegerPeers`, and `QUORUMLOG_TLS_SERVER_MODE` sets
`tls.server.mode`.

- A variable overrides the file, and `serve -n` overrides both. To use only variables, pass
  `-c /dev/null`.
- Values have no escapes. An empty variable is ignored with a warning. An unknown variable is treated
  like an unknown key.
- `serve`, `namesrv`, `config check`, `doctor`, `bundle`, `promote` and `recover` read the \
                            variables.
  Run these commands with the environment of the node. The temporary nodes of `cluster` and `drill`
  do not inherit the variables.
- Keep `brokerRole` and `brokerId` in the file, because `quorumlog promote` changes them there.
- The variables that Kubernetes injects for a Service, such as `QUORUMLOG_PORT=tcp://...`, are
  ignored.
";

fn row(key: &Key) -> String {
    let mut default = match key.default {
        DefaultValue::Fixed(value) => format!("`{value}`"),
        DefaultValue::Derived(description) => description.to_owned(),
        DefaultValue::Unset => "not set".to_owned(),
    };
    if let (Kind::Number { unit, .. }, DefaultValue::Fixed(value)) = (&key.kind, &key.default)
        && unit.starts_with("bytes")
    {
        let mebibytes = value.parse::<f64>().unwrap() / f64::from(1 << 20);
        write!(default, " ({mebibytes} MiB)").unwrap();
    }
    let values = match key.kind {
        Kind::Flag => "boolean".to_owned(),
        Kind::Number { unit: "port", .. } => "port".to_owned(),
        // Larger bounds only prevent overflow.
        Kind::Number { unit, min, max } if max >= 1 << 40 => format!("{unit}, at least {min}"),
        Kind::Number { unit, min, max } => format!("{unit}, {min} to {max}"),
        Kind::Text(format) | Kind::Secret(format) => format.to_owned(),
    };
    let members = match key.agreement {
        Agreement::Local => "-",
        Agreement::Handshake => "all, or they do not connect",
        Agreement::Members => "all",
        Agreement::Voters => "voters",
        Agreement::DataVoters => "data voters",
        Agreement::Candidates => "data voters, or master and slaves",
        Agreement::DataNodes => "data nodes",
        Agreement::Site => "local data nodes",
    };
    let live = if key.is_live { "yes" } else { "no" };
    format!(
        "| `{}` | {default} | {values} | {live} | {members} | {} |\n",
        key.name, key.meaning
    )
}

fn code_list(names: &[&str]) -> String {
    format!("`{}`", names.join("`, `"))
}

fn sentence(text: &str) -> String {
    format!("{}{}.", text[..1].to_uppercase(), &text[1..])
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (title, keys) in keys::SECTIONS {
        writeln!(page, "\n## {title}\n").unwrap();
        page += "| Key | Default | Unit or format | Run time | Same on | Meaning |\n";
        page += "| --- | --- | --- | --- | --- | --- |\n";
        page.extend(keys.iter().map(row));
    }
    page += "\n## Unsupported RocketMQ keys\n\nA node fails to start if one of these keys is \
             `true`.\n\n";
    page += "| Keys | Reason |\n| --- | --- |\n";
    for (names, reason, _) in keys::UNSUPPORTED {
        writeln!(page, "| {} | {} |", code_list(names), sentence(reason)).unwrap();
    }
    page += "\n## Ignored RocketMQ keys\n\nThese keys have no effect.\n\n";
    page += "| Keys | Reason |\n| --- | --- |\n";
    for (reason, names) in keys::IGNORED {
        writeln!(page, "| {} | {} |", code_list(names), sentence(reason)).unwrap();
    }
    page
}

#[test]
fn the_configuration_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == page(),
        "docs/reference/configuration.md is stale. Run: UPDATE_DOCS=1 cargo test --lib \
         configuration_reference"
    );
}

#[test]
fn setting_a_key_to_its_documented_default_changes_nothing() {
    // These fields show which keys the file contains.
    let parse = |text: &str| {
        let text = format!("{text}\nclientWhitelist=10.0.0.0/8");
        let mut config = Config::parse(&text, "b.conf").unwrap();
        (config.warnings, config.durability_settings) = (Vec::new(), Vec::new());
        (config.requests_write_fronts, config.grpc.is_required) = (false, false);
        config
    };
    for key in keys::all() {
        if let DefaultValue::Fixed(value) = key.default {
            let explicit = format!("{}={value}\n{GROUP}", key.name);
            assert_eq!(parse(&explicit), parse(GROUP), "{}", key.name);
        }
    }
    // A single broker uses this policy without reading the keys.
    assert_eq!(AckPolicy::default(), parse(GROUP).acks);
}

#[test]
fn derived_defaults_match_their_descriptions() {
    let parse = |lines: &str| Config::parse(&format!("{SINGLE}{lines}"), "b.conf").unwrap();
    let description = |name: &str| match keys::find(name).unwrap().default {
        DefaultValue::Derived(description) => description,
        _ => panic!("{name} has no derived default"),
    };
    let single = parse("listenPort=7000");
    let name = format!("`dLegerGroup`, else `{}`", single.broker_name);
    assert_eq!(description("brokerName"), name);
    let port = format!("`listenPort` + {}", single.front_port - 7000);
    assert_eq!(description("writeFrontPort"), port);
    let master = parse("listenPort=7000\nbrokerRole=SYNC_MASTER").values();
    let port = format!(
        "`listenPort` + {}",
        master["haListenPort"].parse::<u16>().unwrap() - 7000
    );
    assert_eq!(description("haListenPort"), port);
    let dir = format!("`$HOME/{}`", single.dir.file_name().unwrap().display());
    assert_eq!(description("storePathRootDir"), dir);
    let (first, last) = single.web.unwrap().ports().into_inner();
    let ports = format!("the first free port from {first} to {last}");
    assert_eq!(description("metricsPromExporterPort"), ports);
}

#[test]
fn the_introduction_names_every_key_of_a_name_server() {
    for key in crate::NameServerConfig::KEYS {
        assert!(INTRODUCTION.contains(&format!("`{key}`")), "{key}");
    }
}
