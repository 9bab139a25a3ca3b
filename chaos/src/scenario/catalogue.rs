//! The catalogue of scenarios: `chaos/scenarios.tsv` says what each is and states its property; here is which code
//! does it.

use clap::ValueEnum;

use super::network::{links, partition, peers};
use super::process::{clock, graceful, kill, pause, starve, syscall};
use super::storage::directory::Lack;
use super::{Fault, Result, Run, clients, invalid, kinds, operator, storage};
use crate::checker::Floor;
use crate::cluster::doctor::Facility;
use crate::cluster::switch::isolated;

/// How often a scenario is run: each tier has the scenarios of the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Tier {
    /// Part of `cargo test`: seconds.
    Smoke,
    /// Before every merge: ten minutes.
    Ci,
    /// An hour.
    Nightly,
    /// Every row.
    Release,
}

/// One scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// Rows of the fault catalogue that it covers.
    pub rows: Vec<&'static str>,
    /// The smallest tier that it is part of.
    pub tier: Tier,
    /// What it cannot run without. With namespaces each node has a network of its own, else all are on loopback.
    pub needs: Vec<Facility>,
    pub nodes: usize,
    /// A run below this proves nothing.
    pub floor: Floor,
    /// The property it states, one sentence.
    pub about: &'static str,
}

/// All scenarios, in the order of the catalogue.
pub fn all() -> Vec<Scenario> {
    let lines = include_str!("../../scenarios.tsv").lines();
    let scenarios = lines.filter(|line| !line.starts_with('#'));
    scenarios.map(scenario).collect()
}

/// The scenario of this name.
pub fn find(name: &str) -> Option<Scenario> {
    all().into_iter().find(|scenario| scenario.name == name)
}

fn scenario(line: &'static str) -> Scenario {
    let fields: Vec<&str> = line.split('\t').collect();
    let [name, rows, tier, needs, numbers @ .., about] = &fields[..] else {
        panic!("too few fields: {line}");
    };
    let numbers: Vec<usize> = numbers.iter().flat_map(|text| text.parse()).collect();
    let [nodes, acknowledged, faults, leader_changes, refused] = numbers[..] else {
        panic!("five numbers are wanted: {line}");
    };
    let needs = needs.split(' ').filter(|name| *name != "-");
    let facility = |name| Facility::from_str(name, false).expect("a facility");
    Scenario {
        name,
        rows: rows.split(' ').collect(),
        tier: Tier::from_str(tier, false).expect("a tier"),
        needs: needs.map(facility).collect(),
        nodes,
        floor: Floor {
            acknowledged,
            faults,
            leader_changes,
            refused,
            observations: 1,
            last_drains: 1,
            dumps: nodes,
            ..Floor::default()
        },
        about,
    }
}

/// Starts the cluster with [`Run::start`], hurts it, and checks what only the scenario knows. Returns with the faults over or
/// not: the runner heals, drains and checks the history afterwards.
pub async fn perform(name: &str, run: &mut Run) -> Result {
    match name {
        "leader-kill" => kill::leader_kill(run).await,
        "follower-kill" => kill::hurt_followers(run, |at| Fault::Kill(vec![at])).await,
        "kill-all" => kill::kill_all(run).await,
        "kill-while-starting" => kill::kill_while_starting(run).await,
        "syscall-kill" => syscall::syscall_kill(run, 2, 1).await,
        "syscall-kill-each" => syscall::syscall_kill(run, 12, 3).await,
        "leader-pause" => pause::leader_pause(run, &[500, 2_000, 6_000]).await,
        "leader-pause-long" => pause::leader_pause(run, &[10_000, 60_000]).await,
        "follower-pause" => kill::hurt_followers(run, |at| Fault::Pause(vec![at])).await,
        "majority-pause" => pause::majority_pause(run).await,
        "pause-all" => pause::pause_all(run).await,
        "leader-stutter" => pause::leader_stutter(run).await,
        "leader-stop" => graceful::leader_stop(run).await,
        "rolling-restart" => graceful::rolling_restart(run).await,
        "out-of-memory" => starve::out_of_memory(run).await,
        "starved-leader" => starve::starved_leader(run).await,
        "dead-core" => starve::dead_core(run).await,
        "leader-isolated" => partition::leader_isolated(run).await,
        "follower-isolated" => kill::hurt_followers(run, |at| Fault::Cut(isolated(at, 3))).await,
        "leader-one-way" => partition::one_way(run, true).await,
        "follower-one-way" => partition::one_way(run, false).await,
        "bridge" => partition::bridge(run).await,
        "flapping" => partition::flapping(run).await,
        "all-isolated" => partition::all_isolated(run).await,
        "client-cut" => partition::client_cut(run).await,
        "late-packets" => links::late_packets(run).await,
        "lost-packets" => links::lost_packets(run).await,
        "thin-link" => links::thin_link(run).await,
        "reset-storm" => links::reset_storm(run).await,
        "half-open" => links::half_open(run).await,
        "strangers" => peers::strangers(run).await,
        "other-groups-node" => peers::other_groups_node(run).await,
        "flipped-bits" => peers::flipped_bits(run).await,
        "old-routes" => peers::old_routes(run).await,
        "power-cut-one" => storage::power::one(run).await,
        "power-cut-all" => storage::power::all(run).await,
        "power-cut-then-pause" => storage::power::then_pause(run).await,
        "power-cut-votes" => storage::power::votes(run).await,
        "torn-tail-one" => storage::tail::one_replica(run).await,
        "torn-tail-all" => storage::tail::all_replicas(run).await,
        "torn-tail-bytes" => storage::trial::run(run, 31).await,
        "torn-tail-every-byte" => storage::trial::run(run, 1).await,
        "flip-in-active" => storage::damage::in_active(run, 1).await,
        "flip-in-sealed" => storage::damage::in_sealed(run).await,
        "flip-under-leader" => storage::damage::under_leader(run).await,
        "flip-helix" => storage::damage::different_entries(run).await,
        "flip-on-majority" => storage::damage::in_active(run, 2).await,
        "hundred-flips" => storage::rot::flips(run, 100).await,
        "index-damage" => storage::beside::index(run).await,
        "vote-damage" => storage::beside::vote(run).await,
        "checkpoint-damage" => storage::beside::checkpoint(run).await,
        "wiped-directory" => storage::directory::lacking(run, Lack::Everything).await,
        "missing-newest-segment" => storage::directory::lacking(run, Lack::NewestSegment).await,
        "lost-directory-others-up" => storage::directory::others_up(run).await,
        "foreign-directory" => storage::directory::foreign(run).await,
        "missing-old-segment" => storage::directory::missing_old(run).await,
        "disk-full-follower" => storage::full::follower(run).await,
        "disk-full-leader" => storage::full::leader(run).await,
        "disk-full-all" => storage::full::all(run).await,
        "no-room-for-segment" => storage::full::segment_roll(run).await,
        "no-room-for-vote" => storage::full::vote(run).await,
        "write-or-sync-error" => storage::errors::write_or_sync(run).await,
        "fsyncgate" => storage::errors::fsyncgate(run).await,
        "read-error" => storage::errors::read_error(run).await,
        "read-only" => storage::errors::read_only(run).await,
        "interrupted-and-short" => storage::errors::interrupted(run).await,
        "stall-follower" => storage::slow::follower(run, &[1, 5]).await,
        "stall-follower-long" => storage::slow::follower(run, &[30]).await,
        "stall-leader" => storage::slow::leader(run).await,
        "stall-majority" => storage::slow::majority(run).await,
        "disk-ratios" => storage::retention::disk_ratios(run).await,
        "snapshot-damage" => storage::retention::damaged(run).await,
        "slow-disk" => storage::slow::slow(run).await,
        "wall-clock-jumps" => clock::jumps(run).await,
        "monotonic-gap" => pause::leader_pause(run, &[700, 2_000, 5_000]).await,
        "delayed-and-clock" => clock::delayed(run).await,
        "few-descriptors" => clients::descriptors::few_descriptors(run).await,
        "idle-clients" => clients::idle::idle_clients(run).await,
        "malformed-frames" => clients::nonsense::malformed_frames(run).await,
        "size-limits" => clients::sizes::size_limits(run).await,
        "unread-replies" => clients::pipelined::unread_replies(run).await,
        "one-byte-fragments" => clients::fragments::one_byte_fragments(run).await,
        "thundering-reconnect" => clients::reconnect::thundering_reconnect(run).await,
        "malicious-commands" => clients::admin::malicious_commands(run).await,
        "retry-after-unknown" => clients::retries::retry_after_unknown(run).await,
        "first-commits" => clients::offsets::first_commits(run).await,
        "voters-changed" => operator::voters(run).await,
        "hand-overs" => operator::hand_overs(run).await,
        "snapshot-for-emptied" => storage::retention::emptied(run).await,
        "snapshot-for-outdated" => storage::retention::outdated(run).await,
        "snapshot-crashes" => storage::retention::crashes(run).await,
        "snapshot-when-idle" => storage::retention::idle(run).await,
        "rolling-upgrade" => graceful::rolling_upgrade(run).await,
        "newer-version" => storage::damage::newer_version(run).await,
        "topics-in-failover" => operator::topics(run).await,
        "backup-and-restore" => operator::backup(run).await,
        "kill-in-transactions" => kinds::waiting::transactions(run).await,
        "kill-in-delays" => kinds::waiting::delays(run).await,
        "kill-in-timers" => kinds::waiting::timers(run).await,
        "kill-in-retries" => kinds::waiting::retries(run).await,
        "kill-in-pop" => kinds::consumers::pop(run, false).await,
        "kill-in-pop-orderly" => kinds::consumers::pop(run, true).await,
        "kill-in-orderly" => kinds::consumers::orderly(run).await,
        _ => Err(invalid(format!("{name} has no code"))),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_every_scenario_has_its_code_its_rows_and_its_property() {
        let all = all();
        let names: BTreeSet<_> = all.iter().map(|each| each.name).collect();
        assert_eq!(names.len(), all.len());
        let code = include_str!("catalogue.rs");
        let named = |line: &str| {
            Some(
                line.trim()
                    .strip_prefix('"')?
                    .split_once("\" =>")?
                    .0
                    .to_owned(),
            )
        };
        let done: Vec<String> = code.lines().filter_map(named).collect();
        assert_eq!(done, all.iter().map(|each| each.name).collect::<Vec<_>>());
        for scenario in all {
            assert!(!scenario.rows.is_empty(), "{}", scenario.name);
            assert!(scenario.about.len() > 20, "{}", scenario.name);
        }
    }

    #[test]
    fn every_row_of_the_fault_catalogue_that_had_a_scenario_has_one() {
        let rows: BTreeSet<String> = all()
            .iter()
            .flat_map(|scenario| &scenario.rows)
            .map(|row| (*row).to_owned())
            .collect();
        // Row C3 is the simulation's, O7 the soak's; chaos/README.md has them all.
        let families = [
            ("P", 13),
            ("N", 14),
            ("D", 25),
            ("C", 4),
            ("R", 10),
            ("K", 7),
            ("O", 10),
        ];
        let numbered = |(family, last): (&str, u32)| {
            let rows = (1..=last).map(|row| format!("{family}{row}"));
            rows.collect::<Vec<_>>()
        };
        let mut wanted: BTreeSet<String> = families.into_iter().flat_map(numbered).collect();
        wanted.remove("C3");
        wanted.remove("O7");
        assert_eq!(rows, wanted);
    }
}
