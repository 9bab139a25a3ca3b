"""Measures how long a producer waits while another client repeats costly requests.

    tests/run -s tests/ops/measure_neighbours.py --binary=target/dist/quorumlog

Three nodes have default timers, and the limits of a machine with 512 MiB. Both clients use the
leader, whose memory a cgroup (v1) caps at that size. Each case prints the producer's longest wait,
the elections, and the leader's peak memory.
"""

import contextlib
import time
from collections import Counter
from itertools import islice, product
from pathlib import Path
from string import ascii_letters
from tempfile import mkdtemp

import pytest

from harness import admin
from harness.groups import NO_DISK_LIMITS
from harness.load import Producer, describe, sending
from harness.waiting import repeating

SECONDS = 10
MEMORY_MIB = 512
UPDATE_CONFIG, LOCK = 25, 41
TOPIC, GROUP, QUEUES = "costly", "costly", 128


def heartbeat(entries):
    member = dict(groupName=GROUP, messageModel="CLUSTERING", subscriptionDataSet=entries)
    return dict(clientID="c", consumerDataSet=[member])


def heartbeats(address):
    """Names one topic 10,000 times. The first entry has 64 KiB of tags."""
    tags = "||".join(f"{number:06}" for number in range(8192))
    entries = [dict(topic=TOPIC, subString=text, subVersion=1) for text in [tags] + ["*"] * 9999]
    return [(admin.HEARTBEAT, {}, heartbeat(entries))]


def many_tags(address):
    """Names 63 topics with 13,000 tags each, which fill the largest body."""
    tags = "||".join(map("".join, islice(product(ascii_letters, repeat=3), 0, 130_000, 10)))
    entries = [dict(topic=f"t{number}", subString=tags, subVersion=1) for number in range(63)]
    return [(admin.HEARTBEAT, {}, heartbeat(entries))]


def fingerprints(address):
    """Names a group with 10,000 stored topics 1,000 times, without subscriptions."""
    entries = [dict(topic=f"t{number}", subString="*", subVersion=1) for number in range(10_000)]
    full = heartbeat(entries) | dict(heartbeatFingerprint=7)
    short = full | dict(withoutSub=True, consumerDataSet=heartbeat([])["consumerDataSet"] * 1000)
    return [(admin.HEARTBEAT, {}, full), (admin.HEARTBEAT, {}, short)]


def locks(address):
    queues = [dict(brokerName="broker-a", topic=TOPIC, queueId=queue) for queue in range(QUEUES)]
    return [(LOCK, {}, dict(clientId="c" * 1000, consumerGroup=GROUP, mqSet=queues))] * 4


def settings(address):
    return [(UPDATE_CONFIG, {}, b"a=1\n" * 3_750_000)]


def filters(address):
    """Sixteen consumers apply 1,024 `CONTAINS` to a property of 29 KB."""
    for _ in range(32):
        admin.send(address, TOPIC, text="ab" * 14_500)
    terms = [f"text CONTAINS 'ababab{number}'" for number in range(1024)]
    fields = admin.pull_fields(GROUP, TOPIC, 0)
    fields |= dict(expressionType="SQL92", subscription=" OR ".join(terms))
    return [(admin.PULL, fields, b"")] * 16


@contextlib.contextmanager
def memory_cap(node):
    cgroup = Path(mkdtemp(prefix="quorumlog-", dir="/sys/fs/cgroup/memory"))
    try:
        (cgroup / "memory.limit_in_bytes").write_text(f"{MEMORY_MIB}M")
        (cgroup / "cgroup.procs").write_text(str(node.pid))
        yield
    finally:
        for pid in (cgroup / "cgroup.procs").read_text().split():
            (cgroup.parent / "cgroup.procs").write_text(pid)
        cgroup.rmdir()


@pytest.mark.parametrize("case", [heartbeats, many_tags, fingerprints, locks, settings, filters])
def test_wait(case, groups):
    keys = dict(machineMemoryBytes=MEMORY_MIB << 20, maxSendBytesPerSecond=1 << 20)
    group = groups.start(enablePropertyFilter=True, **keys, **NO_DISK_LIMITS)
    group.create_topic("bystander")
    group.create_topic(TOPIC, queues=QUEUES)
    leader = group.roles()[0]
    admin.create_group(leader.address, GROUP)
    requests = case(leader.address)
    term, codes = leader.own_report()["term"], Counter()
    producer = Producer(leader.address, "bystander", 100, gap=lambda: 0.01)

    def repeat(connection, code, fields, body):
        # The frame is encoded once, so that this process does not delay the producer.
        frame = admin.request(code, body, **fields)

        def once():
            connection.sendall(frame)
            while not (reply := admin.receive(connection)[0])["flag"] & admin.IS_RESPONSE:
                pass
            codes[reply["code"]] += 1

        return repeating(once, 0)

    with contextlib.ExitStack() as stack:
        stack.enter_context(memory_cap(leader))
        stack.enter_context(sending(producer))
        for request in requests:
            connection = stack.enter_context(admin.connect(leader.address, timeout=120))
            stack.enter_context(repeat(connection, *request))
        time.sleep(SECONDS)
    describe("the producer", producer.results)
    print(
        f"{case.__name__}: responses by code {dict(codes)}, "
        f"longest wait {max(result.seconds for result in producer.results):.3f} s, "
        f"{leader.own_report()['term'] - term} elections, peak {leader.mib('VmHWM'):.0f} MiB"
    )
    assert codes and leader.mib("VmHWM") < MEMORY_MIB
