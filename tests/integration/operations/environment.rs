//! The commands that read configuration keys from environment variables.

use crate::common::prelude::*;

#[test]
fn commands_apply_the_variables_and_hide_their_secrets() {
    let dir = tempfile::tempdir().expect("a directory");
    let text = "storePathRootDir=data\nbindAddress=127.0.0.1\nlistenPort=1\n";
    std::fs::write(dir.path().join("f"), text).expect("a file");
    let run = |words: &str, (name, value): (&str, &str)| {
        cli(words)
            .current_dir(&dir)
            .env("QUORUMLOG_TLS_SERVER_KEY_PASSWORD", "hunter2")
            .env("QUORUMLOG_PASSWORD", "hunter2")
            .env(name, value)
            .finish()
    };
    let master = ("QUORUMLOG_BROKER_ROLE", "SYNC_MASTER");
    let servers = ("QUORUMLOG_NAMESRV_ADDR", "no-port");
    let port = ("QUORUMLOG_LISTEN_PORT", "x");
    for (words, variable, expected) in [
        ("config check f", master, "a master"),
        ("promote f", master, "QUORUMLOG_BROKER_ROLE would override"),
        ("serve -c f", servers, "QUORUMLOG_NAMESRV_ADDR: namesrvAddr"),
        ("serve -c f -n flag", servers, "namesrvAddr: flag"),
        ("namesrv", port, "QUORUMLOG_LISTEN_PORT: listenPort=x"),
        ("bundle -c f --out b.tar", master, "b.tar: "),
    ] {
        let output = run(words, variable);
        assert!(
            output.contains(expected) && !output.contains("hunter2"),
            "{words}: {output}"
        );
    }
    let bundle = std::fs::read(dir.path().join("b.tar")).expect("a bundle");
    let bundle = String::from_utf8_lossy(&bundle);
    assert!(bundle.contains("QUORUMLOG_BROKER_ROLE=SYNC_MASTER") && !bundle.contains("hunter2"));
}
