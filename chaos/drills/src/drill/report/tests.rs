use super::*;
use crate::history::{Event, What};
use crate::measure::{LABEL, Measured, NODES};

const MS: u64 = 1_000_000;

/// Returns the samples of one second of writes to three nodes. All are acknowledged except from 300
/// to 500 ms.
fn measured() -> Measured {
    let mut measured = Measured::default();
    measured.writes = (0..300u64)
        .map(|number| {
            let begun = number * 3_333_333;
            let why = "{{DATA}}".into();
            Sample {
                to: format!("n{}", number % 3).into(),
                begun,
                done: begun + MS,
                end: match begun / MS {
                    300..400 => End::Unknown { code: 0, why },
                    400..500 => End::Refused { code: 1, why },
                    _ => End::Good,
                },
            }
        })
        .collect();
    let argument = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    let (fault, node) = ("kill".to_owned(), "n1".to_owned());
    let says = |role| What::Obs {
        node: node.clone(),
        table: [("raftRole", role), ("raftTerm", "3")].map(argument).into(),
    };
    let killed = What::Start {
        fault: fault.clone(),
        args: [(LABEL, "kill n1 <b>&\""), (NODES, "n1, n2")]
            .map(argument)
            .into(),
        result: Default::default(),
    };
    for (ms, what) in [
        (0, says("leader")),
        (300, killed),
        (700, What::End { fault }),
        (900, says("follower")),
    ] {
        measured.add(&Event {
            t: ms * MS,
            a: String::new(),
            op: 0,
            what,
        });
    }
    measured
}

fn report() -> Report {
    let names = ["n0", "n1", "n2"];
    let runs = vec![Run {
        number: 1,
        to_ms: 1000.0,
        hit: "n1 (leader) </script><script>alert(1)</script>".to_owned(),
        downtime_ms: Some(201.0),
        ..Run::default()
    }];
    Report {
        version: VERSION,
        tool: "quorumlog 0".to_owned(),
        command: "quorumlog drill leader-kill".to_owned(),
        begun_ms: 1_700_000_000_000,
        took_ms: 1000.0,
        target: Target::default(),
        verdict: Verdict::Held,
        focus: 0,
        overall: BTreeMap::new(),
        drills: vec![Drill {
            name: "leader-kill".to_owned(),
            figures: figures(&runs, &Run::default()),
            answers: answers(&measured().writes),
            timeline: Timeline::build(&measured(), &names, 0, 1_000_000_000),
            runs,
            ..Drill::default()
        }],
    }
}

#[test]
fn the_timeline_counts_every_attempt_once() {
    let names = ["n0", "n1", "n2"];
    let timeline = Timeline::build(&measured(), &names, 0, 1_001_000_000);
    let sum = |of: &[u32]| of.iter().sum::<u32>();
    assert_eq!(
        sum(&timeline.acks) + sum(&timeline.refusals) + sum(&timeline.unknowns),
        300
    );
    assert_eq!(sum(&timeline.refusals), 30);
    assert_eq!(timeline.bucket_ms, 20);
    assert_eq!(timeline.acks.len(), timeline.nodes[2].answers.len());
    assert_eq!(timeline.faults[0].nodes, ["n1", "n2"]);
    let roles: Vec<&str> = timeline.nodes[1]
        .roles
        .iter()
        .map(|span| span.role.as_str())
        .collect();
    assert_eq!(roles, ["leader", "silent", "follower"]);
}

#[test]
fn a_long_timeline_has_wider_buckets_and_not_more_of_them() {
    let hour = 3_600_000_000_000;
    let timeline = Timeline::build(&measured(), &[], 0, hour);
    assert!(timeline.acks.len() <= 15_001, "{}", timeline.acks.len());
    assert_eq!(timeline.bucket_ms, 500);
}

#[test]
fn the_combined_verdict_is_the_worst_that_was_not_skipped() {
    use Verdict::{Broken, Held, Skipped, Unjudged};
    for (all, expected) in [
        (vec![], Skipped),
        (vec![Held, Skipped], Held),
        (vec![Held, Unjudged], Unjudged),
        (vec![Held, Verdict::Slow], Verdict::Slow),
        (vec![Verdict::Slow, Broken], Broken),
        (vec![Unjudged, Broken, Held], Broken),
    ] {
        assert_eq!(Verdict::of(all.clone()), expected, "{all:?}");
    }
    assert_eq!(
        [Held, Broken, Unjudged, Skipped].map(Verdict::exit_code),
        [0, 1, 2, 2]
    );
}

/// Returns one drill per verdict, each with one guarantee `rpo` that has the same verdict.
fn drills(verdicts: &[Verdict]) -> Vec<Drill> {
    let drill = |(at, verdict): (usize, &Verdict)| Drill {
        name: format!("d{at}"),
        verdict: *verdict,
        promises: vec![Guarantee::new("rpo", "", *verdict, String::new())],
        ..Drill::default()
    };
    verdicts.iter().enumerate().map(drill).collect()
}

#[test]
fn the_report_opens_on_the_worst_drill_and_an_inconclusive_drill_hides_no_result() {
    use Verdict::{Broken, Held, Skipped, Slow, Unjudged};
    for (verdicts, first, combined, unchecked) in [
        (vec![Skipped, Held, Held], 1, Held, vec![]),
        (vec![Held, Unjudged, Held], 1, Held, vec!["d1"]),
        (vec![Held, Unjudged, Slow, Broken], 3, Broken, vec!["d1"]),
        (vec![Held, Slow], 1, Slow, vec![]),
        (vec![Skipped, Unjudged], 1, Unjudged, vec!["d1"]),
    ] {
        let drills = drills(&verdicts);
        let found = &overall(&drills)["rpo"];
        assert_eq!(
            (focus(&drills), found.verdict),
            (first, combined),
            "{verdicts:?}"
        );
        assert_eq!(found.unchecked_in, unchecked, "{verdicts:?}");
    }
}

#[test]
fn a_statistic_has_percentiles_and_compares_p99_with_the_goal() {
    let runs: Vec<Run> = (1..=100u32)
        .map(|number| Run {
            downtime_ms: (number > 1).then(|| f64::from(number)),
            ..Run::default()
        })
        .collect();
    let goals = Run {
        downtime_ms: Some(98.5),
        ..Run::default()
    };
    let [found] = <[Statistic; 1]>::try_from(figures(&runs, &goals)).unwrap();
    assert_eq!(
        (found.n, found.p50_ms, found.p99_ms, found.max_ms),
        (99, 51.0, 100.0, 100.0)
    );
    assert!(!found.goal.unwrap().met);
}

#[test]
fn the_json_is_read_back_as_it_was_written() {
    let dir = tempfile::tempdir().unwrap();
    report().write(dir.path()).unwrap();
    let text = fs_err::read_to_string(dir.path().join("report.json")).unwrap();
    let read: Report = serde_json::from_str(&text).unwrap();
    assert_eq!(read.version, VERSION);
    assert_eq!(
        read.drills[0].timeline.acks,
        report().drills[0].timeline.acks
    );
}

#[test]
fn the_page_is_self_contained() {
    let page = page(&report());
    for outside in ["http://", "https://", "//cdn", "@import", "url(", "src="] {
        assert!(!page.contains(outside), "{outside}");
    }
}

#[test]
fn the_page_is_well_formed_whatever_texts_it_shows() {
    let page = page(&report());
    let mut open = Vec::new();
    let mut rest = page.as_str();
    while let Some(at) = rest.find('<') {
        rest = &rest[at + 1..];
        let end = rest.find('>').expect("the end of the tag");
        let tag = &rest[..end];
        rest = &rest[end + 1..];
        if tag.starts_with('!') || tag.ends_with('/') {
            continue;
        }
        if let Some(name) = tag.strip_prefix('/') {
            assert_eq!(open.pop().as_deref(), Some(name));
            continue;
        }
        let name = tag.split_whitespace().next().expect("a name").to_owned();
        // The content of these elements is raw text up to the closing tag.
        if matches!(name.as_str(), "script" | "style") {
            let close = format!("</{name}>");
            let len = rest.find(&close).expect("a closing tag");
            rest = &rest[len + close.len()..];
            continue;
        }
        open.push(name);
    }
    assert_eq!(open, Vec::<String>::new());
}

#[test]
fn the_pages_data_is_the_report() {
    let page = page(&report());
    let (_, data) = page.split_once(r#"id="data">"#).unwrap();
    let (data, _) = data.split_once("</script>").unwrap();
    let read: Report = serde_json::from_str(data).unwrap();
    assert!(read.drills[0].runs[0].hit.ends_with("</script>"));
    let answer = &read.drills[0].answers[0];
    assert_eq!((answer.remark.as_str(), answer.count), ("{{DATA}}", 30));
}

#[test]
fn every_quantity_is_a_field_of_a_repetition_and_is_documented() {
    let page = include_str!("../../../../../docs/guides/drills.md")
        .replace('`', "")
        .to_lowercase();
    for quantity in &QUANTITIES {
        let Quantity {
            id,
            name,
            definition,
            of,
        } = quantity;
        let mut run = serde_json::to_value(Run::default()).unwrap();
        run[*id] = 7.into();
        assert_eq!(of(&serde_json::from_value(run).unwrap()), Some(7.0), "{id}");
        let row = format!("| {name} | {id} | {definition} |").to_lowercase();
        assert!(page.contains(&row), "{row}");
    }
}
