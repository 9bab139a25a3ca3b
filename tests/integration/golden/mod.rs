//! Compatibility with the RocketMQ 5.5.0 traffic that is recorded in `tests/golden`.

mod compare;
mod differences;
mod frames;
mod player;
mod recorded;
mod replay;
mod transcript;
