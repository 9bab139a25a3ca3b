"""Real consumers under the default retention, which deletes a message only after it was read.

A *turnover* seals several segments. They expire at once, so it stands for one retention period.
"""

import contextlib
import itertools
import json
import re
import socketserver
import threading
import time

import pytest

from clients.grpc_traffic import LIBRARIES
from harness import TESTS, admin, builds, web
from harness.groups import EXPIRING, no_mode, slow_elections, write_config
from harness.network import free_ports
from harness.processes import LineReader, quorumlog, run
from harness.waiting import matches, patiently, wait_for, wait_until

# The traffic programs of the gRPC clients derive this topic and this group from the name "orders".
TOPIC = GROUP = "orders-plain"
QUEUES = range(4)
KEYS = EXPIRING | slow_elections()
CHANGE_INVISIBLE_TIME = 200053
BODY = re.compile(r'(?:"body": "|^event plain-receive \d+ \d+ )(\d+)')
numbers = itertools.count()


def each(*clients):
    """Runs a test for each client, which is the name of a build and the kind of its consumer."""
    marks = {client: pytest.mark.clients(also=[client.split(":")[0]]) for client in clients}
    return pytest.mark.parametrize(
        "client", [pytest.param(client, marks=mark) for client, mark in marks.items()]
    )


def pops(client):
    return client.startswith("grpc") or client.endswith("pop")


class Consumer(LineReader):
    """A consumer with default settings. The body of a message is its number."""

    def __init__(self, site, client, group=GROUP, topic=TOPIC, tags="*"):
        build, _, kind = client.partition(":")
        names = site.group.addresses("names")
        home = site.out / f"{group}-{next(numbers)}"
        home.mkdir()
        if build.startswith("java"):
            command = [*builds.java(build, home), "clients.Reads", names, topic, group, kind, tags]
        elif build == "go":
            command = [builds.BUILD / "go/slow", names, topic, group, kind, tags]
        elif build == "cpp":
            command = [builds.python("cpp"), builds.SOURCES / "cpp/consume.py"]
            command += [
                f"--namesrv={names}",
                f"--topic={topic}",
                f"--group={group}",
                f"--expression={tags}",
            ]
        else:
            command = [*LIBRARIES[build].command, "orders", "plain:0:0"]
        if kind == "pop":
            site.call(
                admin.call, admin.SET_MODE, dict(topic=topic, consumerGroup=group, mode="POP")
            )
        variables = dict.fromkeys(["HOME", "CLIENT_HOME", "user.home"], home)
        variables["GRPC_ADDR"] = site.group.nodes[-1].address_of("grpc")
        super().__init__(command, home.with_suffix(".log"), environment=variables, cwd=home)
        self.bodies = []

    def received(self):
        self.require_running()
        self.bodies += [int(found[1]) for line in self.new_lines() if (found := BODY.search(line))]
        return set(self.bodies)

    def wait_for(self, wanted):
        wait_until(lambda: (lost := wanted - self.received()) and f"{self.log} lacks {lost}")


class Site:
    """A broker group. `ends` has the end offset of each queue of `TOPIC`."""

    def __init__(self, group, out):
        self.group = group
        self.out = out
        self.ends = {}
        group.create_topic(TOPIC)
        group.create_topic("bulk")

    def call(self, function, *arguments, **fields):
        return patiently(lambda: function(self.group.leader().address, *arguments, **fields))

    def quorumlog(self, words):
        return patiently(lambda: quorumlog(words, "-n", self.group.addresses("names")))

    def send(self, queues=QUEUES, topic=TOPIC, tag="common"):
        """Sends one message to each of the queues, and returns their numbers."""
        sent = {next(numbers): queue for queue in queues}
        for number, queue in sent.items():
            fields = self.call(
                admin.send, topic, b"%d" % number, queue=queue, TAGS=tag, KEYS=number
            )
            if topic == TOPIC:
                self.ends[queue] = int(fields["queueOffset"]) + 1
        return set(sent)

    def turn_over(self):
        """Seals the present segment and two more. Returns a position after the earlier messages."""
        sent = [self.call(admin.send, "bulk", bytes(300_000)) for _ in range(12)]
        return admin.position_of(sent[0])

    def holders(self):
        return self.group.leader().own_report()["protection"].get("holders", [])

    def wait_for_deletion(self, position):
        def first():
            return self.group.leader().own_report()["first_position"]

        wait_until(lambda: first() <= position and f"the log is held by {self.holders()}")

    def write_history(self, queues=QUEUES[:-1]):
        """Trims all queues, so that a new group starts at their end. Then sends to `queues`."""
        self.send()
        self.wait_for_deletion(self.turn_over())
        return self.send(queues)

    def send_until_received(self, consumers, **options):
        """Repeats sends until each consumer has received one of them."""
        sent = set()

        def idle():
            sent.update(self.send(**options))
            time.sleep(1)
            return [consumer.log for consumer in consumers if not sent & consumer.received()]

        wait_until(idle, 180)

    def join(self, client, **names):
        """Starts the only consumer, and returns it when its polls wait for messages."""
        consumer = Consumer(self, client, **names)

        def polls():
            consumer.require_running()
            text = "".join(web.get(node.url("metrics")) for node in self.group.running())
            return matches(text, r'\nquorumlog_limit_used\{[^}]*"maxLongPollBytes"[^}]*\} [1-9]')

        patiently(polls)
        # The first poll can be that of the retry topic. A client's timer commits only later.
        time.sleep(2)
        return consumer

    def wait_for_commits(self, queues=QUEUES):
        for queue in queues:
            wait_for(
                lambda: self.call(admin.consumer_offset, GROUP, TOPIC, queue), self.ends[queue]
            )

    def check_absence(self, client, queues=QUEUES):
        """Checks that the only group misses nothing in three turnovers with a leader kill."""
        sent = set()
        for turnover in range(3):
            sent |= self.send(queues)
            position = self.turn_over()
            if turnover == 1:
                with self.group.leader().killed():
                    self.group.leader()
            # Retention gets two rounds in which it could delete the messages.
            time.sleep(2)
        stored = self.call(admin.read_topic, TOPIC, max(queues) + 1, gaps=True)
        assert sent <= {int(message.body) for message in stored}, "unread messages were deleted"
        wait_for(lambda: [holder["group"] for holder in self.holders()], [GROUP], 20)
        Consumer(self, client).wait_for(sent)
        self.wait_for_deletion(position)
        assert not any("deleted unread" in node.output() for node in self.group.nodes)


@pytest.fixture
def site(groups, out):
    return Site(groups.start(**KEYS), out)


@each("java-5:push", "java-5:lite", "java-5:orderly", "java-5:pop", "go:push", "grpc-java")
def test_an_absent_group_misses_nothing(client, site):
    site.write_history()
    consumer = site.join(client)
    consumer.wait_for(site.send())
    site.wait_for_commits()
    consumer.kill()
    site.check_absence(client)


@each(
    *["java-5:push", "java-5:orderly", "java-5:pop", "java-4:push", "go:push", "go:orderly", "cpp"],
    *["grpc-java", "grpc-python", "grpc-go", "grpc-node"],
)
def test_one_connection_makes_a_reader(client, site):
    # As in RocketMQ, the first pop would return the last message of each queue.
    site.write_history([] if pops(client) else QUEUES[:-1])
    consumer = site.join(client)
    assert consumer.received() == set()
    consumer.kill()
    site.check_absence(client)


@each("java-5:push", "java-5:pop")
def test_a_retry_waits_for_an_absent_group(client, site):
    consumer = site.join(client)
    failed = site.send([0], tag="poison")
    consumer.wait_for(failed)
    site.wait_for_commits([0])
    time.sleep(1)
    consumer.kill()
    # The retry is due after 10 s, and is the only unread message.
    for _ in range(3):
        site.turn_over()
        time.sleep(5)
    Consumer(site, client).wait_for(failed)


@each("java-5:lite", "java-4:lite")
def test_one_commit_makes_a_reader_of_all_queues(client, site):
    site.write_history()
    consumer = site.join(client)
    consumer.wait_for(site.send([0]))
    site.wait_for_commits([0])
    consumer.kill()
    site.check_absence(client)


@each("java-5:push", "java-5:lite", "java-5:orderly", "java-5:pop", "go:push", "grpc-java")
def test_a_new_queue_is_read_from_its_start(client, groups, out):
    """With this ratio, a queue is never young, so a group without an offset starts at its end."""
    site = Site(groups.start(accessMessageInMemoryMaxRatio=0, **KEYS), out)
    consumer = site.join(client)
    consumer.wait_for(site.send())
    site.wait_for_commits()
    consumer.kill()
    site.group.create_topic(TOPIC, 5)
    site.check_absence(client, [4])


@each(
    *["java-5:push", "java-5:lite", "java-5:orderly", "java-5:pop", "java-4:push", "go:push"],
    *["cpp", "grpc-java"],
)
def test_a_new_group_replays_nothing(client, groups, out):
    """A second member joins in the group's first seconds, before any message or commit."""
    site = Site(groups.start(1, mode=no_mode, **EXPIRING), out)
    old = site.write_history()
    last = site.send(QUEUES[:-1])
    members = [site.join(client), Consumer(site, client)]
    wait_for(lambda: len(site.quorumlog(f"clients --json -g {GROUP}").json()), 2)
    time.sleep(2)
    site.send_until_received(members)
    replayed = (old | last) & (members[0].received() | members[1].received())
    assert replayed == (last if pops(client) else set())


@each("java-5:uncommitted")
def test_a_lite_pull_consumer_that_never_commits_holds_nothing(client, site):
    consumer = site.join(client)
    # The client's timer for offsets first runs after 10 s.
    for _ in range(10):
        consumer.wait_for(site.send())
        site.wait_for_deletion(site.turn_over())
        time.sleep(1)


def import_abandoned_groups(node, count, out):
    """Imports a store of RocketMQ in which `count` groups are below the minimum of "Orders"."""
    old = out / "store/old"
    old.mkdir()
    run("tar", "-xzf", TESTS / "stores/plain-5.5.0-orderly.tar.gz", "-C", old, "--strip=1")
    names = [f"abandoned-{number}" for number in range(count)]
    offsets = {f"Orders@{name}": dict.fromkeys(QUEUES, 1) for name in names}
    (old / "config/consumerOffset.json").write_text(json.dumps(dict(offsetTable=offsets)))
    settings = dict(subscriptionGroupTable={name: dict(groupName=name) for name in names})
    (old / "config/subscriptionGroup.json").write_text(json.dumps(settings))
    file = out / "old.conf"
    write_config(file, dict(brokerClusterName="Old", brokerName="broker-a", storePathRootDir=old))
    options = "--accept-loss Emptied --exclude-topic Popped"
    quorumlog(f"import {options} --from", file, "-c", node.file)


@each("java-5:push", "java-5:lite", "java-5:pop", "go:push")
def test_one_connection_makes_an_abandoned_group_a_reader(client, groups, out):
    group = groups.prepare(1, mode=no_mode, **EXPIRING)
    import_abandoned_groups(group.nodes[0], 1, out)
    group.start().wait_for("healthy")
    site = Site(group, out)
    site.wait_for_deletion(site.turn_over())
    names = dict(group="abandoned-0", topic="Orders")
    site.join(client, **names).kill()
    sent = site.send(topic="Orders")
    site.turn_over()
    time.sleep(3)
    Consumer(site, client, **names).wait_for(sent)


@pytest.mark.clients(also=["java-5", "go", "cpp", "grpc-java"])
def test_a_healthy_cluster_deletes_its_log(groups, out):
    keys = dict(slaveReadEnable=True, filterAgreementTime=3000, disposableGroups="instance-*")
    group = groups.prepare(**keys, **KEYS)
    import_abandoned_groups(group.nodes[0], 1000, out)
    follower = group.start().roles()[1]
    site = Site(group, out)
    group.create_topic("former")
    broker_id = follower.own_report()["broker_id"]
    site.call(
        admin.create_group,
        "rare-java-5-lite",
        brokerId=broker_id,
        whichBrokerWhenConsumeSlowly=broker_id,
    )

    former = site.send(topic="former")
    for name in ["moved", "instance-1", "instance-2"]:
        consumer = Consumer(site, "go:push", name, "former")
        consumer.wait_for(former)
        wait_for(lambda: site.call(admin.consumer_offset, name, "former"), 1)
        consumer.kill()
    site.quorumlog("group release moved --topic former --yes")
    clients = ["java-5:push", "java-5:orderly", "java-5:pop", "java-5:lite", "go:push", "cpp"]
    named = {client.replace(":", "-"): client for client in clients}
    selective = [
        Consumer(site, client, f"rare-{name}", tags="rare") for name, client in named.items()
    ]
    named |= {GROUP: "grpc-java", "moved": "go:push"}
    named |= {"all-java": "java-5:broadcasting", "all-go": "go:broadcasting"}
    consumers = [Consumer(site, client, name) for name, client in named.items()]
    site.send_until_received(consumers + selective, tag="rare")

    site.call(admin.send, "bulk", flags=4, TRAN_MSG="true", PGROUP="absent")
    letter = admin.position_of(site.call(admin.send, "bulk", b"letter"))
    site.call(admin.call, admin.SEND_BACK, group="go-push", offset=letter, delayLevel=-1)
    sent, rare, positions = set(), set(), [0]
    for turnover in range(10):
        sent |= site.send()
        site.send(topic="former")
        site.send(topic="Orders")
        if turnover == 5:
            rare |= site.send([0], tag="rare")
        positions.append(site.turn_over())
        begun = time.monotonic()
        site.wait_for_deletion(positions[-2])
        print(f"turnover {turnover} waited {time.monotonic() - begun:.1f} s")
    site.wait_for_deletion(positions[-1])

    for consumer in consumers:
        consumer.wait_for(sent)
    for consumer in selective:
        consumer.wait_for(rare)
    assert follower.own_report()["messages_out"] > 0
    assert group.leader().own_report()["protection"]["abandoned_count"] == 1000
    letters = site.call(admin.read_topic, "%DLQ%go-push", 1, gaps=True)
    assert {message.body for message in letters} == {b"letter"}
    assert "absent" in site.quorumlog("transaction list")


@contextlib.contextmanager
def shortening_relay(port, target):
    """Forwards connections to `target`, and replaces each delay of a POP retry by 100 ms.

    The client chooses these delays, which add up to five hours. No key of the broker limits them.
    """

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), admin.connect(target, None) as broker:
                threading.Thread(target=self.respond, args=[broker], daemon=True).start()
                while True:
                    header, body = admin.receive(self.request)
                    fields = header.pop("extFields", {})
                    if header["code"] == CHANGE_INVISIBLE_TIME:
                        fields["invisibleTime"] = 100
                    broker.sendall(admin.request(header["code"], body, header=header, **fields))

        def respond(self, broker):
            with contextlib.suppress(OSError):
                while data := broker.recv(1 << 16):
                    self.request.sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", port), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@each("java-5:pop")
def test_a_message_that_always_fails_becomes_a_dead_letter(client, groups, out):
    """The message was born in 1970, so the client would discard it after 16 retries."""
    port = free_ports().broker
    group = groups.prepare(1, mode=no_mode, brokerGroupAddress=f"127.0.0.1:{port}", **EXPIRING)
    with shortening_relay(port, group.nodes[0].address):
        group.start().wait_for("healthy")
        site = Site(group, out)
        consumer = site.join(client)
        [number] = site.send([0], tag="poison")
        for letters in [1, 2]:
            wait_for(lambda: consumer.received() and consumer.bodies, [number] * 17 * letters)
            wait_for(
                lambda: len(admin.read_topic(group.nodes[0].address, f"%DLQ%{GROUP}", 1)),
                letters,
                20,
            )
            site.quorumlog(f"dead-letter resend {GROUP} --yes")
