//! Runs the server processes of a real RocketMQ.

use std::process::{Child, Command, Stdio};

use super::script::java_libraries;

/// A RocketMQ process. Dropping it kills the process.
pub struct RocketMq(pub Child);

impl Drop for RocketMq {
    fn drop(&mut self) {
        // Both calls fail if the process has already exited.
        let _ended = self.0.kill();
        let _ended = self.0.wait();
    }
}

/// RocketMQ's name server or broker, by its main class.
pub fn start(class: &str, keys: &str, dir: &std::path::Path) -> RocketMq {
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
    RocketMq(process.expect("java"))
}
