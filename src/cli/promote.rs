//! `quorumlog promote`: makes a slave the master, as an operator does it by hand: changes its configuration file, and has the broker
//! start again with it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, WireError};
use quorumlog_raft::env::Env;
use quorumlog_raft::log::{identity_of, vote_of};
use rustix::process::{Pid, kill_process};
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};

use super::serve::START_AGAIN;
use super::{CliError, CliResult, runtime, slave};
use quorumlog::config::{BrokerRole, Config};
use quorumlog::store::replace_file;

#[derive(clap::Args, Debug)]
pub(super) struct PromoteArgs {
    /// The configuration file that the slave was started with, on its own machine
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// What brokerRole becomes
    #[arg(long, default_value = "SYNC_MASTER", value_parser = ["SYNC_MASTER", "ASYNC_MASTER"])]
    role: String,
    /// Take the change back if the broker has not become the master after so many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(2..=86_400))]
    wait: u64,
}

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

pub(super) fn run(args: &PromoteArgs) -> CliResult {
    let owner_of = |dir: &Path| identity_of(dir).map(|identity| identity.node);
    let config =
        Config::load(&args.file, "", &owner_of).map_err(|e| CliError::new(e.to_string()))?;
    let file = args.file.display();
    if !matches!(config.role, Some(BrokerRole::Slave { .. })) {
        let text =
            format!("{file} is not the file of a slave (brokerRole=SLAVE): nothing is changed");
        return Err(CliError::new(text));
    }
    let runtime = runtime(&mut Builder::new_current_thread())?;
    let begun = Instant::now();
    runtime.block_on(promote(args, &config))?;
    println!(
        "{}:{} is the master of {} after {:.1} s. The old one follows it; write brokerRole=SLAVE into its file",
        config.broker_host,
        config.listen_port,
        config.broker_name,
        begun.elapsed().as_secs_f64()
    );
    Ok(ExitCode::SUCCESS)
}

async fn promote(args: &PromoteArgs, config: &Config) -> Result<(), CliError> {
    let (path, file) = (&args.file, args.file.display());
    let address = SocketAddr::from((config.broker_ip, config.listen_port));
    let slave = find_slave(address, path).await?;
    let failed = |error: std::io::Error| CliError::new(format!("{file}: {error}"));
    let write = |text: &[u8]| replace_file(&*Env::real().files, path, &[text]).map_err(failed);
    let before = std::fs::read(path).map_err(failed)?;
    // An old master that follows may have been started with a file that said master.
    slave::write_part(&config.dir, "slave")?;
    write(&promoted(&before, &args.role))?;
    if let Err(error) = kill_process(slave, START_AGAIN) {
        write(&before)?;
        return Err(CliError::new(format!(
            "the slave cannot be told: {error}. Nothing is changed"
        )));
    }
    println!("{file} makes it the master; waiting until it leads (its log says for whom it waits)");
    if timeout(Duration::from_secs(args.wait), until_it_leads(address))
        .await
        .is_ok()
    {
        return Ok(());
    }
    let late = format!(
        "the broker does not lead after {} s: its log says why",
        args.wait
    );
    if has_vote(&config.dir) {
        return Err(CliError::new(format!(
            "{late}. It has taken the master's place, so {file} stays as it is now"
        )));
    }
    write(&before)?;
    let next = if serves_with(slave, path) && kill_process(slave, START_AGAIN).is_ok() {
        "the broker starts again as a slave"
    } else {
        "the broker has ended: start it again"
    };
    Err(CliError::new(format!(
        "{late}. {file} is as it was, and {next}"
    )))
}

/// From then on there is no way back: the other brokers follow no older master.
fn has_vote(dir: &Path) -> bool {
    let known = vote_of(dir).zip(identity_of(dir));
    known.is_some_and(|(vote, own)| vote.voted_for == own.node)
}

/// The process of the slave.
async fn find_slave(address: SocketAddr, file: &Path) -> Result<Pid, CliError> {
    let by_hand = "start it, or write brokerId=0 and brokerRole=SYNC_MASTER into its file by hand, and start it then";
    let gone =
        |why: String| CliError::new(format!("no slave answers at {address} ({why}): {by_hand}"));
    let table = ask(address)
        .await
        .map_err(|error| gone(error.to_string()))?;
    let id = table.get("processId").and_then(|id| id.parse().ok());
    match id.and_then(Pid::from_raw) {
        Some(process) if serves_with(process, file) => Ok(process),
        _ => Err(CliError::new(format!(
            "the slave at {address} was not started with this file, or runs on another machine. Nothing is changed"
        ))),
    }
}

/// Whether a process is a broker that was started with this file.
fn serves_with(process: Pid, file: &Path) -> bool {
    let about = PathBuf::from(format!("/proc/{}", process.as_raw_nonzero()));
    let (Ok(words), Ok(file)) = (std::fs::read(about.join("cmdline")), file.canonicalize()) else {
        return false;
    };
    let words = words.split(|byte| *byte == 0).map(OsStr::from_bytes);
    let mut files = words.map(|word| about.join("cwd").join(word));
    files.any(|word| word.canonicalize().is_ok_and(|word| word == file))
}

async fn ask(address: SocketAddr) -> Result<BTreeMap<String, String>, WireError> {
    let broker = Connection::open(address, ANSWER_WITHIN).await?;
    broker.runtime_info().await
}

fn leads(table: &BTreeMap<String, String>) -> bool {
    let role = table.get("raftRole");
    role.is_some_and(|role| role.eq_ignore_ascii_case("leader"))
}

/// A slave's file with the master's keys, and all other lines as they are.
fn promoted(text: &[u8], role: &str) -> Vec<u8> {
    let line = |line: &[u8]| match line
        .split(|byte| b"=: ".contains(byte))
        .find(|word| !word.is_empty())
    {
        Some(b"brokerId") => b"brokerId=0\n".to_vec(),
        Some(b"brokerRole") => format!("brokerRole={role}\n").into_bytes(),
        _ => line.to_vec(),
    };
    text.split_inclusive(|byte| *byte == b'\n')
        .flat_map(line)
        .collect()
}

async fn until_it_leads(address: SocketAddr) {
    while !ask(address).await.is_ok_and(|table| leads(&table)) {
        sleep(Duration::from_millis(50)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_the_part_change() {
        let text =
            b"# brokerRole \xd6\xf7\nbrokerName = b\n brokerId = 2\nbrokerRole=SLAVE\nlistenPort=1";
        let expected =
            b"# brokerRole \xd6\xf7\nbrokerName = b\nbrokerId=0\nbrokerRole=ASYNC_MASTER\nlistenPort=1";
        assert_eq!(promoted(text, "ASYNC_MASTER"), expected);
    }
}
