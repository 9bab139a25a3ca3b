"""Judges the events of the application in spring/src/main/java/year. This module does no I/O.

The events have the format of traffic.py, and the roles KIND-send and KIND-receive. Each send has a
new number, also after a failure, so a refused message differs from its replacement. A failure lists
the results of all attempts of the client library, separated by " || ". A transaction that the
application has rolled back has the place "rollback".
"""

import math
import re
import time
from itertools import pairwise

from traffic import KEYS

KINDS = ["ordinary", "ordered", "transactional", "timer"]
# The application's delay is 20 s. RocketMQ rounds a due time down by up to a second.
TIMER_SECONDS_MIN = 18
# The responses that mean "not stored" at quorumlog and at RocketMQ, and a send without attempts.
REFUSAL = re.compile(r"\[(REFUSED|UNSENT)\]|CODE: (13|16|17|29) ")


def is_refused(send):
    """Returns whether all attempts were refused. A retry proves nothing about earlier attempts."""
    return all(REFUSAL.search(attempt) for attempt in send.detail.split(" || "))


def describe(send):
    clock = time.strftime("%T", time.localtime(send.begun))
    return f"number {send.number}, sent at {clock} ({send.detail[:300]})"


def longest_pause(events, begun, ended):
    times = [event.ended for event in events if begun < event.ended < ended]
    return max(after - before for before, after in pairwise([begun, *times, ended]))


class Ledger:
    """The sends and the deliveries of one kind of message. Each list is in the order of time."""

    def __init__(self, kind, succeeded, failed, deliveries):
        self.kind = kind
        self.acknowledged = [send for send in succeeded if send.detail != "rollback"]
        self.rolled_back = [send for send in succeeded if send.detail == "rollback"]
        self.refused = [send for send in failed if is_refused(send)]
        self.unknown = [send for send in failed if not is_refused(send)]
        self.deliveries = deliveries
        self.first_deliveries = {}
        for delivery in deliveries:
            self.first_deliveries.setdefault(delivery.number, delivery)

    def totals(self, until):
        """Counts the acknowledged and the refused sends, the deliveries of each, and duplicates."""
        counts = []
        for sends in [self.acknowledged, self.refused]:
            earlier = [send for send in sends if send.ended < until]
            counts += [len(earlier), len(self.delivered(earlier))]
        return [*counts, len(self.deliveries) - len(self.first_deliveries)]

    def losses(self, until=math.inf):
        """Describes the messages that were acknowledged before `until`, and are not delivered."""
        sends = [send for send in self.acknowledged
                 if send.ended < until and send.number not in self.first_deliveries]
        return self.problem("acknowledged but not delivered", sends)

    def violations(self):
        """Describes the problems that no later delivery can remove."""
        problems = self.problem("refused but delivered", self.delivered(self.refused))
        if self.kind == "transactional":
            # The application does not execute a transaction whose half message has failed.
            uncommitted = self.rolled_back + self.unknown
            problems += self.problem("delivered without a commit", self.delivered(uncommitted))
        if self.kind == "ordered":
            problems += self.problem("delivered after a later message of the key", self.overtaken())
        if self.kind == "timer":
            early = [send for send in self.delivered(self.acknowledged)
                     if self.first_deliveries[send.number].ended < send.begun + TIMER_SECONDS_MIN]
            problems += self.problem("delivered early", early)
        return problems

    def delivered(self, sends):
        return [send for send in sends if send.number in self.first_deliveries]

    def overtaken(self):
        """Returns the acknowledged sends whose first delivery follows a later send of their key.

        A send without a response may be stored late, but must not overtake an acknowledged send.
        """
        acknowledged = {send.number: send for send in self.acknowledged}
        highest = [-1] * KEYS
        sends = []
        for number in self.first_deliveries:
            key = number % KEYS
            if number < highest[key] and number in acknowledged:
                sends.append(acknowledged[number])
            highest[key] = max(highest[key], number)
        return sends

    def problem(self, text, sends):
        if not sends:
            return []
        return [f"{len(sends)} {self.kind} messages were {text}. The first is "
                f"{describe(sends[0])}, and the last is {describe(sends[-1])}"]
