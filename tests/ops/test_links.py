"""Tests a group under one-way links, firewalls that reject, slow DNS, and the move of a node."""

import re
import time
from signal import SIGKILL, SIGTERM

import pytest

from harness import admin, web
from harness.groups import BEHIND_HAPROXY, NO_DISK_LIMITS, slow_elections
from harness.network import GROUP_ADDRESS, GROUP_IP, NODES, Machine
from harness.processes import quorumlog
from harness.waiting import in_parallel, patiently, wait_for, wait_for_text

GET_TOPIC_STATS = 202
ELECT_MASTER_FAILED = 2012
CLOSED_PEER_PORT = "tcp dport 40911 drop"
KEYS = dict(
    writeFronts=True, metricsPromExporterHost="0.0.0.0", **slow_elections(1000), **NO_DISK_LIMITS
)


@pytest.fixture
def form(network, groups):
    """Returns a function that starts a group with one message in `orders`."""

    def start(**keys):
        group = groups.start(network.machines(), clusterSecretFile=groups.secret(), **KEYS | keys)
        group.create_topic("orders")
        patiently(lambda: send(group.nodes[0].address))
        return group

    return start


@pytest.fixture
def with_slow_lookups(form, network):
    network.publish({f"n{number}": [ip] for number, ip in enumerate(NODES)})
    group = form(dLegerPeers="n0-n0:40911;n1-n1:40911;n2-n2:40911")
    network.add_silent_dns_server()
    return group


def settles(check):
    """Waits until `check` passes for three leases. One pass could precede a reaction to a fault."""

    def attempt():
        end = time.monotonic() + 6
        while time.monotonic() < end:
            check()
            time.sleep(0.5)
        check()

    patiently(attempt, 30)


def send(address):
    admin.send(address, "orders", timeout=5)


def status(node):
    return quorumlog("status --broker", node.address, status=None)


def own_report(node):
    return next(
        member["report"] for member in node.report()["members"] if member["name"] == node.name
    )


def masters(node):
    """Returns the address of broker 0 for each broker name in the route of a node's name server."""
    return {
        name: ids.get("0") for name, ids in admin.route(node.address_of("names"), "orders").items()
    }


def max_offset(node):
    """Returns the end of queue 0 as `mqadmin topicStatus` reads it, or None after a failure."""
    try:
        body = admin.call(node.address, GET_TOPIC_STATS, timeout=15, topic="orders")
    except OSError:
        return None
    return int(re.search(rb'"maxOffset":(\d+)', body)[1])


def is_ready(node):
    """Returns whether a node is ready for writes, and asserts that a send agrees with the probe."""
    probe, _ = web.fetch(node.url("readyz?for=write"), timeout=5)
    error = admin.error_of(send, node.address)
    # A node that the leader cannot dial may still forward sends, but its users become outdated.
    ready = not error and not own_report(node).get("is_left_behind")
    assert probe == (200 if ready else 503), f"{node.name}: {error}"
    return ready


def check_recovery(group):
    for node in group.nodes:
        node.machine.filter()
    wait_for_text(lambda: status(group.nodes[0]), "^healthy")
    wait_for(lambda: in_parallel(is_ready, group.nodes), [True] * 3)


def test_the_group_resumes_after_packet_loss_while_lookups_are_slow(with_slow_lookups):
    for node in with_slow_lookups.nodes:
        node.machine.filter("ip protocol tcp drop")
    time.sleep(6)
    check_recovery(with_slow_lookups)


def test_a_node_restarts_while_lookups_are_slow(with_slow_lookups):
    follower = with_slow_lookups.roles()[1]
    follower.stop()
    logged = len(follower.output())
    follower.start()
    check_recovery(with_slow_lookups)
    assert "the lookup of" in follower.output()[logged:]


@pytest.mark.parametrize("closed", [3, 1], ids=["any-node", "the-leader"])
def test_the_leader_keeps_serving_when_no_follower_can_connect(closed, form):
    group = form()
    nodes = group.roles()
    leader, *followers = nodes
    term = own_report(leader)["term"]
    for node in nodes[:closed]:
        node.machine.filter(f"ip saddr != {leader.ip} {CLOSED_PEER_PORT}")

    def check_routes():
        assert in_parallel(is_ready, nodes) == [True, False, False]
        for node in nodes:
            fronts = {address for name, address in masters(node).items() if "-front-" in name}
            assert fronts == {f"{leader.ip}:10912"}, node.name
        send(f"{leader.ip}:10912")

    def check_status():
        text = status(leader)
        assert text.startswith("degraded")
        for source in followers:
            for target in nodes[:closed]:
                assert target is source or f"{source.name} cannot connect to {target.name}" in text

    settles(check_routes)
    patiently(check_status)
    report = own_report(leader)
    assert (report["leader"], report["term"]) == (leader.name, term)
    check_recovery(group)


def test_elect_master_fails_if_the_successor_cannot_connect_to_a_majority(form):
    group = form()
    leader, successor, stopped = group.roles()
    stopped.kill()
    leader.machine.filter(CLOSED_PEER_PORT)

    def check():
        assert in_parallel(is_ready, [leader, successor]) == [True, False]

    # The first request arrives before any node has detected the fault, and the second afterwards.
    for _ in range(2):
        with pytest.raises(admin.Rejected, match=f"code {ELECT_MASTER_FAILED}"):
            admin.call(
                leader.address, admin.ELECT_MASTER, brokerId=group.nodes.index(successor) + 1
            )
        patiently(lambda: send(leader.address), 20)
        settles(check)


@pytest.mark.parametrize("answer", ["icmp port-unreachable", "tcp reset"], ids=["icmp", "reset"])
def test_a_leader_behind_a_firewall_stops_responding_as_the_leader(answer, form):
    leader, *followers = form().roles()

    def reject(source):
        # The resets of the firewall itself must arrive.
        return f"ip saddr {source.ip} tcp flags & rst == 0 reject with {answer}"

    def check():
        assert masters(leader).get("broker-a") != leader.address
        assert max_offset(leader) is None
        assert not is_ready(leader)

    # A node that has yet to learn the addresses of the others can only name itself.
    wait_for(lambda: len(admin.route(leader.address_of("names"), "orders")["broker-a"]) == 3)
    leader.machine.filter(*map(reject, followers))
    for node in followers:
        node.machine.filter(reject(leader))
    patiently(lambda: send(followers[0].address))
    settles(check)


def test_a_leader_whose_followers_were_killed_stays_broker_0(form):
    group = form()
    leader, *followers = group.roles()
    offset = max_offset(leader)
    assert offset > 0
    group.kill(followers)
    wait_for_text(lambda: status(leader), "^unavailable")

    def check():
        assert masters(leader).get("broker-a") == leader.address
        assert max_offset(leader) == offset

    settles(check)


@pytest.mark.parametrize(
    ("signal", "awaits_election"),
    [(SIGTERM, True), (SIGKILL, False), (SIGKILL, True)],
    ids=["stopped", "killed", "replaced"],
)
def test_the_leader_moves_to_a_new_address(signal, awaits_election, form, network):
    """Follows docs/guides/runbooks.md#move-nodes-to-new-addresses."""
    group = form(**BEHIND_HAPROXY)
    leader, *others = group.roles()
    balancer = Machine(GROUP_IP)
    haproxy = network.start_haproxy(balancer)
    patiently(lambda: quorumlog("send orders before-the-move --broker", GROUP_ADDRESS))

    def serves():
        in_parallel(is_ready, group.nodes)
        # HAProxy takes the ready nodes in turn.
        for _ in group.nodes:
            send(GROUP_ADDRESS)

    leader.kill(signal)
    leader.machine.remove_interface()
    if awaits_election:
        patiently(lambda: send(others[0].address))
    peers = leader.keys["dLegerPeers"].replace(leader.ip, "10.0.0.40")
    leader.move_to(Machine("10.0.0.40"))
    network.start_haproxy(balancer, group.nodes, "-sf", haproxy.pid)
    for node in [leader, *others]:
        node.stop()
        node.configure(dLegerPeers=peers)
        node.start()
        settles(serves)
    check_recovery(group)
    wait_for_text(lambda: quorumlog("read orders --broker", GROUP_ADDRESS), "before-the-move")
