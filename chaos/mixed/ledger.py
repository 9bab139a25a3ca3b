"""The history of the mixed soak, and its rules. Times are seconds of the monotonic clock."""

import hashlib
import math
from collections import namedtuple
from dataclasses import dataclass, field

# The group's clocks follow the nodes' clocks with a small error.
CLOCK_ERROR = 0.05
FORBIDDEN = ["refused", "rolled back", "recalled"]
# The message must not return before `hidden_until`, which is infinite after an acknowledgement.
Delivery = namedtuple("Delivery", "number time hidden_until")


@dataclass(slots=True)
class Sent:
    """One send attempt. Its index in the topic's list is the message's number."""

    protocol: str
    outcome: str = "unknown"  # Or "acknowledged", or one of FORBIDDEN.
    due: float = 0


@dataclass
class Inbox:
    """The deliveries to one consumer, which must get each message whose number `step` divides."""

    sent: list
    is_ordered: bool = False
    step: int = 1
    # Lost responses use up attempts, so a message may arrive in this other inbox instead.
    dead_letters: "Inbox" = None
    # The earliest times of retries, by number.
    due: dict = field(default_factory=dict)
    deliveries: list = field(default_factory=list)
    seen: set = field(default_factory=set)

    def add(self, number, time, hidden_until):
        self.deliveries.append(Delivery(number, time, hidden_until))
        self.seen.add(number)

    def missing(self):
        dead = self.dead_letters.seen if self.dead_letters else ()
        return [number for number in range(0, len(self.sent), self.step)
                if self.sent[number].outcome == "acknowledged"
                and number not in self.seen and number not in dead]

    def violations(self):
        """Yields the broken rule and the message number of each wrong delivery."""
        hidden, newest = {}, -1
        for number, time, hidden_until in self.deliveries:
            if not 0 <= number < len(self.sent):
                yield "never sent", number
                continue
            sent = self.sent[number]
            if sent.outcome in FORBIDDEN:
                yield sent.outcome, number
            if time + CLOCK_ERROR < self.due.get(number, sent.due):
                yield "early", number
            if time + CLOCK_ERROR < hidden.get(number, 0):
                yield "repeated" if hidden[number] == math.inf else "still invisible", number
            # A send with an unknown outcome may be stored behind later sends.
            if self.is_ordered and sent.outcome == "acknowledged" and number not in hidden:
                if number < newest:
                    yield "out of order", number
                newest = number
            hidden[number] = hidden_until


def body_of(topic, number):
    digest = hashlib.sha256(f"{topic} {number}".encode()).digest()
    return b"%09d" % number + digest * (1 + digest[0] % 110)


def number_of(topic, body):
    """Returns the number of a message, or -1 if any byte of its body is wrong."""
    return int(body[:9]) if body[:9].isdigit() and body == body_of(topic, int(body[:9])) else -1


def test_rules():
    """Requires that each rule detects a history that breaks only that rule."""
    outcomes = ["acknowledged", "acknowledged", "unknown", *FORBIDDEN]
    good = [(0, 5, math.inf), (1, 5, 8)]
    for expected, deliveries in [
        ([], [(2, 5, 0), *good, (1, 8, 0)]),
        (["lost"], good[1:]),
        (["out of order"], good[::-1]),
        (["early"], [*good, (2, 4, 0)]),
        (["repeated"], [*good, (0, 9, 0)]),
        (["still invisible"], [*good, (1, 7, 0)]),
        (["never sent"], [*good, (number_of("a", body_of("b", 2)), 5, 0)]),
        *(([outcome], [*good, (outcomes.index(outcome), 5, 0)]) for outcome in FORBIDDEN),
    ]:
        inbox = Inbox([Sent("", outcome, due=5) for outcome in outcomes], is_ordered=True)
        for delivery in deliveries:
            inbox.add(*delivery)
        found = [rule for rule, _ in inbox.violations()] + ["lost" for _ in inbox.missing()]
        assert found == expected, f"the rules find {found} instead of {expected}"
