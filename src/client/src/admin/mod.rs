//! The admin requests of the command line and of the moves. Each function only builds a
//! [`Call`](crate::Call).

mod accounts;
mod decoding;
mod groups;
mod messages;
mod name_servers;
mod nodes;
mod offsets;
mod topics;

pub use self::accounts::*;
pub use self::groups::*;
pub use self::messages::*;
pub use self::name_servers::*;
pub use self::nodes::*;
pub use self::offsets::*;
pub use self::topics::*;
