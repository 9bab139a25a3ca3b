//! Callback for queue growth, which wakes long polls.

/// Receives a notification for each queue to which an applied entry added messages.
pub trait MessageArrivingListener: Send + Sync + 'static {
    /// Reports that `queue` of `topic` has grown, and that its next offset is now `end`. The state
    /// machine calls this method after it has applied the entry, so the method must not block.
    fn arrived(&self, topic: &str, queue: i32, end: i64);

    /// Reports that `queue` of `topic` may deliver messages although it has not grown: an offset
    /// was reset, or a delivery that pops may wait for has changed. The method must not block.
    fn unblocked(&self, _topic: &str, _queue: i32) {}
}
