//! Runs the server processes of a real RocketMQ.

use std::process::{Command, Stdio};

use super::script::java_libraries;
use crate::common::prelude::*;

/// RocketMQ's name server or broker, by its main class.
pub fn start(class: &str, keys: &str, dir: &std::path::Path) -> Running {
    let conf = dir.join(format!("{class}.conf"));
    std::fs::write(&conf, keys).expect("a file");
    let opened = ["java.nio", "sun.nio.ch", "jdk.internal.ref"];
    let process = Command::new("java")
        .args(opened.map(|package| format!("--add-opens=java.base/{package}=ALL-UNNAMED")))
        .arg(format!("-Duser.home={}", dir.display()))
        .args([
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-Xmx512m",
            "-cp",
        ])
        .arg(java_libraries())
        .arg(format!("org.apache.rocketmq.{class}"))
        .arg("-c")
        .arg(conf)
        .env("ROCKETMQ_HOME", dir)
        .env("HOME", dir)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    Running(process.expect("java"))
}
