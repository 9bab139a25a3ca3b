"""Default producers and push consumers. faults/traffic.py describes the topics and the output."""

import itertools
import os
import sys
import threading
import time

import clients

NAME, CONFIG = sys.argv[1], clients.configuration()
KEYS = 8
PAUSE_SECONDS_MAX = 0.05


def report(role, begun, number, outcome):
    line = f"event {role} {begun * 1000:.0f} {time.time() * 1000:.0f} {number} {outcome}\n"
    os.write(sys.stdout.fileno(), line.encode())


def produce(role, producer, topic):
    for number in itertools.count():
        fields = {"message_group": f"key-{number % KEYS}"} if role == "ordered-producer" else {}
        begun = time.time()
        try:
            producer.send(clients.message(topic, str(number), **fields))
            report(role, begun, number, "ok -")
        except Exception as error:
            report(role, begun, number, f"failed {' '.join(str(error).split())}")
        # A send is in flight for at least half of the time, so that most kills interrupt some.
        time.sleep(min(time.time() - begun, PAUSE_SECONDS_MAX))


def consume(role, name):
    def listener(message):
        report(role, time.time(), int(message.body), "ok -")
        return True

    clients.push_consumer(CONFIG, name, listener)


consume("push-consumer", f"{NAME}-plain")
consume("orderly-consumer", f"{NAME}-ordered")
for role, topic in [("producer", f"{NAME}-plain"), ("ordered-producer", f"{NAME}-ordered")]:
    threading.Thread(target=produce, args=[role, clients.producer(CONFIG, topic), topic]).start()
# The client's thread pools stop when the main thread ends.
threading.Event().wait()
