"""Checks that the ledger detects each violation, and accepts what the guarantees allow."""

import unittest

from traffic import Event
from year_ledger import Ledger, longest_pause

OK = "broker-q/0"
REFUSED = "MQBrokerException: CODE: 1  DESC: [REFUSED] in-sync replicas not enough"
FORBIDDEN = "MQBrokerException: CODE: 16  DESC: sending message is forbidden"
UNKNOWN = "MQBrokerException: CODE: -1006  DESC: [UNKNOWN] in-sync replicas not enough"
TIMEOUT = "RemotingTimeoutException"
# The kind, the result of each number, the deliveries and the problem. 0 and 8 share a key.
CASES = [
    ("ordinary", {0: OK, 8: OK, 9: REFUSED, 10: UNKNOWN}, [8, 0, 0], None),
    ("ordinary", {0: OK, 1: OK}, [1, 1], "not delivered"),
    ("ordinary", {0: REFUSED, 1: OK}, [0, 1], "refused but delivered"),
    ("ordinary", {0: f"{FORBIDDEN} || {REFUSED}"}, [0], "refused but delivered"),
    ("ordinary", {0: f"{TIMEOUT} || {REFUSED}", 1: UNKNOWN}, [0, 1], None),
    ("ordered", {0: OK, 1: OK, 8: OK}, [0, 8, 1, 0, 8], None),
    ("ordered", {0: OK, 8: OK}, [8, 0, 8], "after a later message"),
    ("ordered", {0: OK, 8: TIMEOUT}, [8, 0], "after a later message"),
    ("ordered", {0: TIMEOUT, 8: OK}, [8, 0], None),
    ("transactional", {0: "rollback", 1: OK}, [1], None),
    ("transactional", {0: "rollback"}, [0], "without a commit"),
    ("transactional", {0: UNKNOWN}, [0], "without a commit"),
    ("timer", {0: OK}, [0], None),
    ("timer", {5: OK}, [5], "early"),
]


def ledger_of(kind, results, delivered):
    """Returns a ledger in which number n is sent at second n, and delivered at second 20."""
    sends = [Event(number, number, number, result) for number, result in results.items()]
    succeeded = [send for send in sends if send.detail in (OK, "rollback")]
    failed = [send for send in sends if send not in succeeded]
    return Ledger(kind, succeeded, failed, [Event(20, 20, number, "0") for number in delivered])


class LedgerTest(unittest.TestCase):
    def test_each_history_has_exactly_its_problem(self):
        for *history, expected in CASES:
            with self.subTest(history):
                ledger = ledger_of(*history)
                problems = ledger.losses() + ledger.violations()
                self.assertEqual(len(problems), 1 if expected else 0, problems)
                if expected:
                    self.assertIn(expected, problems[0])

    def test_a_send_after_the_end_is_not_lost(self):
        ledger = ledger_of("ordinary", {5: OK}, [])
        self.assertFalse(ledger.losses(until=4))
        self.assertTrue(ledger.losses(until=6))

    def test_a_pause_can_last_until_the_end(self):
        self.assertEqual(longest_pause([Event(2, 2, 0, OK)], 0, 10), 8)


if __name__ == "__main__":
    unittest.main()
