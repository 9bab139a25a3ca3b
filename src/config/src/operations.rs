//! Settings for the HTTP port and for logging, and the redaction of configuration files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::network::security::is_generated_secret;
use super::properties::{Property, variables::Variables};
use super::read::{ConfigError, Source};
use super::{keys, properties};

/// The settings of the HTTP port, which serves metrics, health probes and the web page.
#[derive(Clone, Debug, PartialEq)]
pub struct WebConfig {
    /// The local address to listen on (`metricsPromExporterHost`).
    pub host: String,
    /// The port to listen on (`metricsPromExporterPort`), or `None` to search for a free port.
    pub port: Option<u16>,
    /// Additional labels for every series, by name (`metricsLabel`).
    pub labels: BTreeMap<String, String>,
    /// The maximum number of per-topic or per-group series of one metric (`metricsTopicsMax`).
    pub topics_max: usize,
    /// The lowercase DNS names that are accepted in the `Host` header (`webHostNames`).
    pub host_names: Vec<String>,
    /// Whether visitors must log in (`authenticationEnabled`).
    pub needs_login: bool,
    /// Whether the content of messages can be browsed without a login (`webShowMessages`).
    pub shows_messages: bool,
    /// The directory of the drill report that the web page shows (`drillReportDir`).
    pub drill_dir: PathBuf,
}

/// The destination and format of a node's log output.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LoggingConfig {
    /// The log file (`logFile`), or `None` for standard error.
    pub file: Option<PathBuf>,
    /// The file for audit lines (`auditLogFile`).
    pub audit_file: Option<PathBuf>,
    /// The size in bytes at which the log file is rotated (`logFileMaxBytes`).
    pub file_bytes_max: u64,
    /// The number of log files to keep, including the current file (`logFileCount`).
    pub files: u64,
    /// Whether each log line is a JSON object (`logFormat=JSON`).
    pub json: bool,
}

impl WebConfig {
    /// Returns the ports to try, in order. The default is a range, so that several nodes can share
    /// a machine.
    pub fn ports(&self) -> std::ops::RangeInclusive<u16> {
        self.port.map_or(5557..=5576, |port| port..=port)
    }
}

/// Reads the settings of the HTTP port. Returns `None` if `metricsExporterType=DISABLE`.
pub(super) fn web(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<Option<WebConfig>, ConfigError> {
    const TYPE: &str = "metricsExporterType";
    let names = source.list("webHostNames").map(str::to_ascii_lowercase);
    let keys = WebConfig {
        host: source.text("metricsPromExporterHost").to_string(),
        port: source.optional_number("metricsPromExporterPort")?,
        labels: labels(source)?,
        topics_max: source.number("metricsTopicsMax")?,
        host_names: names.collect(),
        needs_login: source.flag("authenticationEnabled")?,
        shows_messages: source.flag("webShowMessages")?,
        drill_dir: source.text("drillReportDir").into(),
    };
    match source.text(TYPE) {
        "PROM" => {}
        "DISABLE" => return Ok(None),
        "OTLP_GRPC" | "LOG" => {
            warnings.push(source.warn(
                TYPE,
                "is treated as PROM: configure the collector to scrape /metrics",
            ));
        }
        other => {
            let problem = format!("{TYPE}={other} is not a valid exporter type");
            return Err(source.error(TYPE, &problem, "Use PROM (the default) or DISABLE"));
        }
    }
    Ok(Some(keys))
}

fn labels(source: &Source<'_>) -> Result<BTreeMap<String, String>, ConfigError> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && name != "le"
    };
    let label = |item: &str| match item.split_once(':') {
        Some((name, value)) if is_name(name) => Ok((name.to_string(), value.to_string())),
        _ => Err(source.error(
            "metricsLabel",
            &format!("metricsLabel: {item} is not a valid label"),
            "Use name:value,name:value. A name must start with a letter, contain only letters, \
             digits and '_', and not be 'le'",
        )),
    };
    source.list("metricsLabel").map(label).collect()
}

pub(super) fn log(source: &Source<'_>) -> Result<LoggingConfig, ConfigError> {
    Ok(LoggingConfig {
        file: source.value("logFile").map(PathBuf::from),
        audit_file: source.value("auditLogFile").map(PathBuf::from),
        file_bytes_max: source.number("logFileMaxBytes")?,
        files: source.number("logFileCount")?,
        json: match source.text("logFormat") {
            "TEXT" => false,
            "JSON" => true,
            other => {
                let problem = format!("logFormat={other} is not a valid log format");
                return Err(source.error("logFormat", &problem, "Use TEXT (the default) or JSON"));
            }
        },
    })
}

/// Redacts a configuration file for a support bundle. Removes comments, unknown keys, and the
/// values of secrets and ignored keys. Returns the redacted text and the names of the unknown keys.
pub fn without_secrets(text: &str) -> (String, Vec<String>) {
    let (mut shown, mut hidden) = (String::new(), Vec::new());
    for property in properties::parse(text).unwrap_or_default() {
        let key = property.key.as_str();
        if may_be_shown(&property) {
            shown.push_str(&format!("{key}={}\n", property.value));
        } else if keys::is_read(key) || keys::no_effect(key).is_some() {
            shown.push_str(&format!("{key}=(hidden)\n"));
        } else {
            // Hide the key as well: a secret on its own line is parsed as a key.
            shown.push_str(&format!("# line {} is hidden\n", property.line));
            hidden.push(property.key);
        }
    }
    (shown, hidden)
}

impl Variables {
    /// Returns one `NAME=value` line per variable for a support bundle. The values of secrets, and
    /// of ignored and unknown keys, are hidden.
    pub fn without_secrets(&self) -> String {
        let line = |property: &Property| {
            let value = if may_be_shown(property) {
                &property.value
            } else {
                "(hidden)"
            };
            Some(format!("{}={value}\n", property.variable.as_ref()?))
        };
        self.0.iter().filter_map(line).collect()
    }
}

fn may_be_shown(property: &Property) -> bool {
    keys::is_public(&property.key) && !is_generated_secret(&property.value)
}

#[cfg(test)]
mod tests {
    use crate::Config;

    fn parse(line: &str) -> Result<Config, String> {
        Config::parse(&format!("brokerIP1=10.0.0.1\n{line}"), "f")
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_http_port_is_enabled_on_loopback_by_default() {
        let web = parse("metricsLabel=zone:a:1, rack:7").unwrap().web.unwrap();
        assert_eq!(
            (web.host.as_str(), *web.ports().start()),
            ("127.0.0.1", 5557)
        );
        assert_eq!((&*web.labels["zone"], &*web.labels["rack"]), ("a:1", "7"));
        assert_eq!(parse("metricsExporterType=DISABLE").unwrap().web, None);
    }

    #[test]
    fn an_invalid_value_is_reported_with_its_line() {
        for line in [
            "metricsLabel=zone",
            "metricsLabel=a-b:c",
            "metricsLabel=le:1",
            "metricsExporterType=prom",
            "logFormat=xml",
        ] {
            assert!(parse(line).unwrap_err().starts_with("f:2: "), "{line}");
        }
    }

    #[test]
    fn a_secret_in_place_of_its_path_is_rejected_and_not_shown() {
        let secret = "c2VjcmV0LXNlY3JldC1zZWNyZXQtc2VjcmV0LXNlY3I=";
        let line = format!("clusterSecretFile={secret}");
        let shown = parse(&line).unwrap_err() + &super::without_secrets(&line).0;
        assert!(
            shown.contains("not a path") && !shown.contains(secret),
            "{shown}"
        );
    }

    #[test]
    fn an_exposed_name_server_warns() {
        let warnings = |text| crate::NameServerConfig::parse(text, "f").unwrap().warnings;
        let open = warnings("clientWhitelist=0.0.0.0/0");
        assert!(open.concat().contains("can list topics"));
        for text in ["", "bindAddress=127.0.0.1", "clientWhitelist=10.0.0.0/8"] {
            assert_eq!(warnings(text), [""; 0]);
        }
    }

    #[test]
    fn a_warning_omits_a_secret_on_a_line_of_its_own() {
        for text in ["hunter2", "hunter2==", "hunter2\nhunter2"] {
            let warnings = parse(text).unwrap().warnings.concat();
            assert!(
                warnings.contains("no known key") && !warnings.contains("hunter2"),
                "{warnings}"
            );
        }
    }

    #[test]
    fn a_configuration_beyond_its_limits_is_refused() {
        for text in ["a=1\n".repeat(10_000), "a".repeat(2 << 20)] {
            let problem = parse(&text).unwrap_err();
            assert!(problem.contains("has more than"), "{problem}");
        }
    }

    #[test]
    fn a_warning_omits_the_value_of_an_unknown_key() {
        let warnings = parse("tlsKeyPassword=hunter2").unwrap().warnings.concat();
        assert!(
            warnings.contains("tlsKeyPassword") && !warnings.contains("hunter2"),
            "{warnings}"
        );
    }
}
