"""Compares the client pause of a drill with the pause of a real Java client in the same fault."""

import json
import time
from collections import namedtuple

import pytest

from clients.reports import KEYS, java
from harness.network import Loopback, start_relay
from harness.processes import Server

pytestmark = pytest.mark.usefixtures("rocketmq_jars")

TOPIC = "orders"
QUEUES = 2
# Each client retries a pull once per second, and the age of its route is known only roughly.
TOLERANCE_MS = 4000
# A longer pause shows that a client has waited for its route refresh.
REFRESH_MS = 15_000
# The drill's clients have a new route at the kill.
Pauses = namedtuple("Pauses", "drill_ms java_ms java_route_age_ms")


def run_drill(binary, group, out):
    """Returns the result of one leader kill. The drill requests the restart with a file."""
    with open(out / "group.conf", "w") as file:
        for node in group.nodes:
            # The drill kills a node, and reports any other exit.
            node.should_run = False
            print(f"{node.name}.address = {node.address}", file=file)
            print(f"{node.name}.kill = touch killed && kill -KILL {node.pid}", file=file)
            print(f"{node.name}.start = test ! -e killed || touch restart", file=file)
    words = "drill leader-kill --repeat 1 --yes-damage-this-group --on group.conf"
    drill = Server([binary, *words.split()], out / "drill.log", cwd=out).start()
    while drill.is_running():
        if (out / "restart").exists():
            group.start()
        time.sleep(0.05)
    print(drill.output())
    return json.loads((out / "drill-report/report.json").read_text())["drills"][0]["runs"][0]


def measure(groups, balancer=None):
    group = groups.start(brokerGroupAddress=balancer, **KEYS | dict(slaveReadEnable=False))
    group.create_topic(TOPIC, QUEUES)
    if balancer:
        # All connections lead to the node that will be killed.
        start_relay(balancer, [node.address for node in group.roles()], groups.out)
    client = java(groups.out, "JavaPauses", group.addresses("names"), TOPIC, QUEUES)
    result = run_drill(groups.binary, group, groups.out)
    assert result["problem"] is None
    # The Java client reports a pause only at its end.
    client.wait_for_more(100, bool)
    longest = max(client.finish(), key=lambda row: row.get("pause_ms", 0))
    pauses = Pauses(result["client_pause_ms"], longest["pause_ms"], longest["route_age_ms"])
    print(pauses)
    return pauses


def test_with_a_group_address_both_resume_within_seconds(groups):
    pauses = measure(groups, f"127.0.0.1:{Loopback().ports.broker}")
    assert pauses.drill_ms == pytest.approx(pauses.java_ms, abs=TOLERANCE_MS)
    assert pauses.drill_ms < REFRESH_MS


def test_without_a_group_address_both_wait_for_the_route_refresh(groups):
    pauses = measure(groups)
    with_new_route_ms = pauses.java_ms + pauses.java_route_age_ms
    assert pauses.drill_ms == pytest.approx(with_new_route_ms, abs=TOLERANCE_MS)
    assert pauses.drill_ms > REFRESH_MS
