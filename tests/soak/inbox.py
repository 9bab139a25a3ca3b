"""The messages and the consumers' ledgers of the mixed soak, on the monotonic clock."""

import hashlib
from dataclasses import dataclass, field

from harness.ledger import Ledger, Send


@dataclass(slots=True)
class Attempt(Send):
    """One send. Its message is its index in the topic's list."""

    protocol: str = ""


@dataclass
class Inbox(Ledger):
    """The ledger of one consumer, which must get each message whose number `step` divides."""

    is_ordered: bool = False
    step: int = 1
    # Lost responses use up attempts, so a message may arrive in this other inbox instead.
    dead_letters: Inbox = None
    # The earliest times of retries, by number.
    due: dict = field(default_factory=dict)
    seen: set = field(default_factory=set)

    def add(self, number, time, hidden_until):
        self.deliver(number, time=time, hidden_until=hidden_until)
        self.seen.add(number)

    def lost(self):
        dead = self.dead_letters.seen if self.dead_letters else ()
        return [
            number for number in super().lost() if number % self.step == 0 and number not in dead
        ]

    def due_times(self):
        return super().due_times() | self.due

    def violations(self):
        order = dict(reordered=self.reordered()) if self.is_ordered else {}
        return super().violations() | order | dict(unsent=self.unsent())


def body_of(topic, number):
    digest = hashlib.sha256(f"{topic} {number}".encode()).digest()
    return b"%09d" % number + digest * (1 + digest[0] % 110)


def number_of(topic, body):
    """Returns the number of a message, or -1 if any byte of its body is wrong."""
    return int(body[:9]) if body[:9].isdigit() and body == body_of(topic, int(body[:9])) else -1
