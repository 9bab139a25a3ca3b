//! Rules for the whole command tree.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Arg, Command, CommandFactory};

use crate::Cli;

/// Each flag that commands describe in different words: its name, its value names, and the one
/// meaning that all descriptions share. A new use must have that meaning, or another name.
const GLOSSARY: &[(&str, &str, &str)] = &[
    ("accept-loss", "- NAME", "continue without lost messages"),
    ("all", "-", "leave nothing out"),
    ("alone", "-", "lead without unreachable replicas"),
    ("batch", "BATCH", "messages per request"),
    ("broker", "HOST:PORT", "broker addresses"),
    ("broker-name", "NAME", "select one broker group"),
    ("config", "FILE", "a server's configuration file"),
    ("count", "COUNT", "the most messages to print"),
    ("dir", "DIR", "the directory of the command's files"),
    ("dry-run", "-", "change nothing"),
    ("duration", "DURATION", "the length of a measurement"),
    ("exclude-topic", "TOPIC", "do not migrate a topic"),
    ("from", "DIR NAME OLD_BROKER_CONF", "the source of data"),
    ("group", "GROUP", "a group of clients"),
    ("in-flight", "IN_FLIGHT", "open sends of a connection"),
    ("json", "-", "print JSON"),
    ("key", "KEY", "a message key"),
    ("namesrv", "HOST:PORT", "name server addresses"),
    ("out", "DIR FILE", "the path of the result"),
    ("queue", "QUEUE", "a queue id"),
    ("queues", "QUEUES", "the number of queues of a topic"),
    ("rate", "RATE", "messages per second"),
    ("seed", "SEED", "a random seed"),
    ("since", "WHEN", "skip older messages"),
    ("timeout", "DURATION", "the time limit of the command"),
    ("topic", "TOPIC", "a topic name"),
    ("warm-up", "DURATION", "the load before a measurement"),
    ("witness", "-", "the last node is a witness"),
];

/// Servers, the unit of the backups, and commands whose result is a file. All other commands report.
const WITHOUT_REPORT: &str = "serve, namesrv, guard, cluster, init, apply, restore, secure, secret, \
    bundle, man, completions, scheduled-backup";

/// Commands that only read or add, or whose change another command reverses. `drill --on` has its
/// own confirmation flag. `scheduled-backup` runs without a terminal, from a unit or over SSH. All
/// other commands are destructive.
const NOT_DESTRUCTIVE: &str = "serve, namesrv, guard, cluster, status, doctor, bundle, clients, send, \
    read, query, backup, import, init, leader transfer, maintenance, upgrade status, \
    secure, secret, bench, drill, man, completions, log dump, log verify, config check, \
    config get, topic list, topic show, topic create, group list, group lag, group show, \
    group set-mode, dead-letter list, dead-letter show, \
    transaction list, transaction resume, user list, user create, user update, acl list, \
    acl allow, acl deny, broker-group drain, broker-group resume, \
    broker-group backlog, broker-group hold, broker-group forget, scheduled-backup";

/// Returns each visible command that can be run, by its path.
fn commands() -> BTreeMap<String, Command> {
    let (mut found, mut open) = (BTreeMap::new(), vec![(String::new(), Cli::command())]);
    while let Some((path, command)) = open.pop() {
        for child in command.get_subcommands() {
            open.push((format!("{path} {}", child.get_name()), child.clone()));
        }
        if !command.is_subcommand_required_set() && !command.is_hide_set() {
            found.insert(path.trim().to_string(), command);
        }
    }
    assert!(found.contains_key("topic delete"));
    found
}

/// Returns all definitions of each visible long flag.
fn flags() -> BTreeMap<String, Vec<Arg>> {
    let mut flags = BTreeMap::<String, Vec<Arg>>::new();
    for arg in commands().values().flat_map(Command::get_arguments) {
        if !arg.is_positional() && !arg.is_hide_set() {
            let long = arg.get_long().expect("every flag has a long name");
            flags.entry(long.into()).or_default().push(arg.clone());
        }
    }
    flags
}

/// Returns the name of one value of a flag, or `-` if the flag takes no value.
fn value_name(arg: &Arg) -> &str {
    match arg.get_value_names() {
        Some([name]) if arg.get_action().takes_values() => name.split([',', '[']).next().unwrap(),
        _ => "-",
    }
}

fn help(arg: &Arg) -> String {
    arg.get_help().map(ToString::to_string).unwrap_or_default()
}

fn accepts(arg: &Arg, value: &str) -> bool {
    let alone = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let command = Command::new("test").arg(alone);
    command.try_get_matches_from(["test", value]).is_ok()
}

/// Asserts that every command has the flag `long`, except for the commands in the list `exempt`.
fn assert_all_have(long: &str, exempt: &str) {
    let mut lacking = commands();
    lacking.retain(|path, command| {
        let covers = |name: &str| format!("{path} ").starts_with(&format!("{name} "));
        let mut flags = command.get_arguments();
        !exempt.split(", ").any(covers) && !flags.any(|arg| arg.get_long() == Some(long))
    });
    assert!(lacking.is_empty(), "{:?} lack --{long}", lacking.keys());
}

#[test]
fn the_definitions_are_valid() {
    Cli::command().debug_assert();
}

#[test]
fn a_long_flag_has_one_meaning() {
    let mut violations = Vec::new();
    for (long, uses) in flags() {
        let described: BTreeSet<_> = uses
            .iter()
            .map(|arg| (value_name(arg), help(arg)))
            .collect();
        let entry = GLOSSARY.iter().find(|(name, ..)| *name == long);
        let fits = entry.map_or(described.len() == 1, |(_, values, _)| {
            let values: Vec<_> = values.split(' ').collect();
            described.iter().all(|(value, _)| values.contains(value))
        });
        if !fits {
            violations.push(format!("--{long}: {described:?}; glossary: {entry:?}"));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn a_short_flag_stands_for_one_long_flag_in_every_command() {
    let mut longs = BTreeMap::new();
    for (long, uses) in flags() {
        let shorts: BTreeSet<_> = uses.iter().map(Arg::get_short).collect();
        assert_eq!(shorts.len(), 1, "--{long} has the short forms {shorts:?}");
        if let Some(short) = uses[0].get_short() {
            assert_eq!(
                longs.insert(short, long.clone()),
                None,
                "-{short}, --{long}"
            );
        }
    }
    // These two are the flags of RocketMQ's `mqbroker`.
    assert_eq!([&longs[&'n'], &longs[&'c']], ["namesrv", "config"]);
}

#[test]
fn durations_have_one_form() {
    for (long, uses) in flags() {
        for arg in uses
            .iter()
            .filter(|arg| !["-", "WHEN"].contains(&value_name(arg)))
        {
            let names = format!("{long} {}", value_name(arg)).to_lowercase();
            let words = ["duration", "time", "wait", "interval", "seconds", " ms"];
            let is_duration = words.iter().any(|word| names.contains(word))
                || help(arg).contains("seconds")
                || arg.get_value_parser().type_id() == TypeId::of::<Duration>();
            if is_duration {
                assert_eq!(value_name(arg), "DURATION", "--{long}");
                for valid in ["2500ms", "2.5s", "30s", "5m", "1h30m"] {
                    assert!(accepts(arg, valid), "--{long} {valid}");
                }
                for invalid in ["30", "0.5", "soon", "500000000000y"] {
                    assert!(!accepts(arg, invalid), "--{long} {invalid}");
                }
            }
        }
    }
}

#[test]
fn every_command_that_reports_has_json() {
    assert_all_have("json", WITHOUT_REPORT);
}

#[test]
fn every_destructive_command_confirms_and_has_a_dry_run() {
    assert_all_have("yes", NOT_DESTRUCTIVE);
    assert_all_have("dry-run", NOT_DESTRUCTIVE);
}
