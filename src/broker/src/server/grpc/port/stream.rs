//! One HTTP/2 stream: receives the request of a call, and sends its response.
//!
//! A DATA frame inside `h2` keeps its whole read buffer alive, so one byte can hold 16 KiB. Frames
//! are therefore copied out and counted as they arrive, even while the call is not reading. The
//! flow control window opens only when the call reads.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, stream};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame};
use hyper::{Request, Response};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

use crate::server::grpc::connection::{Connection, StreamId};
use crate::server::grpc::framing::{Charge, Use};
use crate::server::grpc::methods::serve_call;

/// The part of a request that has arrived and that the call has not read.
struct Inbox {
    from: RecvStream,
    unread: BytesMut,
    charge: Charge,
    /// The result of the request stream, once it has ended.
    end: Option<Result<(), Status>>,
    reader: Option<Waker>,
}

impl Inbox {
    /// Takes all frames that have arrived.
    fn fill(&mut self, task: &mut Context<'_>) {
        let before = self.unread.len();
        while self.end.is_none()
            && let Poll::Ready(frame) = self.from.poll_data(task)
        {
            match frame {
                Some(Ok(data)) => self.unread.extend_from_slice(&data),
                Some(Err(error)) => self.end = Some(Err(Status::cancelled(error.to_string()))),
                None => self.end = Some(Ok(())),
            }
            if let Some(reader) = self.reader.take() {
                reader.wake();
            }
        }
        if self.unread.len() > before {
            self.charge.set(self.unread.capacity());
        }
    }

    fn poll_read(&mut self, task: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.unread.is_empty() {
            let data = std::mem::take(&mut self.unread).freeze();
            self.charge.set(0);
            // The stream may have been reset.
            let _ = self.from.flow_control().release_capacity(data.len());
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if let Some(end) = self.end.clone() {
            return Poll::Ready(end.err().map(Err));
        }
        self.reader = Some(task.waker().clone());
        Poll::Pending
    }
}

/// Fills the inbox for as long as the call has a use for it. `h2` discards later frames.
struct Filling(Weak<Mutex<Inbox>>);

impl Filling {
    fn poll(&self, task: &mut Context<'_>) -> Poll<!> {
        if let Some(inbox) = self.0.upgrade() {
            inbox.lock().fill(task);
        }
        Poll::Pending
    }

    /// Returns whether the call has nothing to read yet.
    fn is_empty(&self) -> bool {
        self.0.upgrade().is_some_and(|shared| {
            let inbox = shared.lock();
            inbox.unread.is_empty() && inbox.end.is_none()
        })
    }
}

impl Drop for Filling {
    /// Ends a read in another task, which nothing would wake any more.
    fn drop(&mut self) {
        if let Some(inbox) = self.0.upgrade() {
            let mut inbox = inbox.lock();
            (inbox.end).get_or_insert_with(|| Err(Status::cancelled("the call has ended")));
            if let Some(reader) = inbox.reader.take() {
                reader.wake();
            }
        }
    }
}

/// Returns whether a call is a send.
pub(super) fn is_send(request: &Request<RecvStream>) -> bool {
    request.uri().path().ends_with("/SendMessage")
}

/// Starts a call, and returns the task that serves it.
///
/// A client can write the headers of thousands of sends before the first body, and TCP cannot hold
/// those headers back. A send therefore stays unstarted, and small, until its body begins.
pub(super) fn serve(
    connection: &Arc<Connection>,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
) -> impl Future<Output = ()> + use<> {
    let mut awaits_body = is_send(&request) && !connection.admission.is_stranger();
    let (mut head, from) = request.into_parts();
    // An extension allocates, and only a poll needs the id.
    if head.uri.path().ends_with("/ReceiveMessage") {
        head.extensions.insert(StreamId(from.stream_id().as_u32()));
    }
    let inbox = Arc::new(Mutex::new(Inbox {
        from,
        unread: BytesMut::new(),
        charge: connection.memory.charge(Use::Request, 0),
        end: None,
        reader: None,
    }));
    let filling = Filling(Arc::downgrade(&inbox));
    let frames = stream::poll_fn(move |task| inbox.lock().poll_read(task));
    let request = Request::from_parts(head, Body::new(StreamBody::new(frames)));
    let mut call = serve_call(connection.clone(), request).boxed();
    async move {
        let call = poll_fn(|task| {
            awaits_body = awaits_body && filling.is_empty();
            match awaits_body {
                // `Filling::poll` has registered the waker.
                true => Poll::Pending,
                false => call.poll_unpin(task),
            }
        });
        tokio::select! {
            biased;
            never = poll_fn(|task| filling.poll(task)) => match never {},
            _ = answer(call, respond) => {}
        }
    }
}

/// Runs a call and sends its response. Returns `None` as soon as the stream is reset.
async fn answer(
    call: impl Future<Output = Response<Body>>,
    mut respond: SendResponse<Bytes>,
) -> Option<()> {
    let (head, body) = tokio::select! {
        biased;
        _ = poll_fn(|task| respond.poll_reset(task)) => return None,
        response = call => response.into_parts(),
    };
    let is_complete = body.is_end_stream();
    let to = respond.send_response(Response::from_parts(head, ()), is_complete);
    if is_complete {
        return Some(());
    }
    send_body(body, to.ok()?).await
}

/// Sends the parts of a response as fast as the client's window permits.
async fn send_body(mut body: Body, mut to: SendStream<Bytes>) -> Option<()> {
    loop {
        let frame = tokio::select! {
            biased;
            _ = poll_fn(|task| to.poll_reset(task)) => return None,
            frame = body.frame() => frame,
        };
        let Some(frame) = frame else {
            return to.send_data(Bytes::new(), true).ok();
        };
        let data = match frame.ok()?.into_data() {
            Ok(data) => data,
            Err(frame) => return to.send_trailers(frame.into_trailers().ok()?).ok(),
        };
        to.reserve_capacity(1);
        while to.capacity() == 0 {
            poll_fn(|task| to.poll_capacity(task)).await?.ok()?;
        }
        to.send_data(data, false).ok()?;
    }
}
