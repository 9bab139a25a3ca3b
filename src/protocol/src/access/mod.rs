//! RocketMQ's ACL 2.0: users, their policies, and the signatures of their requests.
//!
//! This module is pure. The [`Users`] table is part of the replicated state. The node that receives
//! a request verifies its signature, and every node that handles the request checks the [`Grant`]
//! of its user. `docs/guides/security.md` describes the model.

mod grant;
pub mod password;
pub mod plain;
mod policy;
mod secret;
pub mod signature;
mod users;
pub mod wire;

pub use self::grant::{Denied, Grant};
pub use self::policy::{Actions, Entry, Kind, Pattern, Policies, PolicyError, PolicyType};
pub use self::secret::{Credentials, Secret};
pub use self::users::{Change, ChangeError, LoginId, User, UserFields, Users};
