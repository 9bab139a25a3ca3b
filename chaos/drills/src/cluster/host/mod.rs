//! Facilities of the host machine: system commands, cgroups, process statistics, and names for
//! resources that can outlive this process.

pub mod cgroup;
pub mod owner;
pub mod process;
pub mod tool;
pub mod usage;

pub use tool::tool;
