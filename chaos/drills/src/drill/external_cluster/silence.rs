//! The commands that make a machine silent.
//!
//! The drill supplies the script instead of the operator, because the fault must end even if the
//! drill dies or cannot reach the machine again.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::drill::kind::Verb;

const SILENCE: &str = include_str!("silence.sh");
/// The script adds the table first, so that it also succeeds on a healthy machine.
const UNSILENCE: &str = "PATH=$PATH:/usr/sbin:/sbin \
    nft \"add table netdev quorumlog_drill; delete table netdev quorumlog_drill\"";

/// Returns the fault and its repair for the machine with `address`. `shell` is a command that runs
/// its standard input as root on that machine.
pub fn commands(shell: &str, address: IpAddr) -> [(Verb, String); 2] {
    let silence = format!("({shell}) <<'SCRIPT'\naddress={address}\n{SILENCE}SCRIPT");
    let unsilence = format!("echo '{UNSILENCE}' | ({shell})");
    [(Verb::Silence, silence), (Verb::Unsilence, unsilence)]
}

/// Returns whether `address` belongs to the machine of the drill. No packet is sent.
pub fn is_local(address: SocketAddr) -> bool {
    let any = if address.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    };
    let source = UdpSocket::bind(any).and_then(|socket| {
        socket.connect(address)?;
        socket.local_addr()
    });
    address.ip().is_loopback() || source.is_ok_and(|source| source.ip() == address.ip())
}
