"""Runs the traffic programs of the gRPC clients against broker groups, and checks their messages.

A program takes its name, and one argument FLOW:SENDERS:PAUSE_MS for each flow. A flow has a
producer, a consumer, and the topic and group NAME-FLOW. The body of a message is its number.

    plain         Normal messages.
    flood         Normal messages without a consumer.
    slow          Normal messages. The listener of a push consumer takes a minute.
    ordered       The message group is the number modulo KEYS.
    delayed       A message is due after DELAY_SECONDS.
    transactions  Of four messages, the producer commits the first, rolls back the second, and
                  leaves the others open. The checker commits the even numbers.

The clients have default settings, except for the variables GRPC_ADDR, GRPC_USER, GRPC_PASSWORD and
CLIENT_TLS. The output is that of traffic.py, with the roles FLOW-send, FLOW-receive and check-back.
"""

import itertools
import os
from collections import Counter, namedtuple

from clients.traffic import Program, key_of
from harness import admin, builds
from harness.builds import BUILD, SOURCES
from harness.ledger import ACKNOWLEDGED, REFUSED, ROLLED_BACK, Delivery, Ledger, Send
from harness.network import NODES, OTHER_NODES
from harness.waiting import patiently

PYTHON = builds.python("grpc-python")
# A host name with all addresses of the access point.
HOST_NAME = "brokers.test"
MESSAGE_TYPES = {"ordered": "FIFO", "delayed": "DELAY", "transactions": "TRANSACTION"}
DELAY_SECONDS = 3
# `access_point` is the form that docs/reference/grpc.md recommends: a "list" of addresses, or a
# "name".
Library = namedtuple("Library", "command access_point")
LIBRARIES = {
    # The number of processors avoids a deadlock in the client, which README.md describes.
    "grpc-java": Library(
        [*builds.java("grpc-java", ".", "-XX:ActiveProcessorCount=4"), "clients.Traffic"], "list"
    ),
    "grpc-go": Library([BUILD / "grpc-go"], "name"),
    # With default settings, 5.1.4 would send the list as its TLS server name.
    "grpc-go-options": Library(["env", "DIAL_OPTIONS=true", BUILD / "grpc-go"], "list"),
    "grpc-go-plain": Library(["env", "rocketmq.client.enableSsl=false", BUILD / "grpc-go"], "list"),
    "grpc-go-512": Library([BUILD / "grpc-go-512"], "name"),
    "grpc-python": Library([PYTHON, SOURCES / "grpc-python/traffic.py"], "list"),
    "grpc-node": Library(["node", SOURCES / "grpc-node/traffic.js"], "name"),
    "grpc-rust": Library([BUILD / "grpc-rust/debug/traffic"], "name"),
}
# The broker does not deduplicate the retries of these clients. The Rust client does not retry.
MAY_STORE_TWICE = ["grpc-python", "grpc-node"]
client_numbers = itertools.count()


class Cluster:
    """One or two broker groups. `group` is the first group, which is the access point."""

    def __init__(self, network, groups, access_point):
        self.network = network
        self.starter = groups
        self.access_point = access_point

    def start(self, count=1, **keys):
        keys.update(
            transactionTimeOut=1000, transactionCheckInterval=3000, transactionCheckMax=1000
        )
        self.groups = [
            self.starter.prepare(self.network.machines(ips), name, **keys).start()
            for name, ips in [("broker-a", NODES), ("broker-b", OTHER_NODES)][:count]
        ]
        self.group = self.groups[0]
        for group in self.groups:
            group.wait_for("healthy")
        self.connect_through(NODES)

    def connect_through(self, ips):
        """Sets the access point of new clients."""
        os.environ["GRPC_ADDR"] = ";".join(f"{ip}:8081" for ip in ips)
        lines = [f"127.0.0.1 localhost {os.uname().nodename}\n"]
        lines += [f"{ip} {HOST_NAME}\n" for ip in ips]
        self.network.replace_file("/etc/hosts", "".join(lines))

    def create(self, name, message_type):
        """Creates a topic and a group on every broker group, and waits for the routes."""
        settings = dict(consumeMessageOrderly=message_type == "FIFO")
        for group in self.groups:
            patiently(lambda: admin.create_group(group.leader().address, name, **settings))
            group.create_topic(name, attributes=f"+message.type={message_type}")

    def stored(self, topic):
        """Reads a topic through remoting. The queue of a delivery is (broker name, queue id)."""
        return [
            Delivery(int(message.body), (group.name, message.queue))
            for group in self.groups
            for message in group.read(topic)
        ]


class Client(Program):
    """A running traffic program with its own topics."""

    def __init__(self, cluster, library, flows):
        self.cluster = cluster
        self.library = library
        self.flows = [flow.split(":")[0] for flow in flows]
        name = f"{library}-{next(client_numbers)}"
        for flow in self.flows:
            cluster.create(f"{name}-{flow}", MESSAGE_TYPES.get(flow, "NORMAL"))
        home = cluster.network.out / name
        home.mkdir()
        variables = dict.fromkeys(["HOME", "CLIENT_HOME", "user.home"], home)
        if (cluster.access_point or LIBRARIES[library].access_point) == "name":
            variables["GRPC_ADDR"] = f"{HOST_NAME}:8081"
        command = [*LIBRARIES[library].command, name, *flows]
        super().__init__(name, command, home.parent, environment=variables, cwd=home)

    def numbers(self, role):
        return [event.number for event in self.read()[role]]

    def sends(self, flow):
        """Returns the sends of a flow that have succeeded by now."""
        sends = []
        for event in self.read()[f"{flow}-send"]:
            outcome = ROLLED_BACK if flow == "transactions" and event.number % 2 else ACKNOWLEDGED
            due = event.begun + DELAY_SECONDS if flow == "delayed" else 0
            sends.append(Send(event.number, outcome, due=due))
        return sends

    def verify(self, flow, refused=()):
        """Checks that the messages so far are delivered and stored, except `refused` numbers."""
        sends = self.sends(flow)
        if flow == "transactions":
            self.wait_for_delivery(
                [Send(send.message) for send in sends if send.message % 4 > 1], "check-back"
            )
        sends += [Send(number, REFUSED) for number in refused]
        if flow != "flood":
            ledger = self.wait_for_delivery(sends, f"{flow}-receive")
            order = dict(reordered=ledger.reordered(key_of)) if flow == "ordered" else {}
            ledger.check(f"{self.name} {flow}, delivered", **order)
        self.verify_stored(flow, Ledger(sends, self.cluster.stored(f"{self.name}-{flow}")))

    def verify_stored(self, flow, ledger):
        subject = f"{self.name} {flow}, stored, {len(self.failed[flow + '-send'])} failed"
        # Each broker group deduplicates its own log, and a retry can go to another group.
        copies = Counter((stored.queue[0], stored.message) for stored in ledger.deliveries)
        findings = {"stored twice": [number for (_, number), count in copies.items() if count > 1]}
        if self.library in MAY_STORE_TWICE:
            subject += f", {len(findings.pop('stored twice'))} stored twice"
        if flow == "transactions":
            findings["stored without a commit"] = [number for _, number in copies if number % 2]
        if flow == "ordered":
            findings |= ledger.order_violations(key_of)
        used = {name for name, _ in copies}
        findings["unused groups"] = [
            group.name for group in self.cluster.groups if group.name not in used
        ]
        ledger.check(subject, **findings)
