//! Imports that most tests use.

pub(crate) use std::time::Duration;

pub(crate) use quorumlog_drills::retry::retry;
pub(crate) use quorumlog_drills::wire::{
    Connection, Consumer, Frame, Message, Pull, Record, SendOptions, SendOutcome, Topic, WireError,
    code,
};
pub(crate) use serde_json::{Value, json};
pub(crate) use tokio::time::sleep;

pub(crate) use super::cli::*;
pub(crate) use super::pair::{Pair, controller_file, create_topic, example_file, until_stored};
pub(crate) use super::requests::*;
pub(crate) use super::wait::{until, until_ok};
pub(crate) use super::{BROKER, Cluster, Setup, apply, done, free_port, read_at_least, simulated};
