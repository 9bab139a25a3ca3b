"""Rows for many long polls, connections and consumer groups."""

import contextlib
import json
import math
import random
import socket
import ssl
import threading
import time

import load
from rows import holds_within

from harness import admin, wire

HEARTBEAT, POP = 34, 200050
POLLING_TIMEOUT, MESSAGE_NOT_FOUND = 210, 40401
POLL_SECONDS = 20
POLLS_PER_CONNECTION = 100
SAMPLES = 100


class Puller(threading.Thread):
    """A connection that keeps a long poll open on each of its topics, until a message arrives."""

    def __init__(self, node, topics, arrivals):
        super().__init__(daemon=True)
        self.topics = topics
        self.group = topics[0]
        self.arrivals = arrivals
        self.error = None
        self.socket = self.connect(node)
        self.socket.settimeout(None)

    def connect(self, node):
        return load.connect(node)

    def poll(self, number):
        """Starts a poll of a topic, and returns the id of the call."""
        self.socket.sendall(
            load.pull(
                self.topics[number], 0, 0, self.group, wait_ms=1000 * POLL_SECONDS, opaque=number
            )
        )
        return number

    def receive(self):
        """Returns the id of the next call that ends, and whether it has a message."""
        header, body = load.response(self.socket, [admin.PULL_NOT_FOUND, POLLING_TIMEOUT])
        return header["opaque"], bool(body)

    def run(self):
        try:
            calls = {self.poll(number): number for number in range(len(self.topics))}
            while calls:
                call, has_message = self.receive()
                number = calls.pop(call)
                if has_message:
                    self.arrivals[self.topics[number]] = time.monotonic()
                else:
                    calls[self.poll(number)] = number
        except OSError as error:
            self.error = error

    def close(self):
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.join()
        self.socket.close()


class Popper(Puller):
    def poll(self, number):
        self.socket.sendall(
            admin.request(
                POP,
                opaque=number,
                consumerGroup=self.group,
                topic=self.topics[number],
                queueId=-1,
                maxMsgNums=32,
                invisibleTime=600_000,
                pollTime=1000 * POLL_SECONDS,
                initMode=0,
            )
        )
        return number


class Receiver(Puller):
    def connect(self, node):
        self.grpc = wire.Grpc(self.group, [node.ip], random)
        self.grpc.connect()
        return self.grpc.socket

    def poll(self, number):
        queue = {1: {2: self.topics[number]}, 4: {1: "bench"}}
        return self.grpc.start(
            "ReceiveMessage",
            {
                1: {2: self.group},
                2: queue,
                3: {1: 1, 2: "*"},
                4: 32,
                5: {1: 600},
                7: {1: POLL_SECONDS},
            },
        )

    def receive(self):
        stream, data = self.grpc.response()
        return stream, any(part[2] for part in self.grpc.messages(data, [MESSAGE_NOT_FOUND]))


def wait_for_last_write(leader):
    """The first pop of each topic writes its initial offset, which is not a cost of waiting."""
    before = None
    while before != (end := leader.info(brief=True)["commitLogMaxOffset"]):
        before = end
        time.sleep(1)


def median_delivery_ms(row, nodes, consumer_type, count):
    """Opens `count` polls at a follower, and sends to a sample of them through that follower."""
    leader, follower, _ = nodes
    topics = [f"{consumer_type.__name__}-{count}-{number}" for number in range(count)]
    load.create_topics(leader, topics)
    load.create_groups(leader, topics[::POLLS_PER_CONNECTION])
    for node in nodes:
        node.disk.throttle()
    sent = {}
    arrivals = {}
    consumers = []
    with contextlib.ExitStack() as stack:
        for first in range(0, count, POLLS_PER_CONNECTION):
            consumer = consumer_type(
                follower, topics[first : first + POLLS_PER_CONNECTION], arrivals
            )
            consumer.start()
            stack.callback(consumer.close)
            consumers.append(consumer)
            time.sleep(0.05)
        wait_for_last_write(leader)
        with row.measure(leader, "leader"), row.measure(follower, "follower"):
            for topic in random.Random(0).sample(topics, SAMPLES):
                sent[topic] = time.monotonic()
                load.call(follower, load.send(topic))
                time.sleep(0.02)
            holds_within(lambda: len(arrivals) == SAMPLES, 5)
        errors = [consumer.error for consumer in consumers if consumer.error]
    delays = [1000 * (arrivals.get(topic, math.inf) - sent[topic]) for topic in sent]
    median = load.percentile(delays, 50)
    print(
        f"  {count} polls of {consumer_type.__name__}s: median delivery {median:.1f} ms, "
        f"p90 {load.percentile(delays, 90):.1f} ms"
    )
    row.require(not errors, f"a poll failed: {errors[0]}" if errors else "no poll failed")
    row.at_least("acknowledged and delivered messages", len(arrivals), SAMPLES)
    return median


def compare_polls(row, consumer_type):
    nodes = row.group()
    few = median_delivery_ms(row, nodes, consumer_type, 400)
    many = median_delivery_ms(row, nodes, consumer_type, row.size.polls)
    row.at_most("ratio of the medians", many / few, 3)


def polls_pull(row):
    """400 pulls wait at a follower, and then many."""
    compare_polls(row, Puller)


def polls_pop(row):
    """400 pops wait at a follower, and then many."""
    compare_polls(row, Popper)


def polls_grpc(row):
    """400 gRPC calls wait at a follower, and then many."""
    compare_polls(row, Receiver)


def older_leader(row):
    """A follower with many polls forwards sends to a leader that runs --older."""
    nodes = row.group(row.args.older)
    term = nodes[0].info(brief=True)["raftTerm"]
    for consumer_type in Puller, Popper:
        median_delivery_ms(row, nodes, consumer_type, row.size.polls)
    row.require(
        nodes[0].info(brief=True)["raftTerm"] == term, "the older node has stayed the leader"
    )


def heartbeat(client, groups):
    consumers = [
        dict(
            groupName=group,
            consumeType="CONSUME_PASSIVELY",
            messageModel="CLUSTERING",
            subscriptionDataSet=[
                dict(topic=topic, subString="*", subVersion=1)
                for topic in ("topic", f"%RETRY%{group}")
            ],
        )
        for group in groups
    ]
    body = json.dumps(dict(clientID=f"client-{client}", consumerDataSet=consumers))
    return admin.request(HEARTBEAT, body.encode())


def count_served(opened):
    """Sends a request on each connection, and returns the number of successes."""
    served = 0
    for connection in opened:
        with contextlib.suppress(OSError):
            connection.sendall(admin.request(load.MAX_OFFSET, topic="topic", queueId=0))
            load.response(connection)
            served += 1
    return served


def connections(row):
    """One node holds many TLS connections. Every fourth connection joins ten consumer groups."""
    node = row.single()
    load.create_topics(node, ["topic"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    opened = []
    with row.measure(node, "connections"):
        try:
            for number in range(row.size.clients):
                connection = row.enter_context(context.wrap_socket(load.connect(node)))
                groups = [f"group-{number // 40}-{group}" for group in range(10)]
                connection.sendall(heartbeat(number, [] if number % 4 else groups))
                load.response(connection)
                opened.append(connection)
                # The node closes a connection that is idle for two minutes.
                if number % 4000 == 0:
                    count_served(opened)
        except OSError as error:
            print(f"  connection {len(opened) + 1} failed: {error}")
        served = count_served(opened)
    row.at_least("connections that are served together", served, row.size.clients)


def offsets(row):
    """Many groups commit offsets in three topics of eight queues each."""
    node = row.single()
    names = [f"name-{number}" for number in range(row.size.clients)]
    load.create_topics(node, names, 8)
    load.create_groups(node, names)
    stored = 0
    with row.measure(node, "commits"):
        try:
            for first in range(0, len(names), 100):
                commits = (
                    load.commit(names[group], names[group - topic], queue, 0)
                    for group in range(first, first + 100)
                    for topic in range(3)
                    for queue in range(8)
                )
                load.pipeline(node, commits, window=500)
                stored += 100
        except OSError as error:
            print(f"  a commit failed: {error}")
    row.at_least("groups with all offsets", stored, len(names))
