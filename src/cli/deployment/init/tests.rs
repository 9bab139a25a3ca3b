//! Tests of the generated directory, and of the input that is rejected.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use clap::Parser;
use quorumlog_client::tls::certificate_covers;
use quorumlog_config::{ClientConfig, Config, TlsMode, raw_properties};
use tempfile::TempDir;

use super::args::InitArgs;
use super::{ADMIN_MACHINES, CLIENTS_WITHOUT_TLS, Created, create};
use crate::deployment::error::FolderError;
use crate::deployment::template::Example;

pub const NEW: &str = "10.9.0.1 10.9.0.2 10.9.0.3 --group-address 10.9.0.77";
pub const OLD: &str = "--from 1 --from 2 --from 3";
/// The keys of old files. `@` stands for the number of the file.
pub const DLEDGER: &str = "enableDLegerCommitLog=true\ndLegerGroup=old\ndLegerSelfId=n@\n\
    dLegerPeers=n1-10.9.0.1:40911;n2-10.9.0.2:40911;n3-10.9.0.3:40911";
pub const CONTROLLER: &str =
    "enableControllerMode=true\ncontrollerAddr=10.9.0.1:9878;10.9.0.2:9878;10.9.0.3:9878";

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: InitArgs,
}

pub struct Workspace(TempDir);

impl Workspace {
    /// Creates a directory with the old files `1`, `2` and `3`.
    pub fn new(keys: &str) -> Workspace {
        let workspace = Workspace(tempfile::tempdir().unwrap());
        for number in ["1", "2", "3"] {
            workspace.write_old(number, keys);
        }
        workspace
    }

    fn write_old(&self, number: &str, keys: &str) {
        let text = format!(
            "brokerName=old\nbrokerIP1=10.9.0.@\nlistenPort=30911\nnamesrvAddr=10.9.1.1:9876\n\
             clientWhitelist=10.9.0.0/16\nstorePathRootDir=/data/\\\n  rocketmq\n{keys}"
        );
        fs::write(self.0.path().join(number), text.replace('@', number)).unwrap();
    }

    pub(in crate::deployment) fn init(&self, words: &str) -> Result<Created, FolderError> {
        let line = format!("init prod {words}");
        let mut args = CommandLine::try_parse_from(line.split(' ')).unwrap().args;
        for path in args.from.iter_mut().chain([&mut args.dir]) {
            *path = self.0.path().join(path.as_path());
        }
        create(&args)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("prod").join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Parses the file of a host as if its folder were installed.
    fn config(&self, host: &str) -> Config {
        let folder = self.path(&format!("hosts/{host}"));
        let text = fs::read_to_string(folder.join("broker.conf")).unwrap();
        Config::parse(
            &text.replace("/etc/quorumlog", folder.to_str().unwrap()),
            host,
        )
        .unwrap()
    }
}

#[test]
fn a_new_group_is_secured_from_its_first_start() {
    let workspace = Workspace::new("");
    let created = workspace.init(NEW).unwrap();
    assert_eq!(Vec::from_iter(created.warnings), [CLIENTS_WITHOUT_TLS]);
    assert_eq!(created.next_commands.len(), 4);
    let admin = ClientConfig::load(&workspace.path("client.conf")).unwrap();
    for host in ["10.9.0.1", "10.9.0.2", "10.9.0.3"] {
        let config = workspace.config(host);
        assert_eq!(
            config.group.peers[&config.group.node],
            format!("{host}:40911")
        );
        assert_eq!(config.group_address.as_deref(), Some("10.9.0.77:10911"));
        assert!(!config.retention.force_enabled);
        let security = &config.security;
        assert!(security.auth.authorizes);
        assert_eq!(
            security.auth.initial_users.first(),
            admin.credentials.as_ref()
        );
        assert_eq!(security.server_tls.mode, TlsMode::Enforcing);
        let certificate = &security.server_tls.identity.as_ref().unwrap().certificate;
        assert!(certificate_covers(certificate, &config.address()).unwrap());
        assert!(certificate_covers(certificate, "10.9.0.77:10911").unwrap());
    }
    let application = ClientConfig::load(&workspace.path("application.conf")).unwrap();
    assert_eq!(application.tls, admin.tls);
    assert!(application.credentials.is_none() && application.warnings.is_empty());
    for (name, expected) in [
        ("", 0o700),
        ("deploy", 0o700),
        ("prometheus/quorumlog.password", 0o600),
    ] {
        let mode = workspace
            .path(name)
            .metadata()
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, expected, "{name}");
    }
}

#[test]
fn the_printed_option_admits_clients_without_tls_but_not_without_a_login() {
    let workspace = Workspace::new("");
    let (_, option) = CLIENTS_WITHOUT_TLS.rsplit_once(" with ").unwrap();
    let created = workspace.init(&format!("{NEW} {option}")).unwrap();
    assert!(!created.warnings.contains(CLIENTS_WITHOUT_TLS));
    let config = workspace.config("10.9.0.1");
    assert_eq!(config.security.server_tls.mode, TlsMode::Permissive);
    assert!(config.security.auth.authorizes);
}

#[test]
fn no_value_of_an_example_remains() {
    let workspace = Workspace::new("");
    let words = format!("{NEW} --set listenPort=20911 --set metricsPromExporterPort=6000");
    workspace.init(&words).unwrap();
    let keepalived = "hosts/10.9.0.2/keepalived.conf";
    for (name, expected) in [
        (keepalived, "\n$GROUP_ADDRESS=10.9.0.77\n"),
        (keepalived, "\n$OWN_ADDRESS=10.9.0.2\n"),
        (keepalived, "\n$PEER_1=10.9.0.1\n$PEER_2=10.9.0.3\n"),
        (keepalived, "\n$INTERFACE="),
        (keepalived, "virtual_router_id 77\n"),
        ("hosts/10.9.0.2/install", "\nhost=10.9.0.2\n"),
        ("drill-group.conf", "n2.address = 10.9.0.3:20911\n"),
        ("drill-group.conf", "n2.kill = ssh 10.9.0.3 "),
        ("admin.env", "\nunset QUORUMLOG_ACCESS_KEY "),
        ("application.conf", "namesrvAddr=10.9.0.77:9876\n"),
        (
            "prometheus/prometheus.yml",
            "\"10.9.0.3:6000\"]\n    scheme: https",
        ),
    ] {
        let text = workspace.read(name);
        assert!(text.contains(expected), "{name} lacks {expected}:\n{text}");
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            for example in ["10.0.0.", "broker0", "10911", "5557"] {
                assert!(!line.contains(example), "{name}: {line}");
            }
        }
    }
}

#[test]
fn a_witness_gets_no_clients() {
    let workspace = Workspace::new("");
    workspace.init(&format!("{NEW} --witness")).unwrap();
    for (host, has_data) in [("10.9.0.2", true), ("10.9.0.3", false)] {
        assert_eq!(workspace.config(host).is_witness, !has_data);
        let keepalived = workspace.path(&format!("hosts/{host}/keepalived.conf"));
        assert_eq!(keepalived.exists(), has_data);
        for name in ["admin.env", "drill-group.conf", "prometheus/prometheus.yml"] {
            assert_eq!(workspace.read(name).contains(host), has_data, "{name}");
        }
    }
}

#[test]
fn an_external_balancer_replaces_keepalived() {
    let workspace = Workspace::new("");
    let words = "fd09::1 fd09::2 fd09::3 --group-address mq.example.com --external-balancer";
    workspace.init(words).unwrap();
    let config = workspace.config("fd09::1");
    assert_eq!(
        config.group_address.as_deref(),
        Some("mq.example.com:10911")
    );
    assert!(!workspace.path("hosts/fd09::1/keepalived.conf").exists());
}

#[test]
fn existing_files_keep_the_settings_that_clients_notice() {
    for (first, others) in [
        (DLEDGER, DLEDGER),
        (CONTROLLER, CONTROLLER),
        ("brokerRole=SYNC_MASTER", "brokerRole=SLAVE\nbrokerId=@"),
    ] {
        let workspace = Workspace::new(others);
        workspace.write_old("1", first);
        let created = workspace.init(OLD).unwrap();
        assert!(created.next_commands[0].ends_with("--no-start"));
        assert!(created.warnings.contains(ADMIN_MACHINES));
        let old = raw_properties(&workspace.read("../2")).unwrap();
        let mut new = raw_properties(&workspace.read("hosts/10.9.0.2/broker.conf")).unwrap();
        assert!(old.keys().all(|key| new.contains_key(key)));
        new.retain(|key, value| old.get(key) != Some(&*value));
        let changed: Vec<String> = new.into_keys().collect();
        assert_eq!(
            changed.join(" "),
            "adminWhitelist clusterSecretFile clusterSecretForNamesrv metricsPromExporterHost \
             metricsPromExporterPort storePathRootDir"
        );
        assert!(!workspace.read("admin.env").contains("CLIENT_CONFIG"));
    }
}

#[test]
fn existing_files_make_a_group_with_a_new_name_on_new_machines() {
    let login = r#"{"username":"root","password":"password-of-root"}"#;
    let workspace = Workspace::new(&format!(
        "{DLEDGER}\nbindAddress=10.9.0.@\nauthenticationEnabled=true\n\
         initAuthenticationUser={login}"
    ));
    let words = "10.8.0.7 10.8.0.8 10.8.0.9 --from 3 --from 1 --from 2 --set brokerName=new";
    let created = workspace.init(words).unwrap();
    let last = created.next_commands.last().unwrap();
    assert_eq!(last, "quorumlog migrate --from old --into new --dry-run");
    let new = raw_properties(&workspace.read("hosts/10.8.0.7/broker.conf")).unwrap();
    for (key, value) in [
        ("brokerIP1", "10.8.0.7"),
        ("bindAddress", "10.8.0.7"),
        ("dLegerGroup", "new"),
        ("dLegerSelfId", "n3"),
        (
            "dLegerPeers",
            "n1-10.8.0.8:40911;n2-10.8.0.9:40911;n3-10.8.0.7:40911",
        ),
        ("namesrvAddr", "10.9.1.1:9876"),
        ("initAuthenticationUser", login),
    ] {
        assert_eq!(new[key], value, "{key}");
    }
}

#[test]
fn only_a_new_name_needs_no_import() {
    for (name, needs_import) in [("old", true), ("new", false)] {
        let workspace = Workspace::new(DLEDGER);
        workspace
            .init(&format!(
                "10.8.0.1 10.8.0.2 10.8.0.3 {OLD} --set brokerName={name}"
            ))
            .unwrap();
        assert_eq!(
            workspace.read("cluster.yaml").contains("needs_import"),
            needs_import
        );
    }
}

#[test]
fn the_description_has_no_secret_and_no_path() {
    let workspace = Workspace::new("");
    let words = format!("10.9.0.4 10.9.0.5 {NEW} --set tls.server.keyPassword=planted");
    workspace.init(&words).unwrap();
    let text = workspace.read("cluster.yaml");
    assert!(!text.contains("planted") && !text.contains(": /"), "{text}");
    assert!(
        workspace
            .read("hosts/10.9.0.5/broker.conf")
            .contains("planted")
    );
}

#[test]
fn invalid_input_writes_nothing() {
    let new = |setting: &str| format!("{NEW} --set {setting}");
    for (keys, words, expected) in [
        ("", NEW.replace("10.9.0.1 ", ""), "or five hosts"),
        ("", NEW.replace(".77", ".1"), "named twice"),
        ("", NEW.replace("10.9.0.77", "mq.example.com"), "IPv4"),
        ("", new("fileReservedTime=soon"), "not an integer"),
        ("", new("changedBy=a\nwitness=true"), "one line"),
        ("", new("bindAddress=10.9.0.1"), "bindAddress"),
        ("", new("storePathRootDir=/data"), "Mount the disk"),
        ("", new("metricsExporterType=DISABLE"), "HTTP port"),
        ("", "--from 4".into(), "cannot be read"),
        ("clientWhitelist=", OLD.into(), "--set clientWhitelist=LIST"),
        ("", new("authenticationEnabled=false"), "clientWhitelist"),
        ("brokerIP1=", OLD.into(), "Set brokerIP1"),
        ("brokerName=b@", OLD.into(), "differ in brokerName"),
        ("aclEnable=true", OLD.into(), "plain_acl.yml"),
        ("a=\\u1", OLD.into(), "hexadecimal"),
        ("brokerRole=SYNC_MASTER", OLD.into(), "complete group"),
        (DLEDGER, "--from 1 --from 2".into(), "complete group"),
        (DLEDGER, format!("10.8.0.1 {OLD}"), "one new host for each"),
        (DLEDGER, "10.8.0.1 --from 1".into(), "complete group"),
        (
            DLEDGER,
            format!("{OLD} --set dLegerSelfId=n1"),
            "the fields of the group",
        ),
        (
            CONTROLLER,
            format!("{OLD} --set controllerAddr=a:1;b:1;c:1"),
            "a voter",
        ),
    ] {
        let workspace = Workspace::new(keys);
        let error = workspace.init(&words).unwrap_err().to_string();
        assert!(error.contains(expected), "{words}: {error}");
        assert_eq!(fs::read_dir(workspace.0.path()).unwrap().count(), 3);
    }
}

#[test]
fn a_second_run_overwrites_nothing() {
    let workspace = Workspace::new("");
    workspace.init(NEW).unwrap();
    let key = workspace.read("ca.key");
    let error = workspace.init(NEW).unwrap_err().to_string();
    assert!(error.contains("is not empty"), "{error}");
    assert_eq!(workspace.read("ca.key"), key);
    assert_eq!(fs::read_dir(workspace.0.path()).unwrap().count(), 4);
}

#[test]
fn the_addresses_of_the_example_for_keepalived_reproduce_it() {
    let workspace = Workspace::new("");
    let words = "10.0.0.1 10.0.0.2 10.0.0.3 --group-address 10.0.0.10";
    workspace.init(words).unwrap();
    let mut expected = Example::new(include_str!("../../../../conf/keepalived.conf"));
    expected.set("$OWN_ID=", "n0");
    expected.set("    virtual_router_id ", "10");
    let rendered = workspace.read("hosts/10.0.0.1/keepalived.conf");
    assert_eq!(rendered, expected.text());
}
