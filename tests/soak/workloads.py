"""The clients of the mixed soak. The protobuf tags are those of `apache.rocketmq.v2`."""

import json
import math
import random
import struct
import threading
import time
from collections import Counter
from time import monotonic

from harness import admin
from harness.admin import END_TRANSACTION, HEARTBEAT, QUERY_OFFSET, SEND_BACK, UPDATE_OFFSET
from harness.ledger import ACKNOWLEDGED, RECALLED, REFUSED, ROLLED_BACK, UNKNOWN
from harness.network import NODES
from harness.wire import Grpc, Refused, Remoting, decode, records
from soak.inbox import Attempt, Inbox, body_of, number_of

TOPICS = ["plain", "batch", "ordered", "delayed", "timer", "transaction", "retry"]
CHECK = 39
SEND, SEND_BATCH, RECALL, POP, ACK = 310, 320, 370, 200050, 200051
POLLING_TIMEOUT, MESSAGE_NOT_FOUND = 210, 40401
GRPC_TYPES = {"ordered": 2, "timer": 3, "transaction": 4}
# Times in seconds. Retention must copy a long timer, because it outlives its segment.
PACE, INVISIBLE, LONG_TIMER, DELAYS = 0.25, 10, 600, [2, 5, 9]
# The consumers of the topic "retry" always fail on the multiples of this number.
POISON = 4


def pull(client, group, topic, offset, wait_ms=0):
    fields = admin.pull_fields(group, topic, offset, wait_ms=wait_ms)
    _, body = client.call(admin.PULL, accept=[admin.PULL_NOT_FOUND], **fields)
    return list(records(body))


class Load:
    """All workers. Each topic has one queue, one producer, and three consumer groups."""

    def __init__(self, seed, leader, until):
        self.seed, self.until, self.is_stopped = seed, until, False
        self.sent = {topic: [] for topic in TOPICS}
        self.inboxes, self.workers, self.topics = {}, [], []
        for topic in TOPICS:
            self.create_topic(leader, topic)
            Producer(self, f"{topic}-producer", topic)
            for style, consumer in [("pull", Puller), ("pop", Popper), ("grpc", Receiver)]:
                self.add_group(leader, f"{topic}-{style}", topic, consumer)
        Resolver(self, "transaction-checks", "transaction")
        for worker in self.workers:
            worker.start()

    def create_topic(self, leader, topic):
        admin.create_topic(leader, topic, 1, "+message.type=MIXED")
        self.topics.append(topic)

    def add_group(self, leader, group, topic, consumer):
        admin.create_group(
            leader,
            group,
            consumeMessageOrderly=topic == "ordered",
            retryMaxTimes=1 if topic == "retry" else 16,
        )
        admin.commit_offset(leader, group, topic, 0)
        ordered = ["ordered", "plain", "batch", "retry"] if consumer is Puller else ["ordered"]
        self.inboxes[group] = Inbox(self.sent[topic], is_ordered=topic in ordered)
        consumer(self, group, topic)
        if topic != "retry":
            return
        for name in [f"%DLQ%{group}", *([f"%RETRY%{group}"] if consumer is Puller else [])]:
            self.create_topic(leader, name)
            self.inboxes[name] = Inbox(self.sent[topic], step=POISON)
            Puller(self, name, topic)
        if consumer is not Puller:
            self.inboxes[group].dead_letters = self.inboxes[f"%DLQ%{group}"]

    def progress(self):
        """Returns the counters that must grow while the group is healthy."""
        counts = {name: len(inbox.seen) for name, inbox in self.inboxes.items()}
        return counts | {
            f"{worker.name} {name}": count
            for worker in self.workers
            for name, count in worker.successes.items()
        }

    def stop(self):
        self.is_stopped = True
        for worker in self.workers:
            worker.join(30)


class Worker(threading.Thread):
    """Repeats `step`. Any exception but OSError ends the thread, which fails the soak."""

    COUNTERS = []

    def __init__(self, load, name, topic):
        super().__init__(name=name, daemon=True)
        self.load, self.topic, self.sent = load, topic, load.sent[topic]
        self.rng, routes = (random.Random(f"{load.seed} {name} {use}") for use in range(2))
        self.remoting, self.grpc = Remoting(name, NODES, routes), Grpc(name, NODES, routes)
        self.inbox, self.errors = load.inboxes.get(name), Counter()
        self.successes, self.has_finished = dict.fromkeys(self.COUNTERS, 0), False
        load.workers.append(self)

    def run(self):
        while not self.load.is_stopped:
            try:
                self.step()
            except OSError as error:
                self.errors[str(error)[:100]] += 1
            time.sleep(PACE)
        self.has_finished = True

    def fails_on(self, number):
        return self.topic == "retry" and number % POISON == 0

    def decide(self, number):
        """Returns whether a transaction commits. From now on, its message may be delivered."""
        if commits := self.sent[number].outcome != ROLLED_BACK:
            self.sent[number].due = min(self.sent[number].due, monotonic())
        return commits

    def end_transaction(self, number, offset, position, is_check):
        self.remoting.call(
            END_TRANSACTION,
            producerGroup=self.topic,
            tranStateTableOffset=offset,
            commitLogOffset=position,
            fromTransactionCheck=str(is_check).lower(),
            commitOrRollback=8 if self.decide(number) else 12,
        )


class Producer(Worker):
    """Sends over a random protocol. Each attempt is a new message, so none may be stored twice."""

    def __init__(self, load, name, topic):
        super().__init__(load, name, topic)
        # gRPC has no delay levels.
        self.successes = {"remoting": 0} | ({} if topic == "delayed" else {"gRPC": 0})
        self.is_sending = True

    def step(self):
        if not self.is_sending:
            return
        protocol, delay = self.rng.choice(list(self.successes)), self.delay()
        cancels, waits_for_check = self.rng.random() < 0.25, self.rng.random() < 0.25
        outcome = ROLLED_BACK if cancels and self.topic == "transaction" else UNKNOWN
        count = self.rng.randint(2, 4) if self.topic == "batch" else 1
        numbers = range(len(self.sent), len(self.sent) + count)
        self.sent += [
            Attempt(number, outcome, due=monotonic() + delay, protocol=protocol)
            for number in numbers
        ]
        try:
            follow_up = (self.send_grpc if protocol == "gRPC" else self.send)(numbers, delay)
        except Refused:
            self.record(numbers, REFUSED)
            raise
        self.successes[protocol] += 1
        if outcome == UNKNOWN:
            self.record(numbers, ACKNOWLEDGED)
        if self.topic == "transaction" and not waits_for_check:
            follow_up()
        if self.topic == "timer" and cancels:
            self.record(numbers, UNKNOWN)
            follow_up()
            self.record(numbers, RECALLED)

    def record(self, numbers, outcome):
        for number in numbers:
            self.sent[number].outcome = outcome

    def delay(self):
        delay = self.rng.choice(DELAYS)
        is_long = self.rng.random() < 0.02 and monotonic() + LONG_TIMER < self.load.until
        timer = LONG_TIMER if is_long else delay
        return {"delayed": delay, "timer": timer, "transaction": math.inf}.get(self.topic, 0)

    def properties(self, number, delay):
        pairs = {"UNIQ_KEY": f"{self.topic}{number}"}
        match self.topic:
            case "ordered":
                pairs["__SHARDINGKEY"] = "key"
            case "delayed":
                pairs["DELAY"] = DELAYS.index(delay) + 1
            case "timer":
                pairs["TIMER_DELAY_MS"] = 1000 * delay
            case "transaction":
                pairs.update(TRAN_MSG="true", PGROUP=self.topic)
        return "".join(f"{name}\x01{value}\x02" for name, value in pairs.items())

    def batch_entry(self, number):
        body, text = body_of(self.topic, number), self.properties(number, 0).encode()
        head = struct.pack(">I12xI", 22 + len(body) + len(text), len(body))
        return head + body + struct.pack(">H", len(text)) + text

    def send(self, numbers, delay):
        """Returns a function that recalls the timer or ends the transaction."""
        first, is_batch = numbers[0], len(numbers) > 1
        body = b"".join(map(self.batch_entry, numbers)) if is_batch else body_of(self.topic, first)
        reply, _ = self.remoting.call(
            SEND_BATCH if is_batch else SEND,
            body,
            a=self.topic,
            b=self.topic,
            c="TBW102",
            d=1,
            e=0,
            f=0,
            g=int(1000 * time.time()),
            h=0,
            i=self.properties(first, delay),
            m=str(is_batch).lower(),
        )
        if self.topic == "timer":
            handle = reply.get("recallHandle", "")
            return lambda: self.remoting.call(RECALL, topic=self.topic, recallHandle=handle)
        position = int(reply["msgId"][16:32], 16)
        return lambda: self.end_transaction(first, reply["queueOffset"], position, False)

    def send_grpc(self, numbers, delay):
        """Like `send`."""
        topic, system = {2: self.topic}, {5: 1, 6: GRPC_TYPES.get(self.topic, 1)}
        if self.topic == "ordered":
            system[17] = "key"
        if self.topic == "timer":
            seconds, nanos = divmod(time.time_ns(), 10**9)
            system[11] = {1: seconds + delay, 2: nanos}
        messages = [
            {1: topic, 3: system | {3: f"{self.topic}{number}"}, 4: body_of(self.topic, number)}
            for number in numbers
        ]
        entry = decode(self.grpc.call("SendMessage", {1: messages})[0][2])
        if self.topic == "timer":
            return lambda: self.grpc.call("RecallMessage", {1: topic, 2: entry[5]})
        return lambda: self.grpc.call(
            "EndTransaction", {1: topic, 3: entry[3], 4: 1 if self.decide(numbers[0]) else 2}
        )


class Resolver(Worker):
    """Answers the transaction checks for the half messages of both protocols."""

    COUNTERS = ["answers"]

    def step(self):
        listener = Remoting(self.name, NODES, self.rng)
        heartbeat = {"clientID": self.name, "producerDataSet": [{"groupName": self.topic}]}
        listener.connect()
        with listener.socket:
            listener.socket.sendall(admin.request(HEARTBEAT, json.dumps(heartbeat).encode()))
            while not self.load.is_stopped:
                header, body = admin.receive(listener.socket)
                if header["code"] == CHECK:
                    self.answer(header["extFields"], next(records(body)))

    def answer(self, check, half):
        number = number_of(self.topic, half.body)
        assert number >= 0, f"a check names a message that was never sent: {check}"
        self.end_transaction(number, check["tranStateTableOffset"], check["commitLogOffset"], True)
        self.successes["answers"] += 1


class Puller(Worker):
    """Pulls a topic, or the retry or dead-letter topic that is the worker's name."""

    COUNTERS = ["commits"]
    offset, committed, unknown = 0, 0, ()

    def step(self):
        source = self.name if self.name.startswith("%") else self.topic
        group = self.name.removeprefix("%RETRY%").replace("%DLQ%", "dead-")
        pulled, now = pull(self.remoting, group, source, self.offset, 1000), monotonic()
        for record in pulled:
            assert record.offset == self.offset, f"offset {record.offset}, not {self.offset}"
            number = number_of(self.topic, record.body)
            if group == "retry-pull" and self.fails_on(number):
                self.load.inboxes[f"%RETRY%{group}"].due.setdefault(number, now + DELAYS[0])
                self.remoting.call(
                    SEND_BACK,
                    group=group,
                    offset=record.position,
                    delayLevel=1,
                    maxReconsumeTimes=1,
                )
            # A repeated send-back may store a second copy.
            self.inbox.add(number, now, 0 if self.name.endswith("%retry-pull") else math.inf)
            self.offset += 1
        if self.offset >= self.committed + 4:
            self.commit(consumerGroup=group, topic=source, queueId=0)

    def commit(self, **queue):
        if self.committed:
            stored = int(self.remoting.call(QUERY_OFFSET, **queue)[0]["offset"])
            # A commit with an unknown outcome may take effect behind a later commit.
            assert stored == self.committed or stored in self.unknown, (
                f"the consumer offset is {stored}, but {self.committed} was committed"
            )
        try:
            self.remoting.call(UPDATE_OFFSET, commitOffset=self.offset, **queue)
        except OSError:
            self.unknown += (self.offset,)
            raise
        self.committed = self.offset
        self.successes["commits"] += 1


class Popper(Worker):
    """A POP consumer of the remoting protocol."""

    COUNTERS = ["acknowledgements"]

    def step(self):
        begun, popped, now = monotonic(), self.pop(), monotonic()
        for body, receipt in popped:
            # The broker must deliver an abandoned batch again, and in order if the group asks.
            if self.rng.random() < 0.003:
                return
            number, hidden_until = number_of(self.topic, body), begun + INVISIBLE
            try:
                if not self.fails_on(number):
                    self.acknowledge(receipt)
                    self.successes["acknowledgements"] += 1
                    hidden_until = math.inf
            finally:
                self.inbox.add(number, now, hidden_until)

    def pop(self):
        """Returns the body and the receipt of each popped message."""
        reply, body = self.remoting.call(
            POP,
            accept=[POLLING_TIMEOUT, admin.PULL_NOT_FOUND],
            consumerGroup=self.name,
            topic=self.topic,
            queueId=-1,
            maxMsgNums=32,
            invisibleTime=1000 * INVISIBLE,
            pollTime=1000,
            initMode=0,
            order=str(self.inbox.is_ordered).lower(),
        )
        return [(record.body, (record, reply["popTime"])) for record in records(body)]

    def acknowledge(self, receipt):
        (offset, _, _, topic), pop_ms = receipt
        self.remoting.call(
            ACK,
            consumerGroup=self.name,
            topic=topic,
            queueId=0,
            offset=offset,
            extraInfo=f"{offset} {pop_ms} 0 0 0 soak 0 {offset}",
        )


class Receiver(Popper):
    """A simple consumer of the gRPC protocol."""

    def pop(self):
        request = {
            1: {2: self.name},
            2: {1: {2: self.topic}, 4: {1: "soak"}},
            3: {1: 1, 2: "*"},
            4: 32,
            5: {1: INVISIBLE},
            7: {1: 5},
        }
        parts = self.grpc.call("ReceiveMessage", request, accept=[MESSAGE_NOT_FOUND])
        messages = [decode(part[2]) for part in parts if part[2]]
        return [(message[4], decode(message[3])) for message in messages]

    def acknowledge(self, receipt):
        entry = {1: receipt[3], 2: receipt[12]}
        self.grpc.call("AckMessage", {1: {2: self.name}, 2: {2: self.topic}, 3: entry})
