"""Checks the outcomes that the rehearsal derives from the application's events."""

import pytest

from clients.traffic import Event
from clients.year_events import Events

OK = "broker-q/0"
REFUSED = "MQBrokerException: CODE: 1  DESC: [REFUSED] in-sync replicas not enough"
FORBIDDEN = "MQBrokerException: CODE: 16  DESC: sending message is forbidden"
UNKNOWN = "MQBrokerException: CODE: -1006  DESC: [UNKNOWN]"
TIMEOUT = "RemotingTimeoutException"
# The kind, the result of each number, the deliveries and the problem. 0 and 8 share a key.
CASES = [
    ("ordinary", {0: OK, 8: OK, 9: REFUSED, 10: UNKNOWN}, [8, 0, 0], None),
    ("ordinary", {0: OK, 1: OK}, [1, 1], "lost"),
    ("ordinary", {0: REFUSED, 1: OK}, [0, 1], "forbidden"),
    ("ordinary", {0: f"{FORBIDDEN} || {REFUSED}"}, [0], "forbidden"),
    ("ordinary", {0: f"{TIMEOUT} || {REFUSED}", 1: UNKNOWN}, [0, 1], None),
    ("ordered", {0: OK, 1: OK, 8: OK}, [0, 8, 1, 0, 8], None),
    ("ordered", {0: OK, 8: OK}, [8, 0, 8], "reordered"),
    ("ordered", {0: OK, 8: TIMEOUT}, [8, 0], "reordered"),
    ("ordered", {0: TIMEOUT, 8: OK}, [8, 0], None),
    ("transactional", {0: "rollback", 1: OK}, [1], None),
    ("transactional", {0: "rollback"}, [0], "forbidden"),
    ("transactional", {0: UNKNOWN}, [0], "forbidden"),
    ("timer", {0: OK}, [0], None),
    ("timer", {5: OK}, [5], "early"),
]


def events_of(kind, results, delivered):
    """Returns events in which number n is sent at second n, and delivered at second 20."""
    sends = [Event(number, number, number, result) for number, result in results.items()]
    succeeded = [send for send in sends if send.detail in (OK, "rollback")]
    failed = [send for send in sends if send not in succeeded]
    return Events(kind, succeeded, failed, [Event(20, 20, number, "0") for number in delivered])


@pytest.mark.parametrize(("kind", "results", "delivered", "expected"), CASES)
def test_each_history_has_exactly_its_problem(kind, results, delivered, expected):
    events = events_of(kind, results, delivered)
    findings = dict(lost=events.ledger().lost(), **events.violations())
    assert [rule for rule in findings if findings[rule]] == ([expected] if expected else [])


def test_a_send_after_the_end_is_not_lost():
    events = events_of("ordinary", {5: OK}, [])
    assert not events.ledger(until=4).lost()
    assert events.ledger(until=6).lost()
