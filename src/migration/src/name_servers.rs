//! A connection to one name server.

use std::collections::BTreeMap;

use quorumlog_client::{Call, Connection, Connector, TopicRoute, admin};
use quorumlog_protocol::codes::response;

use super::error::MoveError;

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

    pub async fn ask<T>(&self, call: &Call<T>) -> Result<T, MoveError> {
        self.0
            .ask(call)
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
        let conf = self.ask(&admin::name_server_conf()).await?;
        Ok(conf.value("kvConfigPath").map(|_| conf.is_on(ORDER_SWITCH)))
    }

    pub async fn enable_order_switch(&self) -> Result<(), MoveError> {
        self.ask(&admin::change_name_server(format!("{ORDER_SWITCH}=true")))
            .await
    }

    /// Returns the entries of `ORDER_TOPIC_CONFIG` by topic.
    pub async fn order_entries(&self) -> Result<BTreeMap<String, String>, MoveError> {
        Ok(self
            .ask(&admin::namespace(ORDER_TABLE))
            .await?
            .unwrap_or_default())
    }

    pub async fn put_order_entry(&self, topic: &str, queues: &str) -> Result<(), MoveError> {
        self.ask(&admin::put_value(ORDER_TABLE, topic, queues))
            .await
    }
}
