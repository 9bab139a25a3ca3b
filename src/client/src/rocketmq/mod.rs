//! The metadata of a RocketMQ broker. An import reads it from files, and a move requests it.

mod attributes;
mod conf;
pub mod tables;
mod topics;

pub use self::attributes::DroppedAttributes;
pub use self::conf::{BY_KEY, BrokerConf, LMQ};
pub use self::topics::{is_built_in, is_checkpoint, is_internal};
