//! `quorumlog import` on the stores of real RocketMQ brokers, and on generated stores.

mod accounting;
pub mod fixture;
mod generator;
mod large;
mod obstacles;
mod pending;
mod stores;
