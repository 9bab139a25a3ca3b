//! Helpers that poll a future once on the calling task, before the future is spawned.
//!
//! tokio runs the most recently spawned task first, so spawning alone does not preserve order. A
//! request that must take effect in arrival order is polled once, which enters it in the wait queue
//! of its first lock or channel, and is spawned afterwards.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use futures_util::FutureExt;
use tokio::task::unconstrained;

/// Polls `work` once, without tokio's cooperative budget.
///
/// No waker is registered: after `Poll::Pending` the caller must poll `work` again, usually by
/// awaiting or spawning it.
pub fn poll_once<W: Future>(work: &mut Pin<Box<W>>) -> Poll<W::Output> {
    let once = poll_fn(|context| Poll::Ready(work.as_mut().poll(context)));
    // A task that has used up its cooperative budget yields at the next lock or channel, even a
    // free one, without entering the wait queue. `unconstrained` prevents that.
    unconstrained(once).now_or_never().unwrap_or(Poll::Pending)
}

/// Polls `work` once and returns a future for the remaining work, which the caller spawns.
pub fn begin<W>(work: W) -> impl Future<Output = W::Output> + Send + 'static
where
    W: Future + Send + 'static,
    W::Output: Send,
{
    let mut work = Box::pin(work);
    let begun = poll_once(&mut work);
    async move {
        match begun {
            Poll::Ready(output) => output,
            Poll::Pending => work.await,
        }
    }
}
