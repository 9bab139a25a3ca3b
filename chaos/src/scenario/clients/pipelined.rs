//! Unread responses (R5): a client pipelines ten thousand requests and does not read the responses
//! for a while.

use bytes::{Bytes, BytesMut};
use quorumlog_drills::wire::classify;
use tokio::net::tcp::OwnedReadHalf;

use super::neighbour::Neighbour;
use super::next_frame;
use super::sizes::end_of;
use crate::scenario::prelude::*;

const REQUESTS: usize = 10_000;
const SENDS_TOPIC: &str = "pipelined";
const READ_ALL_WITHIN: Duration = secs(120);
/// Allowed growth of a node's memory, in bytes. The limit is well below the 320 MiB of requested
/// responses, and above twice the 64 MiB at which the server closes a connection, to allow for
/// reads in progress.
const GROWTH_MAX: u64 = 160 * 1024 * 1024;

pub async fn unread_replies(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 500).await?;
    run.stop_load().await;
    run.cluster.create_topic(SENDS_TOPIC, 1).await?;
    let leader = run.cluster.leader().await?;
    let neighbour = Neighbour::start(run, leader).await?;
    let fault = run.fault("unread-replies", REQUESTS);
    for (what, request) in [
        ("pulls", pull_request as fn(usize) -> Frame),
        ("sends", send_request),
    ] {
        let (before, pid) = (
            run.cluster[leader].usage()?.resident,
            run.cluster[leader].pid()?,
        );
        usage::reset_peak(pid)?;
        let requests = send_requests(run.cluster[leader].address, request).await;
        let (mut replies, _writer) = requests.map_err(violated)?;
        sleep(secs(5)).await;
        neighbour
            .compare(run, &format!("with unread {what}"))
            .await?;
        let (answered, closed) = read_all(&mut replies).await?;
        let count = answered.len();
        run.measurement(format!("{what} answered in the end"), count as f64);
        run.measurement(
            format!("closed by the node, {what}"),
            f64::from(u8::from(closed)),
        );
        // The server must either close the connection or respond to every request.
        run.require(count == REQUESTS || closed, || {
            format!("{count} of {REQUESTS} {what} were answered within {READ_ALL_WITHIN:?}")
        });
        let most = run.cluster[leader].usage()?.peak.saturating_sub(before);
        run.measurement(
            format!("most MiB grown, unread {what}"),
            (most >> 20) as f64,
        );
        run.require(most < GROWTH_MAX, || {
            format!("the node grew by {most} bytes for one connection with unread {what}")
        });
        if what == "sends" {
            require_stored_once(run, answered).await?;
        }
    }
    drop(fault);
    neighbour.end(run).await
}

fn pull_request(at: usize) -> Frame {
    // Each pull returns 32 messages of up to 1 KiB, in total far more than the server may buffer
    // for one connection.
    Pull::new("unread", TOPIC, (at % 4) as i32, 0).request()
}

fn send_request(at: usize) -> Frame {
    let key = format!("pipelined-{at}");
    SendOptions::default().request(&Message::new(SENDS_TOPIC, 0, &key, key.clone()))
}

/// Requires that the number of stored messages matches the acknowledgements and refusals.
async fn require_stored_once(run: &mut Run, answered: BTreeMap<i32, Frame>) -> Result {
    let (mut stored, mut refused) = (0, 0);
    for frame in answered.into_values() {
        match classify(Ok(frame)) {
            SendOutcome::Ok(_) => stored += 1,
            SendOutcome::Fail { .. } => refused += 1,
            SendOutcome::Info { .. } => {}
        }
    }
    let end = end_of(run, SENDS_TOPIC).await?;
    run.require(stored <= end && end <= REQUESTS as i64 - refused, || {
        format!("{end} sends are stored, {stored} were acknowledged, {refused} refused")
    });
    Ok(())
}

/// Sends all requests over one connection, as fast as the node reads them. The connection stays
/// open while the returned task lives.
async fn send_requests(
    to: SocketAddr,
    request: fn(usize) -> Frame,
) -> std::io::Result<(OwnedReadHalf, JoinSet<()>)> {
    let (read, mut write) = TcpStream::connect(to).await?.into_split();
    let mut writer = JoinSet::new();
    writer.spawn(async move {
        for at in 0..REQUESTS {
            let mut frame = request(at);
            frame.opaque = at as i32;
            if write
                .write_all(&frame.encode(HeaderKind::Json))
                .await
                .is_err()
            {
                return;
            }
        }
        // Keep the write half, because dropping it would make the server close the connection.
        std::future::pending::<()>().await;
    });
    Ok((read, writer))
}

/// Reads until every request has a response, the connection closes, or the deadline passes. Returns
/// the responses without their bodies, and whether the connection closed.
async fn read_all(replies: &mut OwnedReadHalf) -> Result<(BTreeMap<i32, Frame>, bool)> {
    let mut answered = BTreeMap::new();
    let mut input = BytesMut::new();
    let deadline = Instant::now() + READ_ALL_WITHIN;
    while answered.len() < REQUESTS {
        let next = next_frame(replies, &mut input);
        match tokio::time::timeout_at(deadline.into(), next).await {
            Ok(Ok(mut frame)) => {
                frame.body = Bytes::new();
                if let Some(first) = answered.insert(frame.opaque, frame) {
                    let number = first.opaque;
                    return Err(violated(format!("request {number} was answered twice")));
                }
            }
            Ok(Err(_)) => return Ok((answered, true)),
            // The caller detects the missing responses.
            Err(_) => break,
        }
    }
    Ok((answered, false))
}
