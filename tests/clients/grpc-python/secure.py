"""A client with credentials, through a leader kill.

`test_secure` in test_libraries.py describes the steps.
"""

import io
import logging
import os
import sys
import traceback
from pathlib import Path

from rocketmq.v5.exception import InternalErrorException

import clients
from harness.waiting import patiently

NAME, DIR = sys.argv[1], Path(os.environ["CLIENT_HOME"])
CONFIG = clients.configuration("app", os.environ["CLIENT_PASSWORD"], request_timeout=30)
consumed = set()


def send(producer, text):
    """Sends a message. The elections of this suite can outlast the client's own retries."""

    def attempt():
        try:
            producer.send(clients.message(NAME, text))
        except InternalErrorException as error:
            raise OSError(error) from error

    patiently(attempt)


def exchange(producer, phase):
    texts = {f"{phase}{n}" for n in range(7)}
    for text in texts:
        send(producer, text)

    def check():
        if not texts <= consumed:
            raise OSError(f"consumed only {consumed}")

    patiently(check, seconds=120)


def assert_rejected(config, topic):
    # The status code of a failed route query appears only in the client's log.
    log = io.StringIO()
    logging.getLogger("rocketmq-python-client").addHandler(logging.StreamHandler(log))
    try:
        clients.producer(config, topic).send(clients.message(topic, "forbidden"))
    except Exception as error:
        assert "40100, " in f"{error} {log.getvalue()}", log.getvalue()
    else:
        raise AssertionError(f"a send to {topic} was accepted")


def main():
    producer = clients.producer(CONFIG, NAME)
    clients.push_consumer(CONFIG, NAME, lambda message: consumed.add(message.body.decode()) or True)
    exchange(producer, "before")
    assert_rejected(clients.configuration(request_timeout=30), NAME)
    assert_rejected(CONFIG, "private")
    (DIR / f"{NAME}.ready").touch()
    patiently((DIR / "killed").stat, seconds=150)
    exchange(producer, "after")


# The client's threads would prevent a normal exit.
try:
    main()
except BaseException:
    traceback.print_exc()
    os._exit(1)
os._exit(0)
