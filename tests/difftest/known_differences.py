"""Intended differences from RocketMQ, in addition to those that difftest.py allows.

docs/protocol.md gives the reason for each difference under the same name.
"""
from types import SimpleNamespace

from difftest import X, deleted

# Differences that difftest.py allows, but that no longer exist.
OBSOLETE = ("heartbeats v2 are not asked for", "SQL92 is not supported", "+ attributes are not checked as far",
            "! 0x01 in a property's value is left out")

# `d` is one difference: the differing field (`key`), both values (RocketMQ's first), the request,
# and the code and remark of quorumlog's response.
INTENDED = {
    "fields of a refusal": lambda d: d.key.startswith("x.") and None in d.values and d.request not in (11, 361) and d.code not in (0, 19, 210),
    "malformed body": lambda d: d.key == "code" and "bad" in d.op and "the body cannot be read" in d.remark,
    "malformed expression": lambda d: d.request == 11 and d.values == (0, 23) and d.op.get("malformed"),
    "topic made again": lambda d: deleted(d.op, d.run),
    "offset in an empty queue": lambda d: d.request == 14 and d.values == (22, 0),
    "position 0": lambda d: d.request == 36 and X(d.op, "offset") == 0 and d.values == (0, 1),
    "outcome unknown": lambda d: d.request == 37 and d.values == ("none", 0) and X(d.op, "commitOrRollback") == 0,
    "first outcome counts": lambda d: d.request == 37 and d.values in ((0, 604), (604, 0), (604, 1)),
    "timer wheel": lambda d: d.key.endswith(("TIMER_ENQUEUE_MS", "TIMER_DEQUEUE_MS")),
    "receipt in a batch": lambda d: d.key == "m.p.POP_CK" and d.values[1] is None,
    "timer overflow": lambda d: d.values == (0, 13) and "9223372036854775807" in d.op.get("p", {}).values(),
    "client's clock": lambda d: d.op.get("bad") in ("bornTime", "pollTime"),
    "start of a filtered pop": lambda d: d.key == "x.startOffsetInfo" and X(d.op, "exp") not in (None, "*"),
    "orderly pop under way": lambda d: X(d.op, "order") == "true" and (d.request == 200052 or d.key == "x.restNum"),
    "changed invisible time": lambda d: d.request == 200053 and d.key == "x.invisibleTime",
    "rest of a filtered pop": lambda d: (d.key in ("x.restNum", "x.hasMsg") or d.request == 200052) and any(X(op, "exp") == "A" for op in d.run.done + [d.op]),
    "limits of a pop": lambda d: d.code == 29 and d.op.get("bad") in ("invisibleTime", "maxMsgNums"),
    "bounds of BETWEEN": lambda d: d.code == 23 and "the lower bound of BETWEEN" in d.remark,
    "no mode": lambda d: d.request == 400 and d.key == "body" and d.values[0] and "mode" not in str(d.values[0]),
    "missing field of a reply": lambda d: d.key == "pushed." + d.op.get("bad", "") or d.key.startswith("pushed.") and "the custom field" in d.remark,
    "queues of a retry topic": lambda d: d.values == (0, 29) and "topicName=%RETRY%" in d.remark,
    "no client id": lambda d: d.request == 400 and d.op.get("bad") == "clientId" and d.values == (None, []),
    "empty expression type": lambda d: d.request in (11, 361) and X(d.op, "expressionType") == "" and d.values == (20, 0),
    "no write queues": lambda d: d.key == "code" and "has no write queues" in d.remark,
    "locks end sooner": lambda d: (d.request == 41 or str(X(d.op, "topic")).startswith("%")) and ended_locks(d.run.done),
    "reply not stored": lambda d: d.request in (324, 325) and d.key == "code" and d.values[0] in (17, 29) and d.code in (0, 1),
    "reset of no queue": lambda d: d.request == 222 and d.code == 29 and d.op.get("bad") == "queueId",
    "deleted group": lambda d: d.request == 15 and d.values == (0, 26) and any(op["c"] == 207 for op in d.run.done),
    "nothing acknowledged": lambda d: d.values == (0, 208) and ("bad" in d.op or "commit:-7" in d.remark),
}


def ended_locks(ops):
    """Whether a client has left, or a topic was deleted, after a lock."""
    codes = [op["c"] for op in ops]
    return 41 in codes and bool({35, 215} & set(codes[codes.index(41):]))


def matcher(is_intended):
    return lambda op, key, theirs, ours, _, reply, run: is_intended(SimpleNamespace(
        op=op, request=op["c"], key=key, values=(theirs, ours), code=reply["code"], remark=run.rb.get("remark") or "", run=run))


MATCHERS = [(name, matcher(is_intended)) for name, is_intended in INTENDED.items()]
