"""The memory and the start time of a node with a long log and 10,000 topics.

A real node writes the log in /dev/shm. Most bodies are zeros, which become holes of its files, so
100 GiB take about 5. The files are then copied to the disk, and dropped from the page cache.
"""

import itertools
import tempfile
import time

from harness import admin
from harness.disk import evict
from harness.processes import run
from soak.table import head, row

TOPICS = 10_000
QUEUES = 4
SEND_V2 = 310
numbers = itertools.count()


def send(node, count, size=1024):
    """Sends to all queues in turn."""
    requests = []
    for number in itertools.islice(numbers, count):
        queue = dict(b=f"topic-{number % TOPICS}", e=number // TOPICS % QUEUES)
        others = dict(
            a="soak", c="TBW102", d=QUEUES, f=0, g=1, h=0, i=f"UNIQ_KEY\x01{number:032}\x02"
        )
        requests.append((SEND_V2, queue | others, bytes(size)))
    admin.pipeline(node.address, requests)


def write_log(node, gib):
    for number in range(TOPICS):
        admin.create_topic(node.address, f"topic-{number}", QUEUES)
    sparse = set()
    while int(node.segments()[-1].stem) < gib << 30:
        for _ in range(32):
            send(node, 16, 512 << 10)
        for path in set(node.segments()[:-1]) - sparse:
            run("fallocate", "--dig-holes", path)
            sparse.add(path)
    # The longest replay is that of a nearly full segment of small messages in all queues.
    last = node.segments()[-1]
    while node.segments()[-1] == last:
        send(node, 1000)
    for _ in range(520):
        send(node, 100)
    time.sleep(1)


def test_cold_start(groups, options, out, require):
    store = out / "store/n0"
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        store.symlink_to(memory)
        group = groups.prepare(
            1, storePathRootDir=store, flushDiskType="ASYNC_FLUSH", cleanFileForciblyEnable=False
        )
        node = group.start().leader()
        write_log(node, options.gib)
        node.kill()
        store.unlink()
        run("cp", "-r", "--sparse=always", memory, store)
    evict(store)
    begun = time.monotonic()
    node.start()
    while node.info(brief=True).get("raftReady") != "true" and time.monotonic() < begun + 60:
        time.sleep(0.01)
    send(node, 1)
    took = time.monotonic() - begun
    idle = node.mib()
    pulled = range(0, TOPICS, 10)
    for number in pulled:
        admin.call(node.address, admin.PULL, **admin.pull_fields("soak", f"topic-{number}", 0, 1))
    pull_ms = 1000 * (time.monotonic() - begun - took) / len(pulled)
    for _ in range(1200):
        send(node, 100)
    peak = node.mib("VmHWM")
    head(
        "log GiB",
        "segments",
        "serves after s",
        "MiB then",
        "oldest message of a queue, ms",
        "MiB under load",
        "peak",
    )
    row(options.gib, len(node.segments()), f"{took:.2f}", idle, f"{pull_ms:.1f}", node.mib(), peak)
    require(took <= 2, "serving within 2 s")
    require(peak <= 100, "at most 100 MiB")
