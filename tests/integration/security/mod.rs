//! Access control, TLS, the cluster secret, and hostile clients.

mod cluster_secret;
pub mod fixture;
mod limits;
mod revocation;
mod secrets;
mod tls;
mod tools;
mod walk;
