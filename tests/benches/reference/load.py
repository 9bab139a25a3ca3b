"""Requests, and the clients that send them."""

import contextlib
import itertools
import math
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import admin

QUERY, UPDATE_OFFSET, MAX_OFFSET = 12, 15, 30
QUERY_NOT_FOUND = 22
RESPONSE_FLAG = 1
BODY = bytes(1024)
SOURCES = itertools.cycle(f"127.0.1.{number}" for number in range(1, 251))


def connect(node):
    """Opens a connection from the next source address, because each address has a fair share."""
    connection = socket.create_connection((node.ip, 10911), 30, (next(SOURCES), 0))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def send(topic, queue=0, body=BODY, **properties):
    text = "".join(f"{name}\x01{value}\x02" for name, value in properties.items())
    return admin.request(
        admin.SEND,
        body,
        producerGroup="bench",
        topic=topic,
        queueId=queue,
        sysFlag=0,
        flag=0,
        defaultTopic="TBW102",
        defaultTopicQueueNums=4,
        bornTimestamp=0,
        properties=text,
    )


def pull(topic, queue, offset, group="TOOLS_CONSUMER", wait_ms=0, count=32, opaque=1):
    return admin.request(
        admin.PULL,
        opaque=opaque,
        consumerGroup=group,
        topic=topic,
        queueId=queue,
        queueOffset=offset,
        maxMsgNums=count,
        sysFlag=6 if wait_ms else 4,
        commitOffset=0,
        suspendTimeoutMillis=wait_ms,
        subscription="*",
        subVersion=0,
    )


def query(topic, key, **fields):
    return admin.request(
        QUERY, topic=topic, key=key, maxNum=32, beginTimestamp=0, endTimestamp=2**63 - 1, **fields
    )


def commit(group, topic, queue, offset):
    return admin.request(
        UPDATE_OFFSET, consumerGroup=group, topic=topic, queueId=queue, commitOffset=offset
    )


def response(connection, accept=()):
    """Returns the next response. Raises OSError unless its code is 0 or in `accept`."""
    while True:
        header, body = admin.receive(connection)
        if not header["flag"] & RESPONSE_FLAG:
            continue
        if header["code"] not in (0, *accept):
            raise OSError(f"code {header['code']}: {header.get('remark')}")
        return header, body


def call(node, request, accept=()):
    with connect(node) as connection:
        connection.sendall(request)
        return response(connection, accept)


def pipeline(node, requests, window=64):
    """Sends requests with `window` of them in flight. Raises OSError if any request fails."""
    with connect(node) as connection:
        sent = 0
        for sent, request in enumerate(requests, 1):
            if sent > window:
                response(connection)
            connection.sendall(request)
        for _ in range(min(sent, window)):
            response(connection)


def create_topics(node, topics, queues=1):
    pipeline(
        node,
        (
            admin.request(
                admin.CREATE_TOPIC, topic=topic, readQueueNums=queues, writeQueueNums=queues, perm=6
            )
            for topic in topics
        ),
    )


def create_groups(node, groups):
    pipeline(
        node,
        (
            admin.request(admin.CREATE_GROUP, b'{"groupName":"%b"}' % group.encode())
            for group in groups
        ),
    )


def queue_offset(node, topic, queue=0, code=MAX_OFFSET):
    header, _ = call(node, admin.request(code, topic=topic, queueId=queue))
    return int(header["extFields"]["offset"])


def find(node, topic, key, **fields):
    """Returns the messages with a key."""
    _, body = call(node, query(topic, key, **fields), [QUERY_NOT_FOUND])
    return list(admin.decode(body))


def drain(node, topics, queues):
    """Reads topics on one connection, with a pull in flight for each queue. Returns the count."""
    unfinished = dict(enumerate(itertools.product(topics, range(queues))))
    count = 0
    with connect(node) as connection:
        for number, queue in unfinished.items():
            connection.sendall(pull(*queue, 0, opaque=number))
        while unfinished:
            header, body = response(connection, [admin.PULL_NOT_FOUND])
            number = header["opaque"]
            offset = int(header["extFields"]["nextBeginOffset"])
            if body:
                connection.sendall(pull(*unfinished[number], offset, opaque=number))
            else:
                count += offset
                del unfinished[number]
    return count


def percentile(values, percent):
    return sorted(values)[len(values) * percent // 100] if values else math.inf


@contextlib.contextmanager
def probe(node):
    """Sends up to 100 messages a second to the topic `probe`. Yields their latencies in ms.

    Raises OSError after the block if a send has failed.
    """
    latencies = []
    stop = threading.Event()

    def produce():
        while not stop.wait(0.01):
            begun = time.monotonic()
            connection.sendall(send("probe"))
            response(connection)
            latencies.append(1000 * (time.monotonic() - begun))

    with connect(node) as connection, ThreadPoolExecutor() as pool:
        producer = pool.submit(produce)
        try:
            yield latencies
        finally:
            stop.set()
        producer.result()
