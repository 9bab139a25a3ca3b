//! Malformed frames (R3) on every port, and a thousand connections that announce far more data than
//! they send.

use futures_util::stream::{self, StreamExt as _};

use super::neighbour::{Neighbour, bounded_growth};
use crate::requests::malformed::{self, Malformed};
use crate::requests::{Reaction, poke};
use crate::scenario::prelude::*;

const CONCURRENCY: usize = 16;
const ANSWER_WITHIN: Duration = secs(15);
/// Number of connections that announce a frame of the maximum size.
const ANNOUNCING: usize = 1000;
const GROWTH_MAX: u64 = 32 * 1024 * 1024;

pub async fn malformed_frames(run: &mut Run) -> Result {
    run.start(run.setup()).await?;
    let leader = run.cluster.leader().await?;
    let broker = run.cluster[leader].address;
    let neighbour = Neighbour::start(run, leader).await?;
    let cases = malformed::all(&mut run.rng);
    let fault = run.fault("malformed-frames", cases.len());
    for (port, to) in [
        ("broker", broker),
        ("name server", run.cluster[leader].name_server),
        ("front", SocketAddr::new(broker.ip(), broker.port() + 1)),
    ] {
        let before = run.cluster[leader].usage()?.resident;
        send_all(run, port, to, &cases).await;
        let what = format!("bad frames at the port of the {port}");
        bounded_growth(run, &what, leader, before, GROWTH_MAX)?;
        neighbour.require_progress(&what).await?;
    }
    announce(run, leader).await?;
    drop(fault);
    neighbour.end(run).await
}

/// Sends each case over its own connection.
async fn send_all(run: &mut Run, port: &str, to: SocketAddr, cases: &[Malformed]) {
    // For a hopeless case, the server must close the connection before the client does.
    let pokes = cases.iter();
    let pokes = pokes.map(|case| poke(to, &case.bytes, !case.hopeless, ANSWER_WITHIN));
    let reactions: Vec<_> = stream::iter(pokes).buffered(CONCURRENCY).collect().await;
    let (mut closed, mut answered) = (0, 0);
    for (case, reaction) in cases.iter().zip(reactions) {
        let fits = match &reaction {
            Ok(Reaction::Closed) => true,
            Ok(Reaction::Replied) => !case.hopeless,
            Ok(Reaction::Silent) | Err(_) => false,
        };
        closed += usize::from(matches!(reaction, Ok(Reaction::Closed)));
        answered += usize::from(matches!(reaction, Ok(Reaction::Replied)));
        run.require(fits, || format!("{port}: {}: {reaction:?}", case.what));
    }
    run.measurement(format!("closed, {port}"), f64::from(closed as u32));
    run.measurement(format!("answered, {port}"), f64::from(answered as u32));
}

/// Opens a thousand connections that each announce the maximum frame size and send 100 bytes.
async fn announce(run: &mut Run, leader: usize) -> Result {
    let before = run.cluster[leader].usage()?.resident;
    let mut bytes = [((1 << 24) - 4_u32).to_be_bytes(), 100_u32.to_be_bytes()].concat();
    bytes.resize(100, b'x');
    let mut waiting = Vec::new();
    for _ in 0..ANNOUNCING {
        let stream = TcpStream::connect(run.cluster[leader].address).await;
        let mut stream = stream.map_err(violated)?;
        stream.write_all(&bytes).await.map_err(violated)?;
        waiting.push(stream);
    }
    // Once these later requests are served, the node has read the announcements.
    let other = run.cluster.connect(leader).await?;
    for _ in 0..20 {
        other.runtime_info().await.map_err(violated)?;
    }
    let what = "1,000 announced frames of 16 MiB";
    bounded_growth(run, what, leader, before, GROWTH_MAX)
}
