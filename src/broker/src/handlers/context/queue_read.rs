//! The read of a queue for a pull or a pop, within the limits of memory and of the disk.

use std::sync::Arc;

use quorumlog_api::Failure;
use quorumlog_limits::ResponseMemory;
use quorumlog_protocol::filter::Filter;
use quorumlog_store::{Need, ReadLimits, ReadOutcome, ReadRequest, Store, Wait};
use tokio::time::Instant;

use super::Context;
use super::errors::unreadable;
use crate::routing::request::Request;

/// The reason why a read has returned no records.
#[derive(Debug)]
pub(crate) enum Unserved {
    /// There is no memory yet for a response of this size.
    NeedsBytes(usize),
    Refused(Failure),
}

impl From<Failure> for Unserved {
    fn from(refusal: Failure) -> Unserved {
        Unserved::Refused(refusal)
    }
}

#[derive(Clone)]
pub(crate) struct QueueRead {
    pub topic: Arc<str>,
    pub queue: i32,
    pub from: i64,
    pub limits: ReadLimits,
    pub filter: Filter,
}

impl QueueRead {
    /// Reads the records if `memory` can grow without a wait, to at most `bytes_max`. The response
    /// already has `earlier_bytes` from other queues.
    pub async fn run(
        &self,
        node: &Context,
        request: &Request,
        memory: &mut ResponseMemory,
        earlier_bytes: usize,
        bytes_max: usize,
    ) -> Result<ReadOutcome, Unserved> {
        loop {
            let allowance = memory.bytes() - earlier_bytes;
            let bytes = match self.attempt(node, request, allowance).await {
                Err(Unserved::NeedsBytes(bytes)) => earlier_bytes + bytes,
                result => return result,
            };
            if bytes > bytes_max || !memory.try_grow(bytes) {
                return Err(Unserved::NeedsBytes(bytes));
            }
        }
    }

    /// Returns the size of the records from the index alone, or 0 if the index cannot be read.
    pub async fn bytes(&self, node: &Context, request: &Request) -> usize {
        match self.attempt(node, request, 0).await {
            Err(Unserved::NeedsBytes(bytes)) => bytes,
            _ => 0,
        }
    }

    /// Reads on the current task if the data is cached, and otherwise on a blocking thread.
    async fn attempt(
        &self,
        node: &Context,
        request: &Request,
        allowance: usize,
    ) -> Result<ReadOutcome, Unserved> {
        let store_host = node.address();
        let read = move |read: &QueueRead, store: &Store, wait| {
            store.read_queue(&ReadRequest {
                topic: &read.topic,
                queue: read.queue,
                from: read.from,
                limits: read.limits,
                filter: &read.filter,
                store_host,
                wait,
                allowance,
            })
        };
        let mut result = read(self, &node.store, Wait::No);
        if matches!(result, Ok(Err(Need::Disk))) {
            let (this, store, begun) = (self.clone(), node.store.clone(), Instant::now());
            let from_disk = move || read(&this, &store, Wait::Yes);
            // The future is boxed to keep the future of a cached read small.
            result = Box::pin(node.disk_reads.run(request, from_disk)).await?;
            node.traffic.record_disk_read(begun.elapsed());
        }
        result.map_err(unreadable)?.map_err(|need| match need {
            Need::Bytes(bytes) => Unserved::NeedsBytes(bytes),
            Need::Disk => unreachable!("the read may block"),
        })
    }
}
