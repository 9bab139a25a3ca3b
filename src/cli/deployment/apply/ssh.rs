//! The real machines: OpenSSH and `sudo -n` for the hosts, and requests for the nodes.
//!
//! Each host has one root shell for the whole run. That shell holds the lock and runs all steps, so
//! a step never runs without the lock, and the lock ends with the connection.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, PipeReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use quorumlog_client::status::GroupReport;
use quorumlog_client::{ClientError, Connection, Connector, admin};
use quorumlog_config::live::Values;
use quorumlog_config::raw_properties;
use quorumlog_protocol::access::Secret;
use quorumlog_protocol::access::wire::{self, AclInfo, EntryInfo, PolicyInfo, UserInfo};
use serde_json::json;

use super::machines::{Change, Fact, Host, HostError, Machines, NEW_PACKAGE, Script};
use crate::client::{RequestError, call_with, group_report};
use crate::deployment::draft::properties;
use crate::deployment::files::{HostFiles, install_script, quoted};
use crate::deployment::revision::Revision;

/// A silent machine ends its connection after 30 s.
const OPTIONS: [&str; 4] = [
    "-T",
    "-oConnectTimeout=10",
    "-oServerAliveInterval=5",
    "-oServerAliveCountMax=6",
];
/// The start of the line that ends the output of a script. Its exit status follows.
const END: &str = "quorumlog-exit-status ";
/// The second line of the file has the variable `run`, which names the run and its host.
const LOCK: &str = r#"umask 077; lock=/run/quorumlog-apply.lock; exec 9>>$lock
    if flock --wait 3 9; then printf '%s\n' "process $$ of ${SUDO_USER:-root}, since $(date)" "$run" >$lock
    else cat $lock; false; fi"#;
/// By default, sshd notices a lost client only when it writes. The lock would stay for two hours.
const HEARTBEAT: &str = r"(while sleep 5 >/dev/null 2>&1 && printf '\0'; do :; done) 9>&- &
    trap 'kill $!' EXIT";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const PROMETHEUS_USER: &str = "prometheus";

/// Returns the command that runs `words` on `host` as root.
fn as_root(host: &str, words: &str) -> Command {
    let mut command = Command::new("ssh");
    let remote = format!("sh -c '[ $(id -u) = 0 ] && exec {words}; exec sudo -n {words}'");
    command.args(OPTIONS).args(["--", host, &remote]);
    command
}

fn unreachable(host: &str, cause: impl ToString) -> HostError {
    HostError::Unreachable {
        host: host.to_string(),
        cause: cause.to_string().trim().to_string(),
    }
}

struct Shell {
    host: String,
    process: Child,
    /// Both output streams.
    output: BufReader<PipeReader>,
}

impl Shell {
    fn open(host: &str) -> io::Result<Shell> {
        let (output, writer) = io::pipe()?;
        let process = as_root(host, "sh")
            .stdin(Stdio::piped())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()?;
        Ok(Shell {
            host: host.to_string(),
            process,
            output: BufReader::new(output),
        })
    }

    /// Runs a script, and returns its output. The shell reads the whole script before it starts, so
    /// a broken connection runs no part of it.
    fn run(&mut self, script: &str) -> Result<String, HostError> {
        let input = self.process.stdin.as_mut().expect("the input is a pipe");
        // If the connection has ended, its output states the cause.
        let _ = writeln!(
            input,
            "{{ {script}\n}} </dev/null 2>&1; printf '\\n{END}%s\\n' $?"
        );
        let mut output = String::new();
        for line in (&mut self.output).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).replace('\0', "");
            match line.strip_prefix(END) {
                Some("0") => return Ok(output),
                Some(_) => {
                    return Err(HostError::Failed {
                        host: self.host.clone(),
                        output: output.trim().to_string(),
                    });
                }
                None => output += &format!("{line}\n"),
            }
        }
        Err(unreachable(&self.host, output))
    }

    /// Runs a step of the script `install` in a private copy of `files`.
    fn install(&mut self, step: &str, files: &HostFiles) -> Result<String, HostError> {
        let install = ("install".to_string(), install_script(&self.host, false));
        let mut script =
            String::from("set -e; dir=$(mktemp -d -p /run); trap 'rm -rf $dir' EXIT; cd $dir\n");
        for (name, text) in files.clone().into_iter().chain([install]) {
            script += &write_file(&name, &text);
        }
        // The step writes to a file, so that the end of the connection does not interrupt it.
        self.run(&format!(
            "({script}set +e; OVERWRITE=1 sh install {step} >log 2>&1 9>&-; \
             status=$?; cat log; exit $status)"
        ))
    }
}

/// Returns the line of a script that writes a file.
fn write_file(name: &str, text: &str) -> String {
    // `echo` is part of the shell, so no list of processes shows a secret.
    let (name, encoded) = (quoted(name), BASE64_STANDARD.encode(text));
    format!("mkdir -p -- \"$(dirname -- {name})\"; echo {encoded} | base64 -d >{name}\n")
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The wait closes the input, which ends the shell and its lock.
        let _ = self.process.wait();
    }
}

/// Parses the output of the step `observe`. Returns `None` if it is incomplete.
fn parse(output: &str) -> Option<Host> {
    let decode =
        |text| Some(String::from_utf8_lossy(&BASE64_STANDARD.decode(text).ok()?).into_owned());
    let mut host = Host::default();
    for line in output.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["observed"] => return Some(host),
            ["clock", seconds] => {
                host.clock = Some(UNIX_EPOCH + Duration::from_secs(seconds.parse().ok()?));
            }
            ["description", text] => host.revision = Revision::of_text(&decode(text)?),
            ["boot", id] => host.boot_id = id.to_string(),
            ["architecture", name] => host.architecture = name.to_string(),
            ["space", used, free] => {
                host.used_bytes = used.parse().ok()?;
                host.free_bytes = free.parse().ok()?;
            }
            ["in-store", name, text] => drop(host.store_files.insert(name.into(), decode(text)?)),
            ["restore", id] => host.restore = Some(id.to_string()),
            ["set-aside", path] => host.set_aside = Some(path.to_string()),
            ["restore-log", text] => host.restore_log = decode(text)?,
            ["installed", version] => host.package = Some(version.to_string()),
            ["program", version] => host.program = Some(version.to_string()),
            ["running-program", version] => host.running_program = Some(version.to_string()),
            ["former-script", text] => host.former_script = decode(text),
            ["last-installed", text] => host.last_installed = decode(text),
            ["started-with", text] => host.started_with = decode(text)?,
            [origin @ ("recorded" | "edited" | "unrecorded"), name, text] => {
                host.origins.insert(
                    name.to_string(),
                    serde_json::from_value(json!(origin)).ok()?,
                );
                host.files.insert(name.to_string(), decode(text)?);
            }
            _ => host
                .facts
                .extend(serde_json::from_value::<Fact>(json!(line))),
        }
    }
    None
}

pub(super) struct Ssh {
    connector: Connector,
    package: PathBuf,
    prometheus_password: String,
    shells: BTreeMap<String, Shell>,
    started: Instant,
    /// Distinguishes the locks of this run from those of other runs.
    run_id: String,
}

impl Ssh {
    pub fn new(connector: Connector, package: PathBuf, prometheus_password: &str) -> Ssh {
        Ssh {
            connector,
            package,
            prometheus_password: prometheus_password.trim().to_string(),
            shells: BTreeMap::new(),
            started: Instant::now(),
            run_id: RandomState::new().hash_one(()).to_string(),
        }
    }

    /// Opens a shell that holds the lock of `host`.
    fn lock(&self, host: &str) -> Result<Shell, HostError> {
        let mut shell =
            Shell::open(host).map_err(|error| unreachable(host, format!("ssh: {error}")))?;
        // This skips the banner of the login.
        shell.run("command -v flock || { echo flock is missing; false; }")?;
        match shell.run(&format!("run='{} {host}'; {LOCK}", self.run_id)) {
            Err(HostError::Failed { host, output }) => {
                let (holder, run) = output.split_once('\n').unwrap_or((&output, ""));
                return Err(match run.split_once(' ') {
                    Some((id, other)) if id == self.run_id && other != host => {
                        HostError::SameMachine(host, other.to_string())
                    }
                    _ => HostError::Locked {
                        host,
                        holder: holder.to_string(),
                    },
                });
            }
            result => result?,
        };
        shell.run(HEARTBEAT)?;
        Ok(shell)
    }

    fn shell(&mut self, host: &str) -> &mut Shell {
        self.shells
            .get_mut(host)
            .expect("a plan has only observed hosts")
    }

    fn upload_package(&self, host: &str) -> Result<(), HostError> {
        let mut copy = as_root(host, "dd status=none bs=1M of=/var/cache/quorumlog.deb");
        let done = File::open(&self.package).and_then(|file| copy.stdin(file).output());
        let output = match done {
            Ok(done) if done.status.success() => return Ok(()),
            Ok(done) => String::from_utf8_lossy(&done.stderr).into_owned(),
            Err(error) => error.to_string(),
        };
        Err(HostError::Failed {
            host: host.to_string(),
            output,
        })
    }

    async fn create_prometheus_user(&self, node: &Connection) -> Result<(), ClientError> {
        if node.ask(&admin::user(PROMETHEUS_USER)).await?.is_none() {
            let user = UserInfo {
                username: Some(PROMETHEUS_USER.to_string()),
                password: Some(Secret::new(self.prometheus_password.clone())),
                ..UserInfo::default()
            };
            node.ask(&admin::create_user(PROMETHEUS_USER, &user, false))
                .await?;
        }
        let entry = EntryInfo {
            resource: "Cluster:*".to_string(),
            actions: vec!["Get".to_string()],
            source_ips: None,
            decision: "Allow".to_string(),
        };
        let acl = AclInfo {
            subject: wire::subject(PROMETHEUS_USER),
            policies: vec![PolicyInfo {
                policy_type: None,
                entries: vec![entry],
            }],
        };
        node.ask(&admin::update_acl(&acl)).await
    }
}

impl Machines for Ssh {
    fn observe(&mut self, host: &str) -> Result<Host, HostError> {
        if !self.is_locked(host) {
            let shell = self.lock(host)?;
            self.shells.insert(host.to_string(), shell);
        }
        // The output has secrets, so no error may quote it.
        let output = self
            .shell(host)
            .install("observe", &HostFiles::new())
            .unwrap_or_default();
        let mut state = parse(&output)
            .ok_or_else(|| unreachable(host, "the step `install observe` has failed"))?;
        if std::fs::read_to_string(BOOT_ID).is_ok_and(|own| own.trim() == state.boot_id) {
            state.facts.insert(Fact::IsLocal);
        }
        Ok(state)
    }

    fn is_locked(&mut self, host: &str) -> bool {
        self.shells
            .get_mut(host)
            .is_some_and(|shell| shell.run("true").is_ok())
    }

    fn run(&mut self, host: &str, step: Script, files: &HostFiles) -> Result<String, HostError> {
        if step == Script::Package || files.contains_key(NEW_PACKAGE) {
            self.upload_package(host)?;
        }
        let name = json!(step);
        let name = name.as_str().expect("a step has no fields");
        self.shell(host).install(name, files)
    }

    fn report(&mut self, address: &str) -> Result<GroupReport, RequestError> {
        group_report(&self.connector, address)
    }

    fn overrides(&mut self, address: &str) -> Result<Values, RequestError> {
        let texts = call_with(&self.connector, address, async |node| {
            node.ask(&admin::settings()).await
        })?;
        let overridden = raw_properties(&texts.overridden).unwrap_or_default();
        let mut values = properties(&texts.effective);
        values.retain(|key, _| overridden.contains_key(key));
        Ok(values)
    }

    fn change(&mut self, address: &str, change: &Change) -> Result<(), RequestError> {
        call_with(&self.connector, address, async |connection| match change {
            Change::Maintenance { node, begins } => {
                connection.ask(&admin::set_maintenance(node, *begins)).await
            }
            Change::Voter { node, votes } => connection
                .ask(&admin::set_voter(node, *votes))
                .await
                .map(drop),
            Change::PrometheusUser => self.create_prometheus_user(connection).await,
        })
    }

    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn sleep(&mut self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn show(&mut self, line: &str) {
        // A closed output must not end the run between two steps.
        crate::serve::print_line(io::stdout(), line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_is_no_command() {
        let dir = tempfile::tempdir().unwrap();
        let name = "security/a$(touch ran) `touch ran`;'b\".conf";
        let mut shell = Command::new("sh");
        shell.args(["-ec", &write_file(name, "text")]);
        assert!(shell.current_dir(&dir).status().unwrap().success());
        let read = |name| std::fs::read_to_string(dir.path().join(name)).ok();
        assert_eq!((read(name), read("ran")), (Some("text".into()), None));
    }
}
