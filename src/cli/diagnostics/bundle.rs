//! `quorumlog bundle`: creates a support archive for a node. It contains no messages or secrets.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, UNIX_EPOCH};

use http_body_util::BodyExt;
use hyper::Request;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use quorumlog_config::{Variables, without_secrets};
use quorumlog_raft::BoxError;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::doctor::{Examined, examine};
use crate::client::Identity;
use crate::logging;
use crate::{CliError, CliResult, runtime};

#[derive(clap::Args, Debug)]
pub(crate) struct BundleArgs {
    /// The node's configuration file
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    config: PathBuf,
    /// The archive to create; it must not exist
    #[arg(long, value_name = "FILE", default_value = "quorumlog-bundle.tar")]
    out: PathBuf,
    /// The file that receives the node's standard error, if neither logFile nor the journal is used
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

/// The maximum number of bytes that are copied from the end of each log file.
const LOG_BYTES_MAX: u64 = 8 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);
const PROC_FILES: [&str; 5] = ["version", "loadavg", "meminfo", "diskstats", "pressure/io"];

/// The name of a file in the archive, and its contents or the error that prevented collecting them.
type Part = (String, io::Result<String>);

pub(crate) fn run(args: &BundleArgs) -> CliResult {
    let text = quorumlog_runtime::input::read(&args.config)
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let text = text.map_err(|error| {
        CliError::new(format!(
            "cannot read {}: {error}. Check the path given with -c",
            args.config.display()
        ))
    })?;
    let out = args.out.display();
    let unwritten = |error| {
        CliError::new(format!(
            "cannot create {out}: {error}. Specify a new file with --out"
        ))
    };
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&args.out)
        .map_err(unwritten)?;
    let (config, hidden) = without_secrets(&text);
    let mut files = vec![("broker.conf".to_string(), config)];
    let variables = Variables::of_process().without_secrets();
    if !variables.is_empty() {
        files.push(("environment.txt".to_string(), variables));
    }
    let mut notes = format!("quorumlog {}\n", *crate::logging::VERSION);
    for (name, part) in parts(args, &examine(&args.config)) {
        match part {
            Ok(text) => files.push((name, redact(&text, &hidden))),
            Err(why) => notes.push_str(&format!("skipped {name}: {why}\n")),
        }
    }
    files.push(("notes.txt".to_string(), notes.clone()));
    archive(file, &files).map_err(unwritten)?;
    println!(
        "{notes}{out}: {} files. They contain addresses, topic names and group names, but no \
         messages",
        files.len()
    );
    Ok(ExitCode::SUCCESS)
}

fn parts(args: &BundleArgs, examined: &Examined) -> Vec<Part> {
    let group = examined.group.as_ref();
    let group = || group.ok_or_else(|| io::Error::other("the node does not respond"));
    let web = group().and_then(|group| {
        let address = group.own().and_then(|own| own.program.web.as_ref());
        address.ok_or_else(|| io::Error::other("the node has no HTTP port"))
    });
    let mut parts = Vec::new();
    let mut add = |name: &str, content| parts.push((name.to_string(), content));
    let findings = examined.findings.iter();
    let findings = findings.map(|finding| format!("{finding}\n"));
    add("doctor.txt", Ok(findings.collect()));
    let status = group().and_then(|group| Ok(serde_json::to_string_pretty(group)?));
    add("status.json", status);
    add("metrics.txt", web.and_then(|web| metrics(examined, web)));
    let config = examined.config.as_ref();
    let configured_log = config.and_then(|config| config.log.file.as_ref());
    if let Some(path) = args.log.as_ref().or(configured_log) {
        add("broker.log", tail(path));
        let before = logging::numbered(path, 1);
        if before.exists() {
            add("broker.log.1", tail(&before));
        }
    } else {
        let options = ["--unit=quorumlog", "--lines=20000", "--quiet"];
        let journal = output(Command::new("journalctl").args(options));
        let advise = |error| io::Error::other(format!("{error}. Specify the log file with --log"));
        add("broker.log", journal.map_err(advise));
    }
    if let Some(dir) = config.map(|config| &config.dir) {
        add("disk.txt", output(Command::new("df").arg("-PTk").arg(dir)));
        add("files.txt", output(Command::new("ls").arg("-lR").arg(dir)));
    }
    for name in PROC_FILES.map(|name| format!("proc/{name}")) {
        add(&name, std::fs::read_to_string(format!("/{name}")));
    }
    parts
}

fn metrics(examined: &Examined, address: &str) -> io::Result<String> {
    let config = examined.config.as_ref().ok_or(io::ErrorKind::NotFound)?;
    let net = Identity::get()
        .net_beside(config)
        .map_err(io::Error::other)?;
    let fetch = async {
        let stream = TokioIo::new(net.connect(address).await?);
        let (mut sender, connection) = http1::handshake(stream).await?;
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(connection);
        let request = Request::get("/metrics").header(HOST, address);
        let response = sender.send_request(request.body(String::new())?).await?;
        if !response.status().is_success() {
            return Err(format!("{address} returned {}", response.status()).into());
        }
        let body = response.collect().await?.to_bytes();
        Ok::<_, BoxError>(String::from_utf8(body.into())?)
    };
    let runtime = runtime(&mut Builder::new_current_thread()).map_err(io::Error::other)?;
    let fetched = runtime.block_on(async { timeout(TIMEOUT, fetch).await })?;
    fetched.map_err(io::Error::other)
}

fn tail(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let from = file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(LOG_BYTES_MAX),
    ))?;
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    // Skip a partial first line: it may contain a secret without the key that would redact it.
    Ok(String::from_utf8_lossy(&bytes)
        .split_inclusive('\n')
        .skip(usize::from(from > 0))
        .collect())
}

fn output(command: &mut Command) -> io::Result<String> {
    match command.output() {
        Ok(output) if !output.stdout.is_empty() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        _ => Err(io::Error::other(format!(
            "{} failed or printed nothing",
            command.get_program().display()
        ))),
    }
}

/// Redacts `text`. Warnings quote configuration lines, so a line that mentions one of the secret
/// `keys` is truncated before the key.
fn redact(text: &str, keys: &[String]) -> String {
    let in_json = |key: &str| {
        let quoted = serde_json::Value::from(key).to_string();
        quoted[1..quoted.len() - 1].to_string()
    };
    let spellings = keys.iter().flat_map(|key| [key.clone(), in_json(key)]);
    let marks =
        Vec::from_iter(spellings.flat_map(|key| [format!(": {key}="), format!(": {key} ")]));
    let line = |line: &str| match marks.iter().filter_map(|mark| line.find(mark)).min() {
        Some(end) => format!("{}: (hidden)\n", &line[..end]),
        None => format!("{line}\n"),
    };
    text.lines().map(line).collect()
}

fn archive(file: File, files: &[(String, String)]) -> io::Result<()> {
    let mut archive = tar::Builder::new(file);
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        archive.append_data(
            &mut header,
            format!("quorumlog-bundle/{name}"),
            text.as_bytes(),
        )?;
    }
    archive.finish()
}
