"""The gRPC client for Python, through the proxy that PROXY_ADDR names."""

import os
import time
import unittest
import uuid

import admin

# The client opens its log below HOME when it is imported.
os.environ["HOME"] = os.environ["CLIENT_HOME"]

from rocketmq import ClientConfiguration, Credentials, FilterExpression, Message, Producer, SimpleConsumer

# Number of round-robin sends that reaches every queue and every write front.
ROUND = 16
# The shortest time that the proxy allows.
INVISIBLE_SECONDS = 10


class ProxyTest(unittest.TestCase):
    def setUp(self):
        self.topic = admin.make(f"grpc-{uuid.uuid4()}")
        proxy = ClientConfiguration(os.environ["PROXY_ADDR"], Credentials(), request_timeout=30)
        self.producer = Producer(proxy, [self.topic])
        self.consumer = SimpleConsumer(proxy, self.topic, {self.topic: FilterExpression()}, await_duration=5)
        for client in [self.producer, self.consumer]:
            client.startup()
            self.addCleanup(client.shutdown)

    def send_round(self, prefix):
        bodies = [f"{prefix}-{n:02}".encode() for n in range(ROUND)]
        for body in bodies:
            message = Message()
            message.topic, message.body = self.topic, body
            self.producer.send(message)
        return bodies

    def receive_round(self, acknowledge):
        bodies, deadline = [], time.monotonic() + 90
        while len(bodies) < ROUND and time.monotonic() < deadline:
            for message in self.consumer.receive(32, INVISIBLE_SECONDS) or []:
                bodies.append(message.body)
                if acknowledge:
                    self.consumer.ack(message)
        return sorted(bodies)

    def test_only_the_unacknowledged_come_again(self):
        done = self.send_round("done")
        self.assertEqual(done, self.receive_round(acknowledge=True))
        left = self.send_round("left")
        self.assertEqual(left, self.receive_round(acknowledge=False))
        self.assertEqual(left, self.receive_round(acknowledge=True))


if __name__ == "__main__":
    unittest.main()
