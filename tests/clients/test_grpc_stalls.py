"""Checks that stalls of gRPC clients and of nodes lose no message."""

import time
from functools import partial
from operator import call

import pytest

from clients.grpc_traffic import PYTHON, Client
from harness import admin
from harness.builds import SOURCES
from harness.processes import run
from harness.waiting import PATIENCE, in_parallel, wait_for

# The number of runs of a case that depends on a race in the client.
REPETITIONS = 6
REDELIVERY_SECONDS = 60


def stall_consumer(cluster):
    """Stops a push consumer, so that it finds a response and the poll's deadline at the same time.

    A poll lasts 20 s, and its deadline is 3 s later. The consumer is stopped from 17 s to 25 s.
    """
    client = Client(cluster, "grpc-go", ["plain:0:0", "ordered:0:0"])

    def send(number):
        for flow in client.flows:
            key = {"__SHARDINGKEY": "key"} if flow == "ordered" else {}
            admin.send(
                cluster.group.leader().address, f"{client.name}-{flow}", b"%d" % number, **key
            )

    def lacking(number):
        return [flow for flow in client.flows if number not in client.numbers(f"{flow}-receive")]

    send(0)
    wait_for(lambda: lacking(0), [])
    time.sleep(17)
    with client.paused():
        send(1)
        time.sleep(8)
    wait_for(lambda: lacking(1), [], REDELIVERY_SECONDS)
    client.kill()


def listen_slowly(cluster, library):
    """Checks that a live consumer keeps a message while its listener takes a minute."""
    client = Client(cluster, library, ["slow:1:1000000"])
    wait_for(lambda: bool(client.numbers("slow-receive")))
    time.sleep(65)
    assert len(client.numbers("slow-receive")) == 1, f"{client.name} has a redelivery"
    client.kill()


@pytest.mark.clients("grpc-java", "grpc-go", "grpc-python", "grpc-node")
def test_push_consumers_stall(grpc, clients):
    grpc.start()
    cases = [partial(listen_slowly, grpc, library) for library in clients]
    if "grpc-go" in clients:
        cases += [partial(stall_consumer, grpc)] * REPETITIONS
    in_parallel(call, cases)


@pytest.mark.clients(also=["grpc-python"])
def test_sends_share_a_message_while_nodes_stall(grpc):
    """Stalls the two nodes that the Python client does not use. Each OK needs a stored message."""
    grpc.start()
    stalled = grpc.group.nodes[1:]
    for number in range(REPETITIONS):
        topic = f"shared-message-{number}"
        grpc.group.elect(stalled)
        grpc.create(topic, "NORMAL")
        program = [PYTHON, SOURCES / "grpc-python/shared_message.py", topic]
        output = run(*program, *(node.pid for node in stalled), timeout=PATIENCE)
        assert len(grpc.stored(topic)) >= int(output.stdout)
