"""Measures the delay of sends by retention rounds, with 10,000 groups and 10,000 topics.

    tests/run tests/ops/measure_retention.py --binary=target/dist/quorumlog

Each group has offsets in the four queues of its own topic. One connection sends 4 KiB at a time, so
that every round finds an expired segment. Periods with and without due segments alternate.
Compare two programs only if they were built with the same profile.
"""

import itertools
import statistics
import time

import pytest

from harness import admin
from harness.groups import EXPIRING, no_mode
from harness.processes import quorumlog

NAMES = [f"name-{number}" for number in range(10_000)]
QUEUES = range(4)
SECONDS = 6


def latencies_ms(address):
    fields = admin.send_fields("bulk")
    latencies = []
    with admin.connect(address) as connection:
        end = time.monotonic() + SECONDS
        while (begun := time.monotonic()) < end:
            reply, _ = admin.exchange(connection, admin.SEND, bytes(4096), **fields)
            latencies.append((time.monotonic() - begun) * 1000)
            assert reply["code"] == 0, reply
            time.sleep(0.001)
    return latencies


def requests(name, offset):
    """Yields the requests for a topic with one message, and for its group at `offset`."""
    topic = dict(topic=name, defaultTopic="TBW102", readQueueNums=4, writeQueueNums=4, perm=6)
    yield admin.CREATE_TOPIC, topic | dict(topicFilterType="SINGLE_TAG", order=False), b""
    yield admin.CREATE_GROUP, {}, dict(groupName=name)
    yield admin.SEND, admin.send_fields(name), b"body"
    for queue in QUEUES:
        fields = dict(consumerGroup=name, topic=name, queueId=queue)
        yield admin.UPDATE_OFFSET, fields | dict(commitOffset=0 if queue else offset), b""


@pytest.mark.parametrize("offset", [1, 0], ids=["caught-up", "behind"])
def test_delay(offset, groups):
    # The default size of a segment would give few rounds anything to delete.
    keys = EXPIRING | dict(fileReservedTime=72, mappedFileSizeCommitLog=2 << 20)
    group = groups.start(1, mode=no_mode, flushDiskType="ASYNC_FLUSH", **keys)
    [node] = group.nodes
    group.create_topic("bulk")
    for names in itertools.batched(NAMES, 200, strict=False):
        for step in zip(*(requests(name, offset) for name in names)):
            admin.pipeline(node.address, step)
    for hours in [72, 0, 72, 0]:
        quorumlog(f"config set fileReservedTime={hours} --yes --broker {node.address}")
        time.sleep(2)
        cpu = node.cpu_seconds()
        latencies = latencies_ms(node.address)
        cuts = statistics.quantiles(latencies, n=1000, method="inclusive")
        print(
            f"{'nothing' if hours else 'segments'} due: {len(latencies)} sends, "
            f"p50 {cuts[499]:.1f}, p99 {cuts[989]:.1f}, p99.9 {cuts[998]:.1f}, "
            f"max {max(latencies):.1f} ms, CPU {(node.cpu_seconds() - cpu) / SECONDS:.0%}, "
            f"{len(node.segments())} segments"
        )
