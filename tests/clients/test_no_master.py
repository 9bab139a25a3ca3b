"""A Java push consumer that starts while only a slave or a remote replica is reachable."""

import contextlib
import time

import pytest

from clients.reports import java, start_pair, wait_until_filled
from harness import admin
from harness.groups import NO_DISK_LIMITS, no_mode
from harness.network import free_ports
from harness.waiting import patiently, wait_for

pytestmark = pytest.mark.usefixtures("rocketmq_jars")

TOPIC = "orders"
GROUP = "java_consumers"
SENT = 40
CONSUMED = 20


def fill_half_consumed_queue(master):
    """Returns at the last acknowledgement, so a replica may not know that it is committed."""
    with admin.join(master.address, "client", {GROUP: TOPIC}):
        admin.commit_offset(master.address, GROUP, TOPIC, CONSUMED)
    for _ in range(SENT):
        admin.send(master.address, TOPIC)


def consume(out, name_server):
    consumer = java(out, "JavaConsumes", name_server, TOPIC)
    consumer.wait_for(lambda rows: len(rows) >= SENT - CONSUMED)
    return consumer


def check_offsets(consumer, end):
    assert [row["offset"] for row in consumer.finish()] == list(range(CONSUMED, end))


def check_continuation(consumer, group):
    """The client repeats its commits, so the master learns of the progress during the outage."""
    master = group.leader().address
    end = int(patiently(lambda: admin.send(master, TOPIC))["queueOffset"]) + 1
    wait_for(lambda: admin.consumer_offset(master, GROUP, TOPIC), end)
    check_offsets(consumer, end)


def test_a_consumer_continues_at_a_slave_and_then_at_the_master(groups, out):
    pair, names = start_pair(groups, TOPIC, 2)
    master, slave = pair.nodes
    fill_half_consumed_queue(master)
    with master.paused():
        slave.kill()
        slave.start()
        wait_for(lambda: list(admin.route(names, TOPIC).get(pair.name, [])), ["1"])
        consumer = consume(out, names)
    check_continuation(consumer, pair)


def test_a_consumer_restarts_at_a_remote_replica_while_the_link_is_down(groups, out):
    port = free_ports().peer
    keys = dict(
        enableControllerMode=True,
        controllerAddr=";".join(f"127.0.0.{host}:{port}" for host in [1, 2, 3]),
        namesrvAddr=groups.name_server().address,
        brokerName="broker-a",
        **NO_DISK_LIMITS,
    )
    group = groups.start(mode=no_mode, namesrvListenPort=None, **keys)
    group.create_topic(TOPIC, 2)
    fill_half_consumed_queue(group.leader())
    [remote] = groups.prepare(1, "remote", no_mode, asyncLearner=True, **keys).start().nodes
    wait_until_filled(remote)
    # As with a failed link, the replica cannot know whether a leader exists.
    with contextlib.ExitStack() as link:
        for node in group.nodes:
            link.enter_context(node.paused())
        time.sleep(6)
        check_offsets(consume(out, remote.address_of("names")), SENT)
        # No commit was stored, so the restarted consumer receives the same messages.
        consumer = consume(out, remote.address_of("names"))
    group.wait_for("healthy")
    check_continuation(consumer, group)
