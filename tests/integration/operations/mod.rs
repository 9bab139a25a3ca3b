//! Admin commands, drills, listeners, monitoring and log output.

mod admin;
mod drill;
mod listeners;
mod monitoring;
mod output;
mod smoke;
