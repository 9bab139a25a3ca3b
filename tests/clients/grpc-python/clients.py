"""Starts gRPC clients at the access point that GRPC_ADDR names."""

import os

# The client opens its log below HOME when it is imported.
os.environ["HOME"] = os.environ["CLIENT_HOME"]

import rocketmq
from rocketmq import ConsumeResult, FilterExpression

TLS = "CLIENT_TLS" in os.environ


class Listener(rocketmq.MessageListener):
    def __init__(self, succeeds):
        self.succeeds = succeeds

    def consume(self, message):
        return ConsumeResult.SUCCESS if self.succeeds(message) else ConsumeResult.FAILURE


def configuration(user="", password="", **options):
    credentials = rocketmq.Credentials(user, password)
    return rocketmq.ClientConfiguration(os.environ["GRPC_ADDR"], credentials, **options)


def started(client):
    client.startup()
    return client


def producer(config, topic, checker=None):
    return started(rocketmq.Producer(config, [topic], checker, tls_enable=TLS))


def simple_consumer(config, group, topic, expression=FilterExpression()):
    return started(rocketmq.SimpleConsumer(config, group, {topic: expression}, await_duration=5))


def push_consumer(config, name, succeeds, expression=FilterExpression()):
    """Starts a consumer of the topic `name` in the group `name`."""
    return started(
        rocketmq.PushConsumer(config, name, Listener(succeeds), {name: expression}, tls_enable=TLS)
    )


def message(topic, text, properties=None, **fields):
    made = rocketmq.Message()
    made.topic, made.body = topic, text.encode()
    for name, value in fields.items():
        setattr(made, name, value)
    for name, value in (properties or {}).items():
        made.add_property(name, value)
    return made
