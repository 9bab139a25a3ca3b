//! Runs the shell commands of the READMEs and of the getting-started page against the built binary.
//!
//! Each line of an `sh` code block is one command. The two Cargo commands are not run by Cargo:
//!
//! - `cargo run -- ARGS` starts the binary in the background. `--base-port` is added, so that the
//!   group cannot collide with other tests or with a developer's own group.
//! - `cargo test` would recurse, so the test only checks that CI runs the same command.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread::sleep;
use std::time::Instant;

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};

use super::{read, root};
use crate::common::demo_group::DemoGroup;
use crate::common::prelude::*;

/// Generous, because other tests share the machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn shell_commands(page: &str) -> Vec<String> {
    let (mut script, mut in_block) = (String::new(), false);
    for event in Parser::new(&read(&root().join(page))) {
        match event {
            Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(name))) => in_block = &*name == "sh",
            Event::End(TagEnd::CodeBlock) => in_block = false,
            Event::Text(text) if in_block => script.push_str(&text),
            _ => {}
        }
    }
    script.lines().map(str::to_owned).collect()
}

impl DemoGroup {
    fn shell(&self, command: &str) -> Output {
        let mut command = command.to_owned();
        if command.starts_with("quorumlog cluster ") {
            command += &format!(" --base-port {}", self.base_port);
        }
        let directory = Path::new(PROGRAM).parent().expect("a directory").display();
        let path = format!("{directory}:{}", std::env::var("PATH").unwrap_or_default());
        Command::new("sh")
            .args(["-c", &command])
            .current_dir(root())
            .env("PATH", path)
            .env("NAMESRV_ADDR", self.name_servers())
            .stdin(Stdio::null())
            .output()
            .expect("the shell starts")
    }

    /// Runs a command and returns its output. A script is faster than a reader, so this first
    /// waits for the end of any election.
    fn run(&self, command: &str) -> String {
        let started = Instant::now();
        while !self.shell("quorumlog status").status.success() {
            assert!(started.elapsed() < TIMEOUT, "no leader before `{command}`");
            sleep(POLL_INTERVAL);
        }
        let output = self.shell(command);
        assert!(output.status.success(), "`{command}` failed: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

#[test]
fn the_commands_of_the_readme_and_the_tutorial_work() {
    let tutorial = shell_commands("docs/guides/getting-started.md");
    let [start, test] = &shell_commands("README.md")[..] else {
        panic!("the README must have two commands");
    };
    let table = read(&root().join(".ci/suites.tsv")).replace(" --locked", "");
    let row = format!("\tgate\tshell\t{test}\n");
    assert!(table.contains(&row), "the gate does not run `{test}`");

    // The tutorial begins with the README's first command, and then uses the binary that it built.
    assert_eq!(
        tutorial[..2],
        [start.as_str(), r#"export PATH="$PWD/target/debug:$PATH""#]
    );
    let group = DemoGroup::start(start.strip_prefix("cargo run -- ").expect(start));
    let starts_master = |command: &String| command.contains("cluster --slaves");
    let (first, second) = tutorial.split_at(tutorial.iter().position(starts_master).unwrap());
    let outputs = Vec::from_iter(first[2..].iter().map(|command| group.run(command)));
    // The last commands read the topic after the leader was killed, and restart that node.
    let [.., messages, restarted, _status] = &outputs[..] else {
        panic!("the tutorial has too few commands");
    };
    assert!(restarted.contains("it has caught up"), "{restarted}");
    for body in ["one", "two", "three", "four"] {
        assert!(messages.contains(body), "{body} is missing:\n{messages}");
    }

    drop(group);
    let group = DemoGroup::start(second[0].strip_prefix("quorumlog ").unwrap());
    assert!(group.output.contains("by 2 replica(s)"), "{}", group.output);
    let output: String = second[1..]
        .iter()
        .map(|command| group.run(command))
        .collect();
    assert!(output.contains("by 1 replica(s)"), "{output}");
}
