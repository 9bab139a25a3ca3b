"""Passes one Message object to overlapping sends, while it stalls processes.

Usage: shared_message.py TOPIC PID...

The program prints the number of acknowledged sends.
"""

import os
import signal
import sys
import threading
import time

import clients

# The first attempts fail, and the last attempts succeed.
STALL_SECONDS = 2.75


def signal_all(number):
    for pid in sys.argv[2:]:
        os.kill(int(pid), number)


producer = clients.producer(clients.configuration(), sys.argv[1])
message = clients.message(sys.argv[1], "0")
signal_all(signal.SIGSTOP)
threading.Timer(STALL_SECONDS, signal_all, [signal.SIGCONT]).start()
time.sleep(0.1)
sends = [producer.send_async(message) for _ in range(200)]
print(sum(send.exception() is None for send in sends), flush=True)
signal_all(signal.SIGCONT)
# The client's threads would prevent a normal exit.
os._exit(0)
