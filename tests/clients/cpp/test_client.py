"""Tests the C++ client, through its Python wheel, on the cluster at NAMESRV_ADDR."""

import ctypes
import os
import time
import unittest
import uuid
from collections import namedtuple

from rocketmq.client import Message, Producer, PullConsumer, PushConsumer, RecvMessage, SendStatus
from rocketmq.exceptions import ffi_check
from rocketmq.ffi import (
    SEND_EXCEPTION_CALLBACK,
    SEND_SUCCESS_CALLBACK,
    MessageModel,
    _CConsumeStatus,
    _CSendResult,
    dll,
)

from harness import admin

# Number of round-robin sends that reaches every queue and every write front.
ROUND = 16
Delivery = namedtuple("Delivery", "text times at")
# Clients live as long as the process: the library takes seconds to shut one down.
clients = []


def wait_for_locks(client):
    """Works around a bug of the wheel.

    The wheel treats its lock timeout as an absolute time, so a request fails if the lock is held.
    """
    set_limit = dll._ZN8rocketmq8MQClient29setTcpTransportTryLockTimeoutEm
    set_limit(ctypes.c_void_p(client._handle), ctypes.c_uint64(int(time.time() + 3600) * 1000))


def started(client):
    wait_for_locks(client)
    client.set_namesrv_addr(os.environ["NAMESRV_ADDR"])
    client.start()
    clients.append(client)
    return client


def round_of(prefix):
    return [f"{prefix}-{n:02}" for n in range(ROUND)]


class ClientTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.producer = started(Producer("cpp-producer", timeout=30_000))
        cls.reader = started(PullConsumer("cpp-reader"))

    def setUp(self):
        self.topic = admin.make(f"cpp-{uuid.uuid4()}")

    def message(self, text, tag="tag", delay_level=0):
        message = Message(self.topic)
        message.set_body(text)
        message.set_tags(tag)
        if delay_level:
            message.set_delay_time_level(delay_level)
        return message

    def send_round(self, prefix, **settings):
        for text in round_of(prefix):
            self.assertEqual(
                SendStatus.OK, self.producer.send_sync(self.message(text, **settings)).status
            )

    def listen(self, expression="*", succeeds=lambda delivery: True, **settings):
        """Starts a push consumer, and returns a list that collects the consumed messages."""
        done = []

        def on_message(_consumer, handle):
            message = RecvMessage(handle)
            delivery = Delivery(str(message), message.reconsume_times, time.monotonic())
            if not succeeds(delivery):
                return _CConsumeStatus.RECONSUME_LATER.value
            done.append(delivery)
            return _CConsumeStatus.CONSUME_SUCCESS.value

        consumer = PushConsumer(self.topic, **settings)
        consumer.set_instance_name(str(uuid.uuid4()))
        # The binding's own subscribe() cannot report a failed delivery.
        ffi_check(dll.Subscribe(consumer._handle, self.topic.encode(), expression.encode()))
        consumer._register_callback(on_message)
        started(consumer)
        return done

    def eventually(self, expected, look):
        deadline = time.monotonic() + 90
        while (seen := look()) != expected and time.monotonic() < deadline:
            time.sleep(0.1)
        self.assertEqual(expected, seen)

    def await_done(self, done, texts):
        self.eventually(set(texts), lambda: {delivery.text for delivery in list(done)})

    def await_stored(self, texts):
        pulled = []

        def pull():
            pulled.extend(message.body for message in self.reader.pull(self.topic))
            return sorted(pulled)

        self.eventually([text.encode() for text in texts], pull)

    def test_sync_and_pull(self):
        self.send_round("m")
        self.await_stored(round_of("m"))

    def test_async(self):
        outcomes = []
        messages = [self.message(text) for text in round_of("m")]
        # The library passes the result by value, but the binding's send_async() expects a pointer.
        by_value = ctypes.CFUNCTYPE(None, _CSendResult)(
            lambda result: outcomes.append(result.sendStatus)
        )
        callbacks = (
            ctypes.cast(by_value, SEND_SUCCESS_CALLBACK),
            SEND_EXCEPTION_CALLBACK(outcomes.append),
        )
        for message in messages:
            ffi_check(dll.SendMessageAsync(self.producer._handle, message, *callbacks))
        self.eventually([SendStatus.OK] * ROUND, lambda: list(outcomes))
        self.await_stored(round_of("m"))

    def test_one_way(self):
        for text in round_of("m"):
            self.producer.send_oneway(self.message(text))
        self.await_stored(round_of("m"))

    def test_batch(self):
        for texts in zip(round_of("first"), round_of("second")):
            self.assertEqual(
                SendStatus.OK,
                self.producer.send_batch([self.message(text) for text in texts]).status,
            )
        self.await_stored(round_of("first") + round_of("second"))

    def queues(self):
        """Returns the queue in which each message of the topic is stored."""
        return {message.body.decode(): message.queue_id for message in self.reader.pull(self.topic)}

    def test_even_load(self):
        self.send_round("m")
        stored = {}
        self.eventually(ROUND, lambda: stored.update(self.queues()) or len(stored))
        self.assertEqual(sorted([*range(4)] * (ROUND // 4)), sorted(stored.values()))

    def test_a_key_selects_the_same_queue_at_every_broker_name(self):
        for key in range(2 * ROUND):
            self.producer.send_orderly(self.message(str(key)), key)
        stored = {}
        self.eventually(
            {str(key): key % 4 for key in range(2 * ROUND)},
            lambda: stored.update(self.queues()) or stored,
        )

    def test_compressed(self):
        text = "much of the same " * 1000
        self.producer.send_sync(self.message(text))
        self.await_stored([text])

    def test_push_by_tags(self):
        for tag in ["red", "green", "blue"]:
            self.send_round(tag, tag=tag)
        self.await_done(self.listen("red || blue"), round_of("red") + round_of("blue"))

    def test_broadcast(self):
        members = [self.listen(message_model=MessageModel.BROADCASTING) for _ in range(2)]

        # A member starts at the end of each assigned queue, so keep sending until both receive.
        def send_and_look():
            self.send_round("m")
            return [{delivery.text for delivery in list(done)} for done in members]

        self.eventually([set(round_of("m"))] * 2, send_and_look)

    def test_orderly(self):
        keys = range(ROUND // 2)
        for key in keys:
            for text in round_of(key):
                self.producer.send_orderly(self.message(text), key)
        done = self.listen(orderly=True)
        for key in keys:
            self.eventually(
                round_of(key),
                lambda: [each.text for each in done if each.text.startswith(f"{key}-")],
            )

    def test_delay_level(self):
        done = self.listen()
        self.send_round("now")
        self.await_done(done, round_of("now"))
        sent = time.monotonic()
        self.send_round("later", delay_level=1)
        self.await_done(done, round_of("now") + round_of("later"))
        self.assertGreater(
            min(each.at for each in done if each.text.startswith("later")) - sent, 0.95
        )

    def test_retries(self):
        self.send_round("m")
        self.await_done(self.listen(succeeds=lambda delivery: delivery.times == 1), round_of("m"))

    def test_dead_letters(self):
        self.send_round("bad")
        self.listen(succeeds=lambda delivery: False)
        self.topic = f"%DLQ%{self.topic}"
        self.await_stored(round_of("bad"))


if __name__ == "__main__":
    # The library writes its logs and offsets below HOME.
    os.environ["HOME"] = os.environ["CLIENT_HOME"]
    os._exit(0 if unittest.main(exit=False).result.wasSuccessful() else 1)
