"""Runs difftest.py with the additional request sequences of flows.py. See docs/protocol.md."""
import json
import re
import select
import time

import difftest

import flows
import known_differences

REPLIES, POPS = (324, 325), (200050, 200052)
TOOLS = (202, 203, 204, 208, 300, 321, 351)
plain_defaults, plain_view, plain_gen = difftest.defaults, difftest.view, difftest.gen


def defaults(code):
    return dict(flows.FIELDS[code]) if code in flows.FIELDS else plain_defaults(10 if code in REPLIES else code)


class Side(difftest.Side):
    """Also records response fields, and responds to the broker's requests on connection 2."""

    def __init__(self, *args):
        super().__init__(*args)
        self.replies = {}

    def sym(self, value):
        if isinstance(value, str):
            value = re.sub(r"@receipt:(\d+)", r"@reply:\1:start @reply:\1:popTime 600000 @reply:\1:reviveQid 0 $B 0 @reply:\1:first", value)
            value = re.sub(r"@reply:(\d+):(\w+)", lambda m: self.replies.get(int(m[1]), {}).get(m[2], "-7"), value)
            value = re.sub(r"@now:(\d+)", lambda m: str(int(time.time() * 1000) + int(m[1])), value)
        return super().sym(value)

    def encode(self, op):
        _, fields, body = super().encode(dict(op, c={324: 10, 325: 310}.get(op["c"], op["c"])))
        if op["c"] == 200151:
            body = re.sub(rb'"(so|pt|rq)": "(-?\d+)"', rb'"\1": \2', body)
        return op["c"], fields, body

    def stored(self, op, fields):
        # A pending (delayed, timer or half) message is not expected in its queue.
        super().stored(dict(op, p="DELAY") if "waits" in op else op, fields)

    def finish(self, op, started, wait=None):
        pushed = self.answer(op, started[0]) if "answer" in op else {}
        # RocketMQ may never respond to these requests. A shorter wait for a long poll would fail on a busy machine.
        if wait or op["c"] == 37 and difftest.X(op, "commitOrRollback") not in (8, 12) or op.get("bad") == "pollTime":
            wait = 1
        reply, body = super().finish(op, started, wait)
        fields = self.replies[op["n"]] = dict(reply.get("extFields") or {})
        if fields.get("msgOffsetInfo"):
            fields.update(start=fields["startOffsetInfo"].split()[2], first=re.split("[ ,]", fields["msgOffsetInfo"])[2])
        return dict(reply, pushed=pushed), body

    def answer(self, op, asker):
        client = self.conn(2)
        while client.buf or client.s in select.select([client.s, asker.s], [], [], 6)[0]:
            asked, body = client.read()
            if not asked["flag"]:
                client.write(op["answer"][0], None, op["answer"][1].encode(), flag=1, opaque=asked["opaque"])
                return dict(asked["extFields"], code=asked["code"], body=difftest.records(body)[0]["body"] if op["c"] == 309 else body)
        return {}


def view(side, op, reply, body):
    """Returns a response without times, handles, addresses, and counters that all sequences share."""
    seen = plain_view(side, dict(op, c=11) if op["c"] in POPS else op, reply, body)
    seen.update({"pushed." + name: side.unsym(str(value)) for name, value in reply.get("pushed", {}).items()})
    for name, value in seen.items():
        if re.search(r"popTime|recallHandle|TIMER_(OUT|DELIVER)_MS|pushed\.(msgId|.*Host|storeTimestamp)|\.tx$", name):
            seen[name] = "0" if value == "0" else "some"
        elif name == "x.queueOffset" and "waits" in op or name == "x.reviveQid" and value != "999":
            seen[name] = "some"
        elif name == "pushed.properties":
            seen[name] = sorted(re.sub(r"\d{13}", "", value).split("\x02"))
    if op["c"] == 400 and body:
        given = json.loads(side.unsym(body.decode())).get("messageQueueAssignments")
        seen["body"] = given and sorted(json.dumps(queue, sort_keys=True) for queue in given)
    if op["c"] in TOOLS and body:
        text = re.sub(r'\{"brokerName":[^}]*\}(?=:)', lambda queue: json.dumps(queue[0]), side.unsym(body.decode()))
        text = re.sub(r'(Tps|clientAddr|physicOffset|physicSize)":[^,}]*|(Timestamp)":[1-9]\d*', r'\1\2":"some"', text)
        seen["body"] = json.dumps(json.loads(text), sort_keys=True)
    return seen


class Run(difftest.Run):
    def compare(self, op, theirs, ours):
        found = super().compare(op, theirs, ours)
        # The two brokers still have the same state, so the sequence need not be repeated without this request.
        if "answer" in op or "known: outcome unknown" == self.apart or "queue locks" in str(self.apart) or op["c"] in flows.FIELDS and not {0, 210} & {theirs[0]["code"], ours[0]["code"]}:
            self.apart = None
        return found


difftest.defaults, difftest.view, difftest.Side, difftest.Run = defaults, view, Side, Run
difftest.gen = lambda seed, make: flows.Sequence(seed, defaults).ops if seed % 5 else plain_gen(seed, make)
difftest.READS += (46, 400, 200052, 200054, *TOOLS)
difftest.EXCUSES = [excuse for excuse in difftest.EXCUSES if excuse[0] not in known_differences.OBSOLETE] + known_differences.MATCHERS

if __name__ == "__main__":
    difftest.main()
