"""Priority topics with the released gRPC clients, and during an upgrade and a return.

A program reads the commands `send BODY PRIORITY` and `receive COUNT`. It responds to each with one
line that starts with `=`, and has `sent`, `failed ERROR`, or one BODY:PRIORITY for each message.
"""

import itertools
import os
import subprocess

import pytest

from clients.traffic import ASYNC, ORDERED, PLAIN, Traffic, wait_for_progress
from harness import admin, builds
from harness.builds import SOURCES
from harness.processes import Server, quorumlog
from harness.waiting import patiently, wait_for

MIB = 1 << 20
FLOWS = [PLAIN, ORDERED, ASYNC]
NAME = "jobs"
LEVELS = 4
ATTRIBUTES = "+message.type=PRIORITY"
PROGRAMS = {
    "grpc-java": [*builds.java("grpc-java", "."), "clients.Priority"],
    "grpc-python": [builds.python("grpc-python"), SOURCES / "grpc-python/priority.py"],
}
# Bodies with their priorities. The priority 4 exceeds the highest level.
BACKLOG = [(number, number * 3 % 5) for number in range(40)]
# The sort is stable, so each level keeps the order of its sends.
BY_LEVEL = sorted(BACKLOG, key=lambda message: -min(message[1], LEVELS - 1))


class Client(Server):
    def __init__(self, library, access_point, out):
        command = [*PROGRAMS[library], NAME]
        variables = dict(GRPC_ADDR=access_point)
        super().__init__(command, out / "client.log", variables, cwd=out, stdout=subprocess.PIPE)
        self.start()

    def ask(self, *words):
        os.write(self.process.stdin.fileno(), f"{' '.join(map(str, words))}\n".encode())
        for line in map(bytes.decode, self.process.stdout):
            if line.startswith("="):
                assert not line.startswith("= failed"), line
                return line.split()[1:]
        raise RuntimeError(f"the client has ended:\n{self.output()[-4000:]}")

    def receive(self, count):
        """Receives `count` messages in small batches."""
        words = []

        def attempt():
            words.extend(self.ask("receive", min(count - len(words), 7)))
            assert len(words) == count, words

        patiently(attempt)
        return [tuple(map(int, word.split(":"))) for word in words]


def start(group):
    patiently(lambda: admin.create_group(group.leader().address, NAME))
    group.create_topic(NAME, LEVELS, attributes=ATTRIBUTES)


@pytest.mark.clients(also=list(PROGRAMS))
@pytest.mark.parametrize("library", PROGRAMS)
def test_a_backlog_arrives_by_priority(library, groups, out):
    """The client uses only a follower, and the leader dies in the middle of the backlog."""
    group = groups.start(grpcRouteToAccessPoint=True)
    start(group)
    leader, follower, _ = group.roles()
    client = Client(library, follower.address_of("grpc"), out)
    for message in BACKLOG:
        client.ask("send", *message)
    received = client.receive(10)
    leader.kill()
    assert received + client.receive(len(BACKLOG) - 10) == BY_LEVEL


def protect(node, name, topic):
    attributes = {"+keep.unread": topic}
    admin.create_group(node.address, name, consumeBroadcastEnable=False, attributes=attributes)


def use_both_features(group, leader, number, out):
    """Lets `leader` serve the existing priority topic and protected group, and create new ones."""
    if group.leader() is not leader:
        patiently(lambda: quorumlog("leader transfer", leader.name, "--broker", leader.address))
    assert group.roles()[0] is leader
    admin.create_topic(leader.address, f"new-{number}", LEVELS, ATTRIBUTES)
    protect(leader, f"new-{number}", f"new-{number}")

    client = Client("grpc-python", group.addresses("grpc"), out)
    for message in BACKLOG:
        client.ask("send", *message)
    assert client.receive(len(BACKLOG)) == BY_LEVEL
    client.kill()

    wait_for(lambda: leader.own_report()["protection"]["holding"], ["kept"])
    assert int(admin.consume(leader.address, "kept", "orders", number)) == number + 1
    assert group.leader() is leader


def start_traffic(group, out):
    for flow in FLOWS:
        group.create_topic(f"java-5-{flow.topic}")
        admin.create_group(group.leader().address, f"java-5-{flow.topic}")
    traffic = Traffic("java-5", "sends", out)
    wait_for_progress([(traffic, flow.receiver) for flow in FLOWS])
    return traffic


@pytest.mark.clients(also=["grpc-python", "java-5"])
def test_upgrade_and_return(groups, options, out):
    """Replaces one node at a time under Java load, and permits no failed send.

    After each step, each version leads once. A leader of 1.3.0 refuses a new priority topic
    or protection unless all nodes announce them.
    """
    assert options.older, "name the program of the previous release with --older"
    group = groups.prepare(mappedFileSizeCommitLog=MIB, fileReservedBytes=MIB)
    for node in group.nodes:
        node.command[0] = options.older
    leader = group.start().roles()[0]
    start(group)
    for topic in ["orders", "bulk"]:
        group.create_topic(topic)
    # Only the protection keeps these orders, because the log then outgrows `fileReservedBytes`.
    protect(leader, "kept", "orders")
    for _ in range(20):
        admin.send(leader.address, "orders")
    for _ in range(8):
        admin.send(leader.address, "bulk", bytes(MIB // 2))

    os.environ["NAMESRV_ADDR"] = names = group.addresses("names")
    traffic = start_traffic(group, out)
    numbers = itertools.count()
    for binary, node in itertools.product([options.binary, options.older], group.nodes):
        quorumlog(f"maintenance begin {node.name} --namesrv {names}")
        node.stop()
        node.command[0] = binary
        node.start()
        patiently(lambda: quorumlog(f"maintenance end {node.name} --namesrv {names}"))
        group.wait_for("healthy")
        for leader in {each.command[0]: each for each in group.nodes}.values():
            use_both_features(group, leader, next(numbers), out)
    wait_for_progress([(traffic, flow.sender) for flow in FLOWS])
    for flow in FLOWS:
        traffic.verify(flow)
        assert not traffic.failed[flow.sender]

    # Without the protection, retention deletes the orders.
    quorumlog("group update kept keep.unread=- --yes --broker", leader.address)
    wait_for(lambda: admin.read_topic(leader.address, "orders", 1, gaps=True), [])
