//! Admin commands, drills, listeners and log output.

mod admin;
mod drill;
mod listeners;
mod output;
mod smoke;
