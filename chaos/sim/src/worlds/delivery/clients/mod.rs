//! The clients of a delivery run. They share one machine, and reach every running node.

mod client;
mod consumers;
mod dead_letters;
mod grpc;
mod operator;
mod producer;

use std::cell::RefCell;
use std::rc::Rc;

use tokio::task::spawn_local;

use self::client::Client;
use super::ledger::Ledger;
use super::plan::{Group, Plan, Retention};
use crate::host::tcp::Interface;

/// Sets the group up, starts the other clients, and acts as the operator.
pub(super) async fn run(plan: Plan, interface: Interface, ledger: Rc<RefCell<Ledger>>) {
    let mut client = Client::new(interface, ledger, plan.seed);
    operator::set_up(&mut client).await;
    let distant_timer = producer::send_distant_timer(&mut client).await;
    spawn_local(producer::run(client.fork()));
    spawn_local(consumers::pull(client.fork(), Group::Pull));
    spawn_local(consumers::pop(client.fork(), Group::Pop));
    spawn_local(consumers::pop(client.fork(), Group::Orderly));
    spawn_local(operator::watch_lag(client.fork()));
    // The gRPC clients expect every message, so retention must not delete any.
    if plan.retention == Retention::Unlimited {
        grpc::start(&mut client, &plan).await;
    }
    // Two operators compete for the same dead letters.
    spawn_local(dead_letters::run(client.fork()));
    spawn_local(dead_letters::run(client.fork()));
    operator::run(&mut client, &plan, distant_timer).await;
}
