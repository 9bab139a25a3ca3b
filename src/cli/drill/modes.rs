//! `quorumlog drill modes`: each replication mode with a replica dead, two dead, one standing still, one far behind, and its leader
//! gone, under load. Says what senders were told, how long nobody could write, and what was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, Message, Pull, SendOptions, SendOutcome, Topic};
use rustix::process::{Pid, Signal, kill_process};
use tokio::runtime::Builder;
use tokio::time::sleep;

use super::say;
use crate::cli::{CliError, CliResult, runtime, table};

const TOPIC: &str = "drilled";
const BROKER: &str = "modes";
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(60);
/// How long each state is watched: a silent replica is given up after 2.5 s.
const WATCHED: Duration = Duration::from_secs(4);
/// More than `haMaxGapNotInSync` as it is set here.
const BEHIND_BYTES: usize = 12 << 20;
/// Clients, slaves or write front, and peers.
const PORTS: u16 = 3;
const GAP: &str = "haMaxGapNotInSync=8388608\n";

/// Who leads after the leader is gone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Elected,
    /// An operator makes a slave the master.
    Switched,
}

struct Mode {
    name: &'static str,
    kind: Kind,
    brokers: usize,
    lines: &'static str,
    /// Whether the mode's page says that an acknowledged message may be lost with the leader.
    may_lose: bool,
}

const fn mode(name: &'static str, kind: Kind, brokers: usize, lines: &'static str) -> Mode {
    Mode {
        name,
        kind,
        brokers,
        lines,
        may_lose: false,
    }
}

const MODES: [Mode; 8] = [
    mode("DLedger group", Kind::Elected, 3, ""),
    mode("group, all confirm", Kind::Elected, 3, "inSyncReplicas=3\n"),
    mode(
        "group, adaptive",
        Kind::Elected,
        3,
        "inSyncReplicas=3\nenableAutoInSyncReplicas=true\n",
    ),
    mode("SYNC_MASTER", Kind::Switched, 2, "brokerRole=SYNC_MASTER\n"),
    mode(
        "quorum write",
        Kind::Switched,
        3,
        "totalReplicas=3\ninSyncReplicas=2\n",
    ),
    Mode {
        may_lose: true,
        ..mode(
            "quorum write, adaptive",
            Kind::Switched,
            3,
            "totalReplicas=3\ninSyncReplicas=2\nminInSyncReplicas=1\nenableAutoInSyncReplicas=true\n",
        )
    },
    mode(
        "all slaves confirm",
        Kind::Switched,
        3,
        "totalReplicas=3\ninSyncReplicas=3\n",
    ),
    Mode {
        may_lose: true,
        ..mode(
            "ASYNC_MASTER",
            Kind::Switched,
            2,
            "brokerRole=ASYNC_MASTER\n",
        )
    },
];

/// What is done to a mode, in this order; all brokers are back before the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    KillOne,
    KillTwo,
    PauseOne,
    FallBehind,
    LoseLeader,
}

const STEPS: [(Step, &str); 5] = [
    (Step::KillOne, "one replica dead"),
    (Step::KillTwo, "two replicas dead"),
    (Step::PauseOne, "one replica stands still"),
    (Step::FallBehind, "one replica far behind"),
    (Step::LoseLeader, "the leader dies"),
];

pub(super) fn run() -> CliResult {
    let runtime = runtime(&mut Builder::new_multi_thread())?;
    let mut rows = Vec::new();
    let mut held = true;
    for mode in &MODES {
        let drilled = runtime.block_on(drill(mode))?;
        held &= drilled.held;
        rows.extend(drilled.rows);
    }
    let expected: usize = MODES.iter().map(|mode| steps(mode).count()).sum();
    if rows.len() != expected {
        let text = format!("{} rows instead of {expected}", rows.len());
        return Err(CliError::new(text));
    }
    let heading = [
        "MODE",
        "STATE",
        "WITHOUT WRITES",
        "SENDERS WERE TOLD",
        "AFTERWARDS",
    ];
    say(format_args!("\n{}", table::render(&heading, &rows)));
    say(format_args!(
        "{}",
        match held {
            true => "all modes kept what their page (docs/modes.md) says",
            false => "A MODE DID NOT KEEP WHAT ITS PAGE SAYS",
        }
    ));
    Ok(ExitCode::from(u8::from(!held)))
}

fn steps(mode: &Mode) -> impl Iterator<Item = (Step, &'static str)> {
    // With one slave there are no two to kill.
    let few = mode.brokers == 2;
    STEPS
        .into_iter()
        .filter(move |(step, _)| !few || *step != Step::KillTwo)
}

struct Drilled {
    rows: Vec<Vec<String>>,
    held: bool,
}

async fn drill(mode: &Mode) -> Result<Drilled, CliError> {
    say(format_args!("{} ...", mode.name));
    let dir = tempfile::Builder::new()
        .prefix("quorumlog-modes-")
        .tempdir();
    let dir = dir.map_err(|error| CliError::new(format!("a temporary directory: {error}")))?;
    let mut brokers = Brokers::start(mode, dir.path()).await?;
    let leader = brokers.leader().await?;
    let made = brokers
        .connect(leader)
        .await?
        .create_topic(&Topic::new(TOPIC, 1))
        .await;
    made.map_err(|error| CliError::new(format!("a topic: {error}")))?;
    let sent = Arc::new(Mutex::new(Vec::new()));
    let sender = tokio::spawn(send_on(brokers.name_server, sent.clone()));
    let mut rows = Vec::new();
    let mut held = true;
    for (step, name) in steps(mode) {
        sleep(Duration::from_secs(1)).await;
        let from = lock(&sent).len();
        let leader = brokers.leader().await?;
        let begun = Instant::now();
        brokers.damage(step, leader).await?;
        sleep(WATCHED).await;
        let span = (begun, Instant::now());
        let upto = lock(&sent).len();
        brokers.mend(step, leader).await?;
        let sends: Vec<Sent> = lock(&sent)[from..upto].to_vec();
        let (missing, there, end) = brokers.compare(&sends).await?;
        let is_behind = sends.iter().any(|sent| sent.offset >= Some(end));
        held &= !is_behind && there == 0 && (missing == 0 || mode.may_lose);
        let fate = match (missing, there) {
            (0, 0) => "nothing lost".to_string(),
            (missing, 0) => format!("{missing} acknowledged lost"),
            (missing, there) => format!("{missing} acknowledged lost, {there} refused are there"),
        };
        rows.push(vec![
            mode.name.to_string(),
            name.to_string(),
            outage(&sends, span),
            told(&sends),
            format!(
                "{fate}, offsets {}",
                if is_behind { "behind" } else { "not behind" }
            ),
        ]);
    }
    sender.abort();
    Ok(Drilled { rows, held })
}

#[derive(Clone, Debug)]
struct Sent {
    key: String,
    outcome: Outcome,
    /// Where its sender was told that it is.
    offset: Option<i64>,
    ended: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Ok,
    FlushSlaveTimeout,
    SlaveNotAvailable,
    Refused,
    Unknown,
}

fn lock(sent: &Mutex<Vec<Sent>>) -> std::sync::MutexGuard<'_, Vec<Sent>> {
    sent.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The longest time in this span in which no send ended with its message stored.
fn outage(sends: &[Sent], span: (Instant, Instant)) -> String {
    let stored = sends
        .iter()
        .filter(|sent| sent.outcome < Outcome::Refused)
        .map(|sent| sent.ended);
    let mut last = span.0;
    let mut longest = Duration::ZERO;
    for moment in stored.chain([span.1]) {
        longest = longest.max(moment.saturating_duration_since(last));
        last = moment;
    }
    match longest * 10 > (span.1 - span.0) * 9 {
        true => "all the time".to_string(),
        false => format!("{:.1} s", longest.as_secs_f64()),
    }
}

fn told(sends: &[Sent]) -> String {
    let mut counts: BTreeMap<Outcome, usize> = BTreeMap::new();
    for sent in sends {
        *counts.entry(sent.outcome).or_default() += 1;
    }
    let name = |outcome| match outcome {
        Outcome::Ok => "SEND_OK",
        Outcome::FlushSlaveTimeout => "FLUSH_SLAVE_TIMEOUT",
        Outcome::SlaveNotAvailable => "SLAVE_NOT_AVAILABLE",
        Outcome::Refused => "refused",
        Outcome::Unknown => "unknown",
    };
    let counts = counts.into_iter();
    let counts = counts.map(|(outcome, count)| format!("{count} {}", name(outcome)));
    counts.collect::<Vec<_>>().join(", ")
}

/// Sends one message after the other to whoever leads by the name server's word.
async fn send_on(name_server: SocketAddr, sent: Arc<Mutex<Vec<Sent>>>) {
    let mut number = 0_u64;
    loop {
        let Some(leader) = leader_address(name_server).await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        let Ok(leader) = Connection::open(leader, ANSWER_WITHIN).await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        loop {
            number += 1;
            let key = format!("m{number}");
            let message = Message::new(TOPIC, 0, &key, key.clone());
            let told = leader.send(&message, &SendOptions::default()).await;
            let offset = told.stored().map(|stored| stored.offset);
            let outcome = match told {
                SendOutcome::Ok(stored) => match stored.code {
                    10..=11 => Outcome::SlaveNotAvailable,
                    12 => Outcome::FlushSlaveTimeout,
                    _ => Outcome::Ok,
                },
                SendOutcome::Fail { code, .. } if code > 0 => Outcome::Refused,
                _ => Outcome::Unknown,
            };
            let ended = Instant::now();
            lock(&sent).push(Sent {
                key,
                outcome,
                offset,
                ended,
            });
            if outcome >= Outcome::Refused {
                break;
            }
            sleep(Duration::from_millis(2)).await;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

async fn leader_address(name_server: SocketAddr) -> Option<SocketAddr> {
    let naming = Connection::open(name_server, ANSWER_WITHIN).await.ok()?;
    let cluster = naming.cluster().await.ok()?;
    let broker = cluster.broker_addr_table.get(BROKER)?;
    broker.broker_addrs.get(&0)?.parse().ok()
}

/// The brokers of one mode and their name server. They end with this process.
struct Brokers<'a> {
    kind: Kind,
    lines: &'a str,
    dir: &'a Path,
    name_server: SocketAddr,
    ports: Vec<u16>,
    children: Vec<Option<Child>>,
    _naming: Reaped,
}

struct Reaped(Child);

impl Drop for Reaped {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

impl Drop for Brokers<'_> {
    fn drop(&mut self) {
        self.children.iter_mut().flatten().for_each(end);
    }
}

fn end(child: &mut Child) {
    // It may have ended by itself; both calls fail then.
    let _ = child.kill();
    let _ = child.wait();
}

/// The first of so many ports in a row that nobody uses now.
fn free_ports(count: u16) -> Result<u16, CliError> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    for _ in 0..100 {
        let first = bind(0).and_then(|first| first.local_addr());
        let first = first.map_err(|error| CliError::new(format!("no free port: {error}")))?;
        let first = first.port();
        if first < u16::MAX - count && (0..count).all(|next| bind(first + next).is_ok()) {
            return Ok(first);
        }
    }
    Err(CliError::new("no free ports"))
}

impl<'a> Brokers<'a> {
    async fn start(mode: &'a Mode, dir: &'a Path) -> Result<Brokers<'a>, CliError> {
        let port = free_ports(1 + PORTS * mode.brokers as u16)?;
        let naming = dir.join("namesrv.conf");
        write(&naming, &format!("listenPort={port}\n"))?;
        let args = [
            "namesrv".to_string(),
            "-c".to_string(),
            naming.display().to_string(),
        ];
        let mut brokers = Brokers {
            kind: mode.kind,
            lines: mode.lines,
            dir,
            name_server: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            ports: Vec::new(),
            children: Vec::new(),
            _naming: Reaped(spawn(dir, "namesrv", &args)?),
        };
        for at in 0..mode.brokers as u16 {
            brokers.ports.push(port + 1 + PORTS * at);
            brokers.children.push(None);
        }
        for at in 0..mode.brokers {
            brokers.write_file(at, at == 0)?;
            brokers.spawn(at)?;
            // A slave needs a master to ask.
            if mode.kind == Kind::Switched {
                brokers.connect(at).await?;
            }
        }
        brokers.all_back().await?;
        Ok(brokers)
    }

    fn write_file(&self, at: usize, is_master: bool) -> Result<(), CliError> {
        let port = self.ports[at];
        let place = format!(
            "brokerName={BROKER}\nbrokerIP1=127.0.0.1\nlistenPort={port}\nstorePathRootDir={}\n\
             vipChannelEnabled=false\ncleanFileForciblyEnable=false\ndiskSpaceWarningLevelRatio=100\n{GAP}{}",
            self.dir.join(format!("store{at}")).display(),
            self.lines
        );
        let role = match (self.kind, is_master) {
            (Kind::Elected, _) => {
                let peers = self.ports.iter().enumerate();
                let peers = peers.map(|(at, port)| format!("n{at}-127.0.0.1:{}", port + 2));
                let peers = peers.collect::<Vec<_>>().join(";");
                format!(
                    "enableDLegerCommitLog=true\ndLegerGroup={BROKER}\ndLegerPeers={peers}\ndLegerSelfId=n{at}\n"
                )
            }
            (Kind::Switched, true) => "brokerId=0\n".to_string(),
            (Kind::Switched, false) => format!("brokerId={}\nbrokerRole=SLAVE\n", at + 1),
        };
        write(
            &self.dir.join(format!("broker{at}.conf")),
            &format!("{place}{role}"),
        )
    }

    fn spawn(&mut self, at: usize) -> Result<(), CliError> {
        let file = self.dir.join(format!("broker{at}.conf"));
        let args = ["serve", "--with-parent", "-n"]
            .map(str::to_string)
            .into_iter();
        let args = args.chain([
            self.name_server.to_string(),
            "-c".into(),
            file.display().to_string(),
        ]);
        let child = spawn(self.dir, &format!("broker{at}"), &args.collect::<Vec<_>>())?;
        self.children[at] = Some(child);
        Ok(())
    }

    fn kill(&mut self, at: usize) {
        if let Some(mut child) = self.children[at].take() {
            end(&mut child);
        }
    }

    fn signal(&self, at: usize, signal: Signal) {
        if let Some(pid) = self.children[at].as_ref().map(Pid::from_child) {
            // One that has ended cannot stand still.
            let _ = kill_process(pid, signal);
        }
    }

    async fn connect(&self, at: usize) -> Result<Connection, CliError> {
        let begun = Instant::now();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports[at]));
        loop {
            match Connection::open(address, ANSWER_WITHIN).await {
                Ok(connection) => return Ok(connection),
                Err(error) if begun.elapsed() > PATIENCE => {
                    return Err(CliError::new(format!(
                        "broker {at} does not serve: {error}"
                    )));
                }
                Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
    }

    async fn leader(&self) -> Result<usize, CliError> {
        let begun = Instant::now();
        loop {
            let address = leader_address(self.name_server).await;
            let port = address.map(|address| address.port());
            if let Some(at) = self.ports.iter().position(|known| Some(*known) == port) {
                return Ok(at);
            }
            if begun.elapsed() > PATIENCE {
                return Err(CliError::new("the name server knows no leader"));
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn others(&self, leader: usize) -> Vec<usize> {
        (0..self.ports.len()).filter(|at| *at != leader).collect()
    }

    async fn damage(&mut self, step: Step, leader: usize) -> Result<(), CliError> {
        let others = self.others(leader);
        match step {
            Step::KillOne => self.kill(others[0]),
            Step::KillTwo => others.iter().for_each(|at| self.kill(*at)),
            Step::PauseOne => self.signal(others[0], Signal::STOP),
            Step::FallBehind => {
                self.signal(others[0], Signal::STOP);
                let leader = self.connect(leader).await?;
                for number in 0..BEHIND_BYTES >> 20 {
                    let message =
                        Message::new(TOPIC, 0, &format!("large {number}"), vec![7; 1 << 20]);
                    // Some of these are refused: that is the point.
                    let message = message.with_property("WAIT", "false");
                    let _told = leader.send(&message, &SendOptions::default()).await;
                }
                self.signal(others[0], Signal::CONT);
            }
            Step::LoseLeader => {
                self.kill(leader);
                if self.kind == Kind::Switched {
                    self.write_file(others[0], true)?;
                    self.kill(others[0]);
                    self.spawn(others[0])?;
                }
            }
        }
        Ok(())
    }

    async fn mend(&mut self, step: Step, leader: usize) -> Result<(), CliError> {
        let others = self.others(leader);
        self.signal(others[0], Signal::CONT);
        if step == Step::LoseLeader && self.kind == Kind::Switched {
            self.write_file(leader, false)?;
        }
        for at in 0..self.ports.len() {
            if self.children[at].is_none() {
                self.spawn(at)?;
            }
        }
        self.all_back().await
    }

    /// Waits until the leader has all others in sync.
    async fn all_back(&self) -> Result<(), CliError> {
        let begun = Instant::now();
        loop {
            let leader = self.leader().await?;
            let table = self.connect(leader).await?.runtime_info().await;
            let in_sync = table
                .ok()
                .and_then(|table| table.get("inSyncReplicas")?.parse().ok());
            if in_sync == Some(self.ports.len()) {
                return Ok(());
            }
            if begun.elapsed() > PATIENCE {
                return Err(CliError::new(format!(
                    "only {in_sync:?} replicas came back in sync"
                )));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// How many acknowledged messages are missing, how many refused ones are there, and where the queue ends.
    async fn compare(&self, sends: &[Sent]) -> Result<(usize, usize, i64), CliError> {
        let failed = |error| CliError::new(format!("the messages cannot be read: {error}"));
        let leader = self.connect(self.leader().await?).await?;
        let end = leader.max_offset(TOPIC, 0).await.map_err(failed)?;
        let all = leader
            .pull_up_to(Pull::new("modes", TOPIC, 0, 0), end)
            .await;
        let all = all.map_err(failed)?;
        let there: BTreeSet<&str> = all.iter().filter_map(|record| record.key()).collect();
        let count = |outcome, is_there| {
            let of = sends.iter().filter(|sent| sent.outcome == outcome);
            of.filter(|sent| there.contains(sent.key.as_str()) == is_there)
                .count()
        };
        Ok((
            count(Outcome::Ok, false),
            count(Outcome::Refused, true),
            end,
        ))
    }
}

fn write(path: &Path, text: &str) -> Result<(), CliError> {
    std::fs::write(path, text)
        .map_err(|error| CliError::new(format!("{} cannot be written: {error}", path.display())))
}

fn spawn(dir: &Path, name: &str, args: &[String]) -> Result<Child, CliError> {
    let failed = |error| CliError::new(format!("{name} cannot be started: {error}"));
    let log = dir.join(format!("{name}.log"));
    let log = std::fs::File::options().create(true).append(true).open(log);
    let log = log.map_err(failed)?;
    Command::new(std::env::current_exe().map_err(failed)?)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(log.try_clone().map_err(failed)?)
        .stderr(log)
        .spawn()
        .map_err(failed)
}
