"""Measures the pauses of default clients behind conf/haproxy.cfg while nodes fail."""

import contextlib
import os
import shutil
import statistics
import time
from collections import defaultdict, namedtuple
from itertools import pairwise

import pytest

from clients.traffic import ORDERED, PLAIN, TRANSACTIONS, Traffic, log, wait_for_progress
from harness import admin
from harness.groups import BEHIND_HAPROXY
from harness.network import CLIENTS, GROUP_ADDRESS, GROUP_IP, NODES, Machine
from harness.waiting import patiently, wait_for

pytestmark = pytest.mark.clients("java-5", "java-4", "go")

TOPICS = ["plain", "ordered", "requests", "transactions"]
CONSUMERS = ["push-consumer", "orderly-consumer"]
LIMITED = ["producer", "ordered-producer", *CONSUMERS]
ROLES = [*LIMITED, "request-reply", "check-back"]
KILLS = ["kill-leader", "kill-follower"]
FAULTS = [
    "pause-leader",
    "drop-packets",
    "isolate-leader",
    "rolling-restart",
    "lose-majority",
    "idle",
]
PAUSE_SECONDS_MAX = 5
# The Go client does not fail the requests of a closed connection. A lost pull times out after 30 s,
# and the client sends the next pull 3 s later.
GO_PULL_SECONDS = 33
UNREGISTER, GET_CONSUMERS = 35, 203
REFILL_SECONDS = 120
# A refill gains 1 MiB/s. The backlog has a margin, because the limit pauses when the commits do.
BACKLOG_MIB = 250

# A pause that spans the time `since` counts from that time.
Fault = namedtuple("Fault", "name begun since")


def extra_seconds(client, role):
    return GO_PULL_SECONDS if client.name.startswith("go") and role in CONSUMERS else 0


def check_undisturbed(clients, since, queues):
    """Checks that no request has failed since a time, and that new clients got the new route."""
    routes = [
        event for client in clients for event in client.read()["newcomer"] if event.begun > since
    ]
    failed = [
        (client.name, role, event)
        for client in clients
        for role, events in client.failed.items()
        for event in events
        if event.begun > since
    ]
    print(f"{len(routes)} new clients, {len(failed)} failed requests")
    assert {event.detail for event in routes} == {str(queues)}
    assert not failed


class Run:
    """A group behind HAProxy with running clients. Each fault is a method.

    With `overlap`, the next fault does not wait for the slow roles.
    """

    def __init__(self, network, groups, names, overlap, keys):
        self.out = network.out
        self.overlap = overlap
        self.faults = []
        self.group = groups.start(
            network.machines(),
            transactionTimeOut=500,
            transactionCheckInterval=500,
            transactionCheckMax=1000,
            catchUpBytesPerSecond=1 << 20,
            **BEHIND_HAPROXY,
            **keys,
        )
        self.balancer = Machine(GROUP_IP)
        network.start_haproxy(self.balancer)
        os.environ["NAMESRV_ADDR"] = f"{GROUP_IP}:9876"
        for topic in [f"{name}-{topic}" for name in names for topic in TOPICS] + ["probe"]:
            patiently(lambda: admin.create_topic(GROUP_ADDRESS, topic))
        self.start_clients(names)
        self.wait_for_clients(everything=True)

    def start_clients(self, names):
        """Starts the clients while each orderly group has a placeholder as its last member.

        Otherwise the first consumer would lock all queues. Java 4.9 needs 20 s to hand them over to
        the second consumer, and Go needs a minute.
        """
        groups = [f"{name}-ordered" for name in names]
        topics = {group: group for group in groups}
        with admin.join(self.group.nodes[0].address, "placeholder", topics) as placeholder:
            self.clients = [Traffic(name, "all", self.out) for name in names]
            for group in groups:
                self.wait_for_members(group, 3)
                admin.exchange(placeholder, UNREGISTER, clientID="placeholder", consumerGroup=group)
        for group in groups + [f"{name}-plain" for name in names]:
            self.wait_for_members(group, 2)

    def wait_for_members(self, group, count):
        """Waits, through the VIP port, for members that have the address from the PROXY header."""

        def addresses():
            for client in self.clients:
                client.require_running()
            found = admin.query(f"{GROUP_IP}:10909", GET_CONSUMERS, consumerGroup=group)
            return [member["clientAddr"].split(":")[0] for member in found["connectionSet"]]

        wait_for(addresses, [CLIENTS] * count)

    def wait_for_clients(self, everything=False):
        roles = [(client, role) for client in self.clients for role in ROLES]
        if self.overlap and not everything:
            roles = [
                (client, role)
                for client, role in roles
                if role in LIMITED and not extra_seconds(client, role)
            ]
        wait_for_progress(roles)

    def connections(self, node):
        return self.balancer.connections_to(node.address)

    def inject(self, name):
        leader, *followers = self.group.roles()
        self.faults.append(Fault(name, time.time(), 0))
        counts = ", ".join(f"{self.connections(node)} at {node.name}" for node in self.group.nodes)
        log(f"{name}: the leader is {leader.name}; client connections: {counts}")
        getattr(self, name.replace("-", "_"))(leader, followers)
        self.group.wait_for("healthy")
        self.wait_for_clients()

    def kill_leader(self, leader, _):
        with leader.killed():
            self.wait_for_clients()

    def kill_follower(self, _, followers):
        """Kills the follower that has the most clients."""
        with max(followers, key=self.connections).killed():
            self.wait_for_clients()

    def disconnect(self, node, fault):
        """Enters a fault during which HAProxy must close all connections to `node`."""
        with contextlib.ExitStack() as idle_connections:
            while not self.connections(node):
                connection = idle_connections.enter_context(admin.connect(GROUP_ADDRESS))
                admin.exchange(connection, admin.GET_RUNTIME_INFO)
            with fault:
                wait_for(lambda: self.connections(node), 0)
                self.wait_for_clients()

    def pause_leader(self, leader, _):
        self.disconnect(leader, leader.paused())

    def drop_packets(self, leader, _):
        self.disconnect(leader, leader.machine.cut_off())

    def isolate_leader(self, leader, _):
        """Separates the leader from its peers. HAProxy still reaches the leader."""
        self.disconnect(leader, leader.machine.cut_off(NODES))

    def rolling_restart(self, leader, followers):
        for node in [*followers, leader]:
            node.stop()
            node.start()
            self.group.wait_for("healthy")
            self.wait_for_clients()

    def lose_majority(self, leader, followers):
        """Kills two nodes, and checks the refusal after HAProxy has marked all nodes as down."""
        with leader.killed(), followers[0].killed():
            time.sleep(5)
            for _ in range(6):
                assert admin.NO_MAJORITY in admin.error_of(admin.send, GROUP_ADDRESS, "probe")
            self.faults[-1] = self.faults[-1]._replace(since=time.time())

    def refill(self, leader, followers):
        """Wipes a follower. During its refill, no request may fail, and no route may be old."""
        wiped, successor = followers
        index = self.group.nodes.index
        wiped.kill()
        shutil.rmtree(wiped.store)
        for _ in range(BACKLOG_MIB):
            admin.send(leader.address, "probe", bytes(1 << 20))
        admin.create_topic(leader.address, "probe", queues=16)
        home = self.out / "newcomers"
        home.mkdir()
        newcomers = [
            Traffic(client.name, "newcomers", home)
            for client in self.clients
            if "java" in client.name
        ]
        wait_for_progress([(client, "newcomer") for client in newcomers])
        self.wait_for_clients(everything=True)
        with wiped.machine.throttled(mbit=40, burst_kb=256):
            begun = time.time()
            wiped.start()
            time.sleep(REFILL_SECONDS / 2)
            admin.call(leader.address, admin.ELECT_MASTER, brokerId=index(successor) + 1)
            time.sleep(REFILL_SECONDS / 2)
            report = successor.report()
            assert not report["members"][index(wiped)]["report"]["ready"], "the refill ended early"
            assert report["leader"] == successor.name
            # The wiped node verifies no login until the end of the refill.
            patiently(wiped.report, BACKLOG_MIB - REFILL_SECONDS)
            self.group.wait_for("healthy")
        print(f"the refill took {time.time() - begun:.0f} s")
        self.wait_for_clients(everything=True)
        check_undisturbed(self.clients + newcomers, begun, queues=16)

    def idle(self, *_):
        """Checks that a connection survives a long poll, and then almost the idle timeout."""
        with admin.connect(GROUP_ADDRESS) as connection:
            begun = time.monotonic()
            poll = admin.pull_fields("probe", "probe", 0, queue=1, wait_ms=20_000)
            reply, _ = admin.exchange(connection, admin.PULL, **poll)
            assert time.monotonic() - begun >= 19, f"a long poll ended early with {reply}"
            time.sleep(110)
            admin.exchange(connection, admin.GET_RUNTIME_INFO)

    def pauses(self, client, role):
        """Returns the longest pause after each fault, by the name of the fault."""
        longest = [0] * len(self.faults)
        for before, after in (gap for times in client.streams(role) for gap in pairwise(times)):
            # The last success before a pause can precede the fault.
            begun = [
                n for n, fault in enumerate(self.faults) if fault.begun <= min(after, before + 1)
            ]
            if begun:
                n = begun[-1]
                longest[n] = max(longest[n], after - max(before, self.faults[n].since))
        by_name = defaultdict(list)
        for fault, seconds in zip(self.faults, longest):
            # With an overlap, an earlier pause can outlast this fault.
            if seconds:
                by_name[fault.name].append(seconds)
        return by_name

    def report(self):
        """Prints the table of pauses, and returns the pauses that are too long."""
        names = list(dict.fromkeys(fault.name for fault in self.faults))
        problems = []
        print(f"\n{'pause in s (median/longest)':28}" + "".join(f"{name:>17}" for name in names))
        for client in self.clients:
            for role in ROLES:
                pauses = self.pauses(client, role)
                cells = [
                    f"{statistics.median(pauses[name]):.1f}/{max(pauses[name]):.1f}"
                    if pauses[name]
                    else "-"
                    for name in names
                ]
                print(f"{client.name:8}{role:20}" + "".join(f"{cell:>17}" for cell in cells))
                limit = PAUSE_SECONDS_MAX + extra_seconds(client, role)
                problems += [
                    f"{client.name} {role} paused for {seconds:.1f} s after {name}"
                    for name in KILLS
                    for seconds in pauses[name]
                    if role in LIMITED and seconds > limit
                ]
        return problems


@pytest.fixture
def survive(network, groups, clients, options):
    def run_faults(faults, overlap=False, **keys):
        run = Run(network, groups, clients, overlap and not options.rounds, keys)
        for name in (options.steps or faults) * (options.rounds or 1):
            run.inject(name)
        run.wait_for_clients(everything=True)
        long_pauses = run.report()
        for client in run.clients:
            for flow in [PLAIN, ORDERED, TRANSACTIONS]:
                client.verify(flow)
        assert not long_pauses

    return run_faults


@pytest.mark.clients("java-5")
def test_leader_kill(survive):
    survive(["kill-leader"])


def test_kills(survive):
    survive(KILLS, overlap=True)


def test_other_faults(survive):
    survive(FAULTS)


@pytest.mark.clients("java-5", "java-4", "go-tls")
def test_secure(survive, groups):
    survive(KILLS, overlap=True, **groups.secure())


@pytest.mark.clients("java-5", "java-4")
def test_refill(survive, groups):
    survive(["refill"], **groups.secure())
