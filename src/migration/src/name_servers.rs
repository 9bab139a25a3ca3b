//! A connection to one name server.

use std::collections::BTreeMap;

use quorumlog_client::{Connection, Connector, Request, Response, TopicRoute};
use quorumlog_protocol::codes::{request as code, response};

use super::broker::conf_of;
use super::error::MoveError;

/// quorumlog does not serve this request.
const UPDATE_NAMESRV_CONFIG: i32 = 318;
const ORDER_TABLE: &str = "ORDER_TOPIC_CONFIG";
const ORDER_SWITCH: &str = "orderMessageEnable";

pub(super) struct NameServer(pub Connection);

impl NameServer {
    pub async fn connect(connector: &Connector, address: &str) -> Result<NameServer, MoveError> {
        connector
            .connect(address)
            .await
            .map(NameServer)
            .map_err(MoveError::at(address))
    }

    pub fn address(&self) -> &str {
        self.0.address()
    }

    pub async fn call(&self, request: &Request) -> Result<Response, MoveError> {
        self.0
            .call(request)
            .await
            .map_err(MoveError::at(self.address()))
    }

    /// Returns the route of a topic. An unknown topic has an empty route.
    pub async fn route(&self, topic: &str) -> Result<TopicRoute, MoveError> {
        match self.0.route(topic).await {
            Err(error) if error.code() == Some(response::TOPIC_NOT_EXIST) => {
                Ok(TopicRoute::default())
            }
            found => found.map_err(MoveError::at(self.address())),
        }
    }

    /// Returns `orderMessageEnable`, or `None` for quorumlog's name server, which has no such
    /// feature.
    pub async fn order_switch(&self) -> Result<Option<bool>, MoveError> {
        let conf = conf_of(&self.call(&Request::new(code::GET_NAMESRV_CONFIG)).await?);
        Ok(conf.value("kvConfigPath").map(|_| conf.is_on(ORDER_SWITCH)))
    }

    pub async fn enable_order_switch(&self) -> Result<(), MoveError> {
        let request = Request::new(UPDATE_NAMESRV_CONFIG).with_body(format!("{ORDER_SWITCH}=true"));
        self.call(&request).await.map(drop)
    }

    /// Returns the entries of `ORDER_TOPIC_CONFIG` by topic.
    pub async fn order_entries(&self) -> Result<BTreeMap<String, String>, MoveError> {
        #[derive(serde::Deserialize)]
        struct Namespace {
            table: BTreeMap<String, String>,
        }
        let request = Request::new(code::GET_KVLIST_BY_NAMESPACE).with("namespace", ORDER_TABLE);
        match self
            .0
            .call(&request)
            .await
            .and_then(|reply| reply.json::<Namespace>())
        {
            Err(error) if error.code() == Some(response::QUERY_NOT_FOUND) => Ok(BTreeMap::new()),
            found => Ok(found.map_err(MoveError::at(self.address()))?.table),
        }
    }

    pub async fn put_order_entry(&self, topic: &str, queues: &str) -> Result<(), MoveError> {
        let request = Request::new(code::PUT_KV_CONFIG)
            .with("namespace", ORDER_TABLE)
            .with("key", topic)
            .with("value", queues);
        self.call(&request).await.map(drop)
    }
}
