//! Tests of the simulated network.

use std::pin::pin;

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const CLIENT: Machine = 0;
const SERVER: Machine = 1;

fn attach(network: &Network, machine: Machine) -> Interface {
    network.attach(machine, [10, 0, 0, machine as u8].into(), machine == CLIENT)
}

/// Advances the network by `ms`, and returns the output of `future` if it completes meanwhile.
fn within<T>(network: &Network, ms: u64, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, from) = (pin!(future), network.state().now_ms);
    (from + 1..=from + ms).find_map(|now_ms| {
        network.advance(now_ms);
        future.as_mut().now_or_never()
    })
}

fn dial(network: &Network) -> Option<Result<Socket, ErrorKind>> {
    let client = attach(network, CLIENT);
    let dialled = within(network, 5000, client.dial(([10, 0, 0, 1], 1).into()));
    dialled.map(|socket| socket.map_err(|error| error.kind()))
}

fn connected() -> (Network, Socket, Box<dyn PeerStream>) {
    let network = Network::new(1, 1);
    let listener = attach(&network, SERVER).bind(1).unwrap();
    let client = dial(&network).unwrap().unwrap();
    let (server, _) = listener.next().now_or_never().unwrap().unwrap();
    (network, client, Box::new(server))
}

fn read(network: &Network, ms: u64, from: &mut dyn PeerStream) -> Option<Result<u8, ErrorKind>> {
    within(network, ms, from.read_u8()).map(|read| read.map_err(|error| error.kind()))
}

fn write(to: &mut Socket, byte: u8) {
    to.write_u8(byte).now_or_never().unwrap().unwrap();
}

#[test]
fn a_partition_delays_data_until_the_user_timeout() {
    let (network, mut client, mut server) = connected();
    network.cut(CLIENT, SERVER);
    write(&mut client, 1);
    assert_eq!(read(&network, 2000, &mut *server), None);
    network.restore(SERVER, CLIENT);
    assert_eq!(read(&network, 1, &mut *server), Some(Ok(1)));

    network.cut(CLIENT, SERVER);
    write(&mut client, 2);
    let timed_out = Some(Err(ErrorKind::TimedOut));
    assert_eq!(read(&network, 3000, &mut client), timed_out);
    drop(client);
    network.restore(CLIENT, SERVER);
    assert_eq!(read(&network, 3000, &mut *server), None);
}

#[test]
fn a_one_way_cut_delays_one_direction_and_a_reset_loses_its_data() {
    let (network, mut client, mut server) = connected();
    network.cut_one_way(CLIENT, SERVER);
    assert_eq!(network.link_since(SERVER, CLIENT), None);
    write(&mut client, 1);
    server.write_u8(2).now_or_never().unwrap().unwrap();
    assert_eq!(read(&network, 1, &mut client), Some(Ok(2)));
    assert_eq!(read(&network, 1000, &mut *server), None);

    network.restore_one_way(CLIENT, SERVER);
    network.reset(SERVER, CLIENT);
    let reset = Some(Err(ErrorKind::ConnectionReset));
    assert_eq!(read(&network, 1, &mut *server), reset);
    assert_eq!(read(&network, 1, &mut client), reset);
}

#[test]
fn a_killed_process_closes_its_connections_and_refuses_new_ones() {
    let (network, mut client, _server) = connected();
    network.close_all(SERVER);
    let end = Some(Err(ErrorKind::UnexpectedEof));
    assert_eq!(read(&network, 1, &mut client), end);
    let refused = dial(&network).unwrap().err();
    assert_eq!(refused, Some(ErrorKind::ConnectionRefused));
}

#[test]
fn a_power_loss_leaves_the_peer_half_open() {
    let (network, mut client, _server) = connected();
    network.power_off(SERVER);
    assert!(dial(&network).is_none());
    attach(&network, SERVER);
    assert_eq!(read(&network, 5000, &mut client), None);
    write(&mut client, 1);
    let reset = Some(Err(ErrorKind::ConnectionReset));
    assert_eq!(read(&network, 1, &mut client), reset);
}

/// Returns a connection whose send and receive buffers of 100 bytes are full.
fn congested() -> (Network, Socket, Box<dyn PeerStream>) {
    let (network, mut client, server) = connected();
    network.set_buffers(Buffers {
        bytes: 100,
        short_write_percent: 0,
    });
    let mut write = || within(&network, 50, client.write(&[0; 150])).map(Result::unwrap);
    assert_eq!([write(), write(), write()], [Some(100), Some(100), None]);
    (network, client, server)
}

#[test]
fn a_write_blocks_until_the_peer_reads() {
    let (network, mut client, mut server) = congested();
    assert_eq!(read(&network, 1, &mut *server), Some(Ok(0)));
    assert_eq!(
        within(&network, 1, client.write(&[0; 9])).unwrap().unwrap(),
        1
    );
}

#[test]
fn a_blocked_write_fails_when_the_peer_closes() {
    let (network, mut client, server) = congested();
    drop(server);
    let written = within(&network, 5, client.write_all(&[0; 1000])).unwrap();
    assert_eq!(written.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn short_and_split_writes_keep_the_byte_stream() {
    let (network, mut client, mut server) = connected();
    network.set_latency(20);
    network.set_buffers(Buffers {
        short_write_percent: 100,
        ..Buffers::default()
    });
    let (sent, mut received): (Vec<u8>, _) = ((0..=255).collect(), [0; 256]);
    client.write_all(&sent).now_or_never().unwrap().unwrap();
    let segments = network.state().endpoints[&client.id].outgoing.len() as u64;
    assert!((1..segments - 1).contains(&network.short_writes()));
    within(&network, 20, server.read_exact(&mut received))
        .unwrap()
        .unwrap();
    assert_eq!(sent, received);
}

#[test]
fn connections_share_the_bandwidth_of_one_direction() {
    let (network, mut first, mut server) = connected();
    let _listener = attach(&network, SERVER).bind(1).unwrap();
    let mut second = dial(&network).unwrap().unwrap();
    network.set_bandwidth(CLIENT, SERVER, Some(10));
    first.write_all(&[0; 900]).now_or_never().unwrap().unwrap();
    second.write_all(&[0; 100]).now_or_never().unwrap().unwrap();
    server.write_all(&[0; 900]).now_or_never().unwrap().unwrap();
    for expected in [[50, 50, 900], [100, 100, 900], [200, 100, 900]] {
        within(&network, 10, std::future::pending::<()>());
        let received = |id| network.state().endpoints[&id].incoming_bytes;
        assert_eq!(
            [first.id ^ 1, second.id ^ 1, first.id].map(received),
            expected
        );
    }
}

#[test]
fn a_connection_between_zones_starts_slowly_after_a_pause() {
    let (network, mut client, mut server) = connected();
    network.set_zones(Some(Zones {
        machines: 2,
        delay_ms: 25,
        jitter_ms: 0,
        bytes_per_ms: 100_000,
        queue_ms: 0,
    }));
    let mut data = vec![0; 100_000];
    // The first window has 14,600 bytes, so the data needs three windows.
    for (pause_ms, expected_ms) in [(100, 125), (50, 25), (2000, 125)] {
        within(&network, pause_ms, std::future::pending::<()>());
        let begun_ms = network.state().now_ms;
        client.write_all(&data).now_or_never().unwrap().unwrap();
        let read = within(&network, 1000, server.read_exact(&mut data));
        read.unwrap().unwrap();
        assert_eq!(network.state().now_ms - begun_ms, expected_ms);
    }
}
