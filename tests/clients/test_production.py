"""Sets up three machines by the production page, and measures what clients notice of faults."""

import contextlib
import os
import time
from itertools import pairwise

import pytest

from clients.grpc_traffic import LIBRARIES
from clients.traffic import (
    ASYNC,
    ORDERED,
    PLAIN,
    Flow,
    Program,
    Traffic,
    after,
    log,
    wait_for_progress,
)
from harness import admin, pages
from harness.hosts import SETTLE_SECONDS, Host, Site
from harness.network import GROUP_ADDRESS, NODES
from harness.waiting import patiently, wait_for

pytestmark = pytest.mark.clients("java-5", "java-4", "go", "grpc-java")

REMOTING_FLOWS = [PLAIN, ORDERED, ASYNC]
GRPC_FLOWS = [Flow(topic, f"{topic}-send", f"{topic}-receive") for topic in ["plain", "ordered"]]
# A host that is cut off from its peers receives no VRRP packets either. Clients reach it.
FAULTS = {
    "kill": Host.killed,
    "pause": Host.paused,
    "silence": Host.silent,
    "cut": lambda host: host.cut_off(NODES),
}
TARGETS = ["leader", "holder", "both", "idle"]
BACKLOG_MIB = 30
# A producer has one send in flight. Its next connection can still reach the old holder, or a
# machine that loses the VRRP election.
FAILURES_PER_MOVE = 3
# The seconds from the move of the address within which a forced consumer resumes on all queues.
WOKEN_WITHIN = {"kill": 10, "silence": 15}
# The Go client cannot report its state in the second 10 s after its first message. A node also
# forces a consumer only once in 20 s.
WAKE_INTERVAL = 21


def start_client(name, out):
    if name == "grpc-java":
        admin.make(f"{name}-plain", "NORMAL", '{"retryMaxTimes": 16}')
        admin.make(f"{name}-ordered", "FIFO", '{"retryMaxTimes": 16}')
        command = [*LIBRARIES[name].command, name, "plain:1:50", "ordered:1:50"]
        return Program(name, command, out, cwd=out)
    for flow in REMOTING_FLOWS:
        admin.create_topic(GROUP_ADDRESS, f"{name}-{flow.topic}")
        admin.create_group(GROUP_ADDRESS, f"{name}-{flow.topic}")
    return Traffic(name, "sends", out)


def flows(client):
    return GRPC_FLOWS if client.name == "grpc-java" else REMOTING_FLOWS


def roles(client):
    return [flow.sender for flow in flows(client)] + [flow.receiver for flow in flows(client)]


def pause_since(client, role, since):
    return max(
        later - max(before, since)
        for times in client.streams(role)
        for before, later in pairwise(times)
        if later > since
    )


class Run(Site):
    """A deployed group with running clients. `problems` collects the failed checks."""

    def __init__(self, network, names, has_group_address):
        super().__init__(network)
        self.problems = []
        self.has_group_address = has_group_address
        self.deploy(names)
        if not has_group_address:
            self.remove_group_address()
        self.leader()
        self.holder()
        patiently(lambda: admin.create_topic(GROUP_ADDRESS, "probe"))
        self.clients = [start_client(name, self.out) for name in names]
        self.wait_for_clients()
        self.woken = time.time()

    def deploy(self, names):
        commands = pages.commands("deployment", "Deploy three nodes")
        if "go" in names:
            # The page prescribes this option for Go v2.1.2, which has no TLS.
            commands = commands.replace(
                "quorumlog init ", "quorumlog init --set tls.server.mode=permissive "
            )
        self.execute(commands)
        starts = sorted(host.starts("quorumlog") for host in self.hosts)
        assert starts == [1, 1, 2], "only the drill may restart a node"
        self.log_in()

    def remove_group_address(self):
        self.on_all("sed -i /^brokerGroupAddress/d /etc/quorumlog/broker.conf")
        self.on_all("systemctl restart quorumlog")
        os.environ.update(NAMESRV_ADDR=self.addresses(9876), GRPC_ADDR=self.addresses(8081))

    def wait_for_clients(self):
        wait_for_progress([(client, role) for client in self.clients for role in roles(client)])

    def settle(self):
        time.sleep(SETTLE_SECONDS)
        self.wait_for_clients()

    @contextlib.contextmanager
    def measuring(self, title, failures_max=None):
        """Surrounds a fault and its repair, and prints each role's pause and failed sends."""
        log(f"{title}: {self.leader().name} leads, and {self.holder().name} has the address")
        since = time.time()
        yield
        self.leader()
        self.settle()
        print(f"  afterwards, {self.holder().name} has the address")
        for client in self.clients:
            cells = []
            for role in roles(client):
                failed = after(client.failed[role], since)
                suffix = f" ({len(failed)} failed)" if failed else ""
                cells.append(f"{role} {pause_since(client, role, since):.1f} s{suffix}")
                if failures_max is not None and len(failed) > failures_max:
                    self.problems.append(f"{title}: {client.name} {role}{suffix}: {failed[0]}")
            print(f"  {client.name:10}{', '.join(cells)}")

    def single_fault(self, fault, target):
        host = self.choose(target)
        failures_max = 0 if target == "idle" else None
        with self.measuring(f"{fault}:{target}", failures_max), FAULTS[fault](host):
            self.settle()

    def wake(self, fault, target):
        """Moves the address by a fault, and checks the pauses of the concurrent push consumers."""
        host = self.choose(target)
        time.sleep(max(0, self.woken + WAKE_INTERVAL - time.time()))
        with self.measuring(f"wake:{fault}:{target}"), FAULTS[fault](host):
            wait_for(lambda: any(other.has_group_address() for other in self.others(host)))
            moved = time.time()
            receivers = [
                (client, flow.receiver)
                for client in self.clients
                for flow in [PLAIN, ASYNC]
                if flow in flows(client)
            ]
            wait_for_progress(receivers)
            self.woken = time.time()
            for client, role in receivers:
                pause = pause_since(client, role, moved)
                print(f"  {client.name} {role} resumed {pause:.1f} s after the move")
                if pause > WOKEN_WITHIN[fault]:
                    self.problems.append(f"{fault}: {client.name} {role} paused for {pause:.1f} s")

    def majority(self, fault):
        """Takes the holder and the leader away. The last node must refuse sends at the address."""
        leader = self.choose("leader")
        holder = self.holder()

        def check_refusals():
            since = time.time() - SETTLE_SECONDS
            for client in self.clients:
                client.read()
                errors = [event.detail for event in after(client.failed[roles(client)[0]], since)]
                assert any(admin.NO_MAJORITY in error for error in errors), (
                    client.name,
                    errors[-1:],
                )

        with self.measuring(f"majority:{fault}"), FAULTS[fault](leader), FAULTS[fault](holder):
            time.sleep(2 * SETTLE_SECONDS)
            patiently(check_refusals)

    def catch_up(self):
        """Stops the holder's keepalived during a refill. The third machine must take over."""
        wiped = self.choose("idle")
        holder = self.holder()
        [successor] = self.others(wiped, holder)
        with self.measuring("catch-up"), wiped.throttled(mbit=8, burst_kb=64):
            with wiped.killed():
                wiped.run("rm -r /var/lib/quorumlog/store")
                for _ in range(BACKLOG_MIB):
                    admin.send(GROUP_ADDRESS, "probe", os.urandom(1 << 20))
            time.sleep(SETTLE_SECONDS)
            holder.run("systemctl stop keepalived")
            for _ in range(10 * SETTLE_SECONDS):
                assert not wiped.has_group_address()
                time.sleep(0.1)
            assert self.holder() is successor
            status = wiped.run("curl -so /dev/null -w '%{http_code}' 127.0.0.1:5557/readyz")
            assert status == "503", "the refill has ended too early: raise BACKLOG_MIB"
            holder.run("systemctl start keepalived")

    def restart(self):
        """Executes the runbook. Only the sends in flight while the address moves may fail."""
        holder = self.holder()
        for host in [*self.others(holder), holder]:
            failures_max = FAILURES_PER_MOVE if self.has_group_address and host is holder else 0
            with self.measuring(f"restart of {host.name}", failures_max):
                self.restart_by_runbook(host)


@pytest.fixture
def survive(network, image, clients, options):
    def run_steps(*steps, has_group_address=True):
        run = Run(network, clients, has_group_address)
        for step in options.steps or steps:
            match step.split(":"):
                case ["catch-up"]:
                    run.catch_up()
                case ["restart"]:
                    run.restart()
                case ["majority", fault]:
                    run.majority(fault)
                case ["wake", fault, target]:
                    run.wake(fault, target)
                case [fault, target] if target in TARGETS:
                    run.single_fault(fault, target)
                case _:
                    pytest.fail(f"there is no step {step}. See README.md")
        for client in run.clients:
            for flow in flows(client):
                client.verify(flow)
        assert not run.problems

    return run_steps


def test_some_faults(survive):
    survive("kill:both", "cut:holder", "cut:idle", "majority:silence")


def test_all_faults(survive):
    single = [f"{fault}:{target}" for target in TARGETS for fault in FAULTS]
    survive(*single, "majority:kill", "majority:silence", "catch-up", "restart")


@pytest.mark.clients("java-5", "java-4", "go")
def test_consumers_are_woken(survive):
    targets = ["both", "holder", "both", "holder", "both"]
    survive(*(f"wake:{fault}:{target}" for fault in WOKEN_WITHIN for target in targets))


@pytest.mark.clients("java-5", "java-4")
def test_restart_with_write_fronts(survive):
    survive("restart", has_group_address=False)
