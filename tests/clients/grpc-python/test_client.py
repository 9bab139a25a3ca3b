"""The gRPC client for Python, at the access point that GRPC_ADDR names."""

import json
import os
import queue
import sys
import time
import unittest
import uuid
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor

from rocketmq import FilterExpression, TransactionChecker, TransactionResolution
from rocketmq.grpc_protocol import FilterType
from test_definitions import DefinitionsTest

import clients
from harness import admin
from harness.waiting import patiently

# Number of round-robin sends that reaches every queue and every node.
ROUND = 16
# The invisible time of redelivered messages. On a busy machine, a round of acknowledgements
# can take longer than the minimum of 10 s.
INVISIBLE_SECONDS = 40
PATIENCE = 90
# Only the timeout differs from the defaults, for busy machines.
CONFIG = clients.configuration(request_timeout=30)
Delivery = namedtuple("Delivery", "text attempt at")


def round_of(prefix):
    return [f"{prefix}-{n:02}" for n in range(ROUND)]


def texts(messages):
    return [message.body.decode() for message in messages]


class Checker(TransactionChecker):
    def check(self, message):
        known = {
            b"checked": TransactionResolution.COMMIT,
            b"abandoned": TransactionResolution.ROLLBACK,
        }
        unknown = TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED
        return known.get(message.body.split(b"-")[0], unknown)


class ClientTest(unittest.TestCase):
    def start(self, message_type="NORMAL", **group):
        """Creates a topic and a group, and starts a producer."""
        self.name = admin.make(f"grpc-{uuid.uuid4()}", message_type, json.dumps(group))
        self.producer = self.closing(clients.producer(CONFIG, self.name, Checker()))
        self.deliveries = queue.Queue()

    def closing(self, client):
        self.addCleanup(client.shutdown)
        return client

    def consumer(self, *expression):
        return self.closing(clients.simple_consumer(CONFIG, self.name, self.name, *expression))

    def push(self, succeeds, *expression):
        def listener(message):
            text = message.body.decode()
            self.deliveries.put(Delivery(text, message.delivery_attempt, time.monotonic()))
            return succeeds(text)

        self.closing(clients.push_consumer(CONFIG, self.name, listener, *expression))

    def delivered(self, count):
        return [self.deliveries.get(timeout=PATIENCE) for _ in range(count)]

    def send(self, text, transaction=None, **fields):
        return self.producer.send(clients.message(self.name, text, **fields), transaction)

    def send_round(self, prefix, **fields):
        return [self.send(text, **fields) for text in round_of(prefix)]

    def receive(self, consumer, count=ROUND, acknowledge=True):
        messages, deadline = [], time.monotonic() + PATIENCE
        invisible_seconds = 2 * PATIENCE if acknowledge else INVISIBLE_SECONDS
        while len(messages) < count and time.monotonic() < deadline:
            for message in consumer.receive(32, invisible_seconds) or []:
                self.assertFalse(message.corrupted)
                messages.append(message)
                if acknowledge:
                    consumer.ack(message)
        return messages

    def assert_receives(self, consumer, prefix, acknowledge=True):
        messages = self.receive(consumer, acknowledge=acknowledge)
        self.assertEqual(round_of(prefix), sorted(texts(messages)))
        return messages

    def dead_letters(self):
        """Waits for a dead letter, and returns the bodies in the dead-letter topic."""

        def read():
            if stored := admin.read_topic(admin.master()[1], f"%DLQ%{self.name}", queues=1):
                return texts(stored)
            raise OSError("there is no dead letter")

        return patiently(read, PATIENCE)

    def test_only_unacknowledged_messages_are_redelivered(self):
        self.start()
        consumer = self.consumer()
        self.send_round("done")
        done = self.assert_receives(consumer, "done", acknowledge=False)
        with ThreadPoolExecutor(ROUND) as pool:
            list(pool.map(consumer.ack, done))
        self.send_round("left")
        self.assert_receives(consumer, "left", acknowledge=False)
        again = self.assert_receives(consumer, "left")
        self.assertEqual({2}, {message.delivery_attempt for message in again})

    def test_asynchronous_sends_that_share_a_message_are_all_stored(self):
        self.start()
        message = clients.message(self.name, "same")
        for future in [self.producer.send_async(message) for _ in range(ROUND)]:
            future.result(PATIENCE)
        self.assertEqual(["same"] * ROUND, texts(admin.read_topic(admin.master()[1], self.name)))

    def test_sql92(self):
        self.start()
        consumer = self.consumer(FilterExpression("price > 9", FilterType.SQL))
        self.send_round("cheap", properties={"price": "9"})
        self.send_round("dear", properties={"price": "10"})
        self.assert_receives(consumer, "dear")

    def test_fifo(self):
        self.start("FIFO")
        self.send_round("m", message_group="one")
        self.assertEqual(round_of("m"), texts(self.receive(self.consumer())))

    def test_delay_and_recall(self):
        self.start("DELAY")
        consumer = self.consumer()
        for text in round_of("recalled"):
            receipt = self.send(text, delivery_timestamp=int(time.time()) + 10)
            recalled = self.producer.recall_message(self.name, receipt.recall_handle)
            self.assertEqual(receipt.message_id, recalled)
        due = int(time.time()) + 11
        self.send_round("kept", delivery_timestamp=due)
        first = self.receive(consumer, count=1)
        self.assertGreater(time.time(), due - 0.05)
        rest = self.receive(consumer, count=ROUND - len(first))
        self.assertEqual(round_of("kept"), sorted(texts(first + rest)))

    def test_transactions(self):
        def send_half(text):
            transaction = self.producer.begin_transaction()
            self.send(text, transaction)
            return transaction

        self.start("TRANSACTION")
        consumer = self.consumer()
        for text in round_of("commit"):
            send_half("rollback").rollback()
            send_half(text).commit()
        self.assert_receives(consumer, "commit")
        for text in round_of("checked"):
            send_half("abandoned")
            send_half(text)
        self.assert_receives(consumer, "checked")

    def test_push_by_tag(self):
        self.start()
        self.push(lambda text: True, FilterExpression("blue"))
        self.send_round("red", tag="red")
        self.send_round("blue", tag="blue")
        self.assertEqual(round_of("blue"), sorted(each.text for each in self.delivered(ROUND)))

    def test_retries_follow_the_policy_of_the_group_and_end_in_a_dead_letter(self):
        policy = {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [4000, 1000]}}
        self.start(groupRetryPolicy=policy)
        self.push(lambda text: False)
        self.send("poison")
        first, second = self.delivered(2)
        self.assertEqual([1, 2], [first.attempt, second.attempt])
        self.assertGreater(second.at - first.at, 3.9)
        self.assertEqual(["poison"], self.dead_letters())
        self.assertTrue(self.deliveries.empty())

    def test_an_orderly_consumer_continues_after_a_dead_letter(self):
        self.start("FIFO")
        self.push(lambda text: text != "m-05")
        self.send_round("m", message_group="one")
        expected = sorted([*round_of("m"), "m-05"])
        self.assertEqual(expected, [each.text for each in self.delivered(len(expected))])
        self.assertEqual(["m-05"], self.dead_letters())

    def test_a_slow_listener_gets_no_duplicate(self):
        self.start()
        self.push(lambda text: time.sleep(22) or True)
        self.send("slow")
        self.delivered(1)
        self.assertRaises(queue.Empty, self.deliveries.get, timeout=25)

    def test_to_remoting(self):
        self.start()
        receipt = self.send("grüße", tag="blue", keys="k1", properties={"city": "杭州"})
        [stored] = admin.read_topic(admin.master()[1], self.name)
        self.assertEqual("grüße", stored.body.decode())
        expected = {"UNIQ_KEY": receipt.message_id, "TAGS": "blue", "KEYS": "k1", "city": "杭州"}
        self.assertEqual(expected, {name: stored.properties.get(name) for name in expected})

    def test_from_remoting(self):
        self.start()
        admin.send(
            admin.master()[1],
            self.name,
            b"text",
            UNIQ_KEY="ID1",
            TAGS="blue",
            KEYS="k1 k2",
            city="杭州",
        )
        [message] = self.receive(self.consumer(), count=1)
        self.assertEqual(
            (b"text", "ID1", "blue", {"k1", "k2"}),
            (message.body, message.message_id, message.tag, message.keys),
        )
        self.assertEqual("杭州", message.properties["city"])


def passes(test):
    result, begun = unittest.TestResult(), time.monotonic()
    test.run(result)
    problems = "".join(f"\n{trace}" for _, trace in result.errors + result.failures)
    outcome = "FAILED" if problems else "ok"
    print(f"{test.id()}: {outcome} in {time.monotonic() - begun:.0f} s{problems}", flush=True)
    return result.wasSuccessful()


def main():
    """Runs all tests concurrently, because they mostly wait."""
    load = unittest.defaultTestLoader.loadTestsFromTestCase
    tests = [*load(ClientTest), *load(DefinitionsTest)]
    with ThreadPoolExecutor(len(tests)) as pool:
        passed = sum(pool.map(passes, tests))
    print(f"{passed} of {len(tests)} tests passed")
    sys.stdout.flush()
    # The client leaves threads that would prevent the exit.
    os._exit(0 if passed == len(tests) else 1)


if __name__ == "__main__":
    main()
