use super::*;
use crate::measure::acknowledged_at;

const MS: u64 = 1_000_000;

#[test]
fn recovery_fails_only_if_the_last_outage_never_ends() {
    let dense = |from: u64| (from..=2000).step_by(10);
    let until = 2001 * MS;
    for (name, at, expected) in [
        (
            "two outages with one acknowledgement between",
            [0, 300, 600].into_iter().chain(dense(600)).collect(),
            (2, Verdict::Held),
        ),
        (
            "one temporary and one permanent outage",
            (0..500).chain(1200..1300).step_by(10).collect(),
            (2, Verdict::Broken),
        ),
        (
            "one permanent outage",
            (0..1000).step_by(10).collect(),
            (1, Verdict::Broken),
        ),
        ("none", dense(0).collect::<Vec<_>>(), (0, Verdict::Unjudged)),
    ] {
        let damages = damages(&acknowledged_at(at), &[], until);
        let found = service(&damages, None);
        assert_eq!(
            (damages.len(), found.verdict),
            expected,
            "{name}: {}",
            found.found
        );
        let hidden = service(&damages, Some("n9"));
        assert_eq!(hidden.verdict, Verdict::Unjudged, "{name}");
    }
}

#[test]
fn a_failed_hook_is_reported_and_inconclusive() {
    let measured = acknowledged_at((0..=2000).step_by(10));
    let hook = |ms: u64, failed: Option<&str>| Hooked {
        label: "hook: x".to_owned(),
        start: ms * MS,
        failed: failed.map(str::to_owned),
    };
    for (failed, expected) in [
        (None, Verdict::Held),
        (Some("`x` ended"), Verdict::Unjudged),
    ] {
        let damages = damages(&measured, &[hook(500, None), hook(1000, failed)], 2001 * MS);
        assert_eq!(service(&damages, None).verdict, expected);
        assert_eq!(damages[1].run.problem.as_deref(), failed);
    }
}
