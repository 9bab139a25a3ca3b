//! Connections that use RocketMQ's remoting protocol.

pub(super) mod activity;
pub(super) mod connection;
pub(super) mod partial_frames;
pub(super) mod read;
pub(super) mod write;
