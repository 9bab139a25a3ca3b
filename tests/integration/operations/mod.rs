//! Admin commands, drills, listeners and log output.

mod admin;
mod drill;
mod output;
mod smoke;
