//! Builds the report of a watch. Each hook counts as one repetition. Without hooks, each outage
//! counts as one repetition.

use super::discover::Found;
use crate::drill::judge::Judged;
use crate::drill::report::timeline::Timeline;
use crate::drill::report::{Drill, Guarantee, Run, Verdict, answers, figures, verdict};
use crate::drill::run::seen;
use crate::drill::scripts::Done;
use crate::measure::{self, Measured, Sample};

/// Minimum time without an acknowledgement that counts as an outage, in nanoseconds.
const OUTAGE: u64 = 200_000_000;

/// A hook that was started.
#[derive(Clone, Debug)]
pub(super) struct Hooked {
    pub label: String,
    pub start: u64,
    /// The error, if the hook failed or did not finish. Its effect is then unknown.
    pub failed: Option<String>,
}

/// The checker's results and the circumstances that limit them.
pub(super) struct Judgement {
    pub judged: Judged,
    /// The reason why the history could not be checked.
    pub reason: Option<String>,
    /// A master that was not probed, because no name server listed it at the start.
    pub unprobed_master: Option<String>,
    /// Whether any group of the cluster had an outage. A group without an outage has then held.
    pub any_outage: bool,
}

/// Returns whether the probe saw an outage before `until`.
pub(super) fn has_outage(measured: &Measured, until: u64) -> bool {
    !damages(measured, &[], until).is_empty()
}

pub(super) fn report(
    found: &Found,
    measured: &Measured,
    hooked: &[Hooked],
    until: u64,
    judgement: Judgement,
) -> Drill {
    let Judgement {
        judged,
        reason,
        unprobed_master,
        any_outage,
    } = judgement;
    let names: Vec<&str> = found.nodes.iter().map(|node| node.name.as_str()).collect();
    let damages = damages(measured, hooked, until);
    let mut promises = judged.promises();
    let mut resumed = service(&damages, unprobed_master.as_deref());
    if any_outage && damages.is_empty() && unprobed_master.is_none() {
        resumed.verdict = Verdict::Held;
    }
    promises.insert(1, resumed);
    let runs: Vec<Run> = damages.into_iter().map(|damage| damage.run).collect();
    Drill {
        what: format!(
            "The group was probed while {}. A write succeeds if any node acknowledges it. Nodes \
             that do not accept writes are shown as refusing.",
            match hooked.len() {
                0 => "faults were injected externally".to_owned(),
                hooks => format!("{hooks} hooks ran"),
            }
        ),
        verdict: verdict(&promises, reason.is_none()),
        reason,
        promises,
        figures: figures(&runs, &Run::default()),
        answers: answers(&measured.writes),
        totals: judged.totals,
        timeline: Timeline::build(measured, &names, 0, until),
        runs,
        ..Drill::default()
    }
}

/// One fault and its measurements.
struct Damage {
    run: Run,
    /// Whether writes were acknowledged again after the fault.
    back: bool,
}

/// Returns one fault per hook, or one per outage if there were no hooks.
fn damages(measured: &Measured, hooked: &[Hooked], until: u64) -> Vec<Damage> {
    let writes = &measured.writes;
    let begun = match hooked {
        [] => {
            let first = writes.iter().find(|sample| sample.is_acknowledged());
            let first = first.map_or(0, |sample| sample.done);
            let outages = measure::windows(writes, first, until, OUTAGE).into_iter();
            let seen = outages.map(|outage| Hooked {
                label: "outage seen by the probe".to_owned(),
                start: outage.start,
                failed: None,
            });
            seen.collect()
        }
        hooked => hooked.to_vec(),
    };
    let ends = begun.iter().skip(1).map(|next| next.start).chain([until]);
    let damage = |(number, (hook, until)): (u32, (&Hooked, u64))| {
        let outages = measure::windows(writes, hook.start, until, OUTAGE);
        let done = Done {
            hit: hook.label.clone(),
            begun: hook.start,
            until,
            by_command: true,
            problem: hook.failed.clone(),
            ..Done::default()
        };
        // Only the last outage can be permanent.
        let is_after = |sample: &Sample, end| sample.is_acknowledged() && sample.done >= end;
        let back = outages.last().is_none_or(|outage| {
            let mut writes = writes.iter();
            writes.any(|sample| is_after(sample, outage.end))
        });
        let run = Run {
            number,
            ..seen(&done, measured)
        };
        Damage { run, back }
    };
    (1..).zip(begun.iter().zip(ends)).map(damage).collect()
}

/// Checks that writes resumed after each fault. No time limit is applied.
fn service(damages: &[Damage], unprobed_master: Option<&str>) -> Guarantee {
    let failed = damages.iter().filter(|damage| damage.run.problem.is_some());
    let failed = failed.count();
    let away = damages.iter().filter(|damage| !damage.back).count();
    let verdict = match (damages.len(), away, failed) {
        // The probe missed the writes that this master could have acknowledged.
        _ if unprobed_master.is_some() => Verdict::Unjudged,
        (_, 1.., _) => Verdict::Broken,
        // There was no fault, or a hook failed and its effect is unknown.
        (0, ..) | (_, _, 1..) => Verdict::Unjudged,
        _ => Verdict::Held,
    };
    let mut found = match damages.len() {
        0 => format!(
            "no fault was observed: writes were never unavailable for {} ms",
            OUTAGE / 1_000_000
        ),
        all => format!("recovered {} of {all} times", all - away),
    };
    if failed > 0 {
        found.push_str(&format!("; {failed} hooks failed"));
    }
    if let Some(name) = unprobed_master {
        found.push_str(&format!(
            "; the times are too long, because {name} became master and was not probed: no name \
             server listed it at the start. A quorumlog group lists its followers only with \
             slaveReadEnable = true"
        ));
    }
    let text = "Writes resumed after each fault";
    Guarantee::new("rto", text, verdict, found)
}

#[cfg(test)]
mod tests;
