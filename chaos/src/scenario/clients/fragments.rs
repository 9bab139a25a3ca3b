//! Fragmented requests (R6): many connections send their requests one byte at a time, interleaved.
//! The checker verifies that each message is stored intact.

use quorumlog_drills::workload::{Dial, Environment};

use super::neighbour::Neighbour;
use super::{message, send_until_stored};
use crate::scenario::prelude::*;

const CONNECTIONS: usize = 48;
const REQUESTS: usize = 12;
const ANSWER_WITHIN: Duration = secs(30);

pub async fn one_byte_fragments(run: &mut Run) -> Result {
    run.start(run.setup()).await?;
    let leader = run.cluster.leader().await?;
    let neighbour = Neighbour::start(run, leader).await?;
    let fault = run.fault("one-byte-fragments", format!("n{leader}"));
    let dials: [Dial; 2] = [
        Arc::new(|to, within| Box::pin(connect(to, within, HeaderKind::Json))),
        Arc::new(|to, within| Box::pin(connect(to, within, HeaderKind::Binary))),
    ];
    let clients = (0..CONNECTIONS).map(async |id| {
        let environment = Environment {
            recorder: Arc::clone(&run.recorder),
            dial: dials[id % 2].clone(),
        };
        let node = [run.cluster[leader].node()];
        let actor = format!("fragments{id}");
        let mut client = Client::new(&actor, node[0].clone(), TOPIC, ANSWER_WITHIN, environment);
        for number in 0..REQUESTS {
            let message = message(&format!("{actor}-{number}"), number, 64 + id * 7);
            // A busy machine may cause an election, so retry the message.
            send_until_stored(&mut client, &message, &node).await?;
        }
        Ok(())
    });
    let sent: Vec<Result> = join_all(clients).await;
    sent.into_iter().collect::<Result>()?;
    drop(fault);
    neighbour
        .require_progress("during the fragmented requests")
        .await?;
    neighbour.end(run).await
}

/// Opens a connection that sends one byte at a time.
async fn connect(
    to: SocketAddr,
    within: Duration,
    headers: HeaderKind,
) -> Result<Connection, WireError> {
    let failed = |error: std::io::Error| WireError::Connect {
        to,
        why: error.to_string(),
    };
    let stream = TcpStream::connect(to).await.map_err(failed)?;
    stream.set_nodelay(true).map_err(failed)?;
    let (read, mut write) = stream.into_split();
    // A pipe that holds one byte.
    let (input, mut output) = tokio::io::duplex(1);
    tokio::spawn(async move { tokio::io::copy(&mut output, &mut write).await });
    Ok(Connection::over(read, input, to, within).with_headers(headers))
}
