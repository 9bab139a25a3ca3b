"""Tests that load and distance do not look like a lost majority, on real TCP with default timers.

For a measurement, --link replaces fields of `Link` in harness/zones.py, and --rounds replaces the
number of kills:

    tests/run tests/ops/test_zones.py -k flood --link=rtt_ms=20 --link=mbit=200 --link=queue_ms=5

Each test ends with the worst lateness of the relay. A lateness near the election timeout means that
the machine has stalled, which can cause an election.
"""

import random
import time

import pytest

from harness import admin
from harness.groups import NO_DISK_LIMITS
from harness.ledger import expect_none
from harness.load import CLIENT_TIMEOUT, Producer, describe, latency, number_of, sending
from harness.processes import run
from harness.waiting import matches, patiently
from harness.zones import Link, Zones

TOPIC = "orders"
SMALL = 100
KIB = 1024


@pytest.fixture
def form(network, groups, options, out):
    """Returns a function that starts a group with one node in each zone, and its data in memory."""
    zones = None

    def start(link, binaries=()):
        nonlocal zones
        link.override(options.link)
        zones = Zones(network.machines(), link, out)
        run("mount", "-t", "tmpfs", "tmpfs", out / "store")
        group = groups.prepare(zones.machines, clusterSecretFile=groups.secret(), **NO_DISK_LIMITS)
        for node, binary in zip(group.nodes, binaries):
            node.command[len(node.machine.inside)] = binary
        group.start().wait_for("healthy")
        group.create_topic(TOPIC, queues=1)
        wait_for_sends(group)
        return group

    yield start
    if zones:
        print(f"\n{zones.summary()}")


def wait_for_sends(group):
    for node in group.running():
        patiently(lambda: admin.send(node.address, TOPIC, b"0", timeout=5), 30)


def term(group):
    """Returns the greatest term. Each election raises it, even if no candidate wins."""
    return max(int(node.info(brief=True)["raftTerm"]) for node in group.running())


def steady(node, size, per_second):
    return Producer(node.address, TOPIC, size, gap=lambda: 1 / per_second)


def flood(node):
    return Producer(node.address, TOPIC, KIB, in_flight=4096)


def failed(results):
    """Finds the sends that fail for an application, which does not wait for a late response."""
    return [result for result in results if result.error or result.seconds > CLIENT_TIMEOUT]


def run_beside_a_bystander(group, node, producer):
    """Runs a producer and small sends at a node. Returns the small sends, and the false alarms."""
    first_term = term(group)
    bystander = steady(node, SMALL, 50)
    with sending(producer, bystander):
        time.sleep(10)
    describe("producer", producer.results)
    describe("bystander", bystander.results)
    results = producer.results + bystander.results
    assert any(not result.error for result in results), "no send was acknowledged"
    return bystander.results, {
        "elections": range(first_term, term(group)),
        "reports of missing replicas": [
            result for result in results if admin.NO_MAJORITY in result.error
        ],
    }


def test_each_leader_kill_causes_one_election_and_no_failed_send(form, options):
    group = form(Link(rtt_ms=50, jitter_ms=5))
    kills = options.rounds or 10
    terms = [term(group)]
    results = []
    for kill in range(kills):
        leader, *followers = group.roles()
        follower = followers[kill % 2]
        producer = steady(follower, 8 * KIB, 250)
        with sending(producer):
            time.sleep(1.5)
            with leader.killed():
                successor = group.leader()
                # The successor's connections must carry the load before the third node returns.
                time.sleep(2)
            group.wait_for("healthy")
        terms.append(term(group))
        change = f"{leader.name} to {successor.name}, term {terms[-2]} to {terms[-1]}"
        describe(f"{change}, at {follower.name}", producer.results)
        results += producer.results
    describe(f"{kills} kills, {terms[-1] - terms[0]} elections", results)
    expect_none(
        "leader kills",
        **{"more elections": range(terms[0] + kills, terms[-1]), "failed sends": failed(results)},
    )


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_a_flood_on_a_narrow_link_harms_no_bystander(role, form):
    group = form(Link(mbit=50))
    node = group.roles()[role]
    small, alarms = run_beside_a_bystander(group, node, flood(node))
    expect_none("flood", **alarms, **{"failed sends of the bystander": failed(small)})


def test_a_flood_leaves_no_follower_behind(form):
    """TCP shares the leader's link unevenly. The follower that has received more is killed."""
    group = form(Link(rtt_ms=20, mbit=50))
    leader, *followers = group.roles()
    first_term = term(group)
    bystander = steady(leader, SMALL, 50)
    with sending(flood(leader), bystander):
        time.sleep(20)
        received = {node: received_mib(node) for node in followers}
        print(f"the followers have received {list(received.values())} MiB")
        max(followers, key=received.get).kill()
        time.sleep(5)
    describe("bystander", bystander.results)
    elections = range(first_term, term(group))
    expect_none("flood", elections=elections, **{"failed sends": failed(bystander.results)})


def received_mib(node):
    devices = node.machine.shell("cat /proc/net/dev")
    return int(matches(devices, r"zone:\s*(\d+)")[1]) >> 20


def test_a_large_send_causes_no_election(form):
    group = form(Link(mbit=100))
    leader = group.leader()
    producer = Producer(leader.address, TOPIC, 4000 * KIB, pause=2)
    _, alarms = run_beside_a_bystander(group, leader, producer)
    expect_none("large sends", **alarms)


def test_a_send_under_load_takes_as_long_as_a_send_alone(form):
    link = Link(rtt_ms=20)
    leader = form(link).leader()
    rng = random.Random(0)
    alone = []
    loaded = []
    # The loads alternate, so that a slow period of the machine affects both.
    for _ in range(4):
        for results, gap in [(alone, None), (loaded, lambda: rng.expovariate(200))]:
            producer = Producer(leader.address, TOPIC, SMALL, gap)
            with sending(producer):
                time.sleep(1.5)
            results += producer.results
    for subject, results in [("alone", alone), ("under load", loaded)]:
        median, tail = (latency(results, quantile) * 1000 / link.rtt_ms for quantile in (0.5, 0.99))
        print(f"{subject}: {len(results)} sends, median {median:.2f} RTT, p99 {tail:.2f} RTT")
    ratio = latency(loaded, 0.5) / latency(alone, 0.5)
    print(f"the ratio of the medians is {ratio:.2f}")
    assert not failed(alone + loaded)
    assert ratio <= 1.15


def test_a_leader_that_loses_its_large_packets_is_replaced(form):
    group = form(Link(rtt_ms=20))
    leader, *followers = group.roles()
    producer = steady(followers[0], 8 * KIB, 20)
    with sending(producer):
        time.sleep(1)
        for follower in followers:
            follower.machine.filter(f"ip saddr {leader.ip} meta length > 1000 drop")
        fault = time.monotonic()
        time.sleep(12)
    last = max((result.begun - fault for result in failed(producer.results)), default=0)
    describe("all sends", producer.results)
    print(f"the last failed send began {last:.1f} s after the fault")
    assert last < 10


@pytest.mark.parametrize("version", ["older", "newer"])
def test_mixed_versions_lose_nothing_in_a_flood(version, form, options, ledger):
    """Two nodes have the leader's version. An older node may refuse sends during the flood."""
    assert options.older, "pass --older"
    binaries = [options.older, options.binary]
    own, other = binaries if version == "older" else reversed(binaries)
    group = form(Link(rtt_ms=20, mbit=50), [own, own, other])
    *alike, different = group.nodes
    group.elect(alike)
    wait_for_sends(group)
    leader = group.leader()
    [follower] = group.others(leader, different)
    producers = dict(producer=flood(different), bystander=steady(follower, SMALL, 50))
    with sending(*producers.values()):
        time.sleep(4)
        leader.kill()
        time.sleep(3)
    wait_for_sends(group)
    group.start().wait_for("healthy")
    wait_for_sends(group)
    for subject, producer in producers.items():
        describe(subject, producer.results)
        assert any(not result.error for result in producer.results), f"the {subject} only failed"
        for result in producer.results:
            ledger.send(result.number, result.outcome)
    for message in group.read(TOPIC, queues=1):
        ledger.deliver(number_of(message.body))
    ledger.check(f"{version} leader")
