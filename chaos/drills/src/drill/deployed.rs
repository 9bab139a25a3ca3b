//! Drills that start their own deployment, and measure it through an application.

pub mod applications;
mod guarantees;
pub mod procedures;
pub mod rig;
mod site_loss;
