//! Unmodified RocketMQ clients against real broker processes, across failovers. The C++ client (a
//! Python wheel) and the Java client are installed below the target directory.

mod migration;
mod rocketmq;
mod script;
