"""A load generator that records the response to each send. It never retries a send.

Unlike `quorumlog bench`, it can send at a given rate. One thread serves all producers, and each
producer encodes its frame once, so that the nodes keep most of the CPU.
"""

import contextlib
import itertools
import json
import math
import os
import re
import select
import socket
import struct
import threading
import time
from collections import Counter, namedtuple
from concurrent.futures import ThreadPoolExecutor

from . import admin
from .ledger import ACKNOWLEDGED, REFUSED, UNKNOWN

# The longest wait for the responses at the end of a load.
DRAIN_SECONDS = 10
# The default `sendMsgTimeout` of RocketMQ's clients.
CLIENT_TIMEOUT = 3
# A number identifies a send. It is the request's `opaque`, and the start of the body. All numbers
# have the same length, so a number can replace the placeholder in an encoded frame.
PLACEHOLDER = 1_000_000_000
numbers = itertools.count(PLACEHOLDER + 1)

# `begun` is a time of `time.monotonic`. `error` is empty after an acknowledgement.
Result = namedtuple("Result", "number begun seconds outcome error")


def number_of(body):
    """Returns the number of the send that has stored a body."""
    return int(body[: len(str(PLACEHOLDER))])


class Producer:
    """A connection that sends bodies of `size` bytes to queue 0 of a topic.

    With `gap`, which returns the seconds between two sends, it does not wait for responses.
    Otherwise, it keeps `in_flight` sends in flight, and waits `pause` seconds after a response.
    The first send is due after `delay` seconds.
    """

    def __init__(self, address, topic, size, gap=None, in_flight=1, pause=0, delay=0):
        self.gap = gap
        self.in_flight = math.inf if gap else in_flight
        self.pause = pause
        self.delay = delay
        body = (b"%d" % PLACEHOLDER + os.urandom(size))[:size]
        fields = admin.send_fields(topic, UNIQ_KEY=f"{PLACEHOLDER:032}")
        frame = admin.request(admin.SEND, body, opaque=PLACEHOLDER, **fields)
        self.frame_parts = frame.split(b"%d" % PLACEHOLDER)
        self.socket = admin.connect(address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setblocking(False)
        self.unsent = bytearray()
        self.unread = bytearray()
        self.next_send = 0
        # The start time of each send in flight, by its number.
        self.pending = {}
        self.results = []

    def fileno(self):
        return self.socket.fileno()

    def start_sends(self):
        """Starts the sends that are due. Returns the time at which the next send is due."""
        now = time.monotonic()
        self.next_send = self.next_send or now + self.delay
        while len(self.pending) < self.in_flight:
            if self.next_send > now:
                return self.next_send
            number = next(numbers)
            self.pending[number] = now
            self.unsent += (b"%d" % number).join(self.frame_parts)
            if self.gap:
                self.next_send += self.gap()
        return math.inf

    def write(self):
        del self.unsent[: self.socket.send(self.unsent)]

    def read(self):
        # A larger read would delay the other producers.
        data = self.socket.recv(32 << 10)
        if not data:
            raise OSError("the node closed the connection of a producer")
        now = time.monotonic()
        self.unread += data
        while len(self.unread) >= 8:
            length, header_length = struct.unpack_from(">II", self.unread)
            if len(self.unread) < 4 + length:
                break
            self.record(json.loads(self.unread[8 : 8 + header_length]), now)
            del self.unread[: 4 + length]
        if self.pause:
            self.next_send = now + self.pause

    def record(self, reply, now):
        begun = self.pending.pop(reply["opaque"])
        outcome = ACKNOWLEDGED
        error = ""
        if reply["code"] != 0:
            remark = reply.get("remark") or ""
            outcome = REFUSED if remark.startswith("[REFUSED]") else UNKNOWN
            error = f"code {reply['code']}: {remark}"
        self.results.append(Result(reply["opaque"], begun, now - begun, outcome, error))

    def close(self):
        self.socket.close()
        for number, begun in self.pending.items():
            self.results.append(Result(number, begun, math.inf, UNKNOWN, "no response"))


@contextlib.contextmanager
def sending(*producers):
    """Runs producers during the block. Afterwards, each send has an entry in `results`."""
    done = threading.Event()

    def transfer(until):
        writers = [producer for producer in producers if producer.unsent]
        timeout = min(max(until - time.monotonic(), 0), 0.1)
        readable, writable, _ = select.select(producers, writers, [], timeout)
        for producer in writable:
            producer.write()
        for producer in readable:
            producer.read()

    def generate():
        while not done.is_set():
            transfer(min(producer.start_sends() for producer in producers))
        deadline = time.monotonic() + DRAIN_SECONDS
        while any(producer.pending for producer in producers) and time.monotonic() < deadline:
            transfer(deadline)

    with ThreadPoolExecutor(1) as pool:
        thread = pool.submit(generate)
        try:
            yield
        finally:
            done.set()
            thread.result()
            for producer in producers:
                producer.close()


def latency(results, quantile):
    """Returns a quantile of the latencies of the acknowledged sends, in seconds."""
    seconds = sorted(result.seconds for result in results if not result.error)
    return seconds[round(quantile * (len(seconds) - 1))] if seconds else math.nan


def describe(subject, results):
    """Prints the throughput and the latencies of acknowledged sends, and each kind of failure."""
    ends = [result.begun + result.seconds for result in results if not result.error]
    line = f"{subject}: {len(ends)} of {len(results)} sends acknowledged"
    if ends:
        rate = len(ends) / (max(ends) - min(result.begun for result in results))
        median, tail, worst = (1000 * latency(results, quantile) for quantile in (0.5, 0.99, 1))
        line += f", {rate:.1f}/s, median {median:.1f} ms, p99 {tail:.1f} ms, max {worst:.1f} ms"
    print(line)
    errors = Counter(result.error for result in results if result.error)
    kinds = Counter()
    for error, count in errors.items():
        code, colon, remark = error.partition(":")
        kinds[code + colon + re.sub(r"\b\d+", "N", remark)] += count
    for kind, count in kinds.most_common():
        print(f"  {count} x {kind}")
