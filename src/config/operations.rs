//! The keys of the HTTP port and of the log files, and which values nobody else may see.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::read::Source;
use super::{ConfigError, keys, properties};

/// The port with metrics, health and the web page.
#[derive(Clone, Debug, PartialEq)]
pub struct WebConfig {
    /// `metricsPromExporterHost`, default 127.0.0.1.
    pub host: String,
    /// `metricsPromExporterPort`; `None`: 5557, or the next one that is free.
    pub port: Option<u16>,
    /// `metricsLabel`: on every series.
    pub labels: BTreeMap<String, String>,
    /// `metricsTopicsMax`, default 200: series of one name that are told by topic or group.
    pub topics_max: usize,
    /// `webHostNames`: DNS names that browsers may use for this port.
    pub host_names: Vec<String>,
    /// `drillReportDir`, default `drill-report`, as `quorumlog drill --out`.
    pub drill_dir: PathBuf,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct LoggingConfig {
    /// `logFile`; standard error without it.
    pub file: Option<PathBuf>,
    /// `logFileMaxBytes`, default 64 MiB.
    pub file_bytes_max: u64,
    /// `logFileCount`, default 5, the one being written included.
    pub files: u64,
    /// `logFormat=JSON`.
    pub json: bool,
}

impl WebConfig {
    /// The ports to try, in turn: several nodes may share a machine.
    pub fn ports(&self) -> std::ops::RangeInclusive<u16> {
        self.port.map_or(5557..=5576, |port| port..=port)
    }
}

/// `None` with `metricsExporterType=DISABLE`.
pub(super) fn web(
    source: &Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<Option<WebConfig>, ConfigError> {
    const TYPE: &str = "metricsExporterType";
    let names = list(source, "webHostNames").map(str::to_ascii_lowercase);
    let keys = WebConfig {
        host: source
            .value("metricsPromExporterHost")
            .unwrap_or("127.0.0.1")
            .to_string(),
        port: source.port("metricsPromExporterPort", 0)?,
        labels: labels(source)?,
        topics_max: source
            .number("metricsTopicsMax", 0, 100_000)?
            .unwrap_or(200) as usize,
        host_names: names.collect(),
        drill_dir: source
            .value("drillReportDir")
            .unwrap_or("drill-report")
            .into(),
    };
    match source.value(TYPE) {
        None | Some("PROM") => {}
        Some("DISABLE") => return Ok(None),
        Some("OTLP_GRPC" | "LOG") => {
            warnings.push(source.warn(TYPE, "counts as PROM: let the collector scrape /metrics"));
        }
        Some(other) => {
            let problem = format!("{TYPE}={other} is no exporter");
            return Err(source.error(TYPE, &problem, "Write PROM (the default) or DISABLE"));
        }
    }
    Ok(Some(keys))
}

fn list<'a>(source: &'a Source<'_>, key: &str) -> impl Iterator<Item = &'a str> {
    let items = source.value(key).unwrap_or_default().split(',');
    items.map(str::trim).filter(|item| !item.is_empty())
}

fn labels(source: &Source<'_>) -> Result<BTreeMap<String, String>, ConfigError> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && name != "le"
    };
    let label = |item: &str| {
        match item.split_once(':') {
        Some((name, value)) if is_name(name) => Ok((name.to_string(), value.to_string())),
        _ => Err(source.error(
            "metricsLabel",
            &format!("metricsLabel: {item} is no label"),
            "Write name:value,name:value; a name begins with a letter, has letters, digits and '_', and is not le",
        )),
    }
    };
    list(source, "metricsLabel").map(label).collect()
}

pub(super) fn log(source: &Source<'_>) -> Result<LoggingConfig, ConfigError> {
    Ok(LoggingConfig {
        file: source.value("logFile").map(PathBuf::from),
        file_bytes_max: source
            .number("logFileMaxBytes", 1024, 1 << 40)?
            .unwrap_or(64 << 20),
        files: source.number("logFileCount", 2, 100)?.unwrap_or(5),
        json: match source.value("logFormat") {
            None | Some("TEXT") => false,
            Some("JSON") => true,
            Some(other) => {
                let problem = format!("logFormat={other} is no format");
                return Err(source.error(
                    "logFormat",
                    &problem,
                    "Write TEXT (the default) or JSON",
                ));
            }
        },
    })
}

/// A configuration for other eyes, and the keys that were left out: the unknown ones. Comments go, too.
pub fn without_secrets(text: &str) -> (String, Vec<String>) {
    let (mut shown, mut hidden) = (String::new(), Vec::new());
    for property in properties::parse(text).unwrap_or_default() {
        let key = property.key.as_str();
        if keys::is_read(key) {
            shown.push_str(&format!("{key}={}\n", property.value));
        } else if keys::no_effect(key).is_some() {
            shown.push_str(&format!("{key}=(hidden)\n"));
        } else {
            // The key, too: a secret on a line of its own reads as one.
            shown.push_str(&format!("# line {} is hidden\n", property.line));
            hidden.push(property.key);
        }
    }
    (shown, hidden)
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn parse(line: &str) -> Result<Config, String> {
        Config::parse(&format!("brokerIP1=10.0.0.1\n{line}"), "f")
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_port_is_on_and_on_loopback_unless_told_otherwise() {
        let web = parse("metricsLabel=zone:a:1, rack:7").unwrap().web.unwrap();
        assert_eq!(
            (web.host.as_str(), *web.ports().start()),
            ("127.0.0.1", 5557)
        );
        assert_eq!((&*web.labels["zone"], &*web.labels["rack"]), ("a:1", "7"));
        assert_eq!(parse("metricsExporterType=DISABLE").unwrap().web, None);
    }

    #[test]
    fn a_wrong_value_is_refused_with_its_line() {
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
    fn a_warning_tells_no_secret() {
        let warnings = parse("tlsKeyPassword=hunter2").unwrap().warnings.concat();
        assert!(
            warnings.contains("tlsKeyPassword") && !warnings.contains("hunter2"),
            "{warnings}"
        );
    }
}
