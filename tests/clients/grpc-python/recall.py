"""Recalls delayed messages of several broker groups through one access point.

Usage: recall.py TOPIC LEADER...
"""

import sys
import time

import clients
from harness import admin
from harness.waiting import patiently

TOPIC, *LEADERS = sys.argv[1:]
# Number of round-robin sends that reaches every group.
ROUND = 16


def check():
    stored = [[message.body for message in admin.read_topic(leader, TOPIC)] for leader in LEADERS]
    if not all(stored) or sum(stored, []) != [b"kept"] * ROUND:
        raise OSError(f"the groups have delivered {stored}")


producer = clients.producer(clients.configuration(), TOPIC)
try:
    for text in ["recalled"] * ROUND + ["kept"] * ROUND:
        due = int(time.time()) + 10
        receipt = producer.send(clients.message(TOPIC, text, delivery_timestamp=due))
        if text == "recalled":
            assert producer.recall_message(TOPIC, receipt.recall_handle) == receipt.message_id
finally:
    producer.shutdown()
patiently(check)
print(f"{ROUND} messages of {len(LEADERS)} groups were recalled, and {ROUND} were delivered")
