"""Builds ledgers from the events of the application in spring/src/main/java/year.

The events have the format of traffic.py, and the roles KIND-send and KIND-receive. Each send has a
new number, also after a failure, so a refused message differs from its replacement. A failure lists
the results of all attempts of the client library, separated by " || ". A transaction that the
application has rolled back has the place "rollback".
"""

import math
import re

from clients.traffic import key_of
from harness.ledger import ACKNOWLEDGED, REFUSED, ROLLED_BACK, UNKNOWN, Ledger

KINDS = ["ordinary", "ordered", "transactional", "timer"]
# The application's delay is 20 s. RocketMQ rounds a due time down by up to a second.
TIMER_SECONDS_MIN = 18
# The responses that mean "not stored" at quorumlog and at RocketMQ, and a send without attempts.
REFUSAL = re.compile(r"\[(REFUSED|UNSENT)\]|CODE: (13|16|17|29) ")


def is_refused(send):
    """Returns whether all attempts were refused. A retry proves nothing about earlier attempts."""
    return all(REFUSAL.search(attempt) for attempt in send.detail.split(" || "))


class Events:
    """The events of one kind of message. `sends` has a list for each outcome."""

    def __init__(self, kind, succeeded, failed, deliveries):
        self.kind = kind
        self.deliveries = deliveries
        self.sends = {
            ACKNOWLEDGED: [send for send in succeeded if send.detail != "rollback"],
            ROLLED_BACK: [send for send in succeeded if send.detail == "rollback"],
            REFUSED: [send for send in failed if is_refused(send)],
            UNKNOWN: [send for send in failed if not is_refused(send)],
        }

    def ledger(self, until=math.inf):
        """Returns the ledger of the sends that have ended before `until`."""
        ledger = Ledger()
        for outcome, sends in self.sends.items():
            # The application does not execute a transaction whose half message has failed.
            if self.kind == "transactional" and outcome == UNKNOWN:
                outcome = ROLLED_BACK
            for send in sends:
                due = send.begun + TIMER_SECONDS_MIN if self.kind == "timer" else 0
                if send.ended < until:
                    ledger.send(send.number, outcome, due=due)
        for event in self.deliveries:
            ledger.deliver(event.number, time=event.ended)
        return ledger

    def violations(self):
        ledger = self.ledger()
        order = dict(reordered=ledger.reordered(key_of)) if self.kind == "ordered" else {}
        return ledger.violations() | order

    def totals(self, until):
        """Counts the acknowledged and the refused sends, the deliveries of each, and duplicates."""
        ledger = self.ledger(until)
        delivered = set(ledger.first_deliveries())
        counts = []
        for messages in map(ledger.messages, [ACKNOWLEDGED, REFUSED]):
            counts += [len(messages), len(messages & delivered)]
        return [*counts, len(ledger.deliveries) - len(delivered)]
