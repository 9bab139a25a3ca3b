//! Known differences from the recordings, with reasons. `docs/reference/protocol.md` must list each
//! reason.

use std::collections::BTreeSet;
use std::path::Path;

use quorumlog_sim::scripted::is_real_time;

use super::player::Difference;

/// An expected difference. Unlisted differences fail the test.
struct Expected {
    /// Scenario names, or `*` for any scenario.
    scenarios: &'static [&'static str],
    request: i64,
    /// Descriptions as `compare` produces them. A trailing `*` matches any suffix.
    what: &'static [&'static str],
    /// The reason, worded exactly as in `docs/reference/protocol.md`.
    why: &'static str,
    /// Whether the difference must occur in each listed scenario on real time too.
    is_certain: bool,
}

const fn expected(
    scenarios: &'static [&'static str],
    request: i64,
    what: &'static [&'static str],
    why: &'static str,
) -> Expected {
    Expected {
        scenarios,
        request,
        what,
        why,
        is_certain: true,
    }
}

const EXPECTED: &[Expected] = &[
    expected(
        &["raw_members"],
        203,
        &["body .conflictingTopics is new"],
        "The list of a group's connections names the topics for which its members have different \
         filters",
    ),
    expected(
        &[
            "cpp_push",
            "go_push",
            "j49_rebalance",
            "j55_pop",
            "j55_poporder",
            "j55_timer",
            "j55_tx",
            "j55_push",
            "j55_retry",
            "j55_sql",
            "adm_consumer",
            "go_reqreply",
            "j49_reqreply",
            "j55_hbv2",
            "j55_reqreply",
        ],
        105,
        &["code 17, here 0"],
        "A retry topic has a route before the first heartbeat of its group, because clients would \
         retry only after 30 s",
    ),
    expected(
        &[
            "j49_broadcast",
            "j49_lite",
            "j49_rebalance",
            "j49_send",
            "j49_reqreply",
            "j49_trace",
        ],
        105,
        &["body has *"],
        "An earlier request 327 had cleared the inherit bit of TBW102 on the recorded name server",
    ),
    expected(
        &["go_admin"],
        105,
        &["code 0, here 17"],
        "Deleting a topic removes its route immediately. RocketMQ keeps the route until request \
         216",
    ),
    expected(
        &[
            "cpp_orderly",
            "cpp_push",
            "go_orderly",
            "go_reqreply",
            "go_retry",
            "j49_rebalance",
            "j49_reqreply",
            "j55_hbv2",
            "j55_orderly",
            "j55_pop",
            "j55_reqreply",
            "j55_retry",
            "j55_timer",
        ],
        14,
        &["code 22, here 0"],
        "A new group starts at the first offset of an empty queue, so that it cannot skip the \
         first message",
    ),
    // A poll that sees the message only at its deadline returns 20, as recorded.
    Expected {
        is_certain: false,
        ..expected(
            &["cpp_push"],
            11,
            &["code 20, here 19"],
            "A long poll skips messages that do not match, and reports no new messages at its \
             deadline",
        )
    },
    expected(
        &["j49_broadcast", "j49_rebalance"],
        11,
        &["code 25, here 19"],
        "A heartbeat takes effect before the next pull on the same connection",
    ),
    expected(
        &["raw_pull_errors"],
        11,
        &["code 25, here 0"],
        "A pull that is newer than the last heartbeat is served with its own subscription",
    ),
    expected(
        &["raw_pull_errors"],
        11,
        &["field nextBeginOffset is 2, here 3"],
        "Non-matching messages after the last match are skipped immediately",
    ),
    expected(
        &["j55_retry"],
        11,
        &[
            "message property DLQ_ORIGIN_TOPIC is new",
            "message property DLQ_ORIGIN_MESSAGE_ID is new",
        ],
        "Every dead letter records its origin",
    ),
    expected(
        &["cpp_send"],
        10,
        &["field transactionId is missing", "field msgId is *"],
        "A batch from the C++ client is stored as separate messages. RocketMQ stores one \
         unreadable message",
    ),
    expected(
        &["dl_follower"],
        310,
        &["code 2, here 0"],
        "A follower forwards a send to the leader",
    ),
    expected(
        &["dl_follower"],
        11,
        &["code 2, here 0"],
        "A follower serves pulls",
    ),
    expected(
        &["dl_follower"],
        15,
        &["code 26, here 0"],
        "The preceding pull created the group. The recorded follower rejected that pull",
    ),
    expected(
        &["dl_follower"],
        222,
        &["code 1, here 0"],
        "A follower forwards a reset to the leader",
    ),
    expected(
        &["raw_admin"],
        222,
        &["code 0, here 29"],
        "The topic has no such queue",
    ),
    expected(
        &["go_reqreply"],
        324,
        &["field MSG_REGION is new", "field TRACE_ON is new"],
        "Every response to a send has both fields, regardless of its code",
    ),
    expected(
        &["j49_reqreply", "j55_reqreply"],
        325,
        &["field queueOffset is 1, here 0"],
        "A reply message is forwarded to the requester and not stored",
    ),
    expected(
        &["raw_send_errors"],
        325,
        &[
            "field msgId is missing",
            "field queueId is missing",
            "field queueOffset is missing",
        ],
        "A reply message is forwarded to the requester and not stored",
    ),
    expected(
        &["dl_follower"],
        907,
        &["code 1, here 0"],
        "Every node reports the state of the replicas. RocketMQ does not in DLedger mode",
    ),
    expected(
        &["raw_admin"],
        17,
        &["code 0, here 29"],
        "Permissions above 7 are invalid",
    ),
    expected(
        &["raw_admin", "raw_frames"],
        28,
        &["body .table.*"],
        "The table describes a Raft node",
    ),
    expected(
        &["raw_send_errors"],
        310,
        &["field MSG_REGION is new", "field TRACE_ON is new"],
        "Every response to a send has both fields, regardless of its code",
    ),
    expected(
        &["raw_send_errors"],
        310,
        &["code 1, here 13"],
        "An empty body or a non-numeric DELAY makes the message invalid",
    ),
    expected(
        &["raw_send_errors"],
        320,
        &["code 1, here 13"],
        "An empty or malformed batch is an invalid message",
    ),
    expected(
        &["raw_send_errors"],
        310,
        &["code 0, here 13"],
        "The value `1` of the field `m` means true, and the body is not a batch",
    ),
    expected(
        &["raw_send_errors"],
        310,
        &["code 1, here 0"],
        "Request 310 also accepts full field names",
    ),
    expected(
        &["raw_send_errors"],
        10,
        &["code 1, here 0"],
        "Request 10 also accepts one-letter field names",
    ),
    expected(
        &["dl_follower"],
        37,
        &["code 11, here 1"],
        "A follower forwards the request to the leader, which has no such half message",
    ),
    expected(
        &["j55_timer"],
        11,
        &[
            "message property TIMER_ENQUEUE_MS is missing",
            "message property TIMER_DEQUEUE_MS is missing",
        ],
        "There is no timer wheel that a message enters and leaves",
    ),
];

impl Expected {
    fn names(&self, scenario: &str) -> Option<&'static str> {
        let mut names = self.scenarios.iter().copied();
        names.find(|name| *name == "*" || *name == scenario)
    }

    /// Returns the scenario name and the description of this entry that match `found`.
    fn matching(&self, found: &Difference) -> Option<(&'static str, &'static str)> {
        let scenario = self.names(&found.scenario)?;
        let mut what = self.what.iter().copied();
        let what = what.find(|what| match what.strip_suffix('*') {
            Some(start) => found.what.starts_with(start),
            None => found.what == *what,
        })?;
        (self.request == found.request).then_some((scenario, what))
    }
}

/// Asserts that exactly the expected differences were found, and that `docs/reference/protocol.md`
/// lists every reason.
pub fn check(found: &[Difference]) {
    let mut seen = BTreeSet::new();
    let mut problems = Vec::new();
    for difference in found {
        let entry = (0..EXPECTED.len()).find_map(|at| {
            let (scenario, what) = EXPECTED[at].matching(difference)?;
            Some((at, scenario, what))
        });
        if !entry.is_some_and(|entry| {
            seen.insert(entry);
            true
        }) {
            let Difference {
                scenario,
                line,
                request,
                what,
            } = difference;
            problems.push(format!("{scenario}.jsonl:{line}: {request}: {what}"));
        }
    }
    for (at, expected) in EXPECTED.iter().enumerate() {
        for scenario in expected.scenarios {
            for what in expected.what {
                let is_required = expected.is_certain || !is_real_time();
                if is_required && !seen.contains(&(at, scenario, what)) {
                    let request = expected.request;
                    problems.push(format!("{scenario}: {request}: no longer: {what}"));
                }
            }
        }
    }
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/protocol.md");
    let page = one_line(&std::fs::read_to_string(page).expect("docs/reference/protocol.md"));
    for expected in EXPECTED {
        if !page.contains(&one_line(expected.why)) {
            problems.push(format!(
                "not in docs/reference/protocol.md: {}",
                expected.why
            ));
        }
    }
    problems.sort();
    problems.dedup();
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
