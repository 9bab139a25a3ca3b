//! Idle and slow clients (R2): connections that send nothing, send very slowly, or stop in the
//! middle of a frame.

use super::neighbour::{Neighbour, bounded_growth};
use crate::scenario::prelude::*;

const TRICKLE_EVERY: Duration = secs(10);
/// The server's timeout for an idle connection and for an incomplete frame.
const CLOSED_AFTER: Duration = secs(120);
const GRACE: Duration = secs(30);
const BYTES_PER_CONNECTION_MAX: u64 = 64 * 1024;

/// The behaviour of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Idle,
    Trickling,
    HalfAFrame,
}

/// Number of connections of each kind.
const KINDS: [(Kind, usize); 3] = [
    (Kind::Idle, 2000),
    (Kind::Trickling, 100),
    (Kind::HalfAFrame, 200),
];
const ALL: u64 = 2300;

pub async fn idle_clients(run: &mut Run) -> Result {
    run.start(run.setup()).await?;
    let leader = run.cluster.leader().await?;
    let neighbour = Neighbour::start(run, leader).await?;
    let before = run.cluster[leader].usage()?.resident;
    let fault = run.fault("idle-clients", ALL);
    let begun = Instant::now();
    let mut clients = connect_all(run.cluster[leader].address)
        .await
        .map_err(violated)?;
    let cluster = &run.cluster;
    // Connections wait in the backlog until the node accepts them.
    wait_until(PROGRESS_TIMEOUT, async || match cluster[leader].usage() {
        Ok(usage) if usage.fds >= ALL => Ok(()),
        open => Err(format!(
            "the node holds {open:?} files, not {ALL} connections"
        )),
    })
    .await?;
    neighbour.compare(run, "beside 2,300 idle clients").await?;
    let max = ALL * BYTES_PER_CONNECTION_MAX;
    bounded_growth(run, "with 2,300 idle clients", leader, before, max)?;

    let deadline = Instant::now() + CLOSED_AFTER + GRACE;
    let mut closed = Vec::new();
    let mut early = 0;
    while let Ok(Some(ended)) = tokio::time::timeout_at(deadline.into(), clients.join_next()).await
    {
        closed.push(ended.map_err(invalid)?);
        early += usize::from(begun.elapsed() < CLOSED_AFTER - GRACE);
    }
    run.measurement(
        "seconds until the last was closed",
        begun.elapsed().as_secs_f64().round(),
    );
    for (kind, wanted) in KINDS {
        let got = closed.iter().filter(|closed| **closed == kind).count();
        run.require(got == wanted, || {
            format!("{got} of {wanted} connections were closed in time: {kind:?}")
        });
    }
    run.require(early == 0, || {
        format!("{early} connections were closed long before the timeout")
    });
    clients.shutdown().await;
    drop(fault);
    neighbour.end(run).await
}

/// Opens all connections. Each task ends when the server closes its connection.
async fn connect_all(to: SocketAddr) -> std::io::Result<JoinSet<Kind>> {
    let message = Message::new("neighbour", 0, "half", vec![7; 2000]);
    let request = SendOptions::default().request(&message);
    let frame = request.encode(HeaderKind::Json);
    let mut clients = JoinSet::new();
    for (kind, count) in KINDS {
        for _ in 0..count {
            let mut stream = TcpStream::connect(to).await?;
            if kind == Kind::HalfAFrame {
                stream.write_all(&frame[..frame.len() / 2]).await?;
            }
            let frame = frame.clone();
            clients.spawn(async move {
                let (mut read, mut write) = stream.split();
                let trickle = async {
                    for byte in frame.iter().filter(|_| kind == Kind::Trickling) {
                        if write.write_all(&[*byte]).await.is_err() {
                            return;
                        }
                        sleep(TRICKLE_EVERY).await;
                    }
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    _end = async { read.read(&mut [0; 1]).await } => {}
                    () = trickle => {}
                }
                kind
            });
        }
    }
    Ok(clients)
}
