//! Request routing and access control for the HTTP port.
//!
//! The `Host` header is checked to prevent DNS rebinding. With authentication, every path except
//! the health probes needs a login, and the probes state no details. A machine that the node does
//! not serve gets only those probes and `/metrics`.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use hyper::http::uri::Authority;
use hyper::{Method, Request, Response, StatusCode, header};
use quorumlog_api::{Caller, Reason, reasons};
use quorumlog_client::status::{GroupReport, State};
use quorumlog_client::tls::{Accepted, Acceptor, Transport};
use quorumlog_config::{Config, WebConfig};
use quorumlog_raft::Group;
use quorumlog_runtime::env::PeerStream;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::{Mutex, oneshot};

use super::cluster::OtherGroups;
use super::history::History;
use super::login::{self, Rights, Visitor};
use super::query::{Query, QueryError};
use super::scrape::Scraper;
use super::slots::Slot;
use super::trend::LagTrend;
use super::{details, lookup, tables, tracking};
use crate::handlers::Node;
use crate::handlers::status::report;
use crate::handlers::status::witness::Witness;
use crate::routing::stats::metrics::Metrics;
use crate::server::gateway::check_address;
use crate::server::witness::{NO_CLIENTS, NO_USERS};

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const FILES: [(&str, &str, &str); 14] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_str!("page/index.html"),
    ),
    ("/page.css", "text/css", include_str!("page/page.css")),
    ("/page.js", SCRIPT, include_str!("page/page.js")),
    ("/overview.js", SCRIPT, include_str!("page/overview.js")),
    ("/tables.js", SCRIPT, include_str!("page/tables.js")),
    ("/messages.js", SCRIPT, include_str!("page/messages.js")),
    ("/charts.js", SCRIPT, include_str!("page/charts.js")),
    ("/parts.js", SCRIPT, include_str!("page/parts.js")),
    ("/pictures.js", SCRIPT, include_str!("page/pictures.js")),
    ("/tracking.js", SCRIPT, include_str!("page/tracking.js")),
    ("/language.js", SCRIPT, include_str!("page/language.js")),
    ("/zh-CN.js", SCRIPT, include_str!("page/zh-CN.js")),
    (
        "/zh-CN-reports.js",
        SCRIPT,
        include_str!("page/zh-CN-reports.js"),
    ),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
];
/// Content security policy: no resources from other origins, and no strings inserted as HTML.
const POLICY: &str = "default-src 'self'; base-uri 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'";
/// Paths that accept any `Host` header unless the port is bound to loopback, because monitoring
/// systems use arbitrary names for a machine.
const MONITORING_PATHS: [&str; 3] = ["/metrics", "/livez", "/readyz"];
/// Paths that need neither TLS nor a login, because probes of load balancers have no credentials.
const PROBE_PATHS: [&str; 2] = ["/livez", "/readyz"];
/// The response of `/livez` that keeps the asking machine off the group address.
const UNLISTED: &str = "unlisted\n";
/// The paths that show this node's copy of the replicated state.
const STATE_PATHS: [&str; 8] = [
    "/page/topics",
    "/page/groups",
    "/page/topic",
    "/page/group",
    "/page/queue",
    "/page/messages",
    "/page/matches",
    "/page/tracking",
];
const STARTING: &str = "starting: this node is reading its log or waiting for its peers";
const DRILL_BYTES_MAX: u64 = 8 << 20;

/// A content type and a body, or an error status and its message.
type Answer = Result<(&'static str, String), (StatusCode, Reason)>;

/// The state behind the HTTP port.
pub struct Site {
    keys: WebConfig,
    address: SocketAddr,
    tls: Arc<Acceptor>,
    node: OnceLock<Arc<Node>>,
    witness: OnceLock<Arc<Witness>>,
    history: Arc<History>,
    trend: Arc<LagTrend>,
    other_groups: Arc<OtherGroups>,
    scraper: Arc<Mutex<Scraper>>,
    /// A lock that lets only one table query or message search run at a time.
    reader: Arc<Mutex<()>>,
}

impl Site {
    pub(super) fn new(keys: WebConfig, address: SocketAddr, tls: Arc<Acceptor>) -> Site {
        Site {
            scraper: Arc::new(Mutex::new(Scraper::new(&keys, tls.clone()))),
            keys,
            address,
            tls,
            node: OnceLock::new(),
            witness: OnceLock::new(),
            history: Arc::default(),
            trend: Arc::default(),
            other_groups: Arc::default(),
            reader: Arc::default(),
        }
    }

    /// Attaches the started node, and begins to collect its metrics and history.
    pub fn attach(&self, node: &Arc<Node>) {
        let metrics = || Metrics::new(self.address, self.keys.topics_max);
        let metrics = node.routing.stats.metrics.get_or_init(metrics);
        let syncs = metrics.syncs.clone();
        quorumlog_runtime::env::real::time_syncs(move |took| syncs.observe(took.as_secs_f64()));
        let node = self.node.get_or_init(|| node.clone());
        let history = self.history.clone().run(node.clone());
        node.routing.tasks.spawn("web history", history);
        let trend = self.trend.clone().run(node.clone());
        node.routing.tasks.spawn("lag trend", trend);
    }

    /// Attaches a started witness, which has metrics but no web page.
    pub(crate) fn attach_witness(&self, witness: &Arc<Witness>) {
        witness.web.get_or_init(|| self.address);
        self.witness.get_or_init(|| witness.clone());
    }

    /// Performs a TLS handshake, within the node's time budget for clients.
    pub(super) async fn accept_tls(
        &self,
        stream: Box<dyn PeerStream>,
    ) -> std::io::Result<Accepted> {
        let handshake = self.tls.accept(stream);
        let limits = self.node.get().map(|node| &node.routing.limits);
        match limits.or(self.witness.get().map(|witness| &witness.limits)) {
            Some(limits) => limits.pacer.paced(handshake).await,
            None => handshake.await,
        }
    }

    pub(super) async fn answer(
        &self,
        request: Request<()>,
        visitor: Visitor,
        slot: &Slot,
    ) -> Response<String> {
        let accepted = request.headers().get(header::ACCEPT);
        let wants_code =
            request.uri().path().starts_with("/page/") && accepted.is_some_and(|kind| kind == JSON);
        let (status, kind, body) = match self.guarded(&request, visitor, slot).await {
            Ok((kind, body)) => (StatusCode::OK, kind, body),
            Err((status, why)) if wants_code => (status, JSON, json!(why).to_string()),
            Err((status, why)) => (status, TEXT, why.text + "\n"),
        };
        let mut response = Response::builder();
        if status == StatusCode::UNAUTHORIZED {
            let challenge = r#"Basic realm="quorumlog", charset="UTF-8""#;
            response = response.header(header::WWW_AUTHENTICATE, challenge);
        }
        response
            .status(status)
            .header(header::CONTENT_TYPE, kind)
            .header(header::ALLOW, "GET, HEAD")
            .header(header::CACHE_CONTROL, "no-store")
            .header(header::CONTENT_SECURITY_POLICY, POLICY)
            .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
            .header("cross-origin-resource-policy", "same-origin")
            .body(body)
            .expect("the headers are constants")
    }

    fn admit(&self, request: &Request<()>) -> Result<(), (StatusCode, Reason)> {
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return Err((
                StatusCode::METHOD_NOT_ALLOWED,
                reasons::other("this port is read-only: use GET or HEAD"),
            ));
        }
        let is_open =
            !self.address.ip().is_loopback() && MONITORING_PATHS.contains(&request.uri().path());
        // A request without a `Host` header does not come from a browser.
        let host = request.headers().get(header::HOST);
        if !is_open && host.is_some_and(|host| !is_own_name(host.as_bytes(), &self.keys)) {
            let why = "this host name is not allowed: use the node's IP address, or add the name \
                       to webHostNames";
            return Err((StatusCode::FORBIDDEN, reasons::other(why)));
        }
        Ok(())
    }

    /// Returns the reloaded configuration and the group, once the node or the witness has started.
    fn attached(&self) -> Option<(Arc<Config>, &Group)> {
        let of_node = self
            .node
            .get()
            .map(|node| (&node.loaded, &node.routing.group));
        let of_witness = self
            .witness
            .get()
            .map(|witness| (&witness.loaded, &witness.group));
        let (loaded, group) = of_node.or(of_witness)?;
        Some((loaded.borrow().clone(), group))
    }

    /// Checks that the node serves the visitor's address.
    async fn check_visitor(
        &self,
        visitor: Visitor,
        path: &str,
    ) -> Result<(), (StatusCode, Reason)> {
        match self.attached() {
            Some((config, group)) => {
                let checked =
                    check_address(&config.access, Some(group), visitor.address.ip()).await;
                checked.map_err(|why| (StatusCode::FORBIDDEN, reasons::other(why.to_string())))
            }
            // The files of the page contain no data, and show that the node is starting.
            None if FILES.iter().any(|file| file.0 == path) => Ok(()),
            None => Err(unavailable(STARTING)),
        }
    }

    /// Answers a request if its visitor may see the answer.
    async fn guarded(&self, request: &Request<()>, visitor: Visitor, slot: &Slot) -> Answer {
        self.admit(request)?;
        if visitor.address.ip().to_canonical().is_loopback()
            && request.uri().query() == Some("from=keepalived")
            && let Some(node) = self.node.get()
        {
            node.status.record_keepalived();
        }
        let lacks_tls = visitor.transport == Transport::Plain && !self.tls.accepts_plain();
        let needs_login = self.keys.needs_login && !visitor.is_node;
        let path = request.uri().path();
        // A probe must not wait for the DNS lookup that could identify a member.
        let is_unlisted = || {
            let ip = visitor.address.ip().to_canonical();
            !visitor.is_node
                && self
                    .attached()
                    .is_some_and(|(config, _)| !config.access.serves(ip))
        };
        if PROBE_PATHS.contains(&path) && (lacks_tls || needs_login || is_unlisted()) {
            return match self.route(request, Caller::NODE).await {
                Ok((kind, text)) if text == UNLISTED => Ok((kind, text)),
                Ok(_) => Ok((TEXT, "ok\n".into())),
                Err((status, _)) => Err((status, reasons::other("not ok"))),
            };
        }
        if lacks_tls {
            let why = "tls.server.mode is enforcing: use https";
            return Err((StatusCode::FORBIDDEN, reasons::other(why)));
        }
        if !visitor.is_node && !MONITORING_PATHS.contains(&path) {
            self.check_visitor(visitor, path).await?;
        }
        if !needs_login {
            slot.admit();
            return self.route(request, Caller::NODE).await;
        }
        if self.witness.get().is_some() {
            return Err((StatusCode::FORBIDDEN, reasons::other(NO_USERS)));
        }
        let node = self.node.get().ok_or_else(|| unavailable("starting"))?;
        let caller = login::check(node, request, visitor).await;
        let caller = caller.map_err(|(status, why)| (status, reasons::other(why)))?;
        slot.admit();
        self.route(request, caller).await
    }

    async fn route_on_witness(&self, witness: &Witness, path: &str) -> Answer {
        if path != "/metrics" {
            return Err(unavailable(NO_CLIENTS));
        }
        let report = witness.report().await;
        let scraper = self.scraper.lock().await;
        Ok((METRICS, scraper.witness_text(&witness.config, &report)))
    }

    /// Returns whether `dLegerPeers` lacks the node `name`. A replaced machine must then not
    /// take the group address.
    fn omits_peer(&self, name: &str) -> bool {
        self.attached()
            .zip(quorumlog_config::node_id(name))
            .is_some_and(|((config, _), id)| {
                config.is_dledger_voter() && !config.group.peers.contains_key(&id)
            })
    }

    async fn route(&self, request: &Request<()>, caller: Caller) -> Answer {
        let path = request.uri().path();
        if let Some(witness) = self.witness.get().filter(|_| path != "/livez") {
            return self.route_on_witness(witness, path).await;
        }
        if let Some((_, kind, text)) = FILES.iter().find(|file| file.0 == path) {
            return Ok((kind, text.to_string()));
        }
        if path == "/livez" {
            let is_unlisted = self.omits_peer(Query::of(request).text("peer"));
            return Ok((TEXT, if is_unlisted { UNLISTED } else { "alive\n" }.into()));
        }
        let node = self.node.get().cloned();
        let node = node.ok_or_else(|| unavailable(STARTING))?;
        if STATE_PATHS.contains(&path)
            && let Err(reason) = node.routing.verdict().local_reads
        {
            let why = reasons::state_outdated(reason.coded());
            return Err((StatusCode::SERVICE_UNAVAILABLE, why));
        }
        let (query, trend) = (Query::of(request), self.trend.clone());
        let has_content = self.keys.needs_login || self.keys.shows_messages;
        match path {
            "/metrics" => {
                let report = report::of_node(&node.status).await;
                let mut group = self.history.latest();
                // A group report waits for unreachable members, so other scrapes use an older one.
                if report.leads() && !node.routing.group.view().borrow().witnesses.is_empty() {
                    group = Some(self.history.group(&node).await);
                }
                let scrape = move |scraper: &mut Scraper| {
                    Ok((METRICS, scraper.text(&node, &report, group.as_deref())))
                };
                run_exclusive(&self.scraper, scrape).await
            }
            // The client ports are closed, but open connections may still receive their responses.
            "/readyz" if node.routing.is_stopping() => {
                Err(unavailable("not ready: this node is stopping"))
            }
            // A pod has one readiness for all Services, including that of the name servers.
            "/readyz" if query.text("for") == "response" && node.naming.delays_readiness() => {
                Err(unavailable(
                    "not ready: this name server waits for other broker groups to register",
                ))
            }
            "/readyz" => ready(&*self.history.group(&node).await, query.text("for")),
            "/status.json" => as_json(&*self.history.group(&node).await),
            "/page/now" => as_json(&self.history.with_group(&node).await),
            "/page/cluster" => as_json(&self.other_groups.get(node).await.map_err(unavailable)?),
            "/page/topics" => self.read(move || tables::topics(&node, &query)).await,
            "/page/groups" => {
                self.read(move || tables::groups(&node, &query, &trend))
                    .await
            }
            "/page/topic" => {
                self.read(move || details::topic(&node, &query, &rights(&node, &caller)))
                    .await
            }
            "/page/group" => {
                let members = details::members(&node, query.text("group")).await;
                self.read(move || {
                    details::group(&node, &query, &rights(&node, &caller), members, &trend)
                })
                .await
            }
            "/page/queue" => {
                self.read(move || {
                    lookup::queue(&node, &query, &rights(&node, &caller), has_content)
                })
                .await
            }
            "/page/messages" => {
                self.search(move |is_cancelled| {
                    lookup::messages(&node, query.text("q"), has_content, is_cancelled)
                })
                .await
            }
            "/page/matches" if !has_content => Err(failed(QueryError::ContentHidden)),
            "/page/matches" => {
                self.search(move |is_cancelled| {
                    lookup::matches(&node, &query, &rights(&node, &caller), is_cancelled)
                })
                .await
            }
            "/page/tracking" => {
                self.search(move |is_cancelled| {
                    let rights = rights(&node, &caller);
                    tracking::message(&node, &query, &rights, has_content, is_cancelled)
                })
                .await
            }
            "/page/drill" => {
                let dir = self.keys.drill_dir.clone();
                self.read(move || Ok(drill(&dir, query.text("q")))).await
            }
            _ => Err((
                StatusCode::NOT_FOUND,
                reasons::other(
                    "not found: the paths are /, /metrics, /livez, /readyz?for=write|read and \
                 /status.json",
                ),
            )),
        }
    }

    /// Like [`Site::read`]. The argument of `work` returns whether the client has disconnected.
    async fn search(
        &self,
        work: impl FnOnce(&dyn Fn() -> bool) -> Result<Value, QueryError> + Send + 'static,
    ) -> Answer {
        // A disconnect drops this future, and the receiver with it.
        let (client, _waiting) = oneshot::channel::<()>();
        self.read(move || work(&|| client.is_closed())).await
    }

    async fn read(
        &self,
        work: impl FnOnce() -> Result<Value, QueryError> + Send + 'static,
    ) -> Answer {
        run_exclusive(&self.reader, move |()| as_json(&work().map_err(failed)?)).await
    }
}

fn rights<'a>(node: &'a Node, caller: &'a Caller) -> Rights<'a> {
    Rights(&node.routing.authorizer, caller)
}

/// Runs `work` on a blocking thread while holding `lock`. The lock is held until the work ends,
/// even if the HTTP client disconnects.
async fn run_exclusive<T: Send + 'static>(
    lock: &Arc<Mutex<T>>,
    work: impl FnOnce(&mut T) -> Answer + Send + 'static,
) -> Answer {
    let mut guard = lock.clone().lock_owned().await;
    tokio::task::spawn_blocking(move || work(&mut guard))
        .await
        .map_err(unavailable)?
}

fn failed(error: QueryError) -> (StatusCode, Reason) {
    (error.status(), error.reason())
}

fn unavailable(why: impl ToString) -> (StatusCode, Reason) {
    (
        StatusCode::SERVICE_UNAVAILABLE,
        reasons::other(why.to_string()),
    )
}

fn as_json(value: &impl Serialize) -> Answer {
    Ok((JSON, serde_json::to_string(value).map_err(unavailable)?))
}

/// Returns whether a `Host` header is an IP address or a configured name. A malicious page could
/// point its own host name at this port and read the responses (DNS rebinding).
fn is_own_name(host: &[u8], keys: &WebConfig) -> bool {
    Authority::try_from(host).is_ok_and(|authority| {
        let name = authority.host().to_ascii_lowercase();
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || name == "localhost"
            || name.eq_ignore_ascii_case(&keys.host)
            || keys.host_names.contains(&name)
    })
}

/// Answers `/readyz`: succeeds if this node would serve or forward a request of the `wanted`
/// kind (`write` or `read`). For `replica`, it succeeds if this node has caught up. For
/// `response`, it fails only if another node would give clients a better response.
fn ready(group: &GroupReport, wanted: &str) -> Answer {
    let why = match wanted {
        "" | "write" | "read" if group.is_drained() => {
            return Err(unavailable("not ready: this node is in maintenance"));
        }
        "" | "write" => group
            .is_ready_for_writes()
            .then(|| group.health.summary.clone()),
        "response" => (!group.is_bypassed()).then(|| group.health.summary.clone()),
        "replica" => group
            .own()
            .filter(|own| own.ready)
            .map(|own| format!("{} has caught up", own.name)),
        "read" => group
            .reader()
            .map(|report| format!("{} serves reads", report.name)),
        _ => {
            return Err((
                StatusCode::BAD_REQUEST,
                reasons::other(
                    "invalid query: use for=replica, for=response, for=write or for=read",
                ),
            ));
        }
    };
    let own_reason = group.own().and_then(|own| own.not_ready.as_deref());
    let problem = match why {
        Some(why) => return Ok((TEXT, format!("ready: {why}\n"))),
        None if wanted == "read" => own_reason.unwrap_or("finds no node that serves reads"),
        None if wanted == "replica" => "has not caught up",
        None if group.health.state == State::Unavailable => return Err(unavailable(&group.health)),
        None => own_reason.unwrap_or("does not follow the leader"),
    };
    let why = format!("not ready: this node {problem}; {}", group.health);
    Err(unavailable(why))
}

/// Returns the report of the last drill. The report is omitted if the page already has it, that is,
/// if `known` equals the file's modification stamp.
fn drill(dir: &Path, known: &str) -> Value {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.into());
    let path = dir.join("report.json");
    let read = || -> std::io::Result<Value> {
        let file = path.metadata()?;
        let stamp = file
            .modified()?
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_nanos()
            .to_string();
        let report: Value = match file.len() {
            _ if stamp == known => Value::Null,
            ..=DRILL_BYTES_MAX => serde_json::from_slice(&std::fs::read(&path)?)?,
            _ => return Err(ErrorKind::FileTooLarge.into()),
        };
        Ok(json!({"dir": dir.to_string_lossy(), "stamp": stamp, "report": report}))
    };
    read().unwrap_or_else(|error| {
        let problem = (error.kind() != ErrorKind::NotFound).then(|| error.to_string());
        json!({"dir": dir.to_string_lossy(), "problem": problem})
    })
}

#[cfg(test)]
mod tests {
    use quorumlog_config::Config;
    use quorumlog_runtime::env::seeded_tokio;

    use super::*;
    use crate::node::tests::Server;

    fn site(listens: &str) -> Site {
        let config = Config::parse("webHostNames=MQ.example", "f").unwrap();
        let tls = Arc::new(Acceptor::new(&Default::default()).unwrap());
        Site::new(config.web.unwrap(), listens.parse().unwrap(), tls)
    }

    #[tokio::test(start_paused = true, crate = "seeded_tokio")]
    async fn a_stopping_node_is_alive_but_not_ready() {
        let (server, site) = (Server::start().await, site("127.0.0.1:1"));
        let node = site.node.get_or_init(|| server.node.clone());
        let passes = async |path: &str| {
            let request = Request::get(path).body(()).unwrap();
            site.route(&request, Caller::NODE).await.is_ok()
        };
        let probes =
            ["", "write", "read", "replica", "response"].map(|kind| format!("/readyz?for={kind}"));
        for probe in &probes {
            assert!(passes(probe).await, "{probe}");
        }
        node.routing.stop_serving();
        for probe in &probes {
            assert!(!passes(probe).await, "{probe}");
        }
        assert!(passes("/livez").await);
    }

    #[tokio::test(start_paused = true, crate = "seeded_tokio")]
    async fn a_node_is_not_ready_for_responses_while_its_name_server_refuses_clients() {
        for (port, is_ready_at_once) in [(9876, false), (0, true)] {
            let keys = format!("namesrvAddr=127.0.0.1:2\nnamesrvListenPort={port}");
            let (server, site) = (Server::voter_with(&keys).await, site("127.0.0.1:1"));
            site.node.get_or_init(|| server.node.clone());
            let passes = async |kind: &str| {
                let request = Request::get(format!("/readyz?for={kind}"));
                let request = request.body(()).unwrap();
                site.route(&request, Caller::NODE).await.is_ok()
            };
            assert_eq!(passes("response").await, is_ready_at_once, "port {port}");
            assert!(passes("replica").await);
            tokio::time::sleep(std::time::Duration::from_secs(10)).await;
            assert!(passes("response").await);
        }
    }

    #[tokio::test(start_paused = true, crate = "seeded_tokio")]
    async fn no_view_shows_the_content_of_a_message_unless_it_is_allowed() {
        let properties = "KEYS\u{1}order private-key\u{2}TAGS\u{1}private-tag\u{2}\
                          UNIQ_KEY\u{1}private-id\u{2}";
        let server = Server::with_message(properties).await;
        for is_shown in [false, true] {
            let mut site = site("127.0.0.1:1");
            site.keys.shows_messages = is_shown;
            site.node.get_or_init(|| server.node.clone());
            let get = async |path: &str| {
                let request = Request::get(path).body(()).unwrap();
                let (_, text) = site.route(&request, Caller::NODE).await.unwrap();
                serde_json::from_str::<Value>(&text).unwrap()
            };
            let found = get("/page/messages?q=order").await;
            let id = found["rows"][0]["id"].as_str().unwrap();
            for (path, pointer) in [
                ("/page/messages?q=order".to_string(), "/rows/0"),
                (format!("/page/messages?q={id}"), "/rows/0"),
                (format!("/page/tracking?topic=t&id={id}"), "/message"),
                ("/page/queue?topic=t&queue=0".to_string(), "/rows/0"),
                ("/page/queue?topic=t&queue=all".to_string(), "/rows/0"),
            ] {
                let page = get(&path).await;
                let row = page.pointer(pointer).unwrap();
                assert_eq!(row["offset"], "0", "{path}");
                assert_eq!(row["body"].as_str(), is_shown.then_some("body"), "{path}");
                assert_eq!(page.to_string().contains("private"), is_shown, "{path}");
            }
        }
    }

    #[test]
    fn an_unknown_host_name_gets_only_the_monitoring_paths_of_a_public_port() {
        for (listens, host, path, admitted) in [
            ("127.0.0.1:1", "127.0.0.1:5557", "/", true),
            ("127.0.0.1:1", "[::1]:5557", "/", true),
            ("127.0.0.1:1", "LocalHost", "/", true),
            ("127.0.0.1:1", "mq.example:80", "/", true),
            ("127.0.0.1:1", "127.0.0.1.evil.example", "/", false),
            ("127.0.0.1:1", "localhost@evil.example", "/", false),
            ("127.0.0.1:1", "", "/", false),
            ("127.0.0.1:1", "evil.example", "/metrics", false),
            ("0.0.0.0:1", "evil.example", "/metrics", true),
            ("0.0.0.0:1", "evil.example", "/page/messages?q=k", false),
        ] {
            let request = Request::get(path)
                .header(header::HOST, host)
                .body(())
                .unwrap();
            assert_eq!(
                site(listens).admit(&request).is_ok(),
                admitted,
                "{listens} {host} {path}"
            );
        }
    }
}
