"""Runs the traffic programs (Traffic.java, go/traffic and spring), and reads their events.

A program takes its name and "all" or "producer". The Go program lacks "producer". A program
uses the topics and groups NAME-plain, NAME-ordered, NAME-requests and NAME-transactions. The body
of a message is its number, and the key of an ordered message is its number modulo KEYS. A program
prints one line for each attempt to send and for each delivery, with times in ms since the epoch:

    event ROLE BEGUN ENDED NUMBER ok PLACE
    event ROLE BEGUN ENDED NUMBER failed ERROR

PLACE is BROKER/QUEUE for a send, QUEUE for a consumer, and "-" otherwise.

With "sends", a program has a synchronous, an ordered and an asynchronous producer, and a consumer
group for each. The asynchronous producer uses NAME-async, whose group has three members. The Spring
application has only these roles, and those of Spring Cloud Stream on NAME-stream.

With "newcomers", the Java program starts a new producer for each send to the topic "probe". PLACE
is then the number of queues in its route.
"""

import time
from collections import defaultdict, namedtuple

from harness import builds
from harness.ledger import Delivery, Ledger, Send
from harness.processes import LineReader
from harness.waiting import wait_until

KEYS = 8
QUEUES = 4
# The times are in seconds since the epoch.
Event = namedtuple("Event", "begun ended number detail")
# The suffix of a topic, and the roles that send and receive its messages.
Flow = namedtuple("Flow", "topic sender receiver is_ordered", defaults=[False])
PLAIN = Flow("plain", "producer", "push-consumer")
ASYNC = Flow("async", "async-producer", "async-consumer")
ORDERED = Flow("ordered", "ordered-producer", "orderly-consumer", True)
STREAM = Flow("stream", "stream-producer", "stream-consumer", True)
TRANSACTIONS = Flow("transactions", "transaction", "check-back")


def key_of(delivery):
    return delivery.message % KEYS


def log(text):
    print(f"{time.strftime('%T')} {text}")


def after(events, since):
    return [event for event in events if event.ended > since]


class Program(LineReader):
    """A running program. `succeeded` and `failed` map each role to its events."""

    def __init__(self, name, command, out, **options):
        super().__init__(command, out / f"{name}.log", **options)
        self.name = name
        self.succeeded = defaultdict(list)
        self.failed = defaultdict(list)

    def read(self):
        """Reads the new events, and returns `succeeded`."""
        self.require_running()
        for line in self.new_lines():
            if line.startswith("event "):
                _, role, begun, ended, number, outcome, detail = line.split(" ", 6)
                events = self.succeeded if outcome == "ok" else self.failed
                events[role].append(
                    Event(int(begun) / 1000, int(ended) / 1000, int(number), detail)
                )
        return self.succeeded

    def attempts(self, role):
        return self.read()[role] + self.failed[role]

    def streams(self, role):
        """Returns the times of a role's successes. A consumer group has one list for each queue."""
        events = self.read()[role]
        if not role.endswith("-consumer"):
            return [[event.ended for event in events]]
        # A redelivery is not progress.
        first = {event.number: event for event in reversed(events)}.values()
        return [
            sorted(event.ended for event in first if event.detail == str(queue))
            for queue in range(QUEUES)
        ]

    def deliveries(self, role):
        return [
            Delivery(event.number, event.detail, time=event.ended) for event in self.read()[role]
        ]

    def wait_for_delivery(self, sends, role):
        """Waits until a role has received the acknowledged `sends`, and returns their ledger."""
        ledger = Ledger(sends)

        def lost():
            ledger.deliveries = self.deliveries(role)
            numbers = ledger.lost()
            return numbers and f"{self.name} {role} lacks {len(numbers)} messages: {numbers[:10]}"

        wait_until(lost)
        return ledger

    def verify(self, flow):
        """Waits for the messages that are acknowledged by now, and checks their order."""
        sends = [Send(event.number) for event in self.read()[flow.sender]]
        ledger = self.wait_for_delivery(sends, flow.receiver)
        order = {}
        if flow.is_ordered:
            assert len(set(map(key_of, ledger.deliveries))) == KEYS, f"{self.name} lacks a key"
            order = ledger.order_violations(key_of)
        ledger.check(f"{self.name} {flow.receiver}", **order)


class Traffic(Program):
    """A running program of a remoting client."""

    def __init__(self, name, roles, out):
        if name == "go":
            # This release has no TLS.
            command = ["env", "-u", "CLIENT_TLS", builds.BUILD / "go/traffic"]
        elif name == "go-tls":
            command = [builds.BUILD / "go-tls/traffic"]
        else:
            main = "clients.Application" if name == "spring" else "clients.Traffic"
            command = [*builds.java(name, out / name), main]
        super().__init__(name, [*command, name, roles], out)


def wait_for_progress(roles):
    """Waits for a new success of each pair of a program and a role, in each of its queues."""
    since = time.time() + 0.5

    def stalled():
        names = [
            f"{client.name} {role}"
            for client, role in roles
            if any(not times or times[-1] < since for times in client.streams(role))
        ]
        return names and f"these clients make no progress: {', '.join(names)}"

    time.sleep(1)
    wait_until(stalled)
