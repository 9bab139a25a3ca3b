"""Rows for reads and repairs, each of which writes its own log."""

import contextlib
import shutil
import time

import load
from rows import SMALL_SEGMENTS, holds_within

from harness import disk
from harness.disk import evict
from harness.processes import run


def lag(row):
    """Consumers that are seconds behind read one of 50 topics, and then nine."""
    node = row.single()
    topics = [f"topic-{number}" for number in range(50)]
    load.create_topics(node, topics, 4)
    load.pipeline(
        node,
        (load.send(topics[number % 50], number // 50 % 4) for number in range(row.size.messages)),
        window=200,
    )
    node.disk.throttle()
    time.sleep(3)
    for chosen in topics[:1], topics[5::5]:
        with row.measure(node, f"{len(chosen)} of 50 topics") as used:
            count = load.drain(node, chosen, 4)
        row.at_least("messages", count, row.size.messages // 50 * len(chosen))
        row.at_most("disk reads per message", used.reads / count, 0.1)


def scatter(row, node, queues, **properties):
    """Writes a cold log with one message of the topic `cold` in every 60 KiB."""

    def requests():
        for number in range(row.size.cold_messages):
            yield load.send("cold", number % queues, **properties)
            yield load.send("filler", body=bytes(59 << 10))

    load.create_topics(node, ["cold", "filler", "probe"], queues)
    load.pipeline(node, requests())
    evict(node.disk.path)
    node.disk.throttle()


@contextlib.contextmanager
def cold_bounds(row, node, start_time):
    """Measures sends until `start_time`, and then a block that reads the scattered messages."""
    with load.probe(node) as before:
        time.sleep(max(0, start_time - time.time() - 0.5))
    evict(node.disk.path)
    if len(before) < 100 or time.time() > start_time:
        raise OSError("the preparation took too long. Repeat the row on an idle machine")
    time.sleep(max(0, start_time - time.time()))
    with load.probe(node) as during, row.measure(node, "cold messages") as used:
        yield
    row.at_least("utilisation of the disk", used.busy_seconds / used.seconds, 0.8)
    # Useless reads would also keep the disk busy.
    row.at_least("messages per second", row.size.cold_messages / used.seconds, disk.IOPS / 2)
    idle_ms = load.percentile(before, 99)
    row.at_most(f"p99 of sends / {idle_ms:.1f} ms before", load.percentile(during, 99) / idle_ms, 2)


def cold_reads(row):
    """One connection reads eight queues from a cold log, beside sends."""
    node = row.single()
    scatter(row, node, 8)
    with cold_bounds(row, node, time.time() + 5):
        count = load.drain(node, ["cold"], 8)
    row.at_least("messages", count, row.size.cold_messages)


def cold_timers(row):
    """Timers in a cold log become due at once, beside sends."""
    node = row.single()
    count = row.size.cold_messages
    due = time.time() + 6 + count / 500
    scatter(row, node, 1, TIMER_DELIVER_MS=int(1000 * due))
    with cold_bounds(row, node, due):
        holds_within(lambda: load.queue_offset(node, "cold") >= count, 60)
    row.at_least("delivered timers", load.queue_offset(node, "cold"), count)


def fill(node, mib):
    load.create_topics(node, ["filler", "probe"])
    load.pipeline(node, [load.send("filler", body=bytes(128 << 10))] * (8 * mib), window=16)


def refill(row):
    """A follower with an empty disk copies a cold log, beside sends."""
    nodes = row.group()
    leader, _, empty = nodes
    empty.kill()
    shutil.rmtree(empty.store)
    fill(leader, row.size.refill_mib)
    for node in nodes:
        evict(node.disk.path)
        node.disk.throttle()

    def copied():
        return int(empty.info(brief=True).get("raftEndPosition", 0))

    with load.probe(leader) as latencies:
        empty.start()
        holds_within(copied, 60)
        first = copied()
        with row.measure(leader, "leader"), row.measure(empty, "follower") as used:
            is_done = holds_within(lambda: copied() >= row.size.refill_mib << 20, 120)
        rate = (copied() - first) / used.seconds
    print(f"  {rate / 2**20:.0f} MiB/s, p99 of sends {load.percentile(latencies, 99):.1f} ms")
    row.require(is_done, "the follower has the backlog")
    row.at_least("share of the disk's bandwidth", rate / disk.BYTES_PER_SECOND, 0.7)


def scrub(row):
    """The device of a follower is damaged beneath a cached segment."""
    leader, node, _ = row.group(**SMALL_SEGMENTS)
    fill(leader, 32)
    holds_within(lambda: len(node.segments()) >= 32, 30)
    # The restart begins a first pass, which reads the healthy segments before the damaged one.
    node.kill()
    *healthy, damaged = node.segments()[:16]
    for segment in *healthy, damaged:
        segment.read_bytes()
    node.disk.damage(damaged, block=100)
    node.disk.throttle()
    node.start()
    with row.measure(node, "scrub"):
        is_repaired = holds_within(lambda: "repaired" in node.log.read_text(), 30)
    row.require(is_repaired, "the segment is repaired")
    cached = run("fincore", "--bytes", "--noheadings", "--output", "RES", *healthy).split()
    total = sum(segment.stat().st_size for segment in healthy)
    row.at_least("cached share of the healthy segments", sum(map(int, cached)) / total, 0.95)


def many_keys(row):
    """A message in a sealed segment is followed by 1,100 messages with 20 keys each."""
    node = row.single(**SMALL_SEGMENTS)
    load.create_topics(node, ["keyed"])
    load.call(node, load.send("keyed", KEYS="old", UNIQ_KEY="old-id"))
    fill(node, 2)
    keys = (" ".join(f"{number}-{key}" for key in range(20)) for number in range(1100))
    load.pipeline(node, (load.send("keyed", KEYS=text) for text in keys))
    node.disk.throttle()
    for key, is_id in ("old-id", True), ("old", False), ("1099-19", False):
        with row.measure(node, f"query of {key}"):
            found = load.find(node, "keyed", key, _UNIQUE_KEY_QUERY=is_id)
        row.require(len(found) == 1, "the message is found once")
