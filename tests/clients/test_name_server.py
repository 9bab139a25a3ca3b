"""Registration with RocketMQ's own name server."""

import time

import pytest

from clients.reports import KEYS, java, wait_until_filled
from harness import admin
from harness.groups import no_mode
from harness.waiting import patiently, wait_for

TOPIC = "registered"
QUERY_ASSIGNMENT = 400
SET_MAINTENANCE = 30020
WRITABLE = 2


def wait_for_master(names, address, seconds=60):
    wait_for(lambda: admin.master_of(names, TOPIC, "broker-a"), address, seconds)


def check_withdrawn_fronts(group, names):
    """Checks that no front is writable at the leader, in a maintenance, or for ordered topics."""

    def offered():
        queues = admin.query(names, admin.GET_ROUTE, topic=TOPIC)["queueDatas"]
        # `mqadmin updateTopicPerm` can copy the numbers of any entry to the topic.
        if any((data["readQueueNums"], data["writeQueueNums"]) != (4, 4) for data in queues):
            pytest.fail(f"an entry has other numbers than the topic: {queues}")
        return sum(data["writeQueueNums"] for data in queues if data["perm"] & WRITABLE)

    wait_for(offered, 12)
    leader, follower, _ = group.roles()
    for begins, count in [(True, 8), (False, 12)]:
        admin.call(leader.address, SET_MAINTENANCE, node=follower.name, begins=begins)
        wait_for(offered, count)
    for ordered, count in [(True, 4), (False, 12)]:
        admin.create_topic(leader.address, TOPIC, ordered=ordered)
        wait_for(offered, count)


def check_topic_shared_with_rocketmq(group, names, rocketmq):
    [real] = rocketmq.start(1, "real", no_mode, namesrvAddr=names, timerWheelEnable=False).nodes
    patiently(lambda: admin.create_topic(real.address, TOPIC, 2))
    patiently(lambda: admin.master_of(names, TOPIC, "real"))
    assert group.name in admin.route(names, TOPIC)
    # A client may query any one broker for its queue assignment.
    query = dict(topic=TOPIC, consumerGroup="g", clientId="c", messageModel="BROADCASTING")

    def assignments():
        found = admin.query(group.leader().address, QUERY_ASSIGNMENT, query)
        assert found.get("messageQueueAssignments") is not None
        return found["messageQueueAssignments"]

    assert len(patiently(assignments)) == 4 + 2


def test_the_route_has_the_leader_and_its_successor(groups, rocketmq, out):
    names = rocketmq.name_server().address
    group = groups.start(namesrvAddr=names, writeFronts=True, **KEYS)
    group.create_topic(TOPIC)
    wait_for_master(names, group.leader().address)
    # Each broker name is registered separately.
    wait_for(lambda: len(admin.route(names, TOPIC)), 4, 60)
    check_withdrawn_fronts(group, names)

    client = java(out, "JavaSends", names, TOPIC)
    client.wait_for_acknowledgements(1)
    group.leader().kill()
    wait_for_master(names, group.leader().address)
    # The dead node's write front also leaves the route.
    wait_for(lambda: len(admin.route(names, TOPIC)) <= 3, seconds=60)
    client.wait_for_acknowledgements(100)
    client.finish()
    check_topic_shared_with_rocketmq(group, names, rocketmq)


def test_the_route_keeps_the_group_address_when_any_node_dies(groups, rocketmq):
    """The name server drops an address with the connection of the node that registered it last."""
    address = "balancer.example:10911"
    names = rocketmq.name_server().address
    group = groups.prepare(namesrvAddr=names, brokerGroupAddress=address, **KEYS).start()
    group.create_topic(TOPIC)
    for node in [group.nodes[number] for number in [0, 0, 1, 1]]:
        wait_for_master(names, address)
        assert len(admin.route(names, TOPIC)) == 1
        with node.killed():
            time.sleep(0.2)
            wait_for_master(names, address, seconds=5)
        wait_until_filled(node)
        time.sleep(1)
