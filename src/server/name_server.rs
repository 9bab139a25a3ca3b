//! A name server by itself: brokers register with it, clients ask it for routes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::listener::{LIMITS, serve_with, stored_address};
use super::remoting::read::Handler;
use crate::broker::admin::settings::{name_server_config, topics_changed};
use crate::broker::naming::{ALL_TOPICS, Registrant, Registry, with_ids_for};
use crate::cluster::client::Client;
use crate::cluster::request::{Listener, ReplyTo, Request};
use crate::config::Access;
use crate::protocol::body::{
    RegisteredTopics, cluster_info, topic_list, topic_route, with_bare_ids,
};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::{Frame, Reply};
use crate::protocol::header::{Ext, FieldError};
use crate::protocol::unsupported;

const EXPIRE_EVERY: Duration = Duration::from_millis(500);
/// A field of our own in the reply to a registration.
pub(super) const WANTS_HEARTBEATS: &str = "wantsHeartbeats";
const OF_ADMINS: [i32; 3] = [
    code::DELETE_TOPIC_IN_NAMESRV,
    code::WIPE_WRITE_PERM_OF_BROKER,
    code::ADD_WRITE_PERM_OF_BROKER,
];

/// The port's handler.
struct NameServer {
    registry: Mutex<Registry>,
    port: u16,
    access: Access,
}

/// Serves until the process ends.
pub async fn serve(socket: TcpListener, port: u16, access: Access) {
    let server = Arc::new(NameServer {
        registry: Mutex::default(),
        port,
        access,
    });
    let expiring = server.clone();
    let expire = async move {
        loop {
            sleep(EXPIRE_EVERY).await;
            expiring.registry().expire(Instant::now());
        }
    };
    tokio::select! {
        () = serve_with(socket, server, LIMITS) => {}
        () = expire => {}
    }
}

impl Handler for NameServer {
    fn request(&self, client: &Arc<Client>, frame: Frame, arrived: Instant, reply: ReplyTo) {
        let address = stored_address(client.peer);
        let request = Request::new(frame, Listener::NameServer, address, arrived);
        let opaque = request.frame.header.opaque;
        if OF_ADMINS.contains(&request.code())
            && let Some(refusal) = client.refusal_as_admin(&self.access)
        {
            return reply.send(refusal.answering(opaque));
        }
        reply.send(self.answer(client.id, &request).answering(opaque));
    }

    fn access(&self) -> &Access {
        &self.access
    }

    fn closed(&self, client: &Arc<Client>) {
        self.registry().closed(client.id);
    }
}

impl NameServer {
    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }

    fn answer(&self, connection: u64, request: &Request) -> Reply {
        let ext = &request.frame.header.ext;
        let text = |name| ext.text(name).unwrap_or_default();
        match request.code() {
            code::REGISTER_BROKER => self.register(connection, request),
            code::UNREGISTER_BROKER => {
                self.registry()
                    .unregister(text("brokerName"), text("brokerAddr"));
                Reply::new(response::SUCCESS)
            }
            code::BROKER_HEARTBEAT => {
                self.registry().heard(connection, Instant::now());
                Reply::new(response::SUCCESS)
            }
            // It will register.
            code::QUERY_DATA_VERSION => Reply::new(response::SUCCESS).with("changed", "true"),
            code::GET_ROUTEINFO_BY_TOPIC => {
                let topic = text("topic");
                let brokers = self.registry().route(topic);
                if brokers.is_empty() {
                    let remark =
                        format!("No topic route info in name server for the topic: {topic}");
                    Reply::new(response::TOPIC_NOT_EXIST).with_remark(remark)
                } else {
                    Reply::new(response::SUCCESS).with_body(with_ids_for(
                        request,
                        topic_route(&brokers),
                        &brokers,
                    ))
                }
            }
            code::GET_BROKER_CLUSTER_INFO => {
                let brokers = self.registry().brokers();
                let body = with_bare_ids(cluster_info(&brokers), &brokers);
                Reply::new(response::SUCCESS).with_body(body)
            }
            code::GET_ALL_TOPIC_LIST_FROM_NAMESERVER => {
                let topics = self.registry().topics();
                Reply::new(response::SUCCESS).with_body(topic_list(&topics))
            }
            code::DELETE_TOPIC_IN_NAMESRV => {
                self.registry().delete_topic(text("topic"));
                Reply::new(response::SUCCESS)
            }
            code::WIPE_WRITE_PERM_OF_BROKER | code::ADD_WRITE_PERM_OF_BROKER => {
                let wipes = request.code() == code::WIPE_WRITE_PERM_OF_BROKER;
                topics_changed(
                    request,
                    self.registry().set_read_only(text("brokerName"), wipes),
                )
            }
            code::GET_NAMESRV_CONFIG => name_server_config(self.port),
            other => unsupported::reply(other),
        }
    }

    fn register(&self, connection: u64, request: &Request) -> Reply {
        let refuse = |why: String| Reply::new(response::SYSTEM_ERROR).with_remark(why);
        let ext = &request.frame.header.ext;
        let who = match registrant(ext) {
            Ok(who) => who,
            Err(error) => return refuse(error.to_string()),
        };
        if let Ok(Some(true)) = ext.bool("compressed") {
            let why = "compressed registrations are not read: set compressedRegister=false";
            return refuse(why.to_string());
        }
        // A broker of RocketMQ's DLedger mode says so before its first election: it registers again after that.
        if matches!(ext.i64("brokerId"), Ok(Some(..0))) {
            return Reply::new(response::SUCCESS);
        }
        let topics = match RegisteredTopics::parse(&request.frame.body) {
            Ok(topics) => topics,
            Err(error) => return refuse(error.to_string()),
        };
        let name = format!("{} {} at {}", who.name, who.id, who.address);
        let registered = self
            .registry()
            .register(who, topics, connection, Instant::now());
        match registered {
            Err(why) => {
                tracing::warn!("registration of {name} refused: {why}");
                refuse(why)
            }
            Ok(None) => Reply::new(response::SUCCESS).with(WANTS_HEARTBEATS, true),
            Ok(Some((address, ha_address))) => Reply::new(response::SUCCESS)
                .with("masterAddr", address)
                .with("haServerAddr", ha_address),
        }
    }
}

fn registrant(ext: &Ext) -> Result<Registrant, FieldError> {
    let text = |name| Ok(ext.required(name)?.to_string());
    Ok(Registrant {
        cluster: text("clusterName")?,
        name: text("brokerName")?,
        id: ext.required_i64("brokerId")?.unsigned_abs(),
        address: text("brokerAddr")?,
        ha_address: ext.text("haServerAddr").unwrap_or_default().to_string(),
        names_all_topics: ext.bool(ALL_TOPICS)?.unwrap_or(false),
    })
}
