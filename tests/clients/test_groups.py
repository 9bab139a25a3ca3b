"""Checks that default Java producers have no failed send while one of two broker groups fails."""

import contextlib
import os
import shutil
import time

import pytest

from clients.traffic import Traffic, after
from harness.groups import slow_elections
from harness.network import NODES, OTHER_NODES
from harness.processes import run
from harness.waiting import wait_for

# The number of sends during each fault. They select every queue of both groups several times.
SENDS = 32
# A leader accepts sends until its lease expires, so these sends are also in flight.
LEASE_SECONDS = 0.3


def sends(client, since):
    return [event for event in client.read()["producer"] if event.begun > since]


def wait_for_both_groups(producers):
    """Waits until the producers use both groups, so that the next fault affects them."""
    since = time.time()
    for client in producers:
        for name in ["broker-a", "broker-b"]:
            wait_for(lambda: any(event.detail.startswith(name) for event in sends(client, since)))


@contextlib.contextmanager
def killed(group, ranks):
    """Kills nodes by their rank, which is 0 for the leader."""
    nodes = group.roles()
    group.kill([nodes[rank] for rank in ranks])
    yield
    group.start()


@contextlib.contextmanager
def full(group, disk):
    # Shrinking the file system leaves less than the reserve, and needs no memory.
    run("mount", "-o", f"remount,size={shutil.disk_usage(disk).used + (32 << 20)}", disk)
    group.wait_for("unavailable")
    yield
    run("mount", "-o", "remount,size=1g", disk)


def check_sends(client, begun, injected):
    """Waits for the sends during a fault. Only the sends that were in flight may fail."""
    wait_for(lambda: len(sends(client, injected)) >= SENDS)
    failed = after(client.failed["producer"], begun)
    print(f"{client.name}: {len(sends(client, begun))} sends succeeded, and {len(failed)} failed")
    assert not [event for event in failed if event.begun > injected + LEASE_SECONDS]


@pytest.mark.clients("java-5", "java-4")
def test_sends_move_to_the_other_group(network, groups, clients, out, subtests):
    disk = out / "store/broker-b"
    run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=1g", "tmpfs", disk)
    name_servers = ";".join(f"{ip}:9876" for ip in NODES + OTHER_NODES)
    keys = dict(namesrvListenPort=9876, namesrvAddr=name_servers, diskReserveBytes=64 << 20)
    # A busy machine must not cause an election in the group that has to accept the retries.
    steady = groups.prepare(network.machines(), **keys, **slow_elections()).start()
    group = groups.start(network.machines(OTHER_NODES), "broker-b", **keys)
    for name in clients:
        steady.create_topic(f"{name}-plain")
        group.create_topic(f"{name}-plain")
    os.environ["NAMESRV_ADDR"] = name_servers
    producers = [Traffic(name, "producer", out) for name in clients]
    for title, fault in [
        ("full disks", full(group, disk)),
        ("only the leader survives", killed(group, [1, 2])),
        ("only a follower survives", killed(group, [0, 1])),
        ("the group is killed", killed(group, [0, 1, 2])),
    ]:
        group.wait_for("healthy")
        wait_for_both_groups(producers)
        begun = time.time()
        with fault, subtests.test(title):
            injected = time.time()
            for client in producers:
                check_sends(client, begun, injected)
