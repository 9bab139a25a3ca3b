"""The nodes, the measurements and the bounds of one row."""

import contextlib
import time
from pathlib import Path
from types import SimpleNamespace

from harness import groups
from harness.disk import Disk
from harness.network import DEFAULT_PORTS, Loopback

SMALL_SEGMENTS = dict(mappedFileSizeCommitLog=1 << 20)


def holds_within(condition, seconds):
    """Returns whether the condition became true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def wait_for_role(node, role="leader"):
    wanted = dict(raftRole=role, raftReady="true")
    if not holds_within(lambda: wanted.items() <= node.info(brief=True).items(), 300):
        raise OSError(f"a node has not become a {role}. See {node.log}")


def counters(node):
    read_calls = int(Path(f"/proc/{node.pid}/io").read_text().split("syscr:")[1].split()[0])
    return dict(
        node.disk.stats(),
        seconds=time.monotonic(),
        read_calls=read_calls,
        cpu_seconds=node.cpu_seconds(),
    )


class Row(contextlib.ExitStack):
    """One run of a row. Leaving the context removes its nodes and volumes."""

    def __init__(self, args, home, name, size):
        super().__init__()
        self.args = args
        self.home = home
        self.name = name
        self.size = size
        self.has_missed = False

    def disk(self, saved_image=None):
        disk = self.enter_context(Disk())
        disk.mount(self.home, saved_image)
        return disk

    def prepare(self, disks, mode, first_binary=None, **keys):
        """Returns a node for each volume. A node has its own loopback address, and its `disk`."""
        starter = groups.Groups(self.args.server, self.args.out, self.args.set, nice=None)
        machines = [
            Loopback(f"127.0.0.{number + 1}", DEFAULT_PORTS) for number in range(len(disks))
        ]
        group = starter.prepare(machines, self.name, mode, brokerName="bench", **keys)
        group.nodes[0].command[0] = first_binary or self.args.server
        for node, disk in zip(group.nodes, disks):
            node.disk = disk
            node.configure(storePathRootDir=disk.path / "store")
        self.callback(group.kill)
        return group.nodes

    def single(self, disk=None, binary=None, **keys):
        """Starts a single broker, and waits until it serves."""
        [node] = self.prepare([disk or self.disk()], groups.no_mode, binary, **keys)
        node.start()
        wait_for_role(node)
        return node

    def group(self, leader_binary=None, **keys):
        """Starts three nodes. The first is the leader, and the second has the group address."""
        # The nodes share the cores with their load, which must not cause an election.
        keys.update(
            raftElectionTimeoutMin=1000,
            raftElectionTimeoutMax=2000,
            preferredLeaderId="n0",
            brokerGroupAddress="127.0.0.2:10911",
        )
        disks = [self.disk() for _ in range(3)]
        nodes = [
            node.start() for node in self.prepare(disks, groups.dledger, leader_binary, **keys)
        ]
        for node, role in zip(nodes, ["leader", "follower", "follower"]):
            wait_for_role(node, role)
        return nodes

    @contextlib.contextmanager
    def measure(self, node, title):
        """Prints a node's costs during a block. The yielded object has them after the block."""
        used = SimpleNamespace()
        before = counters(node)
        try:
            yield used
        finally:
            for name, value in counters(node).items():
                setattr(used, name, value - before[name])
            print(
                f"  {title}: {used.seconds:.2f} s, "
                f"{used.reads:.0f} disk reads ({used.read_bytes / 2**20:.0f} MiB), "
                f"{used.writes:.0f} writes ({used.written_bytes / 2**20:.0f} MiB), "
                f"{used.read_calls} read calls, CPU {used.cpu_seconds:.2f} s, "
                f"memory {node.mib()} MiB (peak {node.mib('VmHWM')})"
            )

    def require(self, holds, text):
        print(f"  {'held' if holds else 'MISSED'}: {text}")
        self.has_missed |= not holds

    def at_most(self, quantity, value, bound):
        self.require(value <= bound, f"{quantity}: {round(value, 3):g}, at most {bound:g}")

    def at_least(self, quantity, value, bound):
        self.require(value >= bound, f"{quantity}: {round(value, 3):g}, at least {bound:g}")
