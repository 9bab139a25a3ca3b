//! Counts a pause of the process, such as SIGSTOP or swapping, against the time of admin requests.
//!
//! Requests carry no time, so a request that is read after a pause may be as old as that pause. Its
//! tool may have timed out meanwhile, and its deletion must spare a topic that was created since.

use quorumlog_api::Failure;
use quorumlog_raft::group::Pauses;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use crate::routing::endpoint::{Audience, Endpoint};
use crate::routing::request::Request;

/// Returns the deadline of a request that a client has sent to this process.
///
/// # Errors
///
/// Refuses an admin request that has less than a quarter of its time left.
pub(crate) fn deadline<N>(
    pauses: &Pauses,
    request: &Request,
    endpoint: &Endpoint<N>,
) -> Result<Instant, Failure> {
    let is_admin = matches!(endpoint.audience, Audience::Admin(_));
    if !is_admin || sabotage::on(Sabotage::PauseNotCounted) {
        return Ok(request.arrived + endpoint.time_limit);
    }
    let age = request.arrived.elapsed().max(pauses.longest());
    if age > endpoint.time_limit * 3 / 4 {
        return Err(Failure::Busy(format!(
            "this server was paused, and the request may be {age:.1?} old; if you still want its \
             effect, send it again"
        )));
    }
    Ok(Instant::now() + (endpoint.time_limit - age))
}
