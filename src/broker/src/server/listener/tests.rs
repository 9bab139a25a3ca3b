use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quorumlog_limits::{Limits, Resource};
use quorumlog_protocol::frame::{Reply, encode_request};
use quorumlog_protocol::header::SentExt;
use quorumlog_runtime::env::Env;
use quorumlog_runtime::env::real::bound_socket;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::*;
use crate::node::tests::until;

/// Echoes the body of each request. The reply to code 777 waits for the next request. Code 778
/// gets a 4 MiB reply, and code 779 an empty reply.
#[derive(Default)]
struct Echo {
    seen: AtomicUsize,
    closed: AtomicUsize,
    kept: Mutex<Vec<(i32, ReplySlot)>>,
}

impl Handler for Echo {
    fn request(&self, _: &Arc<Client>, frame: Frame, _: Arrival, reply: ReplySlot) -> bool {
        self.seen.fetch_add(1, Ordering::SeqCst);
        let mut kept = self.kept.lock();
        if frame.header.code == 777 {
            kept.push((frame.header.opaque, reply));
            return true;
        }
        let body = match frame.header.code {
            778 => Bytes::from(vec![7; 4 * 1024 * 1024]),
            779 => Bytes::new(),
            _ => frame.body,
        };
        reply.send(Reply::new(0).answering(frame.header.opaque).with_body(body));
        for (opaque, reply) in kept.drain(..) {
            reply.send(Reply::new(0).answering(opaque));
        }
        true
    }

    fn closed(&self, _: &Arc<Client>) {
        self.closed.fetch_add(1, Ordering::SeqCst);
    }
}

fn gateway(limits: &[(Resource, u64)]) -> Gateway {
    let limits = Limits::new(&limits.iter().copied().collect());
    Gateway::for_test(Default::default(), Arc::new(limits))
}

async fn listen() -> (Box<dyn ClientListener>, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (Box::new(listener), address)
}

async fn open_port(gateway: Gateway) -> (SocketAddr, Arc<Echo>) {
    let (listener, address) = listen().await;
    let echo = Arc::new(Echo::default());
    tokio::spawn(serve_with(listener, echo.clone(), Arc::new(gateway)));
    (address, echo)
}

fn request(code: i32, opaque: i32, flag: i32, body: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    encode_request(code, opaque, flag, &SentExt::new(), body, &mut out);
    out
}

/// Reads `count` replies; the request encoder and the reply encoder agree on the frame format.
async fn replies(stream: &mut (impl AsyncRead + Unpin), count: usize) -> Vec<Frame> {
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    while frames.len() < count {
        match Frame::decode(&mut buffer).unwrap() {
            Some(frame) => frames.push(frame),
            None => assert_ne!(stream.read_buf(&mut buffer).await.unwrap(), 0, "closed"),
        }
    }
    frames
}

async fn assert_closed(stream: &mut TcpStream) {
    let mut byte = [0];
    let read = timeout(Duration::from_secs(20), stream.read(&mut byte)).await;
    // Closing a socket with unread data causes a connection reset.
    assert!(matches!(read.expect("closed in time"), Ok(0) | Err(_)));
}

#[tokio::test]
async fn pipelined_requests_are_answered_however_the_stream_is_split() {
    let (address, _) = open_port(gateway(&[])).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let big = vec![9_u8; 300_000];
    let mut bytes = request(10, 1, 0, b"one");
    bytes.extend(request(10, 2, 0, &big));
    bytes.extend(request(10, 3, 0, b""));
    let (mut read, mut write) = stream.split();
    let send = async {
        for piece in bytes[..200].chunks(1) {
            write.write_all(piece).await.unwrap();
        }
        write.write_all(&bytes[200..]).await.unwrap();
    };
    let ((), frames) = tokio::join!(send, replies(&mut read, 3));
    let body = |frame: Frame| (frame.header.opaque, frame.body);
    let bodies: Vec<_> = frames.into_iter().map(body).collect();
    assert_eq!(bodies[0], (1, Bytes::from_static(b"one")));
    assert_eq!(bodies[1], (2, Bytes::from(big)));
    assert_eq!(bodies[2], (3, Bytes::new()));
}

#[tokio::test]
async fn a_request_that_waits_does_not_hold_up_the_next_one() {
    let (address, _) = open_port(gateway(&[])).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&request(777, 1, 0, b"")).await.unwrap();
    stream.write_all(&request(10, 2, 0, b"")).await.unwrap();
    let order: Vec<i32> = replies(&mut stream, 2)
        .await
        .iter()
        .map(|frame| frame.header.opaque)
        .collect();
    assert_eq!(order, [2, 1]);
}

#[tokio::test]
async fn a_slow_reader_receives_all_large_replies() {
    const REQUESTS: i32 = 40;
    let (address, echo) = open_port(gateway(&[])).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let requests: Vec<u8> = (0..REQUESTS)
        .flat_map(|opaque| request(778, opaque, 0, b""))
        .collect();
    stream.write_all(&requests).await.unwrap();
    until("a request", || echo.seen.load(Ordering::SeqCst) > 0).await;
    sleep(Duration::from_millis(100)).await;
    let opaques = replies(&mut stream, REQUESTS as usize).await;
    let opaques = opaques.iter().map(|frame| frame.header.opaque);
    assert!(opaques.eq(0..REQUESTS));
}

#[tokio::test]
async fn one_way_requests_and_stray_responses_get_no_reply() {
    let (address, echo) = open_port(gateway(&[])).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    for (opaque, flag, body) in [(1, 2, "one-way"), (2, 1, "response"), (3, 0, "asked")] {
        let frame = request(10, opaque, flag, body.as_bytes());
        stream.write_all(&frame).await.unwrap();
    }
    let frames = replies(&mut stream, 1).await;
    assert_eq!(frames[0].header.opaque, 3);
    assert_eq!(echo.seen.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn an_invalid_frame_closes_only_its_own_connection() {
    let (address, echo) = open_port(gateway(&[])).await;
    let mut good = TcpStream::connect(address).await.unwrap();
    let noise: Vec<u8> = (0..1_000_000_u32)
        .map(|n| (n * 31 % 251) as u8 | 0x80)
        .collect();
    let bad: [&[u8]; 5] = [
        b"GET / HTTP/1.1\r\nHost: here\r\n\r\n",
        &[0xff; 8],
        &[0, 0, 0, 8, 0, 0, 0, 200, 1, 1, 1, 1],
        &[0, 0, 0, 8, 9, 0, 0, 4, b'{', b'}', b' ', b' '],
        &noise,
    ];
    for (n, bytes) in bad.iter().enumerate() {
        let mut stream = TcpStream::connect(address).await.unwrap();
        // The server may close before all is written.
        let _ = stream.write_all(bytes).await;
        assert_closed(&mut stream).await;
        good.write_all(&request(10, n as i32, 0, b""))
            .await
            .unwrap();
        assert_eq!(replies(&mut good, 1).await[0].header.opaque, n as i32);
    }
    let closed = || echo.closed.load(Ordering::SeqCst);
    until("all are closed", || closed() == bad.len()).await;
}

#[tokio::test]
async fn a_listener_enforces_its_connection_limit() {
    let (address, echo) = open_port(gateway(&[(Resource::Connections, 2)])).await;
    let mut first = TcpStream::connect(address).await.unwrap();
    first.write_all(&request(10, 1, 0, b"")).await.unwrap();
    replies(&mut first, 1).await;
    let mut second = TcpStream::connect(address).await.unwrap();
    assert_closed(&mut second).await;
    drop(first);
    until("the close", || echo.closed.load(Ordering::SeqCst) == 1).await;
    // The permit is released shortly after the handler is notified of the close.
    let mut answered = false;
    while !answered {
        let mut third = TcpStream::connect(address).await.unwrap();
        let mut byte = [0];
        answered = third.write_all(&request(10, 2, 0, b"")).await.is_ok()
            && matches!(third.read(&mut byte).await, Ok(1));
    }
}

/// Serves one connection in memory, so that a test can run on paused time.
fn connect_in_memory(echo: &Arc<Echo>) -> DuplexStream {
    let (ours, theirs) = duplex(1 << 16);
    let (read, write) = split(theirs);
    let socket = ClientSocket {
        read: Box::new(read),
        write: Box::new(write),
        peer: "127.0.0.1:1".parse().unwrap(),
        descriptor: None,
    };
    let (echo, gateway) = (echo.clone(), gateway(&[]));
    let admission = gateway.arrive(socket.peer.ip()).unwrap();
    tokio::spawn(async move { run_connection(socket, echo, &gateway, admission).await });
    ours
}

/// Returns the whole seconds until the server closes the connection.
async fn seconds_until_closed(mut stream: impl AsyncRead + Unpin) -> u64 {
    let (begun, mut replies) = (Instant::now(), Vec::new());
    let ended = timeout(Duration::from_secs(1000), stream.read_to_end(&mut replies)).await;
    ended.expect("the connection is closed").unwrap();
    begun.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed_also_in_the_middle_of_a_frame() {
    let echo = Arc::new(Echo::default());
    assert_eq!(seconds_until_closed(connect_in_memory(&echo)).await, 120);
    let mut half = connect_in_memory(&echo);
    let bytes = request(10, 1, 0, b"never ends");
    half.write_all(&bytes[..bytes.len() - 1]).await.unwrap();
    assert_eq!(seconds_until_closed(half).await, 120);
    assert_eq!(echo.seen.load(Ordering::SeqCst), 0);
    // The handler never sees a connection that sent no bytes.
    assert_eq!(echo.closed.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_trickles_in_times_out() {
    let echo = Arc::new(Echo::default());
    let (read, mut write) = split(connect_in_memory(&echo));
    // Two complete frames come first. Each frame has its own timeout.
    for opaque in 0..2 {
        write.write_all(&request(10, opaque, 0, b"")).await.unwrap();
        sleep(Duration::from_secs(100)).await;
    }
    tokio::spawn(async move {
        for byte in request(10, 3, 0, &[7; 10_000]) {
            if write.write_all(&[byte]).await.is_err() {
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
    });
    assert_eq!(seconds_until_closed(read).await, 120);
    assert_eq!(echo.seen.load(Ordering::SeqCst), 2);
}

#[test]
fn file_descriptors_are_reserved_for_the_node() {
    for (descriptor, limit, kept) in [
        (47, Some(64), true),
        (48, Some(64), false),
        (767, Some(1024), true),
        (768, Some(1024), false),
        (19_603, Some(20_000), true),
        (19_604, Some(20_000), false),
        (998_735, Some(1_000_000), true),
        (998_736, Some(1_000_000), false),
        (100, Some(64), false),
        (0, Some(0), false),
        (1_000_000, None, true),
    ] {
        assert_eq!(
            may_keep(descriptor, limit),
            kept,
            "{descriptor} of {limit:?}"
        );
    }
}

#[tokio::test]
async fn incomplete_frames_are_limited_in_total_size() {
    let (address, _) = open_port(gateway(&[(Resource::Buffers, 100_000)])).await;
    let bytes = request(779, 1, 0, &vec![0; 70_000]);
    let half = &bytes[..60_000];
    let mut first = TcpStream::connect(address).await.unwrap();
    first.write_all(half).await.unwrap();
    let mut second = TcpStream::connect(address).await.unwrap();
    second.write_all(half).await.unwrap();
    // One connection is closed, and the other can finish its frame.
    let (mut lives, _) = tokio::select! {
        () = assert_closed(&mut first) => (second, first),
        () = assert_closed(&mut second) => (first, second),
    };
    lives.write_all(&bytes[60_000..]).await.unwrap();
    assert_eq!(replies(&mut lives, 1).await.len(), 1);
}

#[tokio::test]
async fn a_client_that_does_not_read_stops_being_read() {
    let (address, echo) = open_port(gateway(&[])).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let body = vec![1_u8; 64 * 1024];
    let mut written = 0;
    // This exceeds the socket buffers and the send buffer, so writing must block.
    let stuck = async {
        for opaque in 0..4096 {
            let bytes = request(10, opaque, 0, &body);
            stream.write_all(&bytes).await.unwrap();
            written += 1;
        }
    };
    assert!(
        timeout(Duration::from_secs(2), stuck).await.is_err(),
        "256 MiB were read although no reply was taken"
    );
    let queued = echo.seen.load(Ordering::SeqCst) * body.len();
    assert!(
        queued < 64 * 1024 * 1024,
        "{queued} bytes after {written} requests"
    );
    // The server resumes once the client reads.
    let mut drained = 0;
    let mut sink = vec![0; 1024 * 1024];
    while drained < queued {
        drained += stream.read(&mut sink).await.unwrap();
    }
}

#[tokio::test]
async fn the_error_for_a_port_in_use_names_its_key() {
    let (_taken, address) = listen().await;
    let bound = bind(&*Env::real().ports, address, "listenPort");
    let error = bound.err().expect("the port is in use").to_string();
    assert!(
        error.contains("listenPort") && error.contains("another process"),
        "{error}"
    );
}

/// A node that is replaying a long log must not keep clients waiting.
#[tokio::test]
async fn a_bound_port_refuses_connections_until_it_listens() {
    // This socket never listens. It keeps other tests from taking the port.
    let reserved = bound_socket("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = reserved.local_addr().unwrap();
    let bound = bind(&*Env::real().ports, address, "listenPort").unwrap();
    let refused = TcpStream::connect(address).await.unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
    let _listener = bound.listen().unwrap();
    TcpStream::connect(address).await.unwrap();
}

/// Blocks the worker thread for 2 ms per request.
struct Costly(AtomicUsize);

impl Handler for Costly {
    fn request(&self, _: &Arc<Client>, frame: Frame, _: Arrival, reply: ReplySlot) -> bool {
        std::thread::sleep(Duration::from_millis(2));
        self.0.fetch_add(1, Ordering::SeqCst);
        reply.send(Reply::new(0).answering(frame.header.opaque));
        true
    }

    fn closed(&self, _: &Arc<Client>) {}
}

#[tokio::test]
async fn expensive_requests_do_not_starve_other_tasks() {
    const REQUESTS: usize = 100;
    let (listener, address) = listen().await;
    let costly = Arc::new(Costly(AtomicUsize::new(0)));
    tokio::spawn(serve_with(listener, costly.clone(), Arc::new(gateway(&[]))));
    let mut stream = TcpStream::connect(address).await.unwrap();
    let all: Vec<u8> = (0..REQUESTS)
        .flat_map(|opaque| request(10, opaque as i32, 0, b""))
        .collect();
    stream.write_all(&all).await.unwrap();
    // The test has one thread, so this loop runs only when the connection's task yields.
    let mut longest = 0;
    let mut before = 0;
    while before < REQUESTS {
        yield_now().await;
        let now = costly.0.load(Ordering::SeqCst);
        longest = longest.max(now - before);
        before = now;
    }
    assert!(longest <= 2, "{longest} requests without a pause");
}

/// A consumer needs a few rounds of the scheduler for each request.
#[tokio::test(start_paused = true)]
async fn pipelined_sends_take_a_small_part_of_each_round_and_no_time_is_reserved() {
    const SENDS: usize = 500;
    let (echo, begun) = (Arc::new(Echo::default()), Instant::now());
    let mut producer = connect_in_memory(&echo);
    let sends = request(10, 1, 2, b"").repeat(SENDS);
    producer.write_all(&sends).await.unwrap();
    let mut before = 0;
    while before < SENDS {
        yield_now().await;
        let seen = echo.seen.load(Ordering::SeqCst);
        assert!(seen - before <= 70, "{} sends in one round", seen - before);
        before = seen;
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

/// A listener whose clients have all connected already.
struct Crowd(Mutex<Vec<DuplexStream>>);

impl ClientListener for Crowd {
    fn accept(&self) -> BoxFuture<'_, io::Result<ClientSocket>> {
        Box::pin(async move {
            let next = self.0.lock().pop();
            let Some(stream) = next else {
                return std::future::pending::<io::Result<ClientSocket>>().await;
            };
            let (read, write) = split(stream);
            Ok(ClientSocket {
                read: Box::new(read),
                write: Box::new(write),
                peer: "127.0.0.1:1".parse().unwrap(),
                descriptor: None,
            })
        })
    }
}

/// Returns the value of `count` as a task sees it that is queued behind all ready tasks.
async fn seen_by_next_task(echo: &Arc<Echo>, count: fn(&Echo) -> &AtomicUsize) -> usize {
    let echo = echo.clone();
    let task = tokio::spawn(async move { count(&echo).load(Ordering::SeqCst) });
    task.await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn other_tasks_run_while_a_crowd_connects_and_disconnects() {
    const CLIENTS: usize = 1000;
    let (mut clients, sockets): (Vec<_>, Vec<_>) = (0..CLIENTS).map(|_| duplex(1024)).unzip();
    for client in &mut clients {
        client.write_all(&request(10, 1, 0, b"")).await.unwrap();
    }
    let echo = Arc::new(Echo::default());
    let crowd = Box::new(Crowd(Mutex::new(sockets)));
    tokio::spawn(serve_with(crowd, echo.clone(), Arc::new(gateway(&[]))));
    let mut served = 0;
    while served == 0 {
        served = seen_by_next_task(&echo, |echo| &echo.seen).await;
    }
    assert!(served <= CLIENTS / 4, "{served} connections in one round");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(echo.seen.load(Ordering::SeqCst), CLIENTS);

    drop(clients);
    let closed = seen_by_next_task(&echo, |echo| &echo.closed).await;
    assert!(closed <= CLIENTS / 4, "{closed} disconnects in one round");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(echo.closed.load(Ordering::SeqCst), CLIENTS);
}
