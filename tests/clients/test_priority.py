"""Priority topics with the released gRPC clients, and beside nodes of version 1.0.0.

A program reads the commands `send BODY PRIORITY` and `receive COUNT`. It responds to each with one
line that starts with `=`, and has `sent`, `failed ERROR`, or one BODY:PRIORITY for each message.
"""

import os
import subprocess

import pytest

from harness import admin, builds
from harness.builds import SOURCES
from harness.processes import Server, quorumlog
from harness.waiting import patiently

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


def restart_with(group, nodes, binary):
    for node in nodes:
        node.stop()
        node.command[0] = binary
        node.start()
        group.wait_for("healthy")


def send(node, body, priority):
    return admin.send(node.address, NAME, b"%d" % body, _SYS_MSG_PRIORITY_=priority)


@pytest.mark.clients(also=["grpc-python"])
def test_upgrade_and_return(groups, options, out):
    """The older version blocks a new priority topic. After a return, no message is lost."""
    assert options.older, "pass --older"
    group = groups.prepare()
    for node in group.nodes:
        node.command[0] = options.older
    leader, *followers = group.start().roles()
    admin.create_topic(leader.address, "kept", attributes="+reserve.time=8760")
    admin.create_group(leader.address, "kept", attributes={"+no.such.key": "1"})
    admin.create_topic(leader.address, "deleted")
    restart_with(group, followers, options.binary)
    assert group.leader() is leader
    admin.call(followers[0].address, admin.DELETE_TOPICS, dict(topicList=["deleted"]))
    group.elect(followers)
    with pytest.raises(admin.Rejected, match=f"reported it: {leader.name}"):
        admin.create_topic(leader.address, NAME, attributes=ATTRIBUTES)

    restart_with(group, [leader], options.binary)
    start(group)
    admin.create_topic(leader.address, "kept", 8, "+reserve.time=8760")
    admin.create_group(leader.address, "kept", attributes={"+no.such.key": "1"}, retryMaxTimes=1)
    assert "reserve.time=8760 (no effect" in quorumlog(
        "topic show kept -n", group.addresses("names")
    )
    assert "1 (no effect" in quorumlog("group show kept -n", group.addresses("names"))
    for message in BACKLOG:
        send(leader, *message)

    restart_with(group, group.nodes, options.older)
    with pytest.raises(admin.Rejected, match="priorities are not supported"):
        send(leader, 0, 0)
    client = Client("grpc-python", group.addresses("grpc"), out)
    with pytest.raises(AssertionError, match="failed"):
        client.ask("send", 0, 0)
    assert len(group.read(NAME)) == len(BACKLOG)
    client.kill()

    restart_with(group, group.nodes, options.binary)
    assert Client("grpc-python", group.addresses("grpc"), out).receive(len(BACKLOG)) == BY_LEVEL
