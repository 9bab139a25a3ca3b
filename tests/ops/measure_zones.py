"""Compares quorumlog with RocketMQ between three zones. See docs/internals/benchmarks.md."""

import time

import pytest

from harness import admin
from harness.groups import no_mode
from harness.network import CLIENTS, DEFAULT_PORTS, Loopback
from harness.processes import quorumlog
from harness.rocketmq import START_SECONDS, controller_keys, controller_mode, require_in_sync
from harness.waiting import patiently
from harness.zones import Link, Zones

BROKER = "broker-a"
TOPIC = "BenchTopic"
FIXED_RATE = "latency --rate 1000 --consumer-groups 0"
HIGHEST_RATE = "produce --connections 64 -i 16"
SECONDS = 10
# The JVMs repeat both loads for this time first. --minutes replaces it.
WARM_UP_MINUTES = 2

pytestmark = pytest.mark.parametrize("rtt_ms", [2, 20])


@pytest.fixture
def zones(rtt_ms, rocketmq_jars, network, options, out):
    link = Link(rtt_ms=rtt_ms)
    link.override(options.link)
    zones = Zones(network.machines(), link, out)
    yield zones
    print(zones.summary())


def bench(load, names, seconds, size=1024):
    words = f"bench {load} --topic {TOPIC} --queues 8 --size {size} -d {seconds}s --json -n {names}"
    # A result with failed sends has the status 1 too.
    output = quorumlog(words, status=None)
    assert output.stdout, output
    return output.json()


def latencies(result):
    return f"p50 {result['p50_ms']} ms, p99 {result['p99_ms']} ms"


def acknowledging(nodes):
    """Returns the first of `nodes` that acknowledges a send, or None."""
    for node in nodes:
        if not admin.error_of(admin.send, node.address, TOPIC, b"probe", timeout=3):
            return node
    return None


def pause_after_kill(group, leader):
    """Returns the seconds until a survivor acknowledges a send. The probe ignores routes."""
    begun = time.monotonic()
    leader.kill()
    while not acknowledging(group.others(leader)):
        assert time.monotonic() < begun + 300, "no survivor accepts sends"
        time.sleep(0.01)
    return time.monotonic() - begun


def measure(group, names, find_leader):
    fixed, highest = (bench(load, names, SECONDS) for load in (FIXED_RATE, HIGHEST_RATE))
    print(f"\nfixed rate: {latencies(fixed['ack'])}, problems: {fixed['problems']}")
    print(f"highest rate: {highest['messages_per_s']:.0f}/s, {latencies(highest['latency'])}")
    print(f"response codes: {highest['codes']}, errors: {highest['errors']}")
    # The followers catch up with the load.
    time.sleep(SECONDS)
    print(f"pause after a kill: {pause_after_kill(group, find_leader()):.2f} s")


def test_quorumlog(zones, groups):
    groups.nice = None
    group = groups.start(zones.machines, clusterSecretFile=groups.secret())
    measure(group, group.addresses("names"), group.leader)


@pytest.mark.parametrize("mode", ["dledger", "controller", "controller_alone"])
def test_rocketmq(mode, zones, rocketmq, options, out):
    """The name server and its controller are next to the clients, and outlive the kill."""
    rocketmq.jvm = ["-Xms{heap}", "-Xmx{heap}", "-XX:+UseG1GC", "-XX:+AlwaysPreTouch"]
    controller = f"{CLIENTS}:{DEFAULT_PORTS.peer}"
    has_controller = mode != "dledger"
    keys = controller_keys(controller, out / "store") if has_controller else {}
    names = rocketmq.name_server(Loopback(CLIENTS, DEFAULT_PORTS), **keys).address
    keys = dict(mode=no_mode, **controller_mode(controller)) if has_controller else {}
    if mode == "controller_alone":
        # By default, the master acknowledges without a replica.
        keys.update(inSyncReplicas=None, minInSyncReplicas=None)
    keys.update(namesrvAddr=names, mappedFileSizeCommitLog=128 << 20)
    group = rocketmq.start(zones.machines, BROKER, **keys)

    def find_leader():
        if has_controller:
            patiently(lambda: require_in_sync(controller, BROKER, len(group.nodes)), START_SECONDS)
        return acknowledging(group.nodes)

    patiently(lambda: bench(HIGHEST_RATE, names, 1), START_SECONDS)
    find_leader()
    deadline = time.monotonic() + 60 * (options.minutes or WARM_UP_MINUTES)
    while time.monotonic() < deadline:
        for load in (HIGHEST_RATE, FIXED_RATE):
            bench(load, names, SECONDS, size=100)
    measure(group, names, find_leader)
