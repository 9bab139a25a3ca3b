"""Timers, POP and searches by time after steps of the nodes' clocks. Java has the real time."""

import time
from pathlib import Path

import pytest

from clients.reports import KEYS, java
from harness import admin
from harness.processes import quorumlog
from harness.waiting import patiently, wait_for_text

pytestmark = pytest.mark.usefixtures("rocketmq_jars")

HOUR = 3600
# The broker tolerates an error of 1 s.
ERROR_SECONDS_MAX = 2
# The leader waits less than this time before it steps group wall time.
STEP_SECONDS = 15


def set_clocks(nodes, ahead):
    for node in nodes:
        new = node.file.with_suffix(".new")
        new.write_text(f"{ahead:+}\n")
        new.rename(node.file.with_suffix(".clock"))


def start(groups, ahead):
    """Starts a group whose system clocks are `ahead` seconds ahead, and the client."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    assert library, "install the package faketime"
    group = groups.prepare(**KEYS)
    set_clocks(group.nodes, ahead)
    for node in group.nodes:
        node.environment = dict(
            LD_PRELOAD=library,
            FAKETIME_TIMESTAMP_FILE=node.file.with_suffix(".clock"),
            FAKETIME_NO_CACHE=1,
            FAKETIME_DONT_FAKE_MONOTONIC=1,
        )
    leader = group.start().roles()[0]
    for topic in ["probes", "stepped"]:
        group.create_topic(topic, 1)
    return group, java(
        groups.out, "JavaClocks", leader.address_of("names"), leader.address, "stepped"
    )


def check_store_time(group, ahead):
    earliest = time.time() - ERROR_SECONDS_MAX
    admin.send(group.nodes[0].address, "probes")
    latest = time.time() + ERROR_SECONDS_MAX
    assert earliest <= group.read("probes", 1)[-1].stored_ms / 1000 - ahead <= latest


def check_client(client):
    """Lets the client send, and checks what it has received and found."""
    rows = client.finish()
    assert {row["body"] for row in rows if row.get("popped")} == {
        "m0",
        "m1",
        "m2",
        "m3",
        "m4",
        "timer",
    }
    fields = {name: value for row in reversed(rows) for name, value in row.items()}
    # Group wall time may be up to a second ahead of the system clocks.
    assert fields["timer_late_ms"] >= -1000
    assert fields["found"] == fields["expected"] > 0


@pytest.mark.parametrize("ahead", [-120, -8 * HOUR, 8 * HOUR], ids=["small", "forward", "backward"])
def test_the_group_follows_a_step_of_all_clocks(ahead, groups):
    group, client = start(groups, ahead)
    check_store_time(group, ahead)
    corrected = time.monotonic()
    set_clocks(group.nodes, 0)
    patiently(lambda: check_store_time(group, 0))
    assert time.monotonic() - corrected >= 10
    check_client(client)


def test_a_step_of_the_leaders_clock_changes_only_the_status(groups):
    group, client = start(groups, 0)
    leader = group.leader()
    for ahead, direction in [(-8 * HOUR, "behind"), (8 * HOUR, "ahead of")]:
        set_clocks([leader], ahead)
        time.sleep(STEP_SECONDS)
        check_store_time(group, 0)
        pattern = f"^degraded.*clock skew: {leader.name} is 28.*s {direction} group wall time"
        wait_for_text(lambda: quorumlog("status --broker", leader.address, status=None), pattern)
    check_client(client)
