"""Real consumers that change their filter, finish slowly, or want only a rare tag."""

import time
from collections import Counter

import pytest

from clients.reports import Script, java
from harness import admin, builds, web
from harness.groups import BEHIND_HAPROXY, NO_DISK_LIMITS, no_mode, slow_elections
from harness.network import GROUP_IP, Machine, free_ports, start_relay
from harness.processes import quorumlog, run
from harness.waiting import patiently, repeating, wait_for

pytestmark = pytest.mark.usefixtures("rocketmq_jars")

TOPIC = "orders"
GROUP = "filters"
QUEUES = 4
MIB = 1 << 20


def bodies(consumer):
    return Counter(row["body"] for row in consumer.read())


def send(address, tag, texts):
    """Spreads messages over the queues, and returns their bodies."""
    texts = list(texts)
    for number, text in enumerate(texts):
        admin.send(address, TOPIC, text.encode(), queue=number % QUEUES, TAGS=tag)
    return set(texts)


def wait_for_all(consumer, wanted):
    wait_for(lambda: sorted(wanted - set(bodies(consumer)))[:5], [])


def read_at_followers(group):
    """Makes the consumers pull from a follower, from their second pull on."""
    follower = group.roles()[1].own_report()["broker_id"]
    keys = f"brokerId={follower} whichBrokerWhenConsumeSlowly={follower}"
    patiently(lambda: quorumlog(f"group update {GROUP} {keys}", "-n", group.addresses("names")))


@pytest.mark.parametrize("kind", ["sql", "tags"])
@pytest.mark.parametrize("place", ["leader", "follower"])
def test_a_wider_filter_gets_all_new_matches(kind, place, groups, out):
    keys = dict(enablePropertyFilter=True, slaveReadEnable=True, **slow_elections())
    group = groups.start(**keys, **NO_DISK_LIMITS)
    group.create_topic(TOPIC)
    leader = group.leader()
    admin.create_group(leader.address, GROUP)
    if place == "follower":
        read_at_followers(group)
    consumer = java(out, "JavaFilters", group.addresses("names"), TOPIC, kind)
    for warm_up in range(2):
        wait_for_all(consumer, send(leader.address, "old", (f"{warm_up}-{n}" for n in range(4))))
    served = sum(node.own_report()["messages_out"] for node in group.others(leader))
    assert (served > 0) == (place == "follower")
    wait_for_all(consumer, send(leader.address, "old", ["widen"]))
    time.sleep(2)
    wait_for_all(consumer, send(leader.address, "new", (f"new-{n}" for n in range(24))))


def has_conflict(node):
    lines = web.get(node.url("metrics")).splitlines()
    return any(line.startswith("quorumlog_filter_conflict{") for line in lines)


def start_conflict(group, names, out):
    """Starts a member with the tag `old`, and a member with the tags `old` and `new`."""
    group.create_topic(TOPIC)
    members = {}
    for kind in ["tags", "wide"]:
        (out / kind).mkdir()
        members[kind] = java(out / kind, "JavaFilters", names, TOPIC, kind)
    wait_for(lambda: has_conflict(group.leader()), True)
    time.sleep(3)
    return members


def test_leader_kills_behind_a_group_address_skip_nothing_in_a_deployment(network, groups, out):
    group = groups.start(network.machines(), **BEHIND_HAPROXY, **NO_DISK_LIMITS)
    network.start_haproxy(Machine(GROUP_IP))
    members = start_conflict(group, f"{GROUP_IP}:9876", out)
    added = set()

    def send_for(seconds):
        for _ in range(seconds):
            texts = [f"new-{len(added) + n}" for n in range(QUEUES)]
            added.update(patiently(lambda: send(group.leader().address, "new", texts)))
            time.sleep(1)

    send_for(2)
    for _ in range(4):
        with group.leader().killed():
            send_for(8)
        group.wait_for("healthy")
        send_for(2)
    members["tags"].finish()
    wait_for_all(members["wide"], added)


@pytest.mark.parametrize("leaving", ["tags", "wide"], ids=["adds", "removes"])
def test_a_deployment_that_changes_a_tag_skips_nothing(leaving, groups, out):
    group = groups.start(**slow_elections(), **NO_DISK_LIMITS)
    members = start_conflict(group, group.addresses("names"), out)
    leader = group.leader()

    def received():
        return {body for member in members.values() for body in bodies(member)}

    added = send(leader.address, "new", (f"new-{n}" for n in range(40)))
    later = send(leader.address, "old", (f"old-{n}" for n in range(8)))
    # Each member has two queues, and those of the member with one tag pause.
    wait_for(lambda: len(received()), 24)
    time.sleep(3)
    assert received() == set(bodies(members["wide"])) and len(received()) == 24

    members[leaving].finish()
    stopped = time.monotonic()
    wanted = later | added if leaving == "tags" else later
    wait_for(lambda: wanted - received(), set())
    print(f"the queues resumed {time.monotonic() - stopped:.1f} s after the old member's exit")
    wait_for(lambda: has_conflict(leader), False)


def start_behind_relay(groups, out):
    """Returns a group of one node, that node, and the port through which clients reach it."""
    port = free_ports().broker
    address = f"127.0.0.1:{port}"
    group = groups.prepare(1, mode=no_mode, brokerGroupAddress=address, **NO_DISK_LIMITS)
    [node] = group.start().roles()
    start_relay(address, [node.address], out)
    group.create_topic(TOPIC)
    return group, node, port


@pytest.mark.parametrize("client", ["java", "go"])
def test_resets_repeat_nothing_behind_a_slow_message(client, groups, out):
    """The slow messages take 30 s, and the connection is reset every 12 s."""
    group, node, port = start_behind_relay(groups, out)
    names = group.addresses("names")
    if client == "go":
        builds.prepare("go")
        consumer = Script("go", [builds.BUILD / "go/slow", names, TOPIC, GROUP, "push", "*"], out)
    else:
        consumer = java(out, "JavaFilters", names, TOPIC, "tags")
    wait_for_all(consumer, send(node.address, "old", (f"first-{n}" for n in range(QUEUES))))
    # Only a group with stored offsets is forced, and Go cannot report in its first 20 s.
    time.sleep(22)
    send(node.address, "old", ["slow"] * QUEUES)
    fields = [admin.send_fields(TOPIC, queue=n % QUEUES, TAGS="old") for n in range(11_980)]
    sends = [(admin.SEND, each, b"%d" % n) for n, each in enumerate(fields)]
    for first in range(0, len(sends), 500):
        admin.pipeline(node.address, sends[first : first + 500])
    wait_for_all(consumer, {str(n) for n in range(len(sends))})
    for _ in range(4):
        run("ss", "--kill", "--tcp", f"dport = :{port}")
        time.sleep(12)
    repeated = sum(count - 1 for body, count in bodies(consumer).items() if body != "slow")
    print(f"{repeated} messages were repeated, and {bodies(consumer)['slow']} slow jobs finished")
    assert repeated < 1000 and bodies(consumer)["slow"] == QUEUES
    wait_for(lambda: admin.consumer_offset(node.address, GROUP, TOPIC), len(sends) // QUEUES + 2)


def test_a_busy_go_consumer_resumes_after_a_reset(groups, out):
    """About 660 messages arrive in a second. Go's own timeout would end a pause after 30 s."""
    group, node, port = start_behind_relay(groups, out)
    builds.prepare("go")
    command = [builds.BUILD / "go/slow", group.addresses("names"), TOPIC, GROUP, "push", "*"]
    consumer = Script("go", command, out)
    wait_for_all(consumer, send(node.address, "old", (f"first-{n}" for n in range(QUEUES))))
    work = [(admin.SEND, admin.send_fields(TOPIC, queue=n % QUEUES), b"work") for n in range(8)]
    sent = []

    def send_work():
        admin.pipeline(node.address, work)
        sent.extend(work)

    with repeating(send_work, 0.01):
        time.sleep(22)
        for _ in range(4):
            run("ss", "--kill", "--tcp", f"dport = :{port}")
            reset = time.monotonic()
            time.sleep(1)
            marks = send(node.address, "old", (f"{reset}-{n}" for n in range(QUEUES)))
            wait_for_all(consumer, marks)
            pause = time.monotonic() - reset
            print(f"all queues had resumed after {pause:.1f} s")
            assert pause < 15
            time.sleep(15 - pause)
    wait_for(lambda: bodies(consumer)["work"] >= len(sent), True)
    repeated = bodies(consumer)["work"] - len(sent)
    print(f"{len(sent)} messages were sent, and {repeated} were repeated")
    assert repeated < 4 * 1000


def test_a_protected_lite_pull_consumer_with_a_rare_tag_stops_no_send(groups, out):
    """The log keeps 8 MiB, and sends are refused at about 40 MiB."""
    sizes = dict(mappedFileSizeCommitLog=MIB, diskReserveBytes=8 * MIB, fileReservedBytes=8 * MIB)
    group = groups.prepare(slaveReadEnable=True, filterAgreementTime=3000, **sizes)
    for node in group.nodes:
        run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=48m", "none", node.store)
    group.start().wait_for("healthy")
    group.create_topic(TOPIC)
    names = group.addresses("names")
    # The followers of a new group announce their version just after they begin to serve.
    patiently(lambda: quorumlog(f"group create {GROUP} keep.unread={TOPIC}", "-n", names))
    read_at_followers(group)
    consumer = java(out, "JavaFilters", names, TOPIC, "lite")
    rare = set()
    longest = 0

    def store(body, tag, queue):
        nonlocal longest
        begun = time.monotonic()
        patiently(
            lambda: admin.send(group.running()[0].address, TOPIC, body, queue=queue, TAGS=tag)
        )
        longest = max(longest, time.monotonic() - begun)

    for turnover in range(12):
        if turnover in (1, 7):
            rare.add(f"rare-{turnover}")
            store(f"rare-{turnover}".encode(), "rare", 0)
        if turnover in (4, 8):
            with group.leader().killed():
                group.leader()
        for number in range(64):
            store(bytes(MIB // 8), "common", number % QUEUES)
            time.sleep(0.06)
    store(b"last", "rare", 1)
    wait_for_all(consumer, rare | {"last"})
    print(f"the longest send took {longest:.1f} s")
    assert longest < 10
    assert group.leader().own_report()["first_position"] > 80 * MIB
    assert not any("deleted unread" in node.output() for node in group.nodes)
