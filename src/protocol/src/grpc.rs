//! The messages of RocketMQ's gRPC protocol, `apache.rocketmq.v2.MessagingService`.
//!
//! The definitions are written by hand, so that the build needs no `protoc`. Fields that the broker
//! does not use are omitted. The suite `grpc-python` in `tests/clients` compares the definitions
//! with the descriptors of the official client.

mod definition;
mod service;
#[cfg(feature = "testing")]
pub mod test_client;

pub use self::definition::*;
pub use self::service::*;
use super::frame::truncate_remark;

/// The part of a call's path that precedes the name of the method.
pub const PATH_PREFIX: &str = "/apache.rocketmq.v2.MessagingService/";

impl Code {
    /// Returns a status with this code. The message may quote the request, so it is truncated.
    pub fn because(self, message: impl Into<String>) -> Status {
        Status {
            code: self.into(),
            message: truncate_remark(message.into()),
        }
    }

    /// Returns the name of a code in snake case, as RocketMQ's metrics have it.
    pub fn name_of(code: i32) -> String {
        let name = format!("{:?}", Code::try_from(code).unwrap_or(Code::Unspecified));
        let separator = |letter: char| letter.is_uppercase().then_some('_');
        let separated = |letter| separator(letter).into_iter().chain([letter]);
        String::from_iter(name.chars().flat_map(separated).skip(1)).to_lowercase()
    }
}

impl Status {
    /// Returns the status of a success.
    pub fn ok() -> Status {
        Code::Ok.because("OK")
    }
}

impl Resource {
    /// Returns a resource without a namespace.
    pub fn named(name: &str) -> Resource {
        Resource {
            resource_namespace: String::new(),
            name: name.to_string(),
        }
    }
}

/// Defines the conversions of a type with seconds and nanoseconds.
macro_rules! in_milliseconds {
    ($($name:ident),*) => {$(
        impl $name {
            /// Converts from milliseconds.
            pub fn from_ms(ms: i64) -> $name {
                $name {
                    seconds: ms.div_euclid(1000),
                    nanos: ms.rem_euclid(1000) as i32 * 1_000_000,
                }
            }

            /// Converts to milliseconds. The result saturates.
            pub fn ms(&self) -> i64 {
                let ms = self.seconds.saturating_mul(1000);
                ms.saturating_add(i64::from(self.nanos) / 1_000_000)
            }
        }
    )*};
}

in_milliseconds!(Timestamp, Duration);
