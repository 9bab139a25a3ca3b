"""Compares /metrics with RocketMQ's, and runs the dashboard and alert queries on Prometheus."""

import contextlib
import json
import re

import pytest

from browser.scripts import run_script
from harness import ROOT, admin, pages, web
from harness.groups import slow_elections
from harness.processes import quorumlog, run
from harness.waiting import patiently, repeating
from ops.prometheus import RULES, RULES_FILE, Prometheus

NAME = "RaftNode00"
GOLDEN_TEXT = (ROOT / "tests/ops/metrics-5.5.0.txt").read_text()
GOLDEN = {
    name: shape
    for name, *shape in re.findall(r"(?m)^(\w+) (\w+) (\S*)$(?:\n +le (.*))?", GOLDEN_TEXT)
}
BOARD = json.loads((ROOT / "conf/grafana.json").read_text())
# The queries of the dashboard, and those of the alerts without their thresholds.
QUERIES = [
    re.sub(r"\$__\w+", "1m", target["expr"].replace("$group", NAME))
    for panel in BOARD["panels"]
    for target in panel["targets"]
]
QUERIES += [re.sub(r" (==|<|>=?) [\d.]+$", "", rule["expr"]) for rule in RULES]
NEEDS_OTHER_ROLE = re.compile("quorumlog_(witness|remote|group_address)_|quorumlog-address")
# test_alerts.py checks the metrics that need a certificate, a loss, a backlog or differing files.
# clients/test_consumers.py checks conflicting filters. `group_left` compares two broker groups.
# `check_lost_nodes` causes refused writes. `fitting_` needs a disk that is too small.
NEEDS_FAULT = re.compile(
    r"quorumlog_(tls_|deleted_unread_|log_held|setting_|filter_|fitting_|writes_refused_\w+ offset)"
    r"|group_left max by \(cluster, topic"
)
# clients/test_changes.py runs the scheduled backup, and checks its metric.
NEEDS_BACKUP = re.compile("quorumlog_last_backup_")
TRUTHS = {
    "up": 3,
    'quorumlog_has_leader{zone="a\\"b"}': 3,
    "quorumlog_is_leader": 1,
    "quorumlog_replicas_in_sync": 3,
    'quorumlog_writes_refused_total{reason="invalid"}': 1,
    'quorumlog_sends_total{result!="SEND_OK"}': 1,
    'rocketmq_messages_in_total{topic="kinds",message_type="normal"}': 1,
    'rocketmq_messages_in_total{message_type="delay"}': 2,
    'rocketmq_messages_in_total{message_type="transaction"}': 2,
    'rocketmq_message_size_bucket{topic="kinds",le="1024.0"}': 4,
    'rocketmq_message_size_bucket{topic="kinds",le="4096.0"}': 5,
    'rocketmq_messages_out_total{consumer_group="reader"}': 2,
    'rocketmq_consumer_lag_messages{consumer_group="reader"}': 3,
    'rocketmq_consumer_lag_latency_milliseconds{consumer_group="reader"} > bool 2000': 1,
    'rocketmq_send_to_dlq_messages_total{consumer_group="reader",topic="kinds"}': 1,
    'rocketmq_commit_messages_total{topic="kinds"}': 2,
    'rocketmq_rollback_messages_total{topic="kinds"}': 1,
    'quorumlog_protected_groups{topic="absent"}': 1,
    "rocketmq_half_messages": 1,
    'rocketmq_timer_enqueue_total{topic="kinds"}': 2,
    'rocketmq_timer_dequeue_total{topic="kinds"}': 1,
    "rocketmq_timing_messages": 1,
    'rocketmq_delay_message_latency_seconds_bucket{le="600.0"}': 1,
    'rocketmq_rpc_latency_milliseconds_count{request_code="end_transaction",'
    'response_code="success"}': 4,
}


def usual(texts):
    needs = [NEEDS_OTHER_ROLE, NEEDS_FAULT, NEEDS_BACKUP]
    return [text for text in texts if not any(need.search(text) for need in needs)]


def shapes(text):
    """Returns the type, the distinct label sets and the buckets of each metric in a scrape."""

    def distinct(values):
        return " ".join(dict.fromkeys(values))

    def labels(line):
        return ",".join(sorted(set(re.findall(r'(\w+)="', line)) - {"le", "zone"}))

    return {
        name: [
            kind,
            distinct(map(labels, lines.splitlines())),
            distinct(re.findall(r',le="([^"]+)', lines)),
        ]
        for name, kind, lines in re.findall(r"(?m)^# TYPE (\w+) (\w+)\n((?:\w.*\n)+)", text)
    }


def send_every_kind(address):
    admin.create_topic(address, "kinds", 1)
    admin.create_group(address, "reader")
    kept = {"+keep.unread": "absent"}
    admin.create_group(address, "keeper", consumeBroadcastEnable=False, attributes=kept)
    sent = admin.send(address, "kinds", bytes(2000))
    for later in [dict(DELAY=1), dict(TIMER_DELAY_SEC=2), dict(TIMER_DELAY_SEC=1000)]:
        admin.send(address, "kinds", **later)
    for decision in [8, 8, 12, 0]:
        half = admin.send(address, "kinds", flags=4, TRAN_MSG="true", PGROUP="admin")
        admin.call(
            address,
            admin.END_TRANSACTION,
            producerGroup="admin",
            tranStateTableOffset=half["queueOffset"],
            commitLogOffset=admin.position_of(half),
            commitOrRollback=decision,
        )
    admin.consume(address, "reader", "kinds", count=2)
    admin.call(
        address, admin.SEND_BACK, group="reader", offset=admin.position_of(sent), delayLevel=-1
    )
    assert admin.error_of(admin.send, address, "no such name")


@contextlib.contextmanager
def shop(address, size=200):
    """Sends and consumes during the block."""

    def step():
        sent = admin.send(address, "orders", bytes(size))
        admin.consume(address, "shipping", "orders", sent["queueOffset"])

    with admin.join(address, "shop", {"shipping": "orders"}), repeating(step, 0.1, ignored=OSError):
        yield


def check_shapes(node):
    ours = shapes(web.get(node.url("metrics")))
    table = pages.section("monitoring", "RocketMQ metrics that are not exported")
    excused = re.findall(r"\w+", " ".join(re.findall(r"(?m)^\| (`[^|]*`) \| \w.* \|$", table)))
    assert len(GOLDEN) == 44
    assert sorted(set(GOLDEN) - set(ours)) == sorted(excused)
    assert list(ours) == usual(
        re.findall(r"(?m)^\w+", (ROOT / "src/broker/src/server/web/metrics.txt").read_text())
    )
    for name, shape in ours.items():
        assert name.startswith("quorumlog_") or shape == GOLDEN[name], name


def check_with_promtool(nodes):
    for node in nodes:
        text = web.get(node.url("metrics"))
        theirs = sorted(
            name for name in shapes(text) if name in GOLDEN and name.endswith("_milliseconds")
        )
        remarks = run("promtool", "check", "metrics", input=text, status=3 if theirs else 0)
        assert remarks.splitlines() == [
            f'{name} use base unit "seconds" instead of "milliseconds"' for name in theirs
        ]
    assert f"SUCCESS: {len(RULES)} rules" in run("promtool", "check", "rules", RULES_FILE)


def check_lost_nodes(gives, first, second):
    gives('absent(ALERTS{alertname=~"Quorumlog(NodeDown|ReplicaNotInSync|NoLeader)"})')
    first.kill()
    for name in ["NodeDown", "ReplicaNotInSync"]:
        gives(f'ALERTS{{alertname="Quorumlog{name}"}}')
    lag = f'quorumlog_replica_lag_seconds{{replica="{first.name}"}}'
    gives(f"{lag} > 0.5 and quorumlog_replica_lag_bytes > 1000")
    # The rule for refused writes needs 75 s of samples, which is longer than one wait.
    for seconds in [40, 75]:
        gives(f"quorumlog_writes_refused_total offset {seconds}s")
    second.kill()
    for name in ["NoLeader", "WritesRefused", "SendsFailing"]:
        gives(f'ALERTS{{alertname="Quorumlog{name}"}}')


def test_a_group_under_load(groups, out, subtests):
    group = groups.prepare(name=NAME, metricsLabel='zone:a"b', **slow_elections())
    gives = Prometheus(out, group.nodes).gives
    leader, *followers = group.start().roles()
    send_every_kind(followers[0].address)
    with shop(leader.address):
        load = "bench produce --warm-up 0 --connections 8 -i 8 -d 3s --broker"
        patiently(lambda: quorumlog(load, leader.address))
        with subtests.test("sums over the nodes match the generated traffic"):
            for series, value in TRUTHS.items():
                gives(f"sum({series}) == {value}")
        with subtests.test("the shapes are RocketMQ's, or the docs explain the missing name"):
            check_shapes(leader)
        with subtests.test("promtool objects only to the millisecond units in RocketMQ's names"):
            check_with_promtool(group.nodes)
        with subtests.test("every query returns data"):
            variable = re.fullmatch(
                r"label_values\((\w+), (\w+)\)", BOARD["templating"]["list"][1]["query"]
            )
            for query in [f'{variable[1]}{{{variable[2]}="{NAME}"}}', *usual(QUERIES)]:
                gives(query)
        with subtests.test("alerts notice a lost node and a lost majority"):
            check_lost_nodes(gives, *followers)


@pytest.mark.usefixtures("browser_packages")
def test_a_witness_a_remote_replica_and_the_group_address(groups, out):
    keys = dict(
        brokerName=NAME,
        namesrvAddr=groups.name_server().address,
        namesrvListenPort=0,
        **slow_elections(),
    )
    group = groups.prepare(name=NAME, mappedFileSizeCommitLog=1 << 20, **keys)
    leader, follower, witness = group.nodes
    witness.configure(witness=True)
    for node in [leader, follower]:
        node.configure(
            brokerGroupAddress=leader.address,
            brokerGroupAddressCheck="keepalived",
            preferredLeaderId="n0",
        )
    # The job has a wrong target, so that the alert for a missing probe has data too.
    gives = Prometheus(out, group.nodes, [follower.address]).gives

    def probe_as_keepalived():
        for node in [leader, follower]:
            web.fetch(node.url("livez?from=keepalived"))

    with repeating(probe_as_keepalived, 1, ignored=OSError):
        group.start().wait_for("healthy")
        keys.update(dLegerGroup=NAME, dLegerPeers=leader.keys["dLegerPeers"], dLegerSelfId=None)
        groups.prepare(1, "remote", asyncLearner=True, **keys).start()
        gives("quorumlog_remote_replica")
        gives("quorumlog_replicas == 3 and quorumlog_replicas_in_sync == 3")
        gives("count(quorumlog_replica_in_sync) == 2")
        gives('count(quorumlog_witness_tail_bytes{replica="n2"}) == 2')
        follower.kill()
        # The witness reports a deadline only while a tail of more than two segments grows.
        with shop(leader.address, size=100_000):
            for query in filter(NEEDS_OTHER_ROLE.search, QUERIES):
                gives(query)
            run_script(groups, "states", "witness", leader.url())
