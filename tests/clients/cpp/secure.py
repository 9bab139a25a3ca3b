"""A client with credentials. `test_secure` in test_libraries.py describes the steps."""

import os
import sys
from pathlib import Path

from rocketmq.client import Message, Producer, PushConsumer
from rocketmq.exceptions import RocketMQException
from test_client import started

from harness.waiting import patiently

NAME, DIR = sys.argv[1], Path(os.environ["CLIENT_HOME"])
consumed = set()


def with_credentials(client):
    client.set_session_credentials("app", os.environ["CLIENT_PASSWORD"], "ALIYUN")
    return started(client)


def send(text):
    message = Message(NAME)
    message.set_body(text)
    try:
        producer.send_sync(message)
    except RocketMQException as error:
        raise OSError(error) from error


def exchange(phase):
    """Sends until a message of this phase is consumed. A new consumer skips older messages."""

    def attempt():
        send(phase)
        if phase not in consumed:
            raise OSError(f"consumed only {consumed}")

    patiently(attempt, seconds=120)


producer = with_credentials(Producer(NAME))
consumer = PushConsumer(NAME)
consumer.subscribe(NAME, lambda message: consumed.add(str(message)))
with_credentials(consumer)
exchange("before")
(DIR / f"{NAME}.ready").touch()
patiently((DIR / "killed").stat, seconds=150)
exchange("after")
os._exit(0)
