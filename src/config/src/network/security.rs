//! The settings of the cluster secret and of access control, and those of the command-line tools.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorumlog_protocol::access::{Credentials, Secret, Users, password};

use super::security_dir;
use super::tls::{self, ClientTlsConfig, ServerTlsConfig, TlsMode};
use crate::keys::{ACCESS_CLASSES, is_read, is_secret};
use crate::properties::variables::Variables;
use crate::read::{ConfigError, Source, read_file};
use crate::{paths, typos};

/// The security settings of a node or a name server. No file that they name has been read yet.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecurityConfig {
    /// The cluster secret, if there is one.
    pub secret: Option<SecretConfig>,
    /// TLS for clients.
    pub server_tls: ServerTlsConfig,
    /// TLS towards name servers that do not know the cluster secret (`tls.enable`).
    pub client_tls: Option<ClientTlsConfig>,
    /// Access control for clients.
    pub auth: AuthConfig,
}

/// The settings of the cluster secret.
#[derive(Clone, Debug, PartialEq)]
pub struct SecretConfig {
    /// The file that holds the secret (`clusterSecretFile`).
    pub file: PathBuf,
    /// Whether plain links are rejected (`clusterSecretMode`).
    pub is_enforced: bool,
    /// Whether the name servers know the secret (`clusterSecretForNamesrv`).
    pub covers_name_servers: bool,
}

/// The settings of ACL 2.0.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AuthConfig {
    /// Whether requests must be signed (`authenticationEnabled`).
    pub authenticates: bool,
    /// Whether policies apply (`authorizationEnabled`).
    pub authorizes: bool,
    /// The Super users that are created once for each name.
    pub initial_users: Vec<Credentials>,
    /// The request codes that need no signature (`authenticationWhitelist`).
    pub anonymous_codes: BTreeSet<i32>,
    /// The request codes that need no policy (`authorizationWhitelist`).
    pub unrestricted_codes: BTreeSet<i32>,
}

/// The credentials and TLS settings of a command-line tool.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientConfig {
    /// The user that signs requests (`accessKey`, `secretKey`).
    pub credentials: Option<Credentials>,
    /// The TLS settings, if `tls.enable` is set.
    pub tls: Option<ClientTlsConfig>,
    /// The name servers (`namesrvAddr`), such as `a:9876;b:9876`.
    pub name_servers: Option<String>,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}

impl SecretConfig {
    /// Returns the cluster secret with which a command proves its admin rights, if the `variables`
    /// are those of a node that gives this machine none. A command in a container inherits them.
    pub fn of_local_admin(variables: &Variables) -> Option<SecretConfig> {
        let source = Source::parse("", "", &mut Vec::new()).ok()?;
        let source = source.with_variables(variables, &mut Vec::new()).ok()?;
        let file = source.value("clusterSecretFile")?;
        (source.flag("localAdminEnabled") == Ok(false)).then(|| SecretConfig {
            file: file.into(),
            // The command may also contact servers of another cluster.
            is_enforced: false,
            covers_name_servers: true,
        })
    }
}

impl ClientConfig {
    /// Reads a properties file. RocketMQ's `tools.yml` has the same syntax.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or contains an invalid value.
    pub fn load(path: &Path) -> Result<ClientConfig, ConfigError> {
        const KEYS: [&str; 2] = ["accessKey", "secretKey"];
        let (file, mut warnings) = (path.display().to_string(), Vec::new());
        let mut source = Source::parse(&read_file(path)?, &file, &mut Vec::new())?;
        typos::check(&source)?;
        paths::resolve(&mut source, &mut warnings)?;
        let is_known = |key: &str| KEYS.contains(&key) || is_read(key);
        // The key is not quoted, because a password on a line of its own is parsed as a key.
        for property in source.properties().filter(|found| !is_known(&found.key)) {
            warnings.push(format!("{file}:{}: the key is unknown", property.line));
        }
        let credentials = match KEYS.map(|key| source.value(key)) {
            [None, None] => None,
            [Some(username), Some(password)] => Some(Credentials {
                username: username.to_string(),
                password: Secret::new(password),
            }),
            _ => {
                let fix = "Set both accessKey and secretKey";
                return Err(source.error("accessKey", "the credentials are incomplete", fix));
            }
        };
        Ok(ClientConfig {
            credentials,
            tls: tls::read(&source, &mut warnings)?.1,
            name_servers: source.value("namesrvAddr").map(String::from),
            warnings,
        })
    }
}

pub(crate) fn read(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<SecurityConfig, ConfigError> {
    let modes = [("enforcing", true), ("permissive", false)];
    let is_enforced = source.choice("clusterSecretMode", &modes)?;
    let covers_name_servers = source.flag("clusterSecretForNamesrv")?;
    if source
        .value("clusterSecretFile")
        .is_some_and(is_generated_secret)
    {
        return Err(source.error(
            "clusterSecretFile",
            "clusterSecretFile holds a secret, not a path",
            "Store the secret in a file, and set the key to the path of that file",
        ));
    }
    let secret = source.value("clusterSecretFile").map(|file| SecretConfig {
        file: file.into(),
        is_enforced,
        covers_name_servers,
    });
    let note = match (&secret, source.value("clusterSecretMode")) {
        (None, Some(_)) => Some("has no effect without clusterSecretFile"),
        (Some(_), _) if !is_enforced => Some(
            "also accepts links without the secret: remove the key when all nodes have the secret",
        ),
        _ => None,
    };
    warnings.extend(note.map(|text| source.warn("clusterSecretMode", text)));
    let auth = auth(source)?;
    if auth.authenticates && !secret.as_ref().is_some_and(|secret| secret.is_enforced) {
        return Err(source.error(
            "authenticationEnabled",
            "authentication needs an enforced cluster secret, because the peer port would bypass \
             it",
            "Run `quorumlog secret FILE`, and set clusterSecretFile=FILE on all nodes \
             (docs/guides/security.md)",
        ));
    }
    let (server_tls, client_tls) = tls::read(source, warnings)?;
    Ok(SecurityConfig {
        secret,
        server_tls,
        client_tls,
        auth,
    })
}

/// Returns the files with a password among the configuration `file` of a node or a tool, and the
/// files that it includes. Skips a file that cannot be read. Blocks.
pub fn password_files(file: &Path) -> Vec<PathBuf> {
    let parse = |path: &Path| Source::parse(&read_file(path).ok()?, "", &mut Vec::new()).ok();
    let has_password = |source: Source<'_>| {
        let mut keys = source.properties().map(|property| property.key.as_str());
        keys.any(|key| (key == "secretKey" || is_secret(key)) && source.value(key).is_some())
    };
    let variables = Variables::of_process();
    let source = parse(file).and_then(|own| {
        let mut source = own.with_variables(&variables, &mut Vec::new()).ok()?;
        paths::resolve(&mut source, &mut Vec::new()).ok()?;
        Some(source)
    });
    let named = |key| source.as_ref()?.value(key).map(PathBuf::from);
    let mut files = vec![file.to_path_buf()];
    files.extend(named("tls.config.file"));
    files.retain(|path| parse(path).is_some_and(has_password));
    let admin = named("securityDir").map(|dir| dir.join(security_dir::ADMIN));
    files.extend(admin.filter(|admin| admin.exists()));
    files
}

/// Returns whether `value` has the form of the secrets that `quorumlog secret` generates.
pub(crate) fn is_generated_secret(value: &str) -> bool {
    STANDARD.decode(value).is_ok_and(|bytes| bytes.len() == 32)
}

fn auth(source: &Source<'_>) -> Result<AuthConfig, ConfigError> {
    let authenticates = source.flag("authenticationEnabled")?;
    let authorizes = source.flag("authorizationEnabled")?;
    if authorizes && !authenticates {
        let problem = "authorization without authentication would believe any user name";
        return Err(source.error(
            "authorizationEnabled",
            problem,
            "Set authenticationEnabled=true",
        ));
    }
    for key in ACCESS_CLASSES {
        if source
            .value(key)
            .is_some_and(|class| !class.starts_with("org.apache.rocketmq.auth."))
        {
            let problem = format!("{key} names a custom Java class, which cannot be loaded");
            return Err(source.error(key, &problem, "Remove the key to use the built-in rules"));
        }
    }
    let mut initial_users = Vec::new();
    for key in [
        "initAuthenticationUser",
        "innerClientAuthenticationCredentials",
    ] {
        initial_users.extend(
            source
                .value(key)
                .map(|json| user(source, key, json))
                .transpose()?,
        );
    }
    Ok(AuthConfig {
        authenticates,
        authorizes,
        initial_users,
        anonymous_codes: codes(source, "authenticationWhitelist")?,
        unrestricted_codes: codes(source, "authorizationWhitelist")?,
    })
}

/// Parses credentials. The error does not quote the value.
fn user(source: &Source<'_>, key: &str, json: &str) -> Result<Credentials, ConfigError> {
    let parsed = serde_json::from_str::<Credentials>(json).ok();
    let valid = parsed.filter(|user| Users::check_credentials(user).is_ok());
    let user = valid.ok_or_else(|| {
        let fix = r#"Use the form {"username":"NAME","password":"PASSWORD"}"#;
        source.error(key, &format!("{key} is not a valid user"), fix)
    })?;
    password::check_strength(&user.username, &user.password).map_err(|weakness| {
        let fix =
            "Use a random password, or `quorumlog secure init` (docs/guides/security.md#passwords)";
        source.error(key, &format!("{key}: {weakness}"), fix)
    })?;
    Ok(user)
}

fn codes(source: &Source<'_>, key: &str) -> Result<BTreeSet<i32>, ConfigError> {
    let code = |text: &str| {
        text.parse().map_err(|_| {
            let problem = format!("{key}: {text} is not a request code");
            source.error(
                key,
                &problem,
                "List request codes, not addresses, for example 105,106",
            )
        })
    };
    source.list(key).map(code).collect()
}

impl SecurityConfig {
    /// Returns whether links without the cluster secret are rejected.
    pub fn enforces_secret(&self) -> bool {
        self.secret
            .as_ref()
            .is_some_and(|secret| secret.is_enforced)
    }

    /// Rejects the settings of a slave or a learner that could not reach its master's client port.
    pub(crate) fn check_joining(&self, source: &Source<'_>) -> Result<(), ConfigError> {
        if self.server_tls.mode == TlsMode::Enforcing && self.secret.is_none() {
            let problem = "a slave or a learner cannot join brokers that enforce TLS without a \
                           cluster secret";
            return Err(source.error(
                "tls.server.mode",
                problem,
                "Set clusterSecretFile on all brokers",
            ));
        }
        Ok(())
    }

    /// Returns whether every client must prove its identity, by a login or by a certificate.
    pub(crate) fn has_logins(&self) -> bool {
        let tls = &self.server_tls;
        self.auth.authenticates || (tls.mode == TlsMode::Enforcing && tls.requires_certificate)
    }

    /// Returns the warnings for a node whose ports listen on other addresses than loopback.
    /// `is_open` states whether it serves every machine without a login.
    pub(crate) fn exposures(
        &self,
        is_open: bool,
        clients: bool,
        peers: bool,
        web: bool,
    ) -> Vec<String> {
        let enforces_tls = self.server_tls.mode == TlsMode::Enforcing;
        let warnings = [
            (
                clients && is_open,
                "every machine that reaches the client ports can send and read messages. Set \
                 authenticationEnabled, or restrict clientWhitelist",
            ),
            (
                (clients || web) && self.auth.authenticates && !enforces_tls,
                "requests without TLS can be read and replayed. Set tls.server.mode=enforcing",
            ),
            (
                peers && self.secret.is_none(),
                "the peer port trusts source addresses and is not encrypted. Set clusterSecretFile",
            ),
            (
                web && is_open,
                "every machine that reaches the HTTP port can read messages. Set \
                 authenticationEnabled, or restrict clientWhitelist",
            ),
        ];
        let help = "`quorumlog secure init` creates the files for TLS, users and the cluster \
                    secret (docs/guides/security.md)";
        let applying = warnings.into_iter().filter(|(applies, _)| *applies);
        applying
            .map(|(_, text)| format!("{text}. {help}"))
            .collect()
    }
}
