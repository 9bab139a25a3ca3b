//! Replays one transcript against a running group, in the recorded order and on the recorded
//! connections, and compares the responses with the recording.
//!
//! Requests are adapted as follows. Positions and message IDs are replaced by their live values.
//! Timestamps are shifted to the current time. Long polls that expired in the recording are
//! shortened to one second. Offset queries are retried, because the commit in a pull is stored
//! after the pull's response.
//!
//! The recorded pauses are left out. Instead, the player waits until the broker has started a long
//! poll, so that a later send on another connection cannot overtake the poll.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use quorumlog_drills::simulator::{Stream, connect, wall_ms};
use quorumlog_drills::wire::{Frame, HeaderKind, split};
use quorumlog_sim::scripted::is_real_time;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::compare::{self, Learnt};
use super::transcript::{Call, Line, POP, PULL, Recorded, Request, Step, Transcript};

/// Request codes that the broker supports. Every other code must get response code 3.
const BROKER_CODES: &[i64] = &[
    10, 11, 12, 14, 15, 17, 18, 25, 26, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 41, 42, 46,
    100, 101, 102, 105, 106, 200, 201, 202, 203, 204, 205, 206, 207, 208, 215, 216, 219, 222, 223,
    224, 300, 303, 304, 305, 306, 307, 309, 310, 315, 316, 317, 319, 320, 321, 324, 325, 327, 328,
    343, 351, 352, 361, 370, 400, 401, 402, 906, 907, 1002, 1007, 1011, 200_050, 200_051, 200_052,
    200_053, 200_054, 200_151,
];
const NAME_SERVER_CODES: &[i64] = &[
    100, 101, 102, 105, 106, 205, 206, 216, 219, 224, 304, 319, 327,
];
const NOT_SUPPORTED: i32 = 3;
const HEARTBEAT: i64 = 34;
const QUERY_OFFSET: i64 = 14;
/// A request code and an opaque that no recording uses.
const PROBE: i32 = 32_000;

/// Duration of a long poll that expired in the recording, in milliseconds.
const SHORT_HOLD_MS: i64 = 1000;
/// Response timeout: the longest recorded long poll, plus a margin for busy machines.
const REPLY_WITHIN: Duration = Duration::from_secs(40);
const PUSH_WITHIN: Duration = Duration::from_secs(5);
/// Real time allowed for the commit in a pull, which is stored after the pull's response, and for a
/// timer. On virtual time, a query for the commit is repeated only once.
const COMMITTED_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Live addresses of the recorded servers.
pub struct Servers {
    pub leader: SocketAddr,
    pub name_server: SocketAddr,
    pub followers: Vec<SocketAddr>,
}

/// One way in which the group differs from the recording.
#[derive(Debug)]
pub struct Difference {
    pub scenario: String,
    pub line: usize,
    pub request: i64,
    pub what: String,
}

/// Plays a transcript to its end. Returns the number of replies compared, and the differences.
pub async fn play(transcript: &Transcript, servers: &Servers) -> (usize, Vec<Difference>) {
    let mut player = Player {
        servers,
        scenario: &transcript.scenario,
        wires: BTreeMap::new(),
        asked: BTreeMap::new(),
        pushed: BTreeMap::new(),
        told: BTreeSet::new(),
        calls: BTreeMap::new(),
        learnt: Learnt::default(),
        compared: 0,
        differences: Vec::new(),
    };
    for line in &transcript.lines {
        player.step(line).await;
    }
    let conns: Vec<String> = player.wires.keys().cloned().collect();
    for conn in conns {
        player.close(&conn, transcript.lines.len() + 1).await;
    }
    (player.compared, player.differences)
}

struct Player<'a> {
    servers: &'a Servers,
    scenario: &'a str,
    wires: BTreeMap<String, Wire>,
    asked: BTreeMap<Call, &'a Request>,
    /// Per connection, the arrival number of the last recorded push since the last heartbeat.
    pushed: BTreeMap<String, u64>,
    /// Connections and groups of C++ clients that received a recorded push.
    told: BTreeSet<(String, Option<String>)>,
    /// Live opaque of each recorded request from the server.
    calls: BTreeMap<Call, i32>,
    learnt: Learnt,
    compared: usize,
    differences: Vec<Difference>,
}

impl<'a> Player<'a> {
    async fn step(&mut self, line: &'a Line) {
        let conn = &line.conn;
        match &line.step {
            Step::Open => {
                let wire = Wire::open(self.address(conn)).await;
                self.wires.insert(conn.clone(), wire);
            }
            Step::Close => self.close(conn, line.number).await,
            Step::Closed => {
                let wire = self.wires.get_mut(conn).expect("an open connection");
                if !wire.inbox.is_closed_within(PUSH_WITHIN).await {
                    self.differ(line.number, 0, "the connection stays open".to_owned());
                }
                self.close(conn, line.number).await;
            }
            Step::Noise(bytes) => self.wire(conn).write(bytes).await,
            Step::Request(request) => self.request(line, request).await,
            Step::Reply(recorded) => self.reply(line, recorded).await,
            Step::Push(recorded) => self.push(line, recorded).await,
        }
    }

    fn wire(&mut self, conn: &str) -> &mut Wire {
        let wire = self.wires.get_mut(conn);
        wire.unwrap_or_else(|| panic!("{}: {conn} is not open", self.scenario))
    }

    /// Maps a recorded connection name, such as `client-1->broker` or `client-1->ns`, to a live
    /// address.
    fn address(&self, conn: &str) -> SocketAddr {
        let (_, server) = conn.split_once("->").expect("a server");
        match server {
            "broker" => self.servers.leader,
            "ns" => self.servers.name_server,
            "n2" => self.servers.leader,
            "n0" => self.servers.followers[0],
            "n1" => self.servers.followers[1],
            other => panic!("a server {other}"),
        }
    }

    fn differ(&mut self, line: usize, request: i64, what: String) {
        self.differences.push(Difference {
            scenario: self.scenario.to_owned(),
            line,
            request,
            what,
        });
    }

    async fn request(&mut self, line: &'a Line, request: &'a Request) {
        if request.is_answer()
            && let Some(opaque) = self.calls.remove(&(line.conn.clone(), request.opaque()))
        {
            let answer = Frame {
                flag: 1,
                opaque,
                ..Frame::request(request.code as i32).with_body(request.body.clone())
            };
            return self
                .wire(&line.conn)
                .write(&answer.encode(HeaderKind::Json))
                .await;
        }
        let mut changed = self.learnt.receipts(request);
        changed.extend(with_timer_moved(request).map(|properties| ("i".to_owned(), properties)));
        for name in ["suspendTimeoutMillis", "pollTime"] {
            if request.ran_out && request.field(name).is_some() {
                changed.insert(name.to_owned(), SHORT_HOLD_MS.to_string());
            }
        }
        for name in ["timestamp", "beginTimestamp", "endTimestamp"] {
            let time = request.field(name).and_then(|time| time.parse().ok());
            if let Some(time) = time.filter(|time: &i64| (2..i64::MAX).contains(time)) {
                let moved = time - request.wall_ms + wall_ms();
                changed.insert(name.to_owned(), moved.to_string());
            }
        }
        let position = request.field("offset").and_then(|at| at.parse().ok());
        if let Some(ours) = position.and_then(|at: i64| self.learnt.positions.get(&at)) {
            changed.insert("offset".to_owned(), ours.to_string());
        }
        let id = request.field("originMsgId");
        if let Some(ours) = id.and_then(|id| self.learnt.ids.get(&id)) {
            changed.insert("originMsgId".to_owned(), ours.clone());
        }
        let bytes = request.encode(&changed);
        if request.code == HEARTBEAT {
            self.pushed.remove(&line.conn);
        }
        self.wire(&line.conn).write(&bytes).await;
        if [PULL, POP].contains(&request.code) {
            self.wire(&line.conn).wait_started().await;
        }
        if !request.one_way {
            let call = (line.conn.clone(), request.opaque());
            self.asked.insert(call, request);
        }
    }

    async fn reply(&mut self, line: &Line, recorded: &Recorded) {
        let call = (line.conn.clone(), recorded.opaque);
        let Some(request) = self.asked.remove(&call) else {
            panic!("{}:{}: a reply to nothing", self.scenario, line.number);
        };
        let inbox = self.wire(&line.conn).inbox.clone();
        let opaque = recorded.opaque as i32;
        let mine = |frame: &Frame| frame.is_response() && frame.opaque == opaque;
        let Some((order, mut ours)) = inbox.take(REPLY_WITHIN, mine).await else {
            return self.differ(line.number, request.code, "no reply".to_owned());
        };
        self.compared += 1;
        let supported = if line.conn.ends_with("->ns") {
            NAME_SERVER_CODES.contains(&request.code)
        } else {
            BROKER_CODES.contains(&request.code)
        };
        if !supported {
            if ours.code != NOT_SUPPORTED {
                let what = format!("is not supported, but answered with {}", ours.code);
                self.differ(line.number, request.code, what);
            }
            return;
        }
        let pushed = self.pushed.remove(&line.conn);
        if request.code == HEARTBEAT && pushed.is_some_and(|pushed| pushed > order) {
            let what = "push 40 comes behind the reply".to_owned();
            self.differ(line.number, request.code, what);
        }
        let mut found = compare::reply(request, recorded, &ours, &mut self.learnt);
        let begun = tokio::time::Instant::now();
        let may_come = |what: &String| match request.code {
            QUERY_OFFSET => what.starts_with("field offset is") || what.starts_with("code 0,"),
            // RocketMQ delivers the timers of one second together.
            _ => what == "body: 2 messages, here 1",
        };
        let within = match request.code {
            QUERY_OFFSET if !is_real_time() => LOOK_AGAIN,
            _ => COMMITTED_WITHIN,
        };
        while found.iter().any(may_come) && begun.elapsed() < within {
            tokio::time::sleep(LOOK_AGAIN).await;
            self.wire(&line.conn)
                .write(&request.encode(&BTreeMap::new()))
                .await;
            match inbox.take(REPLY_WITHIN, mine).await {
                Some((_, again)) => ours = again,
                None => break,
            }
            found = compare::reply(request, recorded, &ours, &mut self.learnt);
        }
        for what in found {
            self.differ(line.number, request.code, what);
        }
    }

    async fn push(&mut self, line: &Line, recorded: &Recorded) {
        let group = recorded.ext.get("consumerGroup").cloned();
        let inbox = self.wire(&line.conn).inbox.clone();
        let code = recorded.code as i32;
        let mine = |frame: &Frame| {
            frame.code == code
                && !frame.is_response()
                && frame.ext.get("consumerGroup") == group.as_ref()
        };
        let Some((order, ours)) = inbox.take(REPLY_WITHIN, mine).await else {
            return self.differ(line.number, recorded.code, "push is missing".to_owned());
        };
        self.compared += 1;
        match ours.flag {
            0 => drop(
                self.calls
                    .insert((line.conn.clone(), recorded.opaque), ours.opaque),
            ),
            _ => drop(self.pushed.insert(line.conn.clone(), order)),
        }
        if self.scenario.starts_with("cpp") {
            self.told.insert((line.conn.clone(), group));
        }
        let fields = |frame: &Frame| frame.ext.keys().cloned().collect::<Vec<_>>();
        let was: Vec<String> = recorded.ext.keys().cloned().collect();
        if was != fields(&ours) || i64::from(ours.flag) != recorded.flag {
            let what = format!("push has {:?}, flag {}", fields(&ours), ours.flag);
            self.differ(line.number, recorded.code, what);
        }
    }

    /// Returns whether a request with this code has no recorded response yet.
    fn asks_still(&self, conn: &str, code: i64) -> bool {
        let mut asked = self.asked.iter();
        asked.any(|((on, _), request)| on == conn && request.code == code)
    }

    /// Closes a connection. A received frame that is not in the recording is a difference, unless
    /// the recorded client disconnected before that frame.
    async fn close(&mut self, conn: &str, line: usize) {
        let Some(mut wire) = self.wires.remove(conn) else {
            return;
        };
        wire.close().await;
        for frame in wire.inbox.rest() {
            let call = (conn.to_owned(), i64::from(frame.opaque));
            let group = frame.ext.get("consumerGroup").cloned();
            let unanswered = if frame.is_response() {
                self.asked.contains_key(&call)
            } else {
                // A C++ consumer gets a second notification if it stays connected long enough.
                self.asks_still(conn, HEARTBEAT) || self.told.remove(&(conn.to_owned(), group))
            };
            if !unanswered {
                let what = format!("not recorded: {frame:?}");
                self.differ(line, i64::from(frame.code), what);
            }
        }
    }
}

/// Returns the properties of a timer send, with the delivery time shifted to the current clock.
fn with_timer_moved(request: &Request) -> Option<String> {
    let properties = request.field("i")?;
    let time = properties
        .split("TIMER_DELIVER_MS\u{1}")
        .nth(1)?
        .split('\u{2}')
        .next()?;
    let moved = time.parse::<i64>().ok()? - request.wall_ms + wall_ms();
    Some(properties.replace(time, &moved.to_string()))
}

/// One connection, with a task that reads from it.
struct Wire {
    writer: WriteHalf<Box<dyn Stream>>,
    inbox: Arc<Inbox>,
    reader: JoinHandle<()>,
}

impl Wire {
    async fn open(address: SocketAddr) -> Wire {
        let stream = connect(address).await.expect("a connection");
        let (read, writer) = tokio::io::split(stream);
        let inbox = Arc::new(Inbox::default());
        let reader = tokio::spawn(receive(read, inbox.clone()));
        Wire {
            writer,
            inbox,
            reader,
        }
    }

    /// Closes the write half and waits for the server to close. The server has then processed the
    /// disconnect.
    async fn close(&mut self) {
        let _closed = self.writer.shutdown().await;
        self.inbox.is_closed_within(PUSH_WITHIN).await;
    }

    /// Waits until the server has started the requests written so far. The server starts the
    /// requests of a connection in order, so a probe's response follows their start.
    async fn wait_started(&mut self) {
        let probe = Frame {
            opaque: PROBE,
            ..Frame::request(PROBE)
        };
        self.write(&probe.encode(HeaderKind::Json)).await;
        let mine = |frame: &Frame| frame.is_response() && frame.opaque == PROBE;
        let response = self.inbox.take(REPLY_WITHIN, mine).await;
        response.expect("a response to an unknown request code");
    }

    /// Writes bytes and ignores errors. The reader detects a closed connection.
    async fn write(&mut self, bytes: &[u8]) {
        let _closed = self.writer.write_all(bytes).await;
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

async fn receive(mut read: ReadHalf<Box<dyn Stream>>, inbox: Arc<Inbox>) {
    let mut buffer = BytesMut::new();
    loop {
        match read.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return inbox.end(),
            Ok(_) => {}
        }
        while let Some(frame) = split(&mut buffer).expect("a frame") {
            inbox.put(frame);
        }
    }
}

/// Received frames that were not yet compared, each with its arrival number.
#[derive(Default)]
struct Inbox {
    came: Mutex<Came>,
    news: Notify,
}

#[derive(Default)]
struct Came {
    frames: Vec<(u64, Frame)>,
    count: u64,
    ended: bool,
}

impl Inbox {
    fn put(&self, frame: Frame) {
        let mut came = self.came.lock().expect("no panic while locked");
        came.count += 1;
        let count = came.count;
        came.frames.push((count, frame));
        drop(came);
        self.news.notify_waiters();
    }

    fn end(&self) {
        self.came.lock().expect("no panic while locked").ended = true;
        self.news.notify_waiters();
    }

    async fn take(&self, within: Duration, mine: impl Fn(&Frame) -> bool) -> Option<(u64, Frame)> {
        timeout(within, async {
            loop {
                let news = self.news.notified();
                tokio::pin!(news);
                news.as_mut().enable();
                {
                    let mut came = self.came.lock().expect("no panic while locked");
                    if let Some(at) = came.frames.iter().position(|(_, frame)| mine(frame)) {
                        return Some(came.frames.remove(at));
                    }
                    if came.ended {
                        return None;
                    }
                }
                news.await;
            }
        })
        .await
        .ok()
        .flatten()
    }

    async fn is_closed_within(&self, within: Duration) -> bool {
        self.take(within, |_| false).await;
        self.came.lock().expect("no panic while locked").ended
    }

    fn rest(&self) -> Vec<Frame> {
        let mut came = self.came.lock().expect("no panic while locked");
        came.frames.drain(..).map(|(_, frame)| frame).collect()
    }
}
