"""Checks the rules that the mixed soak adds to the ledger."""

from soak.inbox import Attempt, Inbox, body_of, number_of


def test_only_the_expected_messages_are_lost():
    sends = [Attempt(number) for number in range(4)]
    dead_letters = Inbox(sends, step=2)
    dead_letters.add(0, 0, 0)
    assert dead_letters.lost() == [2]
    assert Inbox(sends, dead_letters=dead_letters).lost() == [1, 2, 3]


def test_an_early_retry_a_wrong_order_and_a_foreign_body_are_found():
    inbox = Inbox([Attempt(0), Attempt(1)], is_ordered=True, due={1: 6})
    for topic, number in [("a", 1), ("a", 0), ("b", 1)]:
        inbox.add(number_of("a", body_of(topic, number)), 5, 0)
    assert inbox.violations() == dict(
        forbidden=[], repeated=[], early=[1], reordered=[0], unsent=[-1]
    )
