"""Checks that node failures lose no message of default gRPC clients, and measures the pauses."""

import random
import re
import signal
import statistics
import subprocess
import sys
import time
from collections import Counter, defaultdict, namedtuple
from itertools import pairwise

import admin
import network
from grpc_traffic import (ADDRESSES, LOGS, PYTHON, TESTS, Client, Cluster, argument_parser,
                          exit_status)
from network import wait_until
from traffic import KEYS

OUT = LOGS / "grpc-failover"
CONF = TESTS.parents[1] / "conf"
# The address in conf/haproxy.cfg.
BALANCER = "10.0.0.10"
FLOWS = ["plain:1:40", "ordered:1:40"]
# Most other clients get no checks for minutes after the failure of their node.
JAVA_FLOWS = [*FLOWS, "transactions:1:300"]
FLOOD = ["flood:64:0"]
# The retries of the other clients hide a kill from the application.
WITHOUT_RETRIES = ["rust"]
# The status code, in the errors of the different clients.
HA_NOT_AVAILABLE = re.compile(r"code[=:] ?50002\b|^50002, |HA_NOT_AVAILABLE")
# The number of sends of each producer while there is no majority. They use every message group.
REFUSED_SENDS = KEYS
# The limit for producers with pings or a group address.
HANG_PAUSE_SECONDS_MAX = 30
Fault = namedtuple("Fault", "kind at")


def start_cluster(args):
    names, settings = list(ADDRESSES)[:args.groups], {}
    if args.groups > 1:
        name_servers = ";".join(f"{host}:9876" for name in names for host in ADDRESSES[name])
        settings.update(namesrvListenPort=9876, namesrvAddr=name_servers,
                        recallMessageEnable="true")
    if args.group_address:
        settings.update(brokerGroupAddress=f"{BALANCER}:10911", proxyProtocolFrom=BALANCER,
                        metricsPromExporterHost="0.0.0.0", metricsPromExporterPort=5557)
    cluster = Cluster(args, OUT, names, **settings)
    if args.group_address:
        command = ["haproxy", "-f", CONF / "haproxy.cfg"]
        balancer = network.Machine(BALANCER, command, OUT / "haproxy.log")
        network.shell(f"{balancer.inside} nft -f '{CONF}/haproxy.nft'")
        admin.patiently(lambda: admin.call(f"{BALANCER}:10911", network.GET_RUNTIME_INFO))
        cluster.connect_through([BALANCER])
    return cluster


class Run:
    """Running clients. All faults affect the first broker group."""

    def __init__(self, cluster, libraries, flows=None):
        self.cluster, self.group = cluster, cluster.group
        self.faults, self.refused, self.flows, self.roles = [], defaultdict(set), [], []
        for library in libraries:
            client = Client(cluster, library, flows or (JAVA_FLOWS if library == "java" else FLOWS))
            self.flows += [(client, flow) for flow in client.flows]
            self.roles += [(client, f"{flow}-send") for flow in client.flows]
            self.roles += [(client, f"{flow}-receive") for flow in client.flows
                           if flow in ["plain", "ordered"]]
            self.wait_for_progress(after=0)

    def wait_for_progress(self, after=1):
        """Waits for a success of every role that begins at least `after` seconds from now."""
        since = time.time() + after

        def stalled():
            names = [f"{client.name} {role}" for client, role in self.roles
                     if not any(event.begun > since for event in client.read()[role][-1:])]
            return names and f"these clients make no progress: {', '.join(names)}"

        wait_until(stalled)

    def record(self, action, node):
        role = "leader" if node is self.group.roles()[0] else "follower"
        self.faults.append(Fault(f"{action}-{role}", time.time()))
        print(f"{time.strftime('%T')} {action} {node.address}, a {role}")

    def kill(self, node, settle_seconds=1):
        """Kills a node, and restarts it when all clients work without it."""
        self.record("kill", node)
        node.kill()
        self.wait_for_progress(settle_seconds)
        node.start()
        self.group.wait_for("healthy")
        self.wait_for_progress(settle_seconds)

    def hang(self, seconds):
        node = self.group.roles()[0]
        self.record("hang", node)
        node.process.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        node.process.send_signal(signal.SIGCONT)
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
            columns = [[longest[fault] for fault in self.faults if fault.kind == kind]
                       for kind in kinds]
            cells = [f"{statistics.median(pauses):.1f}/{max(pauses):.1f}" for pauses in columns]
            print(f"{client.name:20}{role:18}" + "".join(f"{cell:>15}" for cell in cells))
        print()

    def verify(self):
        for client, flow in self.flows:
            client.verify(flow, client.acknowledged()[flow], self.refused[client, flow])

    def expect_no_failed_sends(self):
        for client, flow in self.flows:
            # No client repeats a commit or a rollback.
            failed = [event for event in client.failed[f"{flow}-send"]
                      if flow != "transactions" or event.number % 4 > 1]
            if failed and client.library not in WITHOUT_RETRIES:
                self.cluster.expect_none(f"{client.name} {flow}", {"failed": failed})

    def recall_across_groups(self):
        """Runs grpc-python/recall.py, whose access point is the first group."""
        self.cluster.create("recall", "DELAY")
        program = [PYTHON, TESTS / "grpc-python/recall.py", "recall"]
        if subprocess.call([*program, *self.cluster.leaders()]) != 0:
            self.cluster.problems.append("the recall across groups has failed")

    def lose_majority(self):
        """Kills two random nodes, and records the sends for which every attempt was refused."""
        leader, _ = self.group.roles()
        nodes = random.sample(self.group.nodes, 2)
        print(f"\n{time.strftime('%T')} kill {' and '.join(node.address for node in nodes)}; "
              f"the leader is {leader.address}")
        for node in nodes:
            node.kill()

        def sends(client, flow, since):
            events = client.read()[f"{flow}-send"] + client.failed[f"{flow}-send"]
            return [event for event in events if event.begun > since]

        def unrefused():
            names = [f"{client.name} {flow}" for client, flow in self.flows
                     if not any(map(is_refused, sends(client, flow, killed)))]
            return names and f"these clients did not get HA_NOT_AVAILABLE: {', '.join(names)}"

        # A client reports only its last attempt. After the first refusal, the remaining node has
        # noticed the loss, so that no earlier attempt of a later send can have an unknown result.
        killed = time.time()
        wait_until(unrefused)
        since = time.time()
        print(f"every producer got HA_NOT_AVAILABLE within {since - killed:.1f} s")
        wait_until(lambda: any(len(sends(*flow, since)) < REFUSED_SENDS for flow in self.flows)
                   and "the producers do not finish their sends")
        for client, flow in self.flows:
            events = sends(client, flow, since)
            self.refused[client, flow] = {event.number for event in events}
            others = [event for event in events if not is_refused(event)]
            self.cluster.expect_none(f"{client.name} {flow} ({len(events)} sends)",
                                     {"results other than HA_NOT_AVAILABLE": others})
        for node in nodes:
            node.start()
        self.group.wait_for("healthy")
        self.wait_for_progress()
        print(f"\n{time.strftime('%T')} all clients have resumed")


def is_refused(event):
    return HA_NOT_AVAILABLE.search(event.detail)


def flood(cluster, library, kills):
    """Kills leaders while one producer sends as fast as it can."""
    run = Run(cluster, [library], FLOOD)
    run.wait_for_progress(after=3)
    for _ in range(kills):
        run.kill(cluster.group.roles()[0], settle_seconds=0.5)
    [(client, role)] = run.roles
    client.process.send_signal(signal.SIGSTOP)
    run.report_pauses()
    ends = [event.ended for event in client.read()[role]]
    print(f"{client.name}: {len(ends) / (ends[-1] - ends[0]):.0f} sends per second on average, "
          f"and {max(Counter(map(int, ends)).values())} in the best second")
    run.verify()
    client.process.kill()


def hang(cluster, args):
    # Most clients try the addresses in order, so the first node must be the one that hangs.
    cluster.group.elect(cluster.group.nodes[:1])
    run = Run(cluster, args.clients)
    run.hang(args.hang)
    run.report_pauses()
    run.verify()
    cluster.expect_none("hang", {"long pauses": [
        f"{client.name} {role}" for client, role in run.roles
        if (args.group_address or client.library == "go-514-options") and role.endswith("-send")
        and max(run.pauses(client, role).values()) > HANG_PAUSE_SECONDS_MAX]})


def kill_nodes(run, kills):
    first = run.group.nodes.index(run.group.roles()[0])
    for n in range(first, first + kills):
        run.kill(run.group.nodes[n % len(run.group.nodes)])
    run.report_pauses()
    run.verify()
    run.expect_no_failed_sends()
    if len(run.cluster.groups) == 1:
        run.lose_majority()
        run.verify()
    else:
        run.recall_across_groups()


def arguments():
    parser = argument_parser(__doc__)
    parser.add_argument("--kills", type=int, default=3,
                        help="the kills hit the nodes in turn, beginning with the leader")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--flood", action="store_true",
                      help="run one client at a time at its highest rate, and kill only leaders")
    mode.add_argument("--hang", type=int, metavar="SECONDS",
                      help="stop the leader with SIGSTOP instead of killing nodes")
    layout = parser.add_mutually_exclusive_group()
    layout.add_argument("--group-address", action="store_true", help="use conf/haproxy.cfg")
    layout.add_argument("--groups", type=int, choices=[1, 2], default=1,
                        help="with two broker groups, the majority is not lost")
    return parser.parse_args()


def main():
    args = arguments()
    network.enter(OUT)
    cluster = start_cluster(args)
    if args.flood:
        for library in args.clients:
            flood(cluster, library, args.kills)
    elif args.hang:
        hang(cluster, args)
    else:
        kill_nodes(Run(cluster, args.clients), args.kills)
    return exit_status(cluster.problems)


sys.exit(main())
