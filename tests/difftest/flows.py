"""Generates sequences of requests for transactions, timers, POP, SQL92, replies, relays, resets, heartbeat v2 and tools.

Operations are those of difftest.py. `@reply:N:FIELD` is a field of the reply to operation N, `@receipt:N` the receipt of what it popped.
"""
import json
import random

QUEUE = {"consumerGroup": "$G0", "topic": "$T0", "queueId": 0}
POLL = dict(QUEUE, pollTime=0, bornTime="@now:0")
RECEIPT = dict(QUEUE, extraInfo="", offset=0)
FIELDS = {
    37: {"producerGroup": "$P", "topic": "$T0", "tranStateTableOffset": 0, "commitLogOffset": 0, "commitOrRollback": 8, "msgId": "X"},
    46: {}, 400: {}, 401: {}, 200151: {},
    202: {"topic": "$T0"}, 300: {"topic": "$T0"}, 351: {"topic": "$T0"},
    203: {"consumerGroup": "$G0"}, 204: {"producerGroup": "$P"},
    207: {"groupName": "$G0", "cleanOffset": "true"},
    208: {"consumerGroup": "$G0", "topic": "$T0"},
    321: {"topic": "$T0", "queueId": 0, "index": 0, "count": 2},
    222: {"topic": "$T0", "group": "$G0", "timestamp": 0, "isForce": "true", "queueId": -1, "offset": -1},
    223: {"topic": "$T0", "group": "$G0"},
    307: {"consumerGroup": "$G0", "clientId": "$C0", "jstackEnable": "false"},
    309: {"consumerGroup": "$G0", "clientId": "$C0", "msgId": "X"},
    370: {"producerGroup": "$P", "topic": "$T0", "recallHandle": ""},
    200050: dict(POLL, maxMsgNums=2, invisibleTime=600000, initMode=0),
    200051: RECEIPT,
    200052: dict(QUEUE, maxMsgNums=32),
    200053: dict(RECEIPT, invisibleTime=600000),
    200054: POLL,
}
BAD_NUMBERS = [None, "abc", "", "1.0", "-1", "-9", "2147483647", "9223372036854775807", "99999999999999999999"]
BAD_TEXTS = [None, "", "$none", "$ b", "$" + "x" * 300]


class Sequence:
    """A sequence of related requests, on one topic with one queue and one group."""

    def __init__(self, seed, defaults):
        self.random, self.defaults, self.ops = random.Random(seed), defaults, []
        self.add(17, {"readQueueNums": 1, "writeQueueNums": 1})
        self.pick(self.sql, self.transactions, self.timers, self.pops, self.pops, self.members, self.relays, self.resets, self.tools)()

    def pick(self, *choices):
        return self.random.choice(choices)

    def times(self, least, most):
        return range(self.random.randint(least, most))

    def add(self, code, fields=None, **more):
        self.ops.append({"n": len(self.ops), "c": code, "x": fields or {}, **more})
        return len(self.ops) - 1

    def maybe_bad(self, code, fields=None, **more):
        """One request in ten has a field that is missing, non-numeric, negative or huge."""
        if self.random.random() < 0.1:
            name, usual = self.pick(*self.defaults(code).items())
            value = self.pick(*(BAD_NUMBERS if isinstance(usual, int) or name == "bornTime" else BAD_TEXTS))
            fields, more = {**(fields or {}), name: value}, dict(more, bad=name)
        return self.add(code, fields, **more)

    def with_body(self, code, body):
        if self.random.random() < 0.1:
            name = self.pick(*body)
            return self.add(code, raw=json.dumps({**body, name: self.pick(None, "", "$none")}), bad=name)
        return self.add(code, raw=json.dumps(body))

    def send(self):
        values = (None, "1", "2", "5", "-3", "1.5", "abc", "true", "5000000000")
        return self.add(310, p={"TAGS": self.pick("A", "B"), "a": self.pick(*values), "b": self.pick(*values)})

    def expression(self, depth=2):
        if depth and self.random.random() < 0.6:
            form = self.pick("{} AND {}", "{} or {}", "({}) AND ({})", "NOT ({})")
            return form.format(self.expression(depth - 1), self.expression(depth - 1))
        number, no = self.pick("1", "2", "-3", "1.5", "2e0", "4000000000", "b"), self.pick("", "NOT ")
        return self.pick("a ", "a ", "b ", "TAGS ") + self.pick(
            f"{self.pick('=', '<>', '<', '<=', '>', '>=')} {number}", self.pick("= 'abc'", "<> '1'", "= TRUE", "<> false", ""),
            f"IS {no}NULL", f"{no}IN ('1', 'A')", f"{no}BETWEEN 1 AND {number}",
            f"{no}{self.pick('CONTAINS', 'STARTSWITH', 'ENDSWITH')} '{self.pick('5', 'a', '')}'")

    def sql(self):
        for _ in self.times(6, 10):
            self.send()
        for _ in self.times(8, 14):
            malformed = self.pick("a >", "a > 'x'", "(a = 1", "a IN (1)", "a = NULL", "5", "*", "a = 'x", "a != 1")
            text, kind = self.pick(malformed, *[self.expression()] * 7), self.pick("XYZ", *["SQL92"] * 20)
            self.with_body(46, {"group": "$G0", "subscriptionData": {"topic": "$T0", "expressionType": kind, "subString": text}})
            self.add(11, {"expressionType": kind, "subscription": text, "maxMsgNums": self.pick(32, 32, 2)}, malformed=text == malformed or kind == "XYZ")

    def transactions(self):
        halves = []
        for _ in self.times(3, 7):
            more = self.pick({}, {}, {"TAGS": "A", "KEYS": "k"}, {"CHECK_IMMUNITY_TIME_IN_SECONDS": self.pick("600", "x", "-1")})
            halves.append(self.add(310, {"sysFlag": self.pick(4, 4, 5, 0)}, p={"TRAN_MSG": "true", "PGROUP": "$P", **more}, waits=1))
        self.add(11)
        self.random.shuffle(halves)
        for half in halves + self.pick([], [], [], halves[:1]):
            self.maybe_bad(37, {"tranStateTableOffset": f"@reply:{half}:queueOffset", "commitLogOffset": f"@pos:{half}",
                                "commitOrRollback": self.pick(8, 8, 8, 8, 12, 12, 0), "fromTransactionCheck": self.pick("true", "false")})
            self.add(self.pick(11, 30))

    def timers(self):
        for _ in self.times(4, 9):
            name, later = self.pick(("TIMER_DELAY_SEC", "3600"), ("TIMER_DELAY_MS", "3600000"), ("TIMER_DELIVER_MS", "@now:3600000"))
            time = self.pick(later, later, self.pick("0", *BAD_NUMBERS))
            timer = self.add(310, p={name: time}, waits=1)
            if time == later:
                self.maybe_bad(370, {"recallHandle": f"@reply:{timer}:recallHandle"})
            self.add(self.pick(11, 30))
        self.add(310, p={"TIMER_DELAY_SEC": "1", "TAGS": "A"}, waits=1)
        self.add("wait", s=4)
        self.add(11)

    def pops(self):
        order = self.pick("false", "false", "true")
        wanted = self.pick({}, {}, {"expType": "TAG", "exp": self.pick("*", "A")}, {"expType": "SQL92", "exp": self.expression(0)})
        for _ in self.times(4, 8):
            for _ in self.times(0, 3):
                self.send()
            queue = {"queueId": self.pick(0, -1), "order": order}
            self.maybe_bad(self.pick(200052, 200054), queue)
            pop = self.maybe_bad(200050, dict(queue, maxMsgNums=self.pick(1, 1, 2, 32), initMode=self.pick(0, 1), **wanted))
            receipt = {"extraInfo": f"@receipt:{pop}", "offset": f"@reply:{pop}:first"}
            code = self.pick(200051, 200051, 200053, 200151)
            if code == 200151:
                ack = {"c": "$G0", "t": "$T0", "q": 0, "r": "0", "b": "AQ==", "it": 600000,
                       "so": f"@reply:{pop}:first", "pt": f"@reply:{pop}:popTime", "rq": f"@reply:{pop}:reviveQid"}
                self.with_body(code, {"brokerName": "$B", "acks": [ack]})
            else:
                self.maybe_bad(code, receipt)

    def members(self):
        self.add(17, dict.fromkeys(("readQueueNums", "writeQueueNums"), self.pick(1, 3, 8)))
        self.add("wait", s=1)
        self.add(105)
        self.send()
        for client in self.times(1, 4):
            for without in [False, self.pick(True, False), True]:
                subscriptions = [] if without else [{"topic": "$T0", "subString": "*", "subVersion": 1}]
                group = {"groupName": "$G0", "messageModel": "CLUSTERING", "consumeType": "CONSUME_PASSIVELY", "subscriptionDataSet": subscriptions}
                self.add(34, k=client, raw=json.dumps({"clientID": f"$C{client}", "heartbeatFingerprint": 7, "withoutSub": without, "consumerDataSet": [group]}))
            self.add(11, {"sysFlag": 0, "subVersion": 1})
            names = {"topic": "$T0", "consumerGroup": "$G0"}
            self.with_body(401, dict(names, mode=self.pick("POP", "PULL"), popShareQueueNum=self.pick(-1, 0, 1, 2, 2147483647)))
            for _ in self.times(2, 4):
                self.with_body(400, dict(names, clientId=self.pick("$C0", f"$C{client}", "$C9"), strategyName=self.pick("AVG", "AVG_BY_CIRCLE"),
                                         messageModel=self.pick("CLUSTERING", "CLUSTERING", "BROADCASTING")))

    def relays(self):
        sent = self.send()
        self.add(34, k=2, hb={"prod": ["$P"]})
        table = '{"consumerTable":{},"messageQueueTable":{{"brokerName":"b","queueId":0,"topic":"t"}:5}}'
        for _ in self.times(10, 20):
            client, code = self.pick("$C0", "$C0", "$C0", "$C1", None), self.pick(324, 325, 307, 309, 223)
            fields = {307: {"clientId": client}, 309: {"clientId": client, "msgId": f"@id:{sent}"}, 223: {"clientAddr": client}}
            self.maybe_bad(code, fields.get(code), p={"REPLY_TO_CLIENT": client, "CORRELATION_ID": "c"}, answer=self.pick([0, table], [0, table], [1, ""]))

    def resets(self):
        sent = [self.send() for _ in self.times(2, 5)]
        self.add(34, hb={})
        for _ in self.times(2, 4):
            where = self.pick({"timestamp": self.pick(0, -1, 2 ** 50, f"@ts:{self.pick(*sent)}")}, {"queueId": 0, "offset": self.pick(0, 1, 2, 99)})
            self.maybe_bad(222, dict(where, isForce=self.pick("true", "false")))
            self.add(15, {"commitOffset": 1})
            self.add(14)
            told = self.add(11, {"queueOffset": self.pick(0, 2)})
            self.add(11, {"queueOffset": f"@reply:{told}:nextBeginOffset"})
            self.add(15, {"commitOffset": 2})
            self.add(14)

    def tools(self):
        attributes = ("", "+message.type=FIFO", "+message.type=X", "-message.type", "+queue.type=SimpleCQ", "+reserve.time=-2",
                      "+lite.topic.expiration=10", "+lite.topic.expiration=43200", "+lite.topic.expiration=43201")
        self.add(34, hb={"prod": ["$P"]})
        for sent in self.times(3, 6):
            self.send()
            self.add(15, {"commitOffset": self.random.randint(0, sent + 1)})
            self.add(17, {"readQueueNums": 1, "writeQueueNums": 1, "attributes": self.pick(*attributes)})
            for _ in self.times(2, 4):
                self.maybe_bad(self.pick(202, 203, 204, 208, 208, 300, 321, 351))
        self.add(207, {"cleanOffset": self.pick("true", "false")})
        self.add(208)
        self.add(15, {"commitOffset": 1})
