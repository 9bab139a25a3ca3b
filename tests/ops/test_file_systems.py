"""Forced deletion with default thresholds on file systems that free space in different ways."""

import shutil
import time

import pytest

from harness.groups import no_mode
from harness.load import Producer, sending
from harness.processes import run
from harness.waiting import wait_for

MIB = 1 << 20
SEND_BYTES = 128 << 10
BYTES_PER_SECOND = 6 * MIB
LOG_BYTES = 640 * MIB


def load(node, seconds, rate):
    producer = Producer(node.address, "bulk", SEND_BYTES, gap=lambda: SEND_BYTES / rate)
    with sending(producer):
        time.sleep(seconds)
    return [result.error for result in producer.results if result.error]


@pytest.fixture(params=["ext4", "xfs", "btrfs"])
def node(request, groups):
    """Starts a broker with a log of 640 MiB, on a disk of 8 GiB."""
    group = groups.prepare(1, mode=no_mode, cleanFileForciblyEnable=True)
    [node] = group.nodes
    node.mount_disk(f"mkfs.{request.param}", *["-m0"] * (request.param == "ext4"))
    group.start().wait_for("healthy")
    group.create_topic("bulk", queues=1)
    while node.own_report()["end_position"] < LOG_BYTES:
        load(node, 1, 64 * MIB)
    return node


def fill(node):
    """Raises the disk usage to the threshold of forced deletion."""
    # Until a commit, btrfs counts the newest segments as free space.
    run("sync", "--file-system", node.store)
    disk = shutil.disk_usage(node.store)
    run("fallocate", f"--length={disk.free - disk.total * 15 // 100}", node.store.parent / "other")


def test_deletion_keeps_up_with_the_producers(node):
    fill(node)
    errors = load(node, 180, BYTES_PER_SECOND)
    assert not errors, f"{len(errors)} refusals: {errors[-1]}"
    assert node.own_report()["first_position"] > LOG_BYTES


def test_deletion_stops_while_links_keep_the_space(node):
    run("cp", "-al", node.store / "log", node.store.parent / "links")
    fill(node)
    load(node, 60, BYTES_PER_SECOND)
    # Btrfs shows the usage up to 30 s late, and the verdict takes 40 s.
    wait_for(lambda: node.own_report()["deletion_effect"], "frees_nothing", seconds=30)
    assert 0 < node.own_report()["first_position"] < LOG_BYTES / 4
