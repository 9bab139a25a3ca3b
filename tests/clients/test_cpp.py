"""The C++ client across a leader kill: sends, push consumption by tag, and orderly consumption."""

import time
from collections import defaultdict

import pytest

from clients.reports import KEYS, Script
from harness import builds
from harness.ledger import ACKNOWLEDGED, UNKNOWN, longest_pause

pytestmark = pytest.mark.clients(also=["cpp"])

TOPIC = "orders"
# The number of acknowledged sends in each phase of a test.
PROGRESS = 400


@pytest.fixture
def group(groups):
    group = groups.start(**KEYS)
    group.create_topic(TOPIC)
    return group


@pytest.fixture
def client(group, out):
    def start(action, *options):
        program = [builds.python("cpp"), builds.SOURCES / f"cpp/{action}.py"]
        target = ["--namesrv", group.addresses("names"), "--topic", TOPIC, "--group", f"{action}rs"]
        return Script(action, [*program, *target, *options], out)

    return start


def kill_leader_under(group, producer):
    """Returns the producer's reports, and the keys that had an attempt with an unknown result."""

    def wait_for_progress():
        producer.wait_for_more(PROGRESS, lambda row: row["ok"])

    wait_for_progress()
    leader = group.leader()
    begun = time.monotonic()
    with leader.killed():
        ended = time.monotonic()
        wait_for_progress()
    group.wait_for("healthy")
    wait_for_progress()
    sent = producer.finish()
    print(f"sends paused for {longest_pause([row['ended'] for row in sent if row['ok']]):.1f} s")
    # The client retries the send that is in flight at the kill.
    unknown = {
        row["key"]
        for row in sent
        if not row["ok"] or (row["began"] <= ended and row["ended"] >= begun)
    }
    return sent, unknown


def receive_all(consumer, sent, ledger):
    """Waits for the acknowledged messages, records them, and returns the consumer's reports."""
    for row in sent:
        ledger.send(row["key"], ACKNOWLEDGED if row["ok"] else UNKNOWN)
    consumer.wait_for(lambda rows: ledger.messages(ACKNOWLEDGED) <= {row["key"] for row in rows})
    for row in consumer.finish():
        ledger.deliver(row["key"], row["queue"], row["offset"])
    return consumer.rows


def check_duplicates(ledger, delivered, unknown):
    """This client has a new id for each attempt, so the broker cannot deduplicate its retries."""
    ledger.check("C++", surplus=[key for key in ledger.surplus() if key not in unknown])
    ids = {(row["key"], row["unique"]) for row in delivered}
    assert len(ids) == len(ledger.places()), "an id is stored twice"


def test_consumption_by_tag(group, client, ledger):
    consumer = client("consume", "--expression", "TagA")
    sent, unknown = kill_leader_under(group, client("produce"))
    delivered = receive_all(consumer, [row for row in sent if row["tag"] == "TagA"], ledger)
    assert {row["tag"] for row in delivered} == {"TagA"}
    check_duplicates(ledger, delivered, unknown)


def test_orderly_consumption(group, client, ledger):
    consumer = client("consume", "--orderly")
    sent, unknown = kill_leader_under(group, client("produce", "--orderly-keys", 8))
    check_duplicates(ledger, receive_all(consumer, sent, ledger), unknown)
    offsets = defaultdict(list)
    steps = defaultdict(list)
    for delivery in ledger.deliveries:
        _, key, step = delivery.message.split("-")
        offsets[delivery.queue].append(delivery.offset)
        # The client may send a retry to another queue.
        steps[delivery.queue, key].append(int(step))
    for found in offsets.values():
        assert found == sorted(set(found))
    for found in steps.values():
        assert found == sorted(found)


def test_a_failed_delivery_is_retried(client):
    failing = "producers-0-3"
    consumer = client("consume", "--fail-first", failing)
    client("produce", "--count", 10)
    consumer.wait_for(
        lambda rows: {0, 1} <= {row["times"] for row in rows if row["key"] == failing}
    )
    consumer.finish()
