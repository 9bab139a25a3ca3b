"""Checks the bytes that Linux charges a node for its writes, because monitors report them."""

import re
from pathlib import Path

from harness import admin
from harness.groups import no_mode

KIB = 1024
SENDS = 2000


def test_a_small_send_is_charged_a_few_pages(groups):
    group = groups.prepare(1, mode=no_mode, flushDiskType="SYNC_FLUSH")
    [node] = group.nodes
    node.mount_disk("mkfs.ext4")
    group.start().wait_for("healthy")
    group.create_topic("small", queues=1)

    def charged():
        counters = Path(f"/proc/{node.pid}/io").read_text()
        return int(re.search(r"(?m)^write_bytes: (\d+)", counters)[1])

    before = charged()
    for _ in range(SENDS):
        admin.send(node.address, "small", bytes(KIB))
    kib_per_send = (charged() - before) / SENDS / KIB
    print(f"{kib_per_send:.1f} KiB for each send")
    assert 1 < kib_per_send < 16
