"""All message types over both protocols, with random faults. TEST_SEED chooses the seed."""

import contextlib
import json
import os
import random
import shutil
import statistics
import subprocess
import time
from collections import Counter, defaultdict, namedtuple
from pathlib import Path

from harness.ledger import FORBIDDEN, UNKNOWN
from harness.network import CLIENTS, NODES
from harness.processes import Ended, quorumlog
from harness.waiting import PATIENCE
from harness.wire import Remoting
from soak.table import head
from soak.workloads import DELAYS, Load, Producer, pull

RESTARTS = [
    "kill leader",
    "kill follower",
    "kill majority",
    "kill all",
    "stop leader",
    "wipe follower",
]
OTHER_FAULTS = [
    "pause leader",
    "pause follower",
    "isolate leader",
    "isolate follower",
    "isolate all",
    "cut-link leader",
    "cut-clients leader",
    "transfer leader",
]
RETENTION_MIB, MIN_OFFSET = 32, 31
# A shorter run may not reach every fault, retention, or a steady use of memory.
FULL_MINUTES = 30
Usage = namedtuple("Usage", "memory_mib disk_mib descriptors")
LIMITS = Usage(memory_mib=200, disk_mib=2 * RETENTION_MIB, descriptors=300)
SETTINGS = dict(
    mappedFileSizeCommitLog=1 << 20,
    fileReservedBytes=RETENTION_MIB << 20,
    slaveReadEnable="true",
    cleanFileForciblyEnable="false",
    diskSpaceWarningLevelRatio=100,
    recallMessageEnable="true",
    messageDelayLevel=" ".join(f"{delay}s" for delay in DELAYS),
    transactionTimeOut=2000,
    transactionCheckInterval=2000,
    transactionCheckMax=1000,
)


class Stuck(Exception):
    """The soak cannot continue."""


class Soak:
    def __init__(self, group, minutes, seed, require):
        self.group = group
        self.minutes = minutes
        self.require = require
        self.rng = random.Random(seed)
        self.faults = Counter()
        self.usages = []
        self.steady_usages = []
        self.digests = defaultdict(dict)
        self.nodes = group.nodes
        self.leader = group.leader()
        self.load = Load(seed, self.leader.address, time.monotonic() + 60 * minutes)

    def wait(self, goal, lacking):
        """Waits until `lacking` returns nothing. It counts attempts, to survive its own stalls."""
        for _ in range(2 * PATIENCE):
            ended = [node.address for node in self.nodes if node not in self.group.running()]
            ended += [
                worker.name
                for worker in self.load.workers
                if not worker.is_alive() and not worker.has_finished
            ]
            if ended:
                raise Stuck(f"no node or client fails: {ended}")
            try:
                if not (problem := lacking()):
                    return
            except OSError as error:
                problem = error
            time.sleep(0.5)
        raise Stuck(f"{goal} within {PATIENCE} s: {problem}")

    def health_problem(self):
        """Also records the leader and the nodes' state digests."""
        report = self.group.report()
        for at, member in enumerate(report["members"]):
            for index, digest in (member.get("report") or {}).get("digests", {}).items():
                self.digests[index].setdefault(digest, set()).add(at)
        if report["health"]["state"] != "healthy":
            return report["health"]["summary"]
        self.leader = self.nodes[int(report["leader"][1:])]

    def recover(self):
        self.wait("the group is healthy", self.health_problem)
        before = self.load.progress()
        self.wait(
            "every workload makes progress",
            lambda: [name for name, count in self.load.progress().items() if count == before[name]],
        )
        self.wait("the group stays healthy", self.health_problem)

    def inject(self, fault, seconds):
        action, target = fault.split()
        follower = self.rng.choice([node for node in self.nodes if node is not self.leader])
        targets = dict(
            leader=[self.leader],
            follower=[follower],
            all=self.nodes,
            majority=[self.leader, follower],
        )[target]
        cuts = {"isolate": NODES, "cut-link": [follower.ip], "cut-clients": [CLIENTS]}
        with contextlib.ExitStack() as undo:
            for node in targets:
                if action in cuts:
                    undo.enter_context(node.machine.cut_off(cuts[action]))
                elif action == "pause":
                    undo.enter_context(node.paused())
                elif action == "transfer":
                    self.wait(
                        "a transfer succeeds",
                        lambda: self.command_error(
                            "leader", "transfer", "--namesrv", node.address_of("names")
                        ),
                    )
                else:
                    self.end(node, action)
                    undo.callback(node.start)
            time.sleep(seconds)
        self.faults[fault] += 1

    def end(self, node, action):
        if action == "stop":
            if status := node.stop():
                raise Stuck(f"SIGTERM ends a node with status 0: {status}")
        node.kill()
        if action == "wipe":
            shutil.rmtree(node.store)

    def command_error(self, *words):
        output = quorumlog(*words, status=None)
        return output.status and f"status {output.status}: {output}"

    def usage(self, node):
        blocks = 0
        for folder, _, names in os.walk(node.store):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    blocks += Path(folder, name).stat().st_blocks
        return Usage(node.mib(), blocks >> 11, node.descriptors())

    def inject_faults(self):
        """Draws the faults from shuffled decks. Restarts hide leaks, so the last third has none."""
        head(
            "second", "fault", "for s", "progress after s", "sent", "MiB", "disk MiB", "descriptors"
        )
        deck, duration = [], 60 * self.minutes
        self.recover()
        while (left := self.load.until - time.monotonic()) > 0:
            deck = deck or self.rng.sample(RESTARTS + OTHER_FAULTS, len(RESTARTS + OTHER_FAULTS))
            fault, seconds, is_steady = deck.pop(), self.rng.uniform(0.5, 12), left < duration / 3
            if is_steady and fault in RESTARTS:
                continue
            print(f"| {duration - left:.0f} | {fault} | {seconds:.1f} | ", end="")
            self.inject(fault, seconds)
            healed = time.monotonic()
            self.recover()
            usage = Usage(*map(max, zip(*map(self.usage, self.nodes))))
            self.usages.append(usage)
            self.steady_usages += [usage] * is_steady
            sent = sum(map(len, self.load.sent.values()))
            print(round(time.monotonic() - healed), sent, *usage, sep=" | ", end=" |\n")
        print()
        self.require(self.faults, f"all workloads resumed after {self.faults.total()} faults")

    def drain(self):
        for worker in self.load.workers:
            if isinstance(worker, Producer):
                worker.is_sending = False
        # Sends in flight end, and wrongly kept timers or deliveries become due.
        time.sleep(20)
        self.wait(
            "all acknowledged messages are delivered",
            lambda: {
                name: numbers[:5]
                for name, inbox in self.load.inboxes.items()
                if (numbers := inbox.lost())
            },
        )
        self.require(True, "all acknowledged messages are delivered")

    def read(self, host, topic):
        with contextlib.closing(Remoting("audit", [host], self.rng)) as client:
            first, found = int(client.call(MIN_OFFSET, topic=topic, queueId=0)[0]["offset"]), []
            while more := pull(client, "audit", topic, first + len(found)):
                found += more
        if not found:
            raise OSError(f"{host} has no message of {topic}")
        return tuple(found)

    def compare_replicas(self):
        self.wait(
            "all replicas serve the same messages",
            lambda: [
                topic
                for topic in self.load.topics
                if len({self.read(host, topic) for host in NODES}) > 1
            ],
        )
        self.require(True, "all replicas serve the same messages")
        self.wait("the group is healthy", self.health_problem)
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            error = self.command_error("log", "verify", node.store)
            self.require(not error, f"the log of {node.address} is intact {error or ''}")

    def check_history(self):
        wrong = {
            f"{name}: {rule}": numbers
            for name, inbox in self.load.inboxes.items()
            for rule, numbers in inbox.violations().items()
            if numbers
        }
        count = sum(len(inbox.deliveries) for inbox in self.load.inboxes.values())
        self.require(not wrong, f"{count} deliveries follow the rules")
        for what, numbers in wrong.items():
            print(f"  {what}: {len(numbers)} messages, first {numbers[:5]}")
        differing = [index for index, values in self.digests.items() if len(values) > 1]
        shared = sum(
            len(nodes) == len(NODES)
            for values in self.digests.values()
            for nodes in values.values()
        )
        self.require(
            shared and not differing,
            f"{shared} state digests are equal on all nodes; differing: {differing}",
        )
        self.require(
            all(b"panicked at" not in node.log.read_bytes() for node in self.nodes),
            "no node has panicked",
        )
        for name, limit, values in zip(Usage._fields, LIMITS, zip(*self.usages)):
            self.require(max(values) <= limit, f"{name}: at most {max(values)}, limit {limit}")

    def check_long_run(self):
        outcomes = Counter(
            f"{sent.protocol} {sent.outcome}" for topic in self.load.sent.values() for sent in topic
        )
        print("sends:", dict(sorted(outcomes.items())))
        if self.minutes < FULL_MINUTES:
            print(f"NOT CHECKED below {FULL_MINUTES} minutes: coverage, retention and growth")
            return
        wanted = (
            [
                f"{protocol} {outcome}"
                for protocol in ["remoting", "gRPC"]
                for outcome in [UNKNOWN, *FORBIDDEN]
            ]
            + RESTARTS
            + OTHER_FAULTS
        )
        absent = [name for name in wanted if name not in outcomes + self.faults]
        self.require(not absent, f"every fault and send outcome has occurred; absent: {absent}")
        starts = [int(min(node.store.glob("log/*.seg")).stem) >> 20 for node in self.nodes]
        self.require(all(starts), f"retention has deleted {starts} MiB")
        third = max(len(self.steady_usages) // 3, 1)
        self.require(third > 1, f"{len(self.steady_usages)} samples of usage without restarts")
        for name, values in zip(Usage._fields, zip(*self.steady_usages)):
            first, last = statistics.median(values[:third]), statistics.median(values[-third:])
            self.require(last <= 1.2 * first + 10, f"{name} without restarts: {first}, then {last}")

    def write_history(self, file):
        history = dict(
            sent=self.load.sent,
            errors={each.name: each.errors for each in self.load.workers},
            deliveries={name: inbox.deliveries for name, inbox in self.load.inboxes.items()},
        )
        file.write_text(json.dumps(history, default=repr))

    def run(self):
        try:
            self.inject_faults()
            self.drain()
            self.load.stop()
            self.compare_replicas()
            self.check_long_run()
        except (Stuck, Ended, subprocess.SubprocessError) as error:
            print()
            self.require(False, str(error))
            self.load.stop()
        self.check_history()


def test_mixed(network, groups, options, out, require):
    seed = int(os.environ.get("TEST_SEED", 1))
    print(f"seed {seed}")
    soak = Soak(
        groups.start(network.machines(), "soak", **SETTINGS), options.minutes or 60, seed, require
    )
    soak.run()
    soak.write_history(out / "store/history.json")
