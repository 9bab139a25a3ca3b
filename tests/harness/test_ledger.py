"""Checks that each rule of the ledger finds its violation, and accepts a correct history."""

import math

import pytest

from harness.ledger import ACKNOWLEDGED as OK
from harness.ledger import FORBIDDEN, REFUSED, UNKNOWN, Delivery, Send, longest_pause


def by_parity(delivery):
    return delivery.message % 2


def record(ledger, outcomes, delivered):
    for number, outcome in enumerate(outcomes):
        ledger.send(number, outcome)
    for number in delivered:
        ledger.deliver(number)


def test_duplicates_and_both_results_of_an_unknown_send_are_allowed(ledger):
    record(ledger, [UNKNOWN, OK, OK, OK, UNKNOWN, REFUSED], [2, 1, 3, 1, 0])
    ledger.check("history", unsent=ledger.unsent(), **ledger.order_violations(by_parity))


def test_a_lost_message_is_found(ledger):
    record(ledger, [OK, OK], [1, 1])
    with pytest.raises(AssertionError, match=r"{'lost': \[0\]}"):
        ledger.check("history")


@pytest.mark.parametrize("outcome", FORBIDDEN)
def test_a_refused_or_withdrawn_message_is_found(ledger, outcome):
    record(ledger, [OK, outcome], [0, 1])
    with pytest.raises(AssertionError, match=r"{'forbidden': \[1\]}"):
        ledger.check("history")
    ledger.send(1, UNKNOWN)
    ledger.check("with another attempt")


@pytest.mark.parametrize("later", [OK, UNKNOWN])
def test_a_reordered_message_is_found(ledger, later):
    record(ledger, [OK, OK, later], [2, 1, 0, 2])
    assert ledger.reordered() == [1, 0]
    with pytest.raises(AssertionError, match=r"{'reordered': \[0\]}"):
        ledger.check("history", **ledger.order_violations(by_parity))


def test_a_history_without_an_acknowledgement_proves_nothing(ledger):
    record(ledger, [UNKNOWN, REFUSED], [])
    with pytest.raises(AssertionError, match="no send was acknowledged"):
        ledger.check("history")


def test_a_message_that_was_never_sent_is_found(ledger):
    record(ledger, [OK], [0, 7])
    assert ledger.unsent() == [7]


def test_a_key_in_two_queues_is_found(ledger):
    ledger.deliveries = [Delivery(number, queue) for number, queue in enumerate("abac")]
    assert ledger.split_keys(by_parity) == [1]


@pytest.mark.parametrize(
    ("deliveries", "rules"),
    [
        ([(5, 8), (8, 0)], []),
        ([(4, 0)], ["early"]),
        ([(5, 8), (7, 0)], ["repeated"]),
        ([(5, math.inf), (9, 0)], ["repeated"]),
    ],
)
def test_a_delivery_at_a_wrong_time_is_found(ledger, deliveries, rules):
    ledger.send(0, due=5)
    for time, hidden_until in deliveries:
        ledger.deliver(0, time=time, hidden_until=hidden_until)
    assert [rule for rule, found in ledger.violations().items() if found] == rules


@pytest.mark.parametrize(
    ("sends", "queue", "misplaced", "surplus"),
    [
        ([Send("a", offset=0), Send("a", offset=1)], "aa", "", ""),
        ([Send("a", UNKNOWN), Send("b", REFUSED)], "", "", ""),
        ([Send("a", UNKNOWN), Send("a", REFUSED)], "a", "", ""),
        ([Send("a", offset=0), Send("b", offset=0)], "a", "b", ""),
        ([Send("a", offset=0), Send("a", offset=0)], "a", "a", ""),
        ([Send("a", offset=0)], "", "a", ""),
        ([Send("a", queue=7, offset=0)], "a", "a", ""),
        ([Send("a", REFUSED)], "a", "", "a"),
        ([Send("a", offset=0), Send("a", REFUSED)], "aa", "", "a"),
        ([Send("a", UNKNOWN)], "aa", "", "a"),
        ([], "a", "", "a"),
    ],
)
def test_each_acknowledgement_needs_its_own_stored_copy(ledger, sends, queue, misplaced, surplus):
    ledger.sends = sends
    ledger.deliveries = [Delivery(body, offset=offset) for offset, body in enumerate(queue)]
    assert ledger.misplaced() == list(misplaced)
    assert ledger.surplus() == list(surplus)


def test_a_pause_can_last_until_the_end():
    assert longest_pause([1, 2, 5]) == 3
    assert longest_pause([2, 11], 0, 10) == 8
