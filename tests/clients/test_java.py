"""The Java client 5.5.1 without a group address, across failovers, restarts and promotions."""

import itertools
import time
from collections import Counter

import pytest

from clients.reports import KEYS, is_send_ok, java, send_of, start_pair, wait_until_filled
from harness import admin
from harness.groups import slow_elections
from harness.ledger import UNKNOWN, Delivery
from harness.network import NODES
from harness.processes import quorumlog
from harness.waiting import matches, repeating, wait_for, wait_for_text

pytestmark = pytest.mark.usefixtures("rocketmq_jars")

TOPIC = "orders"
QUEUES = 4
# The number of acknowledged requests between two faults.
PROGRESS = 500
# A node waits less than this time for the outcome of a send.
NO_MAJORITY_SECONDS = 4
# The client refreshes its routes every 30 s.
DOWN_SECONDS = 40
# A fixed random sequence of nodes.
VICTIMS = [1, 0, 2, 2, 0, 1, 0, 2, 1, 0]


def record_stored(ledger, group):
    for message in group.read(TOPIC):
        ledger.deliver(message.body.decode(), message.queue, (message.offset, message.position))


def test_send_results_match_the_stored_messages(network, groups, ledger, options, out):
    """The program reuses `Message` objects, sends concurrently, and retries in two ways."""
    # With deduplication, a reused `Message` object would count as a retry.
    group = groups.start(network.machines(), **KEYS | dict(brokerDeduplication=False))
    group.create_topic(TOPIC)
    client = java(out, "JavaSends", group.addresses("names"), TOPIC)
    for _ in range(options.rounds or 1):
        for count, seconds in [(1, 0)] * 4 + [(2, NO_MAJORITY_SECONDS)]:
            group.kill(group.roles()[:count])
            time.sleep(seconds)
            group.start().wait_for("healthy")
            client.wait_for_acknowledgements(PROGRESS)
        isolated = group.leader().machine
        with isolated.cut_off(NODES):
            time.sleep(3)
            matches(isolated.shell("nft list ruleset"), "counter packets [1-9]")
        group.wait_for("healthy")
        client.wait_for_acknowledgements(PROGRESS)
    ledger.sends = [send_of(row) for row in client.finish()]
    # After this delay, every send in flight is either stored or discarded.
    time.sleep(NO_MAJORITY_SECONDS)
    record_stored(ledger, group)
    print(Counter(send.outcome for send in ledger.sends))
    ledger.check("requests", misplaced=ledger.misplaced(), surplus=ledger.surplus())
    assert ledger.messages(UNKNOWN)


def watch_pauses(consumer, last):
    """Returns the sum of all queues' pauses. `last` has the time of each queue's last delivery."""
    total = 0
    end = time.monotonic() + DOWN_SECONDS
    while (now := time.monotonic()) < end:
        seen = len(consumer.rows)
        for row in consumer.read()[seen:]:
            pause = now - last.get(row["queue"], now)
            total += pause if pause > 0.5 else 0
            last[row["queue"]] = now
        time.sleep(0.05)
    return total


@pytest.mark.parametrize("slave_read", [True, False])
def test_consumers_miss_nothing_when_nodes_die(slave_read, groups, ledger, options, out):
    group = groups.start(**KEYS | dict(slaveReadEnable=slave_read))
    group.create_topic(TOPIC)
    consumer = java(out, "JavaConsumes", group.addresses("names"), TOPIC)
    numbers = itertools.count()

    def send():
        number = next(numbers)
        admin.send(group.running()[0].address, TOPIC, b"%d" % number, queue=number % QUEUES)
        ledger.send(number)

    def lost():
        ledger.deliveries = [
            Delivery(int(row["body"]), row["queue"], row["offset"]) for row in consumer.read()
        ]
        return ledger.lost()

    paused = 0
    last = {}
    with repeating(send, 0.02, ignored=OSError):
        # The consumer balances its queues every 20 s at first.
        time.sleep(25)
        for victim in itertools.islice(itertools.cycle(VICTIMS), options.rounds or 1):
            with group.nodes[victim].killed():
                paused += watch_pauses(consumer, last)
            group.wait_for("healthy")
    wait_for(lost, [])
    ledger.check("consumer")
    places = dict.fromkeys((row["queue"], row["offset"]) for row in consumer.finish())
    for queue in range(QUEUES):
        offsets = [offset for found, offset in places if found == queue]
        assert offsets == sorted(offsets)
    print(f"a queue was paused for {paused / QUEUES:.1f} s")


def test_a_rolling_restart_fails_no_send(groups, out):
    """The sends are ordered or asynchronous. The restart also closes the write fronts' ports."""
    group = groups.start(**KEYS, **slow_elections(900))
    group.create_topic(TOPIC)
    names = group.addresses("names")
    client = java(out, "JavaSendsOnce", names, TOPIC)
    client.wait_for_acknowledgements(50)
    for node in group.nodes:
        quorumlog(f"maintenance begin {node.name} --namesrv {names}")
        assert node.stop() == 0
        client.wait_for_acknowledgements(50)
        node.configure(writeFronts=False)
        wait_until_filled(node.start())
        client.wait_for_acknowledgements(50)
        quorumlog(f"maintenance end {node.name} --namesrv {names}")
    for row in client.finish():
        assert is_send_ok(row), row
        assert "key" not in row or row["queue"] == row["key"] % QUEUES, row


def test_promotions_lose_nothing(groups, ledger, options, out):
    pair, names = start_pair(groups, TOPIC, QUEUES)
    client = java(out, "JavaSends", names, TOPIC)
    old, new = pair.nodes
    for number in range(options.rounds or 2):
        client.wait_for_acknowledgements(300)
        wait_until_filled(new)
        # Every third master is paused instead of killed, and is still a master when it resumes.
        is_paused = number % 3 == 2
        with old.paused() if is_paused else old.killed():
            new.configure(brokerId=0, brokerRole="SYNC_MASTER")
            new.kill()
            new.start()
            wait_for(lambda: bool(new.info()))
            old.configure(brokerId=pair.nodes.index(old) + 1, brokerRole="SLAVE")
            logged = len(old.output())
        if is_paused:
            wait_for_text(lambda: old.output()[logged:], "role=slave")
        old, new = new, old
    ledger.sends = [send_of(row) for row in client.finish() if is_send_ok(row)]
    record_stored(ledger, pair)
    ledger.check("requests", misplaced=ledger.misplaced())
