"""Every kind of Java consumer while its topic changes groups. Clients and commands have their
default timers, so each test takes minutes, mostly of waiting.
"""

import os

import pytest

from clients import reports
from clients.migration import PATIENCE, bodies
from clients.traffic import key_of
from harness import admin, builds
from harness.groups import no_mode, slow_elections
from harness.ledger import Ledger
from harness.processes import Server, quorumlog
from harness.rocketmq import BUILDS, CURRENT, SMALL, START_SECONDS
from harness.waiting import patiently, wait_for

TOPIC = "events"
PROGRAM = builds.SOURCES / "rocketmq/src/main/java/JavaFollows.java"
SUBSCRIBERS = ["push-slow", "orderly-slow", "broadcasting-quick", "broadcasting-slow", "tags"]
SAFE = "safe to shut it down"
# With this ratio, a queue is never young, so a group without an offset starts at its end.
KEYS = dict(accessMessageInMemoryMaxRatio=0, **reports.KEYS, **slow_elections(3000))
BURST = 200


class Site:
    """A name server, and the clients of the topic, which are of RocketMQ's `version`."""

    def __init__(self, servers, version=CURRENT):
        self.java = builds.java(BUILDS[version], servers.out)
        self.out = servers.out
        self.names = os.environ["NAMESRV_ADDR"] = servers.name_server().address
        self.scripts = []
        self.consumers = set()
        # The first message of each consumer that started after the producer.
        self.first = {}

    def start_group(self, servers, name, count=1, **keys):
        group = servers.start(count, name, namesrvAddr=self.names, **keys)
        group.master = admin.members(self.names, name, count, START_SECONDS)[0]
        return group

    def create_topic(self, group, consumers=()):
        admin.create_topic(group.master, TOPIC, 2)
        patiently(lambda: admin.master_of(self.names, TOPIC, group.name))
        for name in {name.split("-")[0] for name in consumers} - {"broadcasting"}:
            self.create_group(group, name)
        if "pop" in consumers:
            admin.call(
                group.master, admin.SET_MODE, dict(topic=TOPIC, consumerGroup="pop", mode="POP")
            )

    def create_group(self, group, name):
        admin.create_group(group.master, name)
        for queue in range(2):
            admin.commit_offset(group.master, name, TOPIC, 0, queue)

    def start(self, *clients):
        self.consumers |= set(clients) - {"producer"}
        self.scripts.append(
            reports.Script("clients", [*self.java, PROGRAM, self.names, *clients], self.out)
        )
        return self.scripts[-1]

    def start_traffic(self, consumers):
        self.start(*consumers)
        self.producer = self.start("producer")

    def ledger(self, consumer, sent):
        ledger = Ledger()
        for number in sent:
            if number >= self.first.get(consumer, 0) and (consumer != "tags" or number % 2 == 0):
                ledger.send(number)
        for row in (row for script in self.scripts for row in script.read()):
            if row.get("by") == consumer:
                ledger.deliver(row["received"])
        return ledger

    def check(self, broker):
        """Waits for sends to `broker`, and checks that each consumer gets all messages so far."""
        self.producer.wait_for_more(20, lambda row: row.get("broker") == broker)
        sent = bodies(self.producer.read(), "sent")
        for consumer in sorted(self.consumers):
            wait_for(lambda: (consumer, self.ledger(consumer, sent).lost()), (consumer, []), 180)
            self.ledger(consumer, sent).check(consumer)


def expect(words, status, *parts):
    output = quorumlog(words, status=status)
    print(f"$ quorumlog {words}\n{output[-1500:]}")
    assert all(part in output for part in parts), output
    return output


def groups_in_backlog(words):
    return {row["group"] for row in expect(f"{words} --json", 1).json()["backlog"]}


@pytest.mark.parametrize("rocketmq", ["4.9.7", "5.5.1"], indirect=True)
def test_a_move_and_its_undo(groups, rocketmq):
    site = Site(rocketmq, rocketmq.version)
    old = site.start_group(rocketmq, "old", mode=no_mode, accessMessageInMemoryMaxRatio=0, **SMALL)
    new = site.start_group(groups, "new", 3, **KEYS)
    running = SUBSCRIBERS + ["pop"] * (rocketmq.version == CURRENT)
    site.create_topic(old, [*running, "assigning", "stopped"])
    site.start_traffic(running)
    assigning = site.start("assigning")
    site.check("old")

    move = "migrate --from old --into new --yes"
    expect(f"{move} --consumer-wait 100s", 1, "--assume-moved assigning\n")
    assert groups_in_backlog(f"{move} --assume-moved assigning --timeout 30s") == {"stopped"}
    assert groups_in_backlog(f"{move} --timeout 30s") == {"assigning", "stopped"}
    assigning.finish()
    site.start("assigning", "stopped")
    expect(f"{move} --timeout 5m", 0, SAFE)
    old.nodes[0].stop()
    site.check("new")
    old.start()
    admin.members(site.names, "old", 1, START_SECONDS)

    # This group has never read the old queues, and is stopped during the undo.
    site.create_group(new, "late")
    site.first["late"] = bodies(site.producer.read(), "sent")[-1]
    # A lite pull consumer of 4.x does not report its queues.
    assumed = "" if rocketmq.version == CURRENT else "--assume-moved assigning"
    expect(f"migrate --from old --undo {assumed}", 0, "accepts sends again")
    expect("broker-group drain new", 0)
    assert groups_in_backlog("broker-group backlog new --timeout 45s") == {"late"}
    site.start("late")
    expect("broker-group backlog new --timeout 5m", 0, SAFE)
    new.kill()
    site.check("old")
    assert bodies(site.producer.rows, "failed") == []


class Fifo(reports.Script):
    """The gRPC clients of an ordered topic."""

    def __init__(self, site, group):
        admin.create_topic(group.master, "steps", 8, "+message.type=FIFO")
        admin.create_group(group.master, "steps", consumeMessageOrderly=True)
        os.environ["GRPC_ADDR"] = group.addresses("grpc")
        super().__init__("fifo", [*builds.java("grpc-java", site.out), "clients.Fifo"], site.out)

    def send_burst(self):
        goal = len(bodies(self.read(), "sent")) + BURST
        os.write(self.process.stdin.fileno(), b"\n")
        self.wait_for(lambda rows: len(bodies(rows, "sent")) == goal)

    def check(self):
        self.wait_for(lambda rows: set(bodies(rows, "sent")) <= set(bodies(rows, "received")))
        ledger = Ledger()
        for number in bodies(self.rows, "sent"):
            ledger.send(number)
        for number in bodies(self.rows, "received"):
            ledger.deliver(number)
        ledger.check("fifo", reordered=ledger.reordered(key_of))


@pytest.mark.clients(also=["rocketmq", "grpc-java"])
def test_a_group_is_added_and_retired(groups):
    site = Site(groups)
    first = site.start_group(groups, "first", 3, **KEYS)
    added = site.start_group(groups, "added", 3, **KEYS)
    running = [*SUBSCRIBERS, "pop"]
    site.create_topic(first, [*running, "assigning", "stopped"])
    fifo = Fifo(site, first)
    site.start_traffic(running)
    assigning = site.start("assigning")
    site.check("first")

    add = "broker-group add added --yes"
    stopped = "--producers-stopped steps"
    expect(add, 1, stopped)
    expect(f"{add} {stopped} --consumer-wait 100s", 1, "--assume-moved assigning\n")
    assigning.finish()
    site.start("assigning")
    fifo.send_burst()
    expect(f"{add} {stopped}", 0, "You can start the producers")
    assert expect("status", 0).startswith("healthy: 2 of 2")
    site.check("added")
    fifo.send_burst()
    assert added.read("steps", 8)

    expect("broker-group drain added", 1, stopped)
    expect(f"broker-group drain added {stopped}", 0)
    fifo.send_burst()
    assert groups_in_backlog("broker-group backlog added --timeout 30s") == {"stopped"}
    site.start("stopped")
    expect("broker-group backlog added --timeout 5m", 0, SAFE)
    added.kill()
    site.check("first")
    fifo.check()


@pytest.mark.parametrize("rocketmq", ["4.9.7", "5.5.1"], indirect=True)
def test_one_of_two_groups_is_imported_beside_broadcasting_consumers(groups, rocketmq, options):
    site = Site(rocketmq, rocketmq.version)
    old = site.start_group(rocketmq, "old", mode=no_mode, **SMALL)
    site.create_topic(old)
    site.create_topic(site.start_group(groups, "other", **KEYS))
    site.start_traffic(["broadcasting-quick", "broadcasting-slow"])
    site.check("old")
    new = groups.prepare(1, "imported", brokerName="old", namesrvAddr=site.names, **KEYS)
    hold = Server([options.binary, "broker-group", "hold", "old"], site.out / "hold.log").start()
    hold.wait_for_output("You can stop")
    old.nodes[0].stop()
    quorumlog("import --from", old.nodes[0].file, "-c", new.nodes[0].file)
    # The consumers refresh their routes, rebalance, and store their offsets.
    site.producer.wait_for_more(240, lambda row: "sent" in row, PATIENCE)
    new.start()
    hold.wait()
    site.check("old")
