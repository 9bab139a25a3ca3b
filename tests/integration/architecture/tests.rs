//! Small source trees that break the rules, to prove that each rule can fail.

use super::rules::{self, Violations};
use super::sources::Sources;

fn parse(list: &[(&str, &str)]) -> Sources {
    let owned = |(name, text): &(&str, &str)| (name.to_string(), text.to_string());
    Sources::parse(&list.iter().map(owned).collect())
}

#[track_caller]
fn assert_found(found: Violations, expected: &[&str]) {
    assert_eq!(Vec::from_iter(found), expected);
}

#[test]
fn an_import_is_found_wherever_it_is_written() {
    for code in [
        "use crate::high::X;",
        "use crate::{high::{X as Z}};",
        "fn f(_: Vec<super::high::X>) {}",
        "fn f() { use crate::high::X; }",
        "fn f() { assert!(g(&crate::high::X)); }",
        "macro_rules! m { () => { $crate::high::X } }",
        "mod inner { type Y = super::super::high::X; }",
        "#[cfg(test)]\nmod tests;\nuse crate::high::X;",
    ] {
        let sources = parse(&[("low.rs", code), ("high.rs", "use crate::low::Y;")]);
        let expected = "high imports low::Y; low imports high::X";
        assert_found(rules::import_cycles(&sources), &[expected]);
    }
}

#[test]
fn test_code_comments_and_strings_are_not_imports() {
    let low = "#[cfg(test)] mod fake; #[cfg(test)] mod tests { use crate::high::X; }
        /// [`crate::high::X`]
        pub(in crate::high) const A: &str = \"crate::high::X\";";
    let sources = parse(&[
        ("low.rs", low),
        ("low/fake.rs", "use crate::high::X;"),
        ("high.rs", "use crate::low::A;"),
    ]);
    assert_found(rules::import_cycles(&sources), &[]);
}

#[test]
fn a_cycle_of_three_files_is_found_through_a_reexport() {
    let cycles = |last| {
        rules::import_cycles(&parse(&[
            ("lib.rs", "pub use self::a::A;"),
            ("a.rs", "use crate::b::B;"),
            ("b.rs", "use crate::c::C;"),
            ("c.rs", last),
        ]))
    };
    assert_found(cycles(""), &[]);
    assert_found(
        cycles("use crate::A;"),
        &["a imports b::B; b imports c::C; c imports a::A"],
    );
}

#[test]
fn a_cycle_between_folders_is_found_without_a_cycle_between_files() {
    let sources = parse(&[
        ("a/one.rs", "use crate::b::one::X;"),
        ("a/two.rs", ""),
        ("b/one.rs", ""),
        ("b/two.rs", "use crate::a::two::Y;"),
    ]);
    let expected = "a::one imports b::one::X; b::two imports a::two::Y";
    assert_found(rules::import_cycles(&sources), &[expected]);
}

#[test]
fn a_cycle_between_a_module_and_its_child_is_found() {
    let sources = parse(&[
        ("a/mod.rs", "fn f() { b::g() }"),
        ("a/b.rs", "use super::X;"),
    ]);
    assert_found(
        rules::import_cycles(&sources),
        &["a imports a::b::g; a::b imports a::X"],
    );
}

#[test]
fn an_import_of_the_harness_is_found_outside_its_commands() {
    let sources = parse(&[
        ("cli/drill/mod.rs", "pub use quorumlog_drills::Drill;"),
        ("cli/drills.rs", "use super::drill::Drill;"),
        ("node.rs", "fn f() { quorumlog_drills::wire::resolve() }"),
    ]);
    assert_found(
        rules::harness_imports(&sources, &["cli::drill"]),
        &[
            "cli::drills imports quorumlog_drills",
            "node imports quorumlog_drills",
        ],
    );
}

#[test]
fn remoting_is_found_in_a_data_plane_handler() {
    for (code, expected) in [
        (
            "use quorumlog_protocol::codes::response;",
            "imports quorumlog_protocol::codes",
        ),
        (
            "use quorumlog_protocol as protocol; type E = protocol::header::Ext;",
            "imports quorumlog_protocol::header",
        ),
        (
            "use crate::api::Response;",
            "imports quorumlog_protocol::frame",
        ),
        ("fn f(request: R) { request.frame.len(); }", "reads .frame"),
        ("fn f(request: R) { dbg!(request.frame); }", "reads .frame"),
        ("fn f(Request { frame, .. }: Request) {}", "reads .frame"),
    ] {
        let sources = parse(&[
            (
                "api.rs",
                "pub use quorumlog_protocol::frame::Reply as Response;",
            ),
            ("handlers/admin/topics.rs", code),
            ("handlers/produce/send.rs", code),
        ]);
        let expected = format!("handlers::produce::send {expected}");
        assert_found(rules::remoting_in_data_plane(&sources), &[&expected]);
    }
}

#[test]
fn open_fields_are_found() {
    let state = "pub struct A { a: u8, pub(super) b: u8, pub(crate) c: u8 }";
    let found = rules::feature_fields(&parse(&[("handlers/a/state.rs", state)]), &["a", "b"]);
    assert_found(found, &["a exposes .c", "b has no state.rs"]);
}
