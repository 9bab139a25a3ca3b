"""Checks that stalls of gRPC clients and of nodes lose no message."""

import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import admin
import network
from grpc_traffic import LOGS, PYTHON, TESTS, Client, Cluster, argument_parser, exit_status

OUT = LOGS / "grpc-stalls"
PUSH_CONSUMERS = ["java", "go-514", "python", "node"]
# The number of runs of a case that depends on a race in the client.
REPETITIONS = 6
REDELIVERY_SECONDS = 60


def stall_consumer(cluster):
    """Stops a push consumer, so that it finds a response and the poll's deadline at the same time.

    A poll lasts 20 s, and its deadline is 3 s later. The consumer is stopped from 17 s to 25 s.
    """
    client = Client(cluster, "go-514", ["plain:0:0", "ordered:0:0"])

    def send(number):
        for flow in client.flows:
            key = {"__SHARDINGKEY": "key"} if flow == "ordered" else {}
            admin.send(cluster.leaders()[0], f"{client.name}-{flow}", b"%d" % number, **key)

    def lacking(number):
        return [flow for flow in client.flows if number not in client.numbers(f"{flow}-receive")]

    send(0)
    network.wait_until(lambda: lacking(0) and f"{client.name} receives nothing")
    time.sleep(17)
    client.process.send_signal(signal.SIGSTOP)
    send(1)
    time.sleep(8)
    client.process.send_signal(signal.SIGCONT)
    resumed = time.monotonic()
    while lacking(1) and time.monotonic() < resumed + REDELIVERY_SECONDS:
        time.sleep(0.2)
    cluster.expect_none(f"{client.name} after {time.monotonic() - resumed:.0f} s",
                        {"consumers lack the message": lacking(1)})
    client.process.kill()


def listen_slowly(cluster, library):
    """Checks that a live consumer keeps a message while its listener takes a minute."""
    client = Client(cluster, library, ["slow:1:1000000"])
    network.wait_until(lambda: not client.numbers("slow-receive") and f"{client.name} is idle")
    time.sleep(65)
    cluster.expect_none(f"{client.name} slow", {"redeliveries": client.numbers("slow-receive")[1:]})
    client.process.kill()


def share_message(cluster, topic):
    """Stalls the two nodes that the Python client does not use. Each OK needs a stored message."""
    cluster.group.elect(cluster.group.nodes[1:])
    cluster.create(topic, "NORMAL")
    pids = [str(node.process.pid) for node in cluster.group.nodes[1:]]
    program = [PYTHON, TESTS / "grpc-python/shared_message.py", topic, *pids]
    acknowledged = int(subprocess.check_output(program, timeout=network.PATIENCE))
    stored = len(cluster.stored(topic))
    cluster.expect_none(f"{topic} ({acknowledged} acknowledged, {stored} stored)",
                        {"lost": range(stored, acknowledged)})


def main():
    args = argument_parser(__doc__).parse_args()
    network.enter(OUT)
    cluster = Cluster(args, OUT)
    with ThreadPoolExecutor(len(PUSH_CONSUMERS) + REPETITIONS) as pool:
        cases = [pool.submit(listen_slowly, cluster, library)
                 for library in args.clients if library in PUSH_CONSUMERS]
        if "go-514" in args.clients:
            cases += [pool.submit(stall_consumer, cluster) for _ in range(REPETITIONS)]
        for case in cases:
            case.result()
    if "python" in args.clients:
        for n in range(REPETITIONS):
            share_message(cluster, f"shared-message-{n}")
    return exit_status(cluster.problems)


sys.exit(main())
