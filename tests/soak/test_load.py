"""A group under full load, with 1 GiB of retention."""

import shutil
import time
from collections import namedtuple
from statistics import median

import pytest

from harness.processes import quorumlog
from soak.table import head, row

Sample = namedtuple("Sample", "memory descriptors segments p99")
CATCH_UP_SECONDS_MAX = 600


@pytest.fixture
def group(groups):
    return groups.start(fileReservedBytes=1 << 30)


@pytest.fixture
def load(group, options):
    def produce(seconds):
        words = f"bench produce --json --warm-up 0 -d {seconds}s {options.load}"
        return quorumlog(words, "--broker", group.leader().address).json()

    return produce


def failures(result):
    rejected = sum(count for code, count in result["codes"].items() if code != "0")
    return sum(result["errors"].values()) + result["unanswered"] + rejected


def test_nothing_grows(group, load, options, require):
    samples = []
    terms = []
    head(
        "minute",
        "messages/s",
        "p50 ms",
        "p99 ms",
        "failed",
        "MiB",
        "descriptors",
        "term",
        "segments",
        "log begins at GiB",
    )
    for minute in range(1, round(options.minutes or 60) + 1):
        result = load(60)
        # The load's connections close in this time.
        time.sleep(0.1)
        memory = [node.mib() for node in group.nodes]
        descriptors = [node.descriptors() for node in group.nodes]
        segments = [len(node.segments()) for node in group.nodes]
        p50, p99 = (result["latency"][rank] for rank in ["p50_ms", "p99_ms"])
        terms.append(group.leader().info()["raftTerm"])
        samples.append(Sample(max(memory), max(descriptors), max(segments), p99))
        start = int(group.nodes[0].segments()[0].stem) >> 30
        row(
            minute,
            round(result["messages_per_s"]),
            round(p50, 1),
            round(p99, 1),
            failures(result),
            memory,
            descriptors,
            terms[-1],
            segments,
            start,
        )
    third = max(len(samples) // 3, 1)
    for name, values in zip(Sample._fields, zip(*samples)):
        first = median(values[:third])
        last = median(values[-third:])
        require(
            last <= 1.2 * first, f"{name}: {first:.0f} in the first third, {last:.0f} in the last"
        )
    require(terms[0] == terms[-1], "no election")


def has_caught_up(node, leader):
    info = node.info()
    end = int(leader.info()["commitLogMaxOffset"])
    return info.get("raftReady") == "true" and int(info["commitLogMaxOffset"]) + (32 << 20) >= end


def test_catch_up(group, load, require):
    """Compares the leader's p99 latency while a node catches up with that afterwards."""

    def p99():
        return load(3)["latency"]["p99_ms"]

    meanwhile = []
    afterwards = []
    head("the node was", "caught up after s", "p99 ms meanwhile", "p99 ms afterwards")
    for how in ["wiped", "outdated"]:
        load(1)
        away = group.others(group.leader())[0]
        with away.killed():
            end = int(away.segments()[-1].stem) + (64 << 20)
            while int(group.leader().segments()[0].stem) < end:
                load(3)
            if how == "wiped":
                shutil.rmtree(away.store)
        begun = time.monotonic()
        filling = []
        while not has_caught_up(away, group.leader()):
            assert time.monotonic() < begun + CATCH_UP_SECONDS_MAX
            filling.append(p99())
        took = time.monotonic() - begun
        level = [p99() for _ in filling]
        row(how, round(took), round(median(filling), 1), round(median(level), 1))
        meanwhile += filling
        afterwards += level
    ratio = median(meanwhile) / median(afterwards)
    require(ratio <= 1.2, f"the p99 is {ratio:.2f} times that of a caught-up group")
