"""Rows for a log with many segments. Small segments stand in for those of 64 MiB."""

import contextlib
import shutil
import time
import urllib.request

import load
from rows import SMALL_SEGMENTS, holds_within, wait_for_role

from harness import admin
from harness.disk import evict
from harness.groups import no_mode
from harness.waiting import patiently

MIN_OFFSET, SEND_BACK = 31, 36
QUEUES = 16


def append(node, offsets):
    """Writes a segment for each offset, with one message in each queue of the topic `keyed`."""
    # Two of these messages do not fit into one segment.
    filler = load.send("filler", body=bytes(513 << 10))

    def requests():
        for offset in offsets:
            for queue in range(QUEUES):
                yield load.send(
                    "keyed",
                    queue,
                    b"body",
                    KEYS=f"key-{offset}-{queue}",
                    UNIQ_KEY=f"{offset:024X}{queue:08X}",
                )
            yield filler

    load.create_topics(node, ["keyed", "filler"], QUEUES)
    load.pipeline(node, requests())


def settle(node):
    """Waits for retention and derived indexes: until the used space is constant for 6 s."""
    for _ in range(100):
        used = shutil.disk_usage(node.store).used
        time.sleep(6)
        if shutil.disk_usage(node.store).used == used:
            return
    raise OSError(f"an idle node keeps changing its files. See {node.log}")


def prepared_disk(row):
    """Returns a volume with a copy of the long log. Only the first call writes that log."""
    image = (row.args.images or row.home) / f"{row.size.segments}-segments.img"
    if not image.exists():
        node = row.single(**SMALL_SEGMENTS)
        with row.measure(node, "preparation"):
            append(node, range(row.size.segments))
            settle(node)
        node.kill()
        row.at_least("segments", len(node.segments()), row.size.segments)
        node.disk.save(image)
        node.disk.close()
    return row.disk(image)


def cold_node(row):
    """Starts a node on the long log, and evicts its files when its background work has ended."""
    node = row.single(prepared_disk(row), **SMALL_SEGMENTS)
    with row.measure(node, "background work after the start"):
        settle(node)
    evict(node.disk.path)
    node.disk.throttle()
    return node


def cold_start(row):
    """A node starts on the long log, with nothing cached."""
    disk = prepared_disk(row)
    disk.throttle()
    node = row.prepare([disk], no_mode, **SMALL_SEGMENTS)[0].start()
    with row.measure(node, "start") as used:
        wait_for_role(node)
        patiently(lambda: load.call(node, load.send("filler")))
    row.at_most("seconds until a send succeeds", used.seconds, max(2, row.size.segments / 1500))


def key_query(row):
    """Cold queries search the long log for a present key and for an absent key."""
    for key, count in (f"key-{row.size.segments // 10}-0", 1), ("absent", 0):
        # Each query has a new process, because a node also caches indexes itself.
        node = cold_node(row)
        with row.measure(node, f"query of {key}") as used:
            try:
                result = len(load.find(node, "keyed", key))
            except OSError as error:
                result = error
        row.require(result == count, f"results: {result}, expected {count}")
        row.at_most("disk reads", used.reads, 1000)
        row.close()


def abandoned_queries(row):
    """Eight clients start queries and leave. A lagging consumer then pulls and sends back."""
    node = cold_node(row)
    load.create_groups(node, ["lagging"])

    def consume(title, offset):
        with row.measure(node, title) as used:
            time.sleep(0.1)
            begun = time.monotonic()
            _, body = load.call(node, load.pull("keyed", 0, offset, count=8))
            load.call(
                node,
                admin.request(
                    SEND_BACK,
                    group="lagging",
                    delayLevel=0,
                    offset=next(admin.decode(body)).position,
                ),
            )
            used.latency = time.monotonic() - begun
            time.sleep(max(0, 2 - used.latency))
        return used

    before = consume("without queries", row.size.segments // 2)
    with contextlib.ExitStack() as clients:
        for number in range(8):
            connection = clients.enter_context(load.connect(node))
            connection.sendall(load.query("keyed", f"absent-{number}"))
        time.sleep(0.02)
    after = consume("after the queries", row.size.segments // 3)
    row.at_most("additional disk reads", after.reads - before.reads, 500)
    row.at_most(
        f"latency of the consumer / {1000 * before.latency:.0f} ms before",
        after.latency / before.latency,
        5,
    )


def cancellations(row):
    """256 timers on the long log are cancelled 2 s before another topic's timer is due."""
    node = cold_node(row)
    load.create_topics(node, ["cancelled", "other"])
    due = time.time() + 2
    timer = dict(TIMER_DELIVER_MS=int(1000 * due))
    ids = [f"timer-{number}" for number in range(256)]
    load.pipeline(node, (load.send("cancelled", UNIQ_KEY=key, **timer) for key in [*ids, "kept"]))
    load.call(node, load.send("other", **timer))
    with row.measure(node, "cancellations") as used:
        load.pipeline(node, (load.send("cancelled", TIMER_DEL_UNIQKEY=key, **timer) for key in ids))
        holds_within(lambda: load.queue_offset(node, "other"), 15)
        delay = time.time() - due
        holds_within(lambda: load.queue_offset(node, "cancelled"), 15)
        time.sleep(1)
    row.at_most("delay of the other timer in seconds", delay, 1)
    row.at_most("read calls per cancellation", used.read_calls / len(ids), 100)
    delivered = admin.read_topic(node.address, "cancelled", 1)
    row.require(
        [message.properties["UNIQ_KEY"] for message in delivered] == ["kept"],
        "exactly the timer without a cancellation is delivered",
    )


def scrape(row):
    """The metrics are scraped twice while 200 groups lag all over the long log."""
    node = cold_node(row)
    groups = [f"group-{number}" for number in range(200)]
    load.create_groups(node, groups)
    load.pipeline(
        node,
        (
            load.commit(group, "keyed", queue, number * row.size.segments // 200)
            for number, group in enumerate(groups)
            for queue in range(QUEUES)
        ),
    )
    client = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    # The first scrape makes a binary search over the segments, and the second reuses its result.
    search_reads = 5 * row.size.segments.bit_length()
    for title, reads_max in ("first scrape", search_reads), ("second scrape", 20):
        time.sleep(2)
        with row.measure(node, title) as used:
            text = client.open(f"http://{node.ip}:5557/metrics", timeout=60).read()
        row.at_most("read calls per group", used.read_calls / len(groups), reads_max)
    ages = text.count(b"\nrocketmq_consumer_lag_latency_milliseconds{")
    row.at_least("groups with an age of their lag", ages, len(groups))


def check_keys(row, node, end):
    """Queries a key of every fifth segment. Exactly the retained keys must be found."""
    first = load.queue_offset(node, "keyed", code=MIN_OFFSET)
    wrong = 0
    for offset in range(0, end + 1, 5):
        found = [message.offset for message in load.find(node, "keyed", f"key-{offset}-0")]
        wrong += found != ([offset] if first <= offset < end else [])
    row.at_most(f"wrong results with the offsets {first} to {end} retained", wrong, 0)
    return first


def downgrade(row):
    """One directory runs with --server, --older and --server, with retention and queries."""
    disk = row.disk()
    end = 0
    # About 400 segments are retained, so each stage keeps a part of the previous stage's log.
    for binary, count in (row.args.server, 450), (row.args.older, 100), (row.args.server, 100):
        node = row.single(disk, binary, fileReservedBytes=200 << 20, **SMALL_SEGMENTS)
        with row.measure(node, binary):
            first = check_keys(row, node, end) if end else 0
            append(node, range(end, end + count))
            end += count
            settle(node)
            deleted = check_keys(row, node, end) - first
        row.require(0 < deleted < 200, f"deleted segments: {deleted}, from 1 to 199")
        node.kill()
