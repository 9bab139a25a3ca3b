//! Listen addresses, as the kernel reports them for the running processes.

use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;

use procfs::net::TcpState;
use procfs::process::{FDTarget, Process};
use rustix::process::{Pid, Signal, kill_process};

use crate::common::demo_group::DemoGroup;
use crate::common::prelude::*;

/// Returns the addresses of the listening TCP sockets of a process.
fn listening(pid: u32) -> Vec<SocketAddr> {
    let process = Process::new(pid as i32).unwrap();
    let open = Vec::from_iter(process.fd().unwrap().flatten().map(|fd| fd.target));
    let sockets = [process.tcp(), process.tcp6()].into_iter().flatten();
    sockets
        .flatten()
        .filter(|socket| socket.state == TcpState::Listen)
        .filter(|socket| open.contains(&FDTarget::Socket(socket.inode)))
        .map(|socket| socket.local_address)
        .collect()
}

/// Waits until the process has `count` listeners, and asserts that all are on `ip`.
async fn assert_listens_on(pid: u32, count: usize, ip: [u8; 4]) {
    until("all ports are open", async || listening(pid).len() >= count).await;
    let found = listening(pid);
    let expected = IpAddr::from(ip);
    assert!(found.iter().all(|at| at.ip() == expected), "{found:?}");
}

#[tokio::test]
#[ignore]
async fn bind_address_applies_to_every_listener() {
    for (command, lines, count) in [
        ("namesrv", "", 1),
        // The client port, its VIP port, the name server and the peer port.
        ("serve", "haListenPort=PEER", 4),
        // The ports above, plus the write front and its VIP port.
        (
            "serve",
            "enableDLegerCommitLog=true\ndLegerGroup=g\ndLegerPeers=n0-localhost:PEER\n\
             dLegerSelfId=n0",
            6,
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (file, port) = (dir.path().join("conf"), free_port());
        let text = format!(
            "bindAddress=127.0.0.7\nbrokerIP1=localhost\nlistenPort={port}\nnamesrvListenPort={}\n\
             metricsExporterType=DISABLE\nstorePathRootDir={}\n{}\n",
            port + 3,
            dir.path().join("store").display(),
            lines.replace("PEER", &(port + 4).to_string())
        );
        std::fs::write(&file, text).unwrap();
        let mut command = cli(command);
        command.arg("-c").arg(file).stdout(Stdio::null());
        let process = Running(command.spawn().unwrap());
        assert_listens_on(process.0.id(), count, [127, 0, 0, 7]).await;
        // An operator who has edited the file sends this signal to every server.
        kill_process(Pid::from_child(&process.0), Signal::HUP).unwrap();
        sleep(Duration::from_millis(200)).await;
        assert_listens_on(process.0.id(), count, [127, 0, 0, 7]).await;
    }
}

#[tokio::test]
#[ignore]
async fn the_cluster_command_listens_on_loopback_only() {
    let group = DemoGroup::start("cluster --nodes 1");
    // The client port, the write front, the name server, the peer port, gRPC and HTTP. The optional
    // VIP ports are checked too if they are open.
    assert_listens_on(group.pids()[0], 6, [127, 0, 0, 1]).await;
}
