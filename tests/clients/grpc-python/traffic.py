"""Traffic of the gRPC client for Python. clients/grpc_traffic.py describes arguments and output."""

import itertools
import math
import os
import sys
import threading
import time
import traceback

from rocketmq import TransactionChecker, TransactionResolution

import clients

CONFIG = clients.configuration(os.getenv("GRPC_USER", ""), os.getenv("GRPC_PASSWORD", ""))
KEYS, DELAY_SECONDS = 8, 3


def report(role, begun, number, outcome):
    line = f"event {role} {begun * 1000:.0f} {time.time() * 1000:.0f} {number} {outcome}\n"
    os.write(sys.stdout.fileno(), line.encode())


def delivered(role, message):
    report(role, time.time(), int(message.body), "ok -")
    if role == "slow-receive":
        time.sleep(60)
    return True


class Checker(TransactionChecker):
    def check(self, message):
        delivered("check-back", message)
        return [TransactionResolution.COMMIT, TransactionResolution.ROLLBACK][int(message.body) % 2]


def send(producer, flow, topic, number):
    message = clients.message(topic, str(number))
    if flow == "ordered":
        message.message_group = f"key-{number % KEYS}"
    if flow == "delayed":
        message.delivery_timestamp = math.ceil(time.time()) + DELAY_SECONDS
    transaction = producer.begin_transaction() if flow == "transactions" else None
    producer.send(message, transaction)
    if transaction and number % 4 == 0:
        transaction.commit()
    if transaction and number % 4 == 1:
        transaction.rollback()


def start(flow, senders, pause_ms):
    topic = f"{sys.argv[1]}-{flow}"
    if flow != "flood":
        clients.push_consumer(CONFIG, topic, lambda message: delivered(f"{flow}-receive", message))
    producer = clients.producer(CONFIG, topic, Checker())

    def repeat(first):
        for number in itertools.count(first, int(senders)):
            begun = time.time()
            try:
                send(producer, flow, topic, number)
                report(f"{flow}-send", begun, number, "ok -")
            except Exception as error:
                report(f"{flow}-send", begun, number, f"failed {' '.join(str(error).split())}")
                time.sleep(0.05)
            time.sleep(int(pause_ms) / 1000)

    for first in range(int(senders)):
        threading.Thread(target=repeat, args=[first]).start()


try:
    for argument in sys.argv[2:]:
        start(*argument.split(":"))
except Exception:
    # The client's threads would prevent a normal exit.
    traceback.print_exc()
    os._exit(1)
# The client's thread pools stop when the main thread ends.
threading.Event().wait()
