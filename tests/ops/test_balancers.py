"""Tests conf/haproxy-keepalived.conf: two HAProxy machines share the address of three nodes."""

import contextlib
import itertools
import re
import time

from harness import ROOT, admin
from harness.containers import Container
from harness.groups import BEHIND_HAPROXY, NO_DISK_LIMITS, slow_elections
from harness.ledger import longest_pause
from harness.network import GROUP_ADDRESS, GROUP_IP, NODES
from harness.processes import quorumlog, shell
from harness.waiting import patiently, repeating, wait_for, wait_for_text
from ops.keepalived import roles, states, with_values

FILE = (ROOT / "conf/haproxy-keepalived.conf").read_text()
BALANCERS = ["10.0.0.11", "10.0.0.12"]


class Balancer(Container):
    """A machine with keepalived and HAProxy."""

    def __init__(self, network, ip, other):
        file = network.out / f"{ip}.conf"
        file.write_text(with_values(FILE, OWN_ADDRESS=ip, OTHER_MACHINE=other))
        command = "keepalived --dont-fork --log-console --no-syslog --vrrp --use-file".split()
        super().__init__(network, ip, ip, [*command, file], {})
        self.wait_for_output("Startup complete")
        self.haproxy = network.start_haproxy(self.machine)

    @contextlib.contextmanager
    def without_link(self):
        shell(f"ip link set {self.machine.link} down")
        yield
        shell(f"ip link set {self.machine.link} up")


FAULTS = {
    "HAProxy is killed": lambda active: active.haproxy.killed(),
    "HAProxy hangs": lambda active: active.haproxy.paused(),
    "the machine loses its link": Balancer.without_link,
    "the machine is cut off with its link up": lambda active: active.machine.silent(),
    "HAProxy reaches no node": lambda active: active.machine.cut_off(NODES),
}


class Producer:
    """Sends numbered messages to the group address, each over a new connection."""

    def __init__(self, ledger):
        self.ledger = ledger
        self.numbers = itertools.count()
        self.times = []

    def send(self):
        body = f"order-{next(self.numbers)}"
        admin.send(GROUP_ADDRESS, "orders", body.encode(), timeout=1)
        self.ledger.send(body)
        self.times.append(time.monotonic())

    def proceeds(self):
        # HAProxy takes the nodes in turn, so these sends reach every node.
        wanted = len(self.times) + 2 * len(NODES)
        wait_for(lambda: len(self.times) >= wanted, seconds=60)


def check_move(balancers, producer, fault):
    active, standby = roles(balancers)
    producer.proceeds()
    begun = time.monotonic()
    with admin.connect(GROUP_ADDRESS, timeout=20) as connection, fault(active):
        wait_for(standby.machine.has_group_address, seconds=60)
        producer.proceeds()
        print(f"sends paused for {longest_pause(producer.times, begun, time.monotonic()):.1f} s")
        # A connection to the failed machine must end instead of hanging.
        with contextlib.suppress(ConnectionError):
            connection.sendall(b"\0")
            assert connection.recv(1) == b""
        wait_for(lambda: states(active)[-1], "FAULT")
    roles(balancers)
    # A machine that preempts would do so after three advertisement intervals.
    time.sleep(3)
    assert roles(balancers)[0] is standby, "the address has moved back"
    producer.proceeds()


def command(words):
    return quorumlog(words, "--namesrv", f"{GROUP_IP}:9876")


def test_two_balancers_share_the_group_address(network, groups, ledger, subtests):
    documented = dict(re.findall("(brokerGroupAddress|proxyProtocolFrom) = (.*)", FILE))
    assert len(documented) == 2
    keys = BEHIND_HAPROXY | documented | slow_elections(1000) | NO_DISK_LIMITS
    group = groups.start(network.machines(), clusterSecretFile=groups.secret(), **keys)
    balancers = [Balancer(network, *pair) for pair in itertools.permutations(BALANCERS)]
    roles(balancers)
    wait_for_text(lambda: command("status"), "^healthy")
    patiently(lambda: command("topic create orders"))
    producer = Producer(ledger)
    with repeating(producer.send, 0.1, ignored=OSError):
        for name, fault in FAULTS.items():
            print(f"the address moves when {name}")
            check_move(balancers, producer, fault)
    with subtests.test("every acknowledged message is stored"):
        for body in re.findall(r"order-\d+", command("read orders --count 100000")):
            ledger.deliver(body)
        ledger.check("orders")
    with subtests.test("the address stays when the group loses its majority"):
        before = roles(balancers)
        group.kill(group.nodes[1:])
        time.sleep(8)
        wait_for_text(
            lambda: admin.error_of(admin.send, GROUP_ADDRESS, "orders"), admin.NO_MAJORITY
        )
        assert roles(balancers) == before
