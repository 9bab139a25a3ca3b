//! A client with one connection, which moves to another node after a failure.

use std::cell::{RefCell, RefMut};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{Connection, Frame, code};
use tokio::time::sleep;

use crate::clients::{REQUEST_TIMEOUT, connect};
use crate::driver::Phase;
use crate::host::tcp::Interface;
use crate::member::{NODES, address};
use crate::plan::between;
use crate::worlds::delivery::ledger::Ledger;

/// Pause in milliseconds before a failed request is repeated.
pub(super) const RETRY_DELAY_MS: u64 = 300;

pub(super) struct Client {
    pub rng: Rng,
    pub interface: Interface,
    /// Index of the broker that receives the next request.
    broker: usize,
    connection: Option<Connection>,
    ledger: Rc<RefCell<Ledger>>,
}

pub(super) async fn sleep_ms(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

impl Client {
    pub fn new(interface: Interface, ledger: Rc<RefCell<Ledger>>, seed: u64) -> Client {
        let mut rng = Rng::new(seed);
        Client {
            broker: rng.below(NODES),
            rng,
            interface,
            connection: None,
            ledger,
        }
    }

    /// Returns another client, which starts at a random node.
    pub fn fork(&mut self) -> Client {
        let (interface, seed) = (self.interface.clone(), self.between(0..1 << 32));
        Client::new(interface, self.ledger.clone(), seed)
    }

    /// Borrows the ledger. The borrow must end before the next `await`.
    pub fn ledger(&self) -> RefMut<'_, Ledger> {
        self.ledger.borrow_mut()
    }

    pub fn now_ms(&self) -> u64 {
        self.ledger().now_ms
    }

    pub fn is_draining(&self) -> bool {
        self.ledger().phase >= Phase::Drain
    }

    pub fn between(&mut self, range: Range<u64>) -> u64 {
        between(&mut self.rng, range)
    }

    /// Sends a request once. Returns `None` if no response arrives.
    pub async fn request(&mut self, request: Frame) -> Option<Frame> {
        self.poll(request, 0).await
    }

    /// Sends a request once, and returns its response if the code is `SUCCESS`.
    pub async fn call(&mut self, request: Frame) -> Option<Frame> {
        self.request(request)
            .await
            .filter(|response| response.code == code::SUCCESS)
    }

    /// Sends a request that the broker may hold for `hold_ms`. Returns `None` if no response
    /// arrives.
    pub async fn poll(&mut self, request: Frame, hold_ms: u64) -> Option<Frame> {
        let (limit, asked) = (
            REQUEST_TIMEOUT + Duration::from_millis(hold_ms),
            request.code,
        );
        let response = match self.connect().await {
            Some(connection) => connection.request_within(request, limit).await.ok(),
            None => None,
        };
        let answer = response
            .as_ref()
            .map(|frame| (frame.code, frame.remark_text()));
        if answer.is_none_or(|(code, _)| code != code::SUCCESS) {
            let broker = self.broker;
            self.ledger()
                .note(format_args!("request {asked} at n{broker}: {answer:?}"));
        }
        // Negative codes, SYSTEM_ERROR and SYSTEM_BUSY can mean that the node has no leader.
        if answer.is_none_or(|(code, _)| code != code::SUCCESS && code <= code::SYSTEM_BUSY) {
            (self.connection, self.broker) = (None, (self.broker + 1) % NODES);
        }
        response
    }

    /// Returns the next request from the broker, or `None` if none arrives within `wait_ms`.
    pub async fn server_request(&self, wait_ms: u64) -> Option<Frame> {
        let connection = self.connection.as_ref()?;
        connection
            .server_request(Duration::from_millis(wait_ms))
            .await
    }

    async fn connect(&mut self) -> Option<&Connection> {
        if self.connection.is_none() {
            self.connection = connect(&self.interface, address(self.broker)).await.ok();
        }
        self.connection.as_ref()
    }
}
