"""Checks that node kills cause no failed, lost or duplicated send of default gRPC clients."""

import argparse
import os
import random
import re
import statistics
import subprocess
import sys
import time
from collections import Counter, defaultdict, namedtuple
from itertools import pairwise
from pathlib import Path

import admin
import network
from network import wait_until
from traffic import BUILD, KEYS, Traffic

OUT = BUILD / "last-run/grpc-failover"
TESTS = Path(__file__).resolve().parents[1]
CONF = TESTS.parents[1] / "conf"
# The addresses of broker-a and of the balancer are those in conf/haproxy.cfg.
ADDRESSES = {"broker-a": ["10.0.0.1", "10.0.0.2", "10.0.0.3"],
             "broker-b": ["10.0.0.4", "10.0.0.5", "10.0.0.6"]}
BALANCER = "10.0.0.10"
# The topic's suffix and message type, and the roles that send and receive its messages.
Flow = namedtuple("Flow", "topic type sender receiver")
PLAIN = Flow("plain", "NORMAL", "producer", "push-consumer")
ORDERED = Flow("ordered", "FIFO", "ordered-producer", "orderly-consumer")
TRANSACTIONS = Flow("transactions", "TRANSACTION", "transaction", "check-back")
FLOWS = {"grpc-java": [PLAIN, ORDERED, TRANSACTIONS], "grpc-python": [PLAIN, ORDERED]}
# The status code in the errors of the Java client and of the Python client.
HA_NOT_AVAILABLE = re.compile(r"response-code=50002\]|^50002, ")
# The number of sends of each producer while there is no majority. They use every message group.
REFUSED_SENDS = KEYS
Kill = namedtuple("Kill", "role at")


class Run:
    """Broker groups with running clients. All faults affect the first group."""

    def __init__(self, args):
        self.kills, self.problems, self.refused = [], [], defaultdict(set)
        self.start_servers(args)
        for name, flows in FLOWS.items():
            for flow in flows:
                self.create(f"{name}-{flow.topic}", flow.type)
        # With several groups, this avoids a deadlock in the Java client, which README.md describes.
        java_options = ["-XX:ActiveProcessorCount=4"] if len(self.groups) > 1 else []
        self.clients = [Traffic(name, "all", OUT, java_options) for name in FLOWS]
        self.flows = [(client, flow) for client in self.clients for flow in FLOWS[client.name]]
        self.wait_for_progress()

    def start_servers(self, args):
        names = list(ADDRESSES)[:args.groups]
        name_servers = ";".join(f"{host}:9876" for name in names for host in ADDRESSES[name])
        # The Java client answers checks one at a time. With a shorter interval, repeated checks
        # would arrive faster than a busy machine answers them.
        settings = dict(transactionTimeOut=1000, transactionCheckInterval=3000,
                        transactionCheckMax=1000)
        if args.groups > 1:
            settings.update(namesrvListenPort=9876, namesrvAddr=name_servers,
                            recallMessageEnable="true")
        if args.group_address:
            settings.update(brokerGroupAddress=f"{BALANCER}:10911", proxyProtocolFrom=BALANCER,
                            metricsPromExporterHost="0.0.0.0", metricsPromExporterPort=5557)
        self.groups = [network.Group(args.binary, OUT, name, ADDRESSES[name], **settings)
                       for name in names]
        self.group, hosts = self.groups[0], ADDRESSES[names[0]]
        self.group.wait_for("healthy")
        if args.group_address:
            command, hosts = ["haproxy", "-f", CONF / "haproxy.cfg"], [BALANCER]
            balancer = network.Machine(BALANCER, command, OUT / "haproxy.log")
            network.shell(f"{balancer.inside} nft -f '{CONF}/haproxy.nft'")
            admin.patiently(lambda: admin.call(f"{BALANCER}:10911", network.GET_RUNTIME_INFO))
        os.environ["NAMESRV_ADDR"] = name_servers
        os.environ["GRPC_ADDR"] = ";".join(f"{host}:8081" for host in hosts)

    def leaders(self):
        return [f"{group.roles()[0].address}:10911" for group in self.groups]

    def create(self, name, message_type):
        """Creates a topic and a group on every broker group, and waits for the routes."""
        def create_at_leaders():
            for address in self.leaders():
                admin.create_group(address, name, consumeMessageOrderly=message_type == "FIFO")
                admin.create_topic(address, name, attributes=f"+message.type={message_type}")

        admin.patiently(create_at_leaders)

        def incomplete():
            for server in os.environ["NAMESRV_ADDR"].split(";"):
                route = admin.call(server, admin.GET_ROUTE, topic=name).decode()
                if not all(f'"{group.name}"' in route for group in self.groups):
                    return f"{server} does not route {name} to every group"
            return None

        wait_until(incomplete)

    def wait_for_progress(self):
        """Waits for a success of every role, one second from now. Transactions may stay open."""
        since = time.time() + 1

        def stalled():
            names = [f"{client.name} {role}" for client, flow in self.flows
                     for role in [flow.sender, flow.receiver] if role != TRANSACTIONS.receiver
                     if not any(event.begun > since for event in client.read()[role][-1:])]
            return names and f"these clients make no progress: {', '.join(names)}"

        wait_until(stalled)

    def kill(self, must_be_leader):
        leader, _ = self.group.roles()
        node = leader if must_be_leader else random.choice(self.group.nodes)
        self.kills.append(Kill("leader" if node is leader else "follower", time.time()))
        print(f"{time.strftime('%T')} kill {node.address}, a {self.kills[-1].role}")
        node.kill()
        self.wait_for_progress()
        node.start()
        self.group.wait_for("healthy")
        self.wait_for_progress()

    def report_pauses(self):
        """Prints the longest time between two successes after each kill."""
        roles = ["leader", "follower"]
        print(f"\n{'pause in s (median/longest)':30}" + "".join(f"{role:>12}" for role in roles))
        for client, flow in self.flows:
            for role in [flow.sender] if flow == TRANSACTIONS else [flow.sender, flow.receiver]:
                # A redelivery is not progress.
                first = {event.number: event.ended for event in reversed(client.read()[role])}
                longest = defaultdict(float)
                for before, after in pairwise(sorted(first.values())):
                    if kills := [kill for kill in self.kills if kill.at <= after]:
                        longest[kills[-1]] = max(longest[kills[-1]], after - before)
                columns = [[longest[kill] for kill in longest if kill.role == it] for it in roles]
                cells = [f"{statistics.median(it):.1f}/{max(it):.1f}" if it else "-"
                         for it in columns]
                print(f"{client.name:12}{role:18}" + "".join(f"{cell:>12}" for cell in cells))
        print()

    def expect_none(self, client, flow, what, found):
        if found:
            self.problems.append(f"{client.name} {flow.topic}: {len(found)} {what}: {found[:3]}")
        return f"{len(found)} {what}"

    def stored(self, client, flow):
        """Reads a topic through remoting, and returns ((broker, queue), number) in log order."""
        return [((address, message.queue), int(message.body)) for address in self.leaders()
                for message in admin.read_topic(address, f"{client.name}-{flow.topic}")]

    def verify(self, client, flow, allows_failures):
        """Checks the messages of a flow that are acknowledged by now, and prints the counts."""
        sent = {event.number for event in client.read()[flow.sender]}
        # The checker commits the even numbers.
        committed = {number for number in sent if flow != TRANSACTIONS or number % 2 == 0}
        deadline = time.monotonic() + network.PATIENCE
        while True:
            received = [event.number for event in client.read()[flow.receiver]]
            stored = admin.patiently(lambda: self.stored(client, flow))
            counts = Counter(number for _, number in stored)
            missed, lost = sorted(sent - set(received)), sorted(committed - set(counts))
            if not (missed or lost) or time.monotonic() > deadline:
                break
            time.sleep(0.5)
        findings = {"lost": lost, "stored twice": [it for it in counts if counts[it] > 1],
                    "not checked" if flow == TRANSACTIONS else "not consumed": missed}
        if flow == TRANSACTIONS:
            findings["stored after a rollback"] = [number for number in counts if number % 2]
        if flow == ORDERED:
            # A send that has failed may be stored later than the next one.
            in_store = [number for _, number in stored if number in sent]
            first_deliveries = [number for number in dict.fromkeys(received) if number in sent]
            findings["out of order"] = out_of_order(in_store) + out_of_order(first_deliveries)
            places = Counter(key for _, key in {(place, it % KEYS) for place, it in stored})
            findings["keys in several queues"] = [key for key in places if places[key] > 1]
        if allows_failures:
            findings["refused but stored"] = sorted(self.refused[client, flow] & set(counts))
        else:
            findings["failed"] = client.failed[flow.sender]
        used = {address for (address, _), _ in stored}
        if len(used) < len(self.groups):
            self.problems.append(f"{client.name} {flow.topic}: only {used} has stored messages")
        results = ", ".join(self.expect_none(client, flow, *it) for it in findings.items())
        print(f"{client.name} {flow.topic}: {len(sent)} sent, {results}; "
              f"{len(received) - len(set(received))} redeliveries")

    def recall_across_groups(self):
        """Runs grpc-python/recall.py, whose access point is the first group."""
        self.create("recall", "DELAY")
        program = [BUILD / "grpc-python/bin/python", TESTS / "grpc-python/recall.py", "recall"]
        if subprocess.call([*program, *self.leaders()]) != 0:
            self.problems.append("the recall across groups has failed")

    def lose_majority(self):
        """Kills two random nodes, and records the sends for which every attempt was refused."""
        leader, _ = self.group.roles()
        nodes = random.sample(self.group.nodes, 2)
        print(f"\n{time.strftime('%T')} kill {' and '.join(node.address for node in nodes)}; "
              f"the leader is {leader.address}")
        for node in nodes:
            node.kill()

        def sends(client, flow, since):
            events = client.read()[flow.sender] + client.failed[flow.sender]
            return [event for event in events if event.begun > since]

        def unrefused():
            names = [f"{client.name} {flow.sender}" for client, flow in self.flows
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
            print(f"{client.name} {flow.topic}: {len(events) - len(others)} HA_NOT_AVAILABLE, "
                  + self.expect_none(client, flow, "other results", others))
        for node in nodes:
            node.start()
        self.group.wait_for("healthy")
        self.wait_for_progress()
        print(f"\n{time.strftime('%T')} all clients have resumed")


def is_refused(event):
    return HA_NOT_AVAILABLE.search(event.detail)


def out_of_order(numbers):
    """Returns the numbers that follow a higher number with the same key."""
    by_key = [[number for number in numbers if number % KEYS == key] for key in range(KEYS)]
    return [after for ones in by_key for before, after in pairwise(ones) if after < before]


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--kills", type=int, default=3,
                        help="the first kill hits the leader, and the others hit random nodes")
    layout = parser.add_mutually_exclusive_group()
    layout.add_argument("--group-address", action="store_true", help="use conf/haproxy.cfg")
    layout.add_argument("--groups", type=int, choices=[1, 2], default=1,
                        help="with two broker groups, the majority is not lost")
    return parser.parse_args()


def main():
    args = arguments()
    network.enter(OUT)
    run = Run(args)
    for n in range(args.kills):
        run.kill(must_be_leader=n == 0)
    run.report_pauses()
    for client, flow in run.flows:
        run.verify(client, flow, allows_failures=False)
    if args.groups == 1:
        run.lose_majority()
        for client, flow in run.flows:
            run.verify(client, flow, allows_failures=True)
    else:
        run.recall_across_groups()
    return "\n".join(f"error: {problem}" for problem in run.problems) or 0


sys.exit(main())
