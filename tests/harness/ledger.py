"""Compares the results of sends with the messages that were delivered or stored. It does no I/O.

A message is any value that identifies a body. Several sends may have the same message. Each rule
returns the messages that break it. All times are seconds of one clock.
"""

import math
from collections import Counter, defaultdict, namedtuple
from dataclasses import dataclass, field
from itertools import pairwise

ACKNOWLEDGED = "acknowledged"
UNKNOWN = "unknown"
REFUSED = "refused"
ROLLED_BACK = "rolled back"
RECALLED = "recalled"
FORBIDDEN = [REFUSED, ROLLED_BACK, RECALLED]
# A group's clock follows the nodes' clocks with a small error.
CLOCK_ERROR = 0.05

# `offset` is any value that identifies a stored message within `queue`. The message must not return
# before `hidden_until`, which is infinite after an acknowledgement.
Delivery = namedtuple(
    "Delivery", "message queue offset time hidden_until", defaults=[None, None, math.inf, 0]
)


@dataclass(slots=True)
class Send:
    message: object
    outcome: str = ACKNOWLEDGED
    # The place that the acknowledgement names, if the client reports it.
    queue: object = None
    offset: object = None
    # The earliest time of a delivery.
    due: float = 0


@dataclass
class Ledger:
    """Sends, and the deliveries to one consumer in the order of their arrival."""

    sends: list = field(default_factory=list)
    deliveries: list = field(default_factory=list)

    def send(self, *fields, **more):
        self.sends.append(Send(*fields, **more))

    def deliver(self, *fields, **more):
        self.deliveries.append(Delivery(*fields, **more))

    def messages(self, *outcomes):
        return {send.message for send in self.sends if send.outcome in outcomes}

    def first_deliveries(self):
        first = {}
        for delivery in self.deliveries:
            first.setdefault(delivery.message, delivery)
        return first

    def lost(self):
        """Finds acknowledged messages without a delivery."""
        return sorted(self.messages(ACKNOWLEDGED).difference(self.first_deliveries()))

    def forbidden(self):
        """Finds delivered messages whose sends were all refused, rolled back or recalled."""
        never = self.messages(*FORBIDDEN) - self.messages(ACKNOWLEDGED, UNKNOWN)
        return sorted(never.intersection(self.first_deliveries()))

    def unsent(self):
        """Finds delivered messages without a send. The ledger must have the sends in flight."""
        return sorted(set(self.first_deliveries()) - {send.message for send in self.sends})

    def due_times(self):
        return {send.message: send.due for send in self.sends}

    def early(self):
        due = self.due_times()
        return [
            delivery.message
            for delivery in self.deliveries
            if delivery.time + CLOCK_ERROR < due.get(delivery.message, 0)
        ]

    def repeated(self):
        """Finds messages that returned while they were invisible, or after an acknowledgement."""
        hidden_until = {}
        found = []
        for delivery in self.deliveries:
            if delivery.time + CLOCK_ERROR < hidden_until.get(delivery.message, 0):
                found.append(delivery.message)
            hidden_until[delivery.message] = delivery.hidden_until
        return found

    def reordered(self, key_of=lambda _: None):
        """Finds acknowledged messages that first arrived after a greater message of their key.

        `key_of` maps a delivery to its key. A send with an unknown outcome may be stored late, but
        must not overtake an acknowledged send.
        """
        acknowledged = self.messages(ACKNOWLEDGED)
        greatest = {}
        found = []
        for message, delivery in self.first_deliveries().items():
            key = key_of(delivery)
            greatest[key] = max(greatest.get(key, message), message)
            if message < greatest[key] and message in acknowledged:
                found.append(message)
        return found

    def split_keys(self, key_of):
        """Finds the keys whose messages were in several queues."""
        queues = defaultdict(set)
        for delivery in self.deliveries:
            queues[key_of(delivery)].add(delivery.queue)
        return [key for key in queues if len(queues[key]) > 1]

    def places(self):
        return {(delivery.queue, delivery.offset): delivery.message for delivery in self.deliveries}

    def misplaced(self):
        """Finds acknowledged sends without a copy of their own at the reported place."""
        places = self.places()
        return [
            send.message
            for send in self.sends
            if send.outcome == ACKNOWLEDGED
            and places.pop((send.queue, send.offset), None) != send.message
        ]

    def surplus(self):
        """Finds messages with more stored copies than sends that may have taken effect."""
        allowed = Counter(send.message for send in self.sends if send.outcome not in FORBIDDEN)
        return list(Counter(self.places().values()) - allowed)

    def violations(self):
        """Applies the rules that hold for every client, and that no later delivery can satisfy."""
        return {"forbidden": self.forbidden(), "early": self.early(), "repeated": self.repeated()}

    def order_violations(self, key_of):
        return {
            "reordered": self.reordered(key_of),
            "keys in several queues": self.split_keys(key_of),
        }

    def check(self, subject, **more):
        """Requires an acknowledgement, no violation, and that the lists in `more` are empty."""
        count = sum(send.outcome == ACKNOWLEDGED for send in self.sends)
        assert count, f"{subject}: no send was acknowledged"
        expect_none(
            f"{subject} ({count} acknowledged)", lost=self.lost(), **self.violations(), **more
        )


def expect_none(subject, **findings):
    """Prints the length of each list, and asserts that all lists are empty."""
    print(f"{subject}: {', '.join(f'{len(found)} {rule}' for rule, found in findings.items())}")
    examples = {rule: found[:5] for rule, found in findings.items() if found}
    assert not examples, f"{subject}: {examples}"


def longest_pause(times, begun=None, ended=None):
    """Returns the longest gap in ascending times, or in their part from `begun` to `ended`."""
    if begun is not None:
        times = [begun, *(time for time in times if begun < time < ended), ended]
    return max(after - before for before, after in pairwise(times))
