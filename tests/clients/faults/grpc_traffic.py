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

import argparse
import itertools
import os
import time
from collections import Counter, namedtuple
from pathlib import Path

import admin
import network
from network import wait_until
from traffic import BUILD, KEYS, Program, java

TESTS = Path(__file__).resolve().parents[1]
LOGS = Path(os.environ["CLIENT_HOME"])
PYTHON = BUILD / "grpc-python/bin/python"
# The addresses of broker-a are those in conf/haproxy.cfg.
ADDRESSES = {"broker-a": ["10.0.0.1", "10.0.0.2", "10.0.0.3"],
             "broker-b": ["10.0.0.4", "10.0.0.5", "10.0.0.6"]}
# A host name with all addresses of the access point.
HOST_NAME = "brokers.test"
MESSAGE_TYPES = {"ordered": "FIFO", "delayed": "DELAY", "transactions": "TRANSACTION"}
DELAY_SECONDS = 3
# `access_point` is the form that docs/reference/grpc.md recommends: a "list" of addresses, or a
# "name".
Library = namedtuple("Library", "command access_point")
LIBRARIES = {
    # The number of processors avoids a deadlock in the client, which README.md describes.
    "java": Library(java("grpc-java", ".", "-XX:ActiveProcessorCount=4"), "list"),
    "go-514": Library([BUILD / "grpc-go-514"], "name"),
    # With default settings, 5.1.4 would send the list as its TLS server name.
    "go-514-options": Library(["env", "DIAL_OPTIONS=true", BUILD / "grpc-go-514"], "list"),
    "go-514-plain": Library(
        ["env", "rocketmq.client.enableSsl=false", BUILD / "grpc-go-514"], "list"),
    "go-512": Library([BUILD / "grpc-go-512"], "name"),
    "python": Library([PYTHON, TESTS / "grpc-python/traffic.py"], "list"),
    "node": Library(["node", TESTS / "grpc-node/traffic.js"], "name"),
    "rust": Library([BUILD / "grpc-rust/debug/traffic"], "name"),
}
# The broker does not deduplicate the retries of these clients. The Rust client does not retry.
MAY_STORE_TWICE = ["python", "node"]
client_numbers = itertools.count()


def argument_parser(description):
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("binary")
    parser.add_argument("--clients", nargs="+", choices=LIBRARIES, default=list(LIBRARIES))
    parser.add_argument("--access-point", choices=["list", "name"],
                        help="default: the recommended form for each client")
    parser.add_argument("--set", nargs="+", metavar="KEY=VALUE", default=[],
                        type=lambda text: text.split("=", 1), help="settings of the nodes")
    return parser


class Cluster:
    """Broker groups. The first group is the access point. `problems` collects failed checks."""

    def __init__(self, args, out, names=("broker-a",), **settings):
        self.out, self.access_point, self.problems = out, args.access_point, []
        settings = dict(transactionTimeOut=1000, transactionCheckInterval=3000,
                        transactionCheckMax=1000) | settings | dict(args.set)
        self.groups = [network.Group(args.binary, out, name, ADDRESSES[name], **settings)
                       for name in names]
        self.group = self.groups[0]
        for group in self.groups:
            group.wait_for("healthy")
        self.connect_through(ADDRESSES[names[0]])

    def connect_through(self, hosts):
        """Sets the access point of new clients. Only this suite sees the changed /etc/hosts."""
        os.environ["GRPC_ADDR"] = ";".join(f"{host}:8081" for host in hosts)
        lines = [f"127.0.0.1 localhost {os.uname().nodename}\n"]
        lines += [f"{host} {HOST_NAME}\n" for host in hosts]
        (self.out / "hosts").write_text("".join(lines))
        network.shell(f"mount --bind '{self.out}/hosts' /etc/hosts")

    def leaders(self):
        return [f"{group.leader().address}:10911" for group in self.groups]

    def create(self, name, message_type):
        """Creates a topic and a group on every broker group, and waits for the routes."""
        def create_at_leaders():
            for address in self.leaders():
                admin.create_group(address, name, consumeMessageOrderly=message_type == "FIFO")
                admin.create_topic(address, name, attributes=f"+message.type={message_type}")

        def incomplete():
            for node in (node for group in self.groups for node in group.running()):
                route = admin.call(f"{node.address}:9876", admin.GET_ROUTE, topic=name).decode()
                if not all(f'"{group.name}"' in route for group in self.groups):
                    return f"{node.address} does not route {name} to every group"
            return None

        admin.patiently(create_at_leaders)
        wait_until(incomplete)

    def stored(self, topic):
        """Reads a topic through remoting, and returns ((broker, queue), number) in log order."""
        return admin.patiently(lambda: [
            ((address, message.queue), int(message.body))
            for address in self.leaders() for message in admin.read_topic(address, topic)])

    def expect_none(self, subject, findings):
        """Prints the length of each list in `findings`. A list that is not empty is a problem."""
        print(f"{subject}: {', '.join(f'{len(found)} {what}' for what, found in findings.items())}")
        self.problems += [f"{subject}: {len(found)} {what}: {found[:3]}"
                          for what, found in findings.items() if found]


class Client(Program):
    """A running traffic program with its own topics."""

    def __init__(self, cluster, library, flows):
        self.cluster, self.library = cluster, library
        self.flows = [flow.split(":")[0] for flow in flows]
        name = f"{library}-{next(client_numbers)}"
        for flow in self.flows:
            cluster.create(f"{name}-{flow}", MESSAGE_TYPES.get(flow, "NORMAL"))
        home = cluster.out / name
        home.mkdir()
        env = os.environ | dict.fromkeys(["HOME", "CLIENT_HOME", "user.home"], str(home))
        if (cluster.access_point or LIBRARIES[library].access_point) == "name":
            env["GRPC_ADDR"] = f"{HOST_NAME}:8081"
        command = [*LIBRARIES[library].command, name, *flows]
        super().__init__(name, command, cluster.out, env=env, cwd=home)

    def numbers(self, role):
        return [event.number for event in self.read()[role]]

    def acknowledged(self):
        """Returns the numbers of the successful sends of each flow."""
        return {flow: set(self.numbers(f"{flow}-send")) for flow in self.flows}

    def outstanding(self, flow, sent):
        """Returns the messages of `sent` that the consumer or the checker has not received."""
        if flow == "flood":
            return {}
        received = set(self.numbers(f"{flow}-receive"))
        findings = {"not consumed": sorted(committed(flow, sent) - received)}
        if flow == "transactions":
            unchecked = sent - set(self.numbers("check-back"))
            findings["not checked"] = sorted(number for number in unchecked if number % 4 > 1)
        return findings

    def verify(self, flow, sent, refused=()):
        """Checks that the messages `sent` are stored and delivered, and prints the counts."""
        deadline = time.monotonic() + network.PATIENCE
        while any(self.outstanding(flow, sent).values()) and time.monotonic() < deadline:
            time.sleep(0.2)
        findings = self.outstanding(flow, sent)
        stored = self.cluster.stored(f"{self.name}-{flow}")
        counts = Counter(number for _, number in stored)
        subject = f"{self.name} {flow} ({len(sent)} sent, {len(self.failed[flow + '-send'])} failed"
        findings["lost"] = sorted(committed(flow, sent) - set(counts))
        # Each broker group deduplicates its own log, and a retry can go to another group.
        copies = Counter((address, number) for (address, _), number in stored)
        findings["stored twice"] = [number for (_, number), count in copies.items() if count > 1]
        if self.library in MAY_STORE_TWICE:
            subject += f", {len(findings.pop('stored twice'))} stored twice"
        if refused:
            findings["refused but stored"] = [number for number in refused if number in counts]
        if flow == "transactions":
            findings["stored after a rollback"] = [number for number in counts if number % 2]
        if flow == "ordered":
            findings |= order_findings(sent, stored, self.numbers("ordered-receive"))
        if flow == "delayed":
            findings["early"] = self.early_deliveries()
        if len({address for (address, _), _ in stored}) < len(self.cluster.groups):
            self.cluster.problems.append(f"{self.name} {flow}: a broker group has no messages")
        self.cluster.expect_none(f"{subject})", findings)

    def early_deliveries(self):
        due = {event.number: event.begun + DELAY_SECONDS for event in self.read()["delayed-send"]}
        return [event for event in self.read()["delayed-receive"]
                if event.ended < due.get(event.number, 0) - 0.05]


def committed(flow, sent):
    return {number for number in sent if flow != "transactions" or number % 2 == 0}


def order_findings(sent, stored, received):
    def out_of_order(numbers):
        # A send that has failed may be stored later than the next one.
        first = [number for number in dict.fromkeys(numbers) if number in sent]
        by_key = [[number for number in first if number % KEYS == key] for key in range(KEYS)]
        return [after for numbers_of_key in by_key
                for before, after in itertools.pairwise(numbers_of_key) if after < before]

    places = Counter(key for _, key in {(place, number % KEYS) for place, number in stored})
    return {"out of order": out_of_order(number for _, number in stored) + out_of_order(received),
            "keys in several queues": [key for key in places if places[key] > 1]}


def exit_status(problems):
    return "\n".join(f"error: {problem}" for problem in problems) or 0
