//! Detects which faults this machine supports, by trying each required facility on temporary
//! resources.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use clap::ValueEnum as _;
use fs_err::File;
use fs_err::os::unix::fs::FileExt as _;
use quorumlog_drills::cluster::cgroup::Cgroup;
use quorumlog_drills::cluster::disk::{Disk, DiskHome, Kind};
use quorumlog_drills::cluster::{ClusterError, Namespace, tool};
use rustix::fs::{FallocateFlags, fallocate};

use crate::faults::clock::WallClock;
use crate::faults::fsync_fail_disk::{FsyncFailDisk, Writeback};
use crate::faults::nfq;

/// A system facility that some faults require.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Facility {
    /// Root privileges.
    Root,
    /// Network namespaces.
    Namespaces,
    /// nftables rules on a bridge.
    SwitchRules,
    /// The netfilter packet queue (NFQUEUE).
    Queue,
    /// Traffic control with `tc`.
    Bandwidth,
    /// Closing sockets with `ss -K`.
    SocketKill,
    /// System call injection with strace.
    Strace,
    /// Memory and CPU controllers of cgroup v1.
    Cgroups,
    /// XFS on a loop device.
    LoopXfs,
    /// A size-limited tmpfs.
    SmallTmpfs,
    /// Freezing a file system.
    Freeze,
    /// The libfaketime library.
    #[value(name = "faketime")]
    FakeTime,
    /// An older server binary, named by `QUORUMLOG_OLDER`.
    OlderProgram,
}

/// The reason why a facility is unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The error of the probe that found the facility missing.
    pub why: String,
    /// Instructions for enabling the facility.
    pub remedy: &'static str,
}

impl Facility {
    /// Returns all facilities, in the order in which `chaos doctor` prints them.
    pub fn all() -> impl Iterator<Item = Facility> {
        Facility::value_variants().iter().copied()
    }

    /// Returns the name used in `chaos doctor` and in `scenarios.tsv`.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Describes the faults that require the facility.
    pub fn gives(self) -> &'static str {
        match self {
            Facility::Root => "everything below",
            Facility::Namespaces => "a separate network for each group",
            Facility::SwitchRules => "one-way and two-way partitions between any two nodes",
            Facility::Queue => "delay, jitter, reordering and loss of packets",
            Facility::Bandwidth => "slow links and duplicated packets",
            Facility::SocketKill => "reset storms",
            Facility::Strace => "kills and errors at a chosen system call",
            Facility::Cgroups => "memory limits (out-of-memory kills) and CPU quotas",
            Facility::LoopXfs => "power cuts",
            Facility::SmallTmpfs => "full disks and one-time fsync failures",
            Facility::Freeze => "stalled disks",
            Facility::FakeTime => "jumps of the wall clock",
            Facility::OlderProgram => "mixed versions in one group",
        }
    }

    /// Returns instructions for enabling the facility.
    fn remedy(self) -> &'static str {
        match self {
            Facility::Root => "run as root",
            Facility::Namespaces => "run as root with CAP_SYS_ADMIN; install iproute2",
            Facility::SwitchRules => {
                "install nftables; the kernel needs nf_tables with the bridge family"
            }
            Facility::Queue => "install iptables (iptables-legacy); the kernel needs xt_NFQUEUE",
            Facility::Bandwidth => {
                "install iproute2; the kernel needs sch_tbf, cls_u32 and act_mirred"
            }
            Facility::SocketKill => "install iproute2; the kernel needs INET_DIAG_DESTROY",
            Facility::Strace => "install strace; ptrace must be allowed",
            Facility::Cgroups => {
                "mount the cgroup v1 controllers memory and cpu, writable, under /sys/fs/cgroup"
            }
            Facility::LoopXfs => "install xfsprogs; loop devices and XFS must be allowed",
            Facility::SmallTmpfs => "mounting tmpfs must be allowed",
            Facility::Freeze => "install util-linux (fsfreeze) and the requirements of loop-xfs",
            Facility::FakeTime => "install faketime",
            Facility::OlderProgram => {
                "make a release build, and set QUORUMLOG_OLDER to the path of its binary"
            }
        }
    }

    /// Tries the facility, and removes the temporary resources afterwards.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy if the facility does not work.
    pub fn probe(self) -> Result<(), Missing> {
        let tried = match self {
            Facility::Root => root(),
            Facility::Namespaces => namespaces(),
            Facility::SwitchRules => switch_rules(),
            Facility::Queue => queue(),
            Facility::Bandwidth => bandwidth(),
            Facility::SocketKill => socket_kill(),
            Facility::Strace => strace(),
            Facility::Cgroups => cgroups(),
            Facility::LoopXfs => on_disk(power_cut),
            Facility::SmallTmpfs => small_tmpfs(),
            Facility::Freeze => on_disk(|disk| disk.freeze()?.thaw()),
            Facility::FakeTime => fake_time(),
            Facility::OlderProgram => older_program().map(drop),
        };
        tried.map_err(|error| Missing {
            why: error.to_string(),
            remedy: self.remedy(),
        })
    }
}

pub(crate) fn older_program() -> Result<std::path::PathBuf, ClusterError> {
    let path = std::env::var("QUORUMLOG_OLDER");
    let path = path.map_err(|_| ClusterError::wrong("QUORUMLOG_OLDER", "is not set"))?;
    tool(&path, "--version").run()?;
    Ok(path.into())
}

fn root() -> Result<(), ClusterError> {
    if rustix::process::geteuid().is_root() {
        Ok(())
    } else {
        Err(ClusterError::wrong("this user", "is not root"))
    }
}

fn namespaces() -> Result<(), ClusterError> {
    Namespace::scratch()?.run(|| Ok(()))
}

fn switch_rules() -> Result<(), ClusterError> {
    let rules = "table bridge trial { chain c { type filter hook forward priority 0;\n\
                 ether type ip ip saddr 10.99.0.1 ip daddr 10.99.0.2 drop\n}\n}";
    Namespace::scratch()?.run(|| tool("nft", "-f -").input(rules).run())
}

fn queue() -> Result<(), ClusterError> {
    Namespace::scratch()?.run(nfq::trial)
}

fn bandwidth() -> Result<(), ClusterError> {
    Namespace::scratch()?.run(|| {
        tool(
            "tc",
            "qdisc add dev lo root tbf rate 1mbit burst 16kb latency 50ms",
        )
        .run()
    })
}

/// Kills one connection and checks that it is closed.
fn socket_kill() -> Result<(), ClusterError> {
    Namespace::scratch()?.run(|| {
        let io = || ClusterError::io("a connection for the trial");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(io())?;
        let port = listener.local_addr().map_err(io())?.port();
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map_err(io())?;
        let (mut server, _) = listener.accept().map_err(io())?;
        server.write_all(b"x").map_err(io())?;
        client
            .set_read_timeout(Some(Duration::from_secs(2)))
            .map_err(io())?;
        client.read_exact(&mut [0]).map_err(io())?;
        tool("ss", "-K dport =").arg(port.to_string()).run()?;
        match client.read(&mut [0]) {
            Ok(0) => Ok(()),
            Err(error) if error.kind() != std::io::ErrorKind::WouldBlock => Ok(()),
            Ok(_) | Err(_) => Err(ClusterError::wrong("ss -K", "the connection is still open")),
        }
    })
}

fn strace() -> Result<(), ClusterError> {
    let ran = tool(
        "strace",
        "-o /dev/null -e trace=getpid -e inject=getpid:retval=4711",
    )
    .words("sh -c")
    .arg("exit 0")
    .run();
    ran.map(drop)
}

fn cgroups() -> Result<(), ClusterError> {
    Cgroup::memory("trial", 1 << 30)?;
    Cgroup::processor("trial", 50).map(drop)
}

/// Runs `work` with a file system on a loop device.
fn on_disk(work: impl FnOnce(&Disk) -> Result<(), ClusterError>) -> Result<(), ClusterError> {
    let home = DiskHome::create()?;
    work(&Disk::create(home.path(), "trial", Kind::Xfs)?)
}

/// Checks that exactly the fsynced data survives a power cut.
fn power_cut(disk: &Disk) -> Result<(), ClusterError> {
    let path = disk.path().join("trial");
    let file = File::create(&path)?;
    file.write_all_at(b"synced", 0)?;
    file.sync_all()?;
    File::open(disk.path())?.sync_all()?;
    file.write_all_at(b"SYNCED but not this", 0)?;
    drop(file);
    disk.cut()?;
    disk.power_on()?;
    if fs_err::read(&path)? == b"synced" {
        Ok(())
    } else {
        Err(ClusterError::wrong(
            "simulated power cut",
            "the file does not have exactly the fsynced content",
        ))
    }
}

/// Checks that the first fsync fails and the second falsely succeeds.
fn small_tmpfs() -> Result<(), ClusterError> {
    let home = DiskHome::create()?;
    let disk = FsyncFailDisk::create(home.path(), "trial", 24 << 20, Writeback::DioreadLock)?;
    let file = File::create(disk.path().join("trial"))?;
    fallocate(&file, FallocateFlags::empty(), 0, 8 << 20).map_err(std::io::Error::from)?;
    file.sync_all()?;
    disk.start_failing()?;
    file.write_all_at(&[7; 1 << 20], 0)?;
    match [file.sync_data().is_ok(), file.sync_data().is_ok()] {
        [false, true] => Ok(()),
        other => Err(ClusterError::wrong(
            "results of two fsyncs",
            format!("{other:?}"),
        )),
    }
}

fn fake_time() -> Result<(), ClusterError> {
    let home = DiskHome::create()?;
    let clock = WallClock::create(&home.path().join("clock"))?;
    clock.behind(Duration::from_secs(50 * 365 * 24 * 3600))?;
    let year = std::process::Command::new("date")
        .arg("+%Y")
        .envs(clock.environment())
        .output()
        .map_err(ClusterError::io("date"))?;
    if year.stdout.starts_with(b"19") {
        Ok(())
    } else {
        Err(ClusterError::wrong("faketime", "has no effect"))
    }
}
