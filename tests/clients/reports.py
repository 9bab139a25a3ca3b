"""Runs the programs in rocketmq/src and cpp. Each prints JSON lines until its input closes."""

import itertools
import json

from harness import admin, builds
from harness.groups import NO_DISK_LIMITS, master_slave
from harness.ledger import ACKNOWLEDGED, REFUSED, UNKNOWN, Send
from harness.processes import LineReader
from harness.waiting import PATIENCE, wait_for, wait_until

# The usual keys of a group under these programs.
KEYS = dict(slaveReadEnable=True, brokerDeduplication=True, **NO_DISK_LIMITS)
# With the codes 11 and 12, a majority has the message, but more replicas were requested.
STORED = [0, 11, 12]
NOT_STORED = [13, 14, 16, 17, 29]
numbers = itertools.count()


class Script(LineReader):
    """A program whose client has started. `rows` has the reports that were read."""

    def __init__(self, name, command, out):
        super().__init__(command, out / f"{name}-{next(numbers)}.log", environment=dict(HOME=out))
        self.rows = []
        self.state = {}
        self.wait_for(lambda _: "started" in self.state)

    def read(self):
        is_running = self.is_running()
        # The client's library prints lines of its own.
        for row in (json.loads(line) for line in self.new_lines() if line.startswith('{"')):
            if "started" in row or "done" in row:
                self.state |= row
            else:
                self.rows.append(row)
        if not is_running and "done" not in self.state:
            self.require_running()
        return self.rows

    def wait_for(self, is_enough, seconds=PATIENCE):
        """Waits until all reports together satisfy `is_enough`."""
        wait_until(lambda: not is_enough(self.read()) and f"{self.log}: {self.rows[-3:]}", seconds)

    def wait_for_more(self, count, is_wanted, seconds=PATIENCE):
        """Waits for `count` further reports that satisfy `is_wanted`."""
        before = len(self.read())
        self.wait_for(lambda rows: sum(map(is_wanted, rows[before:])) >= count, seconds)

    def wait_for_acknowledgements(self, count):
        self.wait_for_more(count, is_send_ok)

    def finish(self):
        """Closes the program's input, and returns all its reports."""
        self.process.stdin.close()
        self.wait_for(lambda _: "done" in self.state)
        self.kill()
        return self.rows


def java(out, name, *arguments):
    return Script(name, [*builds.java("rocketmq", out), name, *arguments], out)


def is_send_ok(row):
    return row.get("reply", {}).get("code") == 0


def send_of(row):
    """Returns the send of a report of JavaSends. Its offset includes the position in the log."""
    reply = row.get("reply", {})
    remark = reply.get("remark") or ""
    if reply.get("code") in STORED:
        fields = reply["extFields"]
        offset = (int(fields["queueOffset"]), admin.position_of(fields))
        return Send(row["body"], ACKNOWLEDGED, int(fields["queueId"]), offset)
    is_refused = "[REFUSED]" in remark or reply.get("code") in NOT_STORED
    return Send(row["body"], REFUSED if is_refused and "[UNKNOWN]" not in remark else UNKNOWN)


def wait_until_filled(node):
    """Waits until a broker is ready, and has completed its resync."""
    wait_for(
        lambda: node.info().get("raftReady") == "true" and not (node.store / "unfilled").exists()
    )


def start_pair(groups, topic, queues):
    """Starts a master and a slave with a topic. Returns the group and its name server's address."""
    names = groups.name_server().address
    pair = groups.prepare(
        2,
        mode=master_slave,
        namesrvAddr=names,
        namesrvListenPort=None,
        flushDiskType="ASYNC_FLUSH",
        **NO_DISK_LIMITS,
    )
    master, slave = pair.start().nodes
    assert admin.members(names, pair.name, 2)[0] == master.address
    wait_until_filled(slave)
    pair.create_topic(topic, queues)
    return pair, names
