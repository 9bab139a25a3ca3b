"""Checks that node failures lose no message of default gRPC clients, and measures the pauses."""

import random
import re
import signal
import statistics
import time
from collections import Counter, defaultdict, namedtuple
from itertools import pairwise

import pytest

from clients.grpc_traffic import LIBRARIES, PYTHON, Client
from clients.traffic import KEYS, log
from harness import admin, processes
from harness.builds import SOURCES
from harness.groups import BEHIND_HAPROXY
from harness.ledger import expect_none
from harness.network import GROUP_ADDRESS, GROUP_IP, NODES, OTHER_NODES, Machine
from harness.waiting import patiently, wait_until

pytestmark = pytest.mark.clients(*LIBRARIES)

FLOWS = ["plain:1:40", "ordered:1:40"]
# Most other clients get no checks for minutes after the failure of their node.
JAVA_FLOWS = [*FLOWS, "transactions:1:300"]
FLOOD = ["flood:64:0"]
# The retries of the other clients hide a kill from the application.
WITHOUT_RETRIES = ["grpc-rust"]
# The status code, in the errors of the different clients.
HA_NOT_AVAILABLE = re.compile(r"code[=:] ?50002\b|^50002, |HA_NOT_AVAILABLE")
# The number of sends of each producer while there is no majority. They use every message group.
REFUSED_SENDS = KEYS
HANG_SECONDS = 75
# The limit for producers with pings or a group address.
HANG_PAUSE_SECONDS_MAX = 30
Fault = namedtuple("Fault", "kind at")


def start_behind_haproxy(cluster):
    cluster.start(**BEHIND_HAPROXY)
    cluster.network.start_haproxy(Machine(GROUP_IP))
    patiently(lambda: admin.report(GROUP_ADDRESS))
    cluster.connect_through([GROUP_IP])


class Run:
    """Running clients. All faults affect the first broker group."""

    def __init__(self, cluster, libraries, flows=None):
        self.cluster, self.group = cluster, cluster.group
        self.faults, self.refused, self.flows, self.roles = [], defaultdict(set), [], []
        for library in libraries:
            client = Client(
                cluster, library, flows or (JAVA_FLOWS if library == "grpc-java" else FLOWS)
            )
            self.flows += [(client, flow) for flow in client.flows]
            self.roles += [(client, f"{flow}-send") for flow in client.flows]
            self.roles += [
                (client, f"{flow}-receive") for flow in client.flows if flow in ["plain", "ordered"]
            ]
            self.wait_for_progress(after=0)

    def wait_for_progress(self, after=1):
        """Waits for a success of every role that begins at least `after` seconds from now."""
        since = time.time() + after

        def stalled():
            names = [
                f"{client.name} {role}"
                for client, role in self.roles
                if not any(event.begun > since for event in client.read()[role][-1:])
            ]
            return names and f"these clients make no progress: {', '.join(names)}"

        wait_until(stalled)

    def record(self, action, node):
        role = "leader" if node is self.group.roles()[0] else "follower"
        self.faults.append(Fault(f"{action}-{role}", time.time()))
        log(f"{action} {node.name}, a {role}")

    def kill(self, node, settle_seconds=1):
        """Kills a node, and restarts it when all clients work without it."""
        self.record("kill", node)
        with node.killed():
            self.wait_for_progress(settle_seconds)
        self.group.wait_for("healthy")
        self.wait_for_progress(settle_seconds)

    def hang(self, seconds):
        node = self.group.roles()[0]
        self.record("hang", node)
        with node.paused():
            time.sleep(seconds)
        self.wait_for_progress()

    def pauses(self, client, role):
        """Returns the longest time between two successes after each fault."""
        # A redelivery is not progress.
        first = {event.number: event.ended for event in reversed(client.read()[role])}
        longest = defaultdict(float)
        for before, after in pairwise(sorted(set(first.values()))):
            if faults := [fault for fault in self.faults if fault.at <= after]:
                longest[faults[-1]] = max(longest[faults[-1]], after - before)
        return longest

    def report_pauses(self):
        kinds = sorted({fault.kind for fault in self.faults})
        print(f"\n{'pause in s (median/longest)':38}" + "".join(f"{kind:>15}" for kind in kinds))
        for client, role in self.roles:
            longest = self.pauses(client, role)
            columns = [
                [longest[fault] for fault in self.faults if fault.kind == kind] for kind in kinds
            ]
            cells = [f"{statistics.median(pauses):.1f}/{max(pauses):.1f}" for pauses in columns]
            print(f"{client.name:20}{role:18}" + "".join(f"{cell:>15}" for cell in cells))
        print()

    def verify(self):
        for client, flow in self.flows:
            client.verify(flow, self.refused[client, flow])

    def expect_no_failed_sends(self):
        for client, flow in self.flows:
            # No client repeats a commit or a rollback.
            failed = [
                event
                for event in client.failed[f"{flow}-send"]
                if flow != "transactions" or event.number % 4 > 1
            ]
            assert not failed or client.library in WITHOUT_RETRIES, f"{client.name} {flow}"

    def lose_majority(self):
        """Kills two random nodes, and checks that the refused sends are never stored."""
        leader = self.group.roles()[0]
        nodes = random.sample(self.group.nodes, 2)
        log(f"kill {nodes[0].name} and {nodes[1].name}; the leader is {leader.name}")
        self.group.kill(nodes)

        def sends(client, flow, since):
            events = client.attempts(f"{flow}-send")
            return [event for event in events if event.begun > since]

        def unrefused():
            names = [
                f"{client.name} {flow}"
                for client, flow in self.flows
                if not any(map(is_refused, sends(client, flow, killed)))
            ]
            return names and f"these clients did not get HA_NOT_AVAILABLE: {', '.join(names)}"

        # A client reports only its last attempt. After the first refusal, the remaining node has
        # noticed the loss, so that no earlier attempt of a later send can have an unknown result.
        killed = time.time()
        wait_until(unrefused)
        since = time.time()
        print(f"every producer got HA_NOT_AVAILABLE within {since - killed:.1f} s")
        wait_until(
            lambda: (
                any(len(sends(*flow, since)) < REFUSED_SENDS for flow in self.flows)
                and "the producers do not finish their sends"
            )
        )
        for client, flow in self.flows:
            events = sends(client, flow, since)
            self.refused[client, flow] = {event.number for event in events}
            others = [event for event in events if not is_refused(event)]
            expect_none(f"{client.name} {flow} ({len(events)} sends)", unrefused=others)
        self.group.start().wait_for("healthy")
        self.wait_for_progress()
        log("all clients have resumed")
        self.verify()


def is_refused(event):
    return HA_NOT_AVAILABLE.search(event.detail)


def flood(cluster, library, kills):
    """Kills leaders while one producer sends as fast as it can."""
    run = Run(cluster, [library], FLOOD)
    run.wait_for_progress(after=3)
    for _ in range(kills):
        run.kill(cluster.group.roles()[0], settle_seconds=0.5)
    [(client, role)] = run.roles
    client.signal(signal.SIGSTOP)
    run.report_pauses()
    ends = [event.ended for event in client.read()[role]]
    print(
        f"{client.name}: {len(ends) / (ends[-1] - ends[0]):.0f} sends per second on average, "
        f"and {max(Counter(map(int, ends)).values())} in the best second"
    )
    run.verify()
    client.kill()


def hang(cluster, libraries, limited):
    """Stops the leader. The producers of the `limited` libraries must resume in the meantime."""
    # Most clients try the addresses in order, so the first node must be the one that hangs.
    cluster.group.elect(cluster.group.nodes[:1])
    run = Run(cluster, libraries)
    run.hang(HANG_SECONDS)
    run.report_pauses()
    run.verify()
    for client, role in run.roles:
        if client.library in limited and role.endswith("-send"):
            pause = max(run.pauses(client, role).values())
            assert pause <= HANG_PAUSE_SECONDS_MAX, f"{client.name} {role}"


def kill_nodes(cluster, libraries, options):
    """Kills the nodes in turn, beginning with the leader."""
    run = Run(cluster, libraries)
    nodes = run.group.roles()
    for number in range(options.rounds or len(nodes)):
        run.kill(nodes[number % len(nodes)])
    run.report_pauses()
    run.verify()
    run.expect_no_failed_sends()
    return run


def test_kills(grpc, clients, options):
    grpc.start()
    kill_nodes(grpc, clients, options).lose_majority()


def test_kills_behind_haproxy(grpc, clients, options):
    start_behind_haproxy(grpc)
    kill_nodes(grpc, clients, options).lose_majority()


@pytest.mark.clients(*LIBRARIES, also=["grpc-python"])
def test_two_groups(grpc, clients, options):
    name_servers = ";".join(f"{ip}:9876" for ip in NODES + OTHER_NODES)
    grpc.start(2, namesrvListenPort=9876, namesrvAddr=name_servers, recallMessageEnable=True)
    kill_nodes(grpc, clients, options)
    # The access point of this program is the first group.
    grpc.create("recall", "DELAY")
    leaders = [group.leader().address for group in grpc.groups]
    processes.run(PYTHON, SOURCES / "grpc-python/recall.py", "recall", *leaders)


def test_flood(grpc, clients, options):
    grpc.start()
    for library in clients:
        flood(grpc, library, options.rounds or 20)


def test_hang(grpc, clients):
    grpc.start()
    hang(grpc, clients, limited=["grpc-go-options"])


def test_hang_behind_haproxy(grpc, clients):
    start_behind_haproxy(grpc)
    hang(grpc, clients, limited=clients)
