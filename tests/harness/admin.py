"""The remoting client of the client suites, the soaks and the benchmarks.

As a program, it creates a topic and a group on the cluster at NAMESRV_ADDR, for clients without an
admin API.

Usage: python3 -m harness.admin NAME [MESSAGE_TYPE [GROUP_SETTINGS_AS_JSON]]
"""

import base64
import hmac
import json
import os
import re
import socket
import ssl
import struct
import sys
from collections import namedtuple

from .waiting import PATIENCE, patiently

SEND = 10
PULL = 11
QUERY_OFFSET = 14
UPDATE_OFFSET = 15
CREATE_TOPIC = 17
GET_RUNTIME_INFO = 28
HEARTBEAT = 34
SEND_BACK = 36
END_TRANSACTION = 37
GET_ROUTE = 105
GET_CLUSTER = 106
CREATE_GROUP = 200
SET_MODE = 401
ELECT_MASTER = 1002
CREATE_USER = 3001
CREATE_ACL = 3006
NO_PERMISSION = 16
PULL_NOT_FOUND = 19
PULL_ELSEWHERE = (20, 21)
IS_RESPONSE = 1
NO_MAJORITY = "in-sync replicas not enough"
# The system flags of a body that is compressed with zlib.
ZLIB = 0x301
Stored = namedtuple("Stored", "queue offset position body topic properties stored_ms")
User = namedtuple("User", "username password")


class Rejected(OSError):
    """A response whose code is not 0."""

    def __init__(self, address, reply):
        super().__init__(f"{address} returned code {reply['code']}: {reply.get('remark')}")
        self.code = reply["code"]


def text_of(value):
    """Formats the value of a field or of a configuration key."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def connect(address, timeout=30):
    """Opens a connection.

    If CLIENT_TLS is set, it uses TLS. It verifies the certificate if CLIENT_CA is set.
    """
    host, port = address.rsplit(":", 1)
    connection = socket.create_connection((host, port), timeout)
    if "CLIENT_TLS" not in os.environ:
        return connection
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if "CLIENT_CA" in os.environ:
        context.load_verify_locations(os.environ["CLIENT_CA"])
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(connection, server_hostname=host)


def request(code, body=b"", opaque=1, user=None, header=None, **fields):
    """Returns the frame of a request. A body that is a dictionary or a list is sent as JSON.

    `user` signs the request, and defaults to the environment's. `header` replaces header fields.
    """
    body = json.dumps(body).encode() if isinstance(body, dict | list) else body
    fields = {name: text_of(value) for name, value in fields.items()}
    user = user or User(os.getenv("QUORUMLOG_ACCESS_KEY"), os.getenv("QUORUMLOG_SECRET_KEY"))
    if user.username:
        fields["AccessKey"] = user.username
        text = "".join(fields[name] for name in sorted(fields)).encode() + body
        signature = hmac.digest(user.password.encode(), text, "sha1")
        fields["Signature"] = base64.b64encode(signature).decode()
    usual = dict(code=code, language="JAVA", version=513, opaque=opaque, extFields=fields)
    header = json.dumps(usual | (header or {})).encode()
    return struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body


def read_exactly(connection, length):
    """Returns the next `length` bytes. Raises OSError if the connection ends before them."""
    data = bytearray()
    while len(data) < length:
        part = connection.recv(length - len(data))
        if not part:
            raise OSError("the connection was closed")
        data += part
    return bytes(data)


def receive(connection):
    """Returns the header and the body of the next frame."""
    length = int.from_bytes(read_exactly(connection, 4), "big")
    frame = read_exactly(connection, length)
    end = 4 + int.from_bytes(frame[1:4], "big")
    return json.loads(frame[4:end]), frame[end:]


def exchange(connection, code, body=b"", **fields):
    """Sends one request, and returns the header and the body of the response."""
    connection.sendall(request(code, body, **fields))
    while True:
        header, body = receive(connection)
        # A broker can notify a consumer of its group's members before it responds.
        if header["flag"] & IS_RESPONSE:
            return header, body


def pipeline(address, requests):
    """Sends a list of (code, fields, body) requests, and returns the response bodies.

    The bodies are in the order of their arrival. Raises OSError if any request fails.
    """
    bodies = []
    with connect(address) as connection:
        for code, fields, body in requests:
            connection.sendall(request(code, body, **fields))
        for _ in requests:
            reply, body = receive(connection)
            if reply["code"] != 0:
                raise Rejected(address, reply)
            bodies.append(body)
    return bodies


def respond(address, code, body=b"", timeout=30, **fields):
    """Sends one request, and returns the header and the body of the response.

    Raises `Rejected` if the request fails, and another OSError without a response.
    """
    with connect(address, timeout) as connection:
        reply, body = exchange(connection, code, body, **fields)
    if reply["code"] != 0:
        raise Rejected(address, reply)
    return reply, body


def call(address, code, body=b"", **fields):
    """Like `respond`, but returns only the body."""
    return respond(address, code, body, **fields)[1]


def query(address, code, body=b"", **fields):
    """Like `call`, but parses the body. RocketMQ does not quote numeric keys."""
    text = call(address, code, body, **fields).decode()
    try:
        return json.loads(text)
    except ValueError:
        return json.loads(re.sub(r"(?<=[{,])(-?\d+):", r'"\1":', text))


def error_of(function, *arguments, **fields):
    """Returns the text of the error of a request, which is empty after a success."""
    try:
        function(*arguments, **fields)
    except OSError as error:
        return str(error) or repr(error)
    return ""


def report(address):
    """Returns the status of a quorumlog group, as the node at `address` sees it."""
    return query(address, GET_RUNTIME_INFO, report="group")


def route(server, topic):
    """Returns the addresses of each broker name in a route, by the text of the broker id."""
    brokers = query(server, GET_ROUTE, topic=topic)["brokerDatas"]
    return {broker["brokerName"]: broker["brokerAddrs"] for broker in brokers}


def master_of(server, topic, name):
    """Returns the master of a broker name in a route. Raises OSError without one."""
    if address := route(server, topic).get(name, {}).get("0"):
        return address
    raise OSError(f"{server} routes {topic} to no master of {name}")


def members(server, name, count, seconds=PATIENCE):
    """Waits until a name server lists `count` members, and returns them with the master first."""

    def attempt():
        broker = query(server, GET_CLUSTER)["brokerAddrTable"].get(name, {})
        addresses = broker.get("brokerAddrs", {})
        assert "0" in addresses and len(addresses) == count, f"{name} has the members {addresses}"
        return [addresses.pop("0"), *addresses.values()]

    return patiently(attempt, seconds)


def master(topic="TBW102", fronts=0):
    """Returns the cluster name and the master's address.

    Raises OSError unless every name server of NAMESRV_ADDR has the route.
    """
    for server in os.environ["NAMESRV_ADDR"].split(";"):
        brokers = query(server, GET_ROUTE, topic=topic)["brokerDatas"]
        if len(brokers) <= fronts:
            raise OSError(f"{server} does not know all {fronts} write fronts")
        # A write front's name is the broker name plus a suffix.
        broker = min(brokers, key=lambda broker: broker["brokerName"])
        if "0" not in broker["brokerAddrs"]:
            raise OSError(f"{server} knows no master of {broker['brokerName']}")
    return broker["cluster"], broker["brokerAddrs"]["0"]


def create_topic(address, topic, queues=4, attributes="", ordered=False):
    """Creates a topic on the broker at `address`."""
    call(
        address,
        CREATE_TOPIC,
        topic=topic,
        defaultTopic="TBW102",
        readQueueNums=queues,
        writeQueueNums=queues,
        perm=6,
        topicFilterType="SINGLE_TAG",
        order=ordered,
        attributes=attributes,
    )


def create_group(address, name, **settings):
    """Creates a consumer group on the broker at `address`."""
    call(address, CREATE_GROUP, {"groupName": name, **settings})


def commit_offset(address, group, topic, offset, queue=0):
    call(
        address, UPDATE_OFFSET, consumerGroup=group, topic=topic, queueId=queue, commitOffset=offset
    )


def consumer_offset(address, group, topic, queue=0):
    reply, _ = respond(address, QUERY_OFFSET, consumerGroup=group, topic=topic, queueId=queue)
    return int(reply["extFields"]["offset"])


def join(address, client, topics, **options):
    """Joins each group in `topics` with its topic, until the returned connection is closed."""
    consumers = []
    for group, topic in topics.items():
        subscription = dict(topic=topic, subString="*", expressionType="TAG", subVersion=1)
        consumers.append(
            dict(
                groupName=group,
                consumeType="CONSUME_PASSIVELY",
                messageModel="CLUSTERING",
                consumeFromWhere="CONSUME_FROM_LAST_OFFSET",
                subscriptionDataSet=[subscription],
            )
        )
    connection = connect(address)
    exchange(connection, HEARTBEAT, dict(clientID=client, consumerDataSet=consumers), **options)
    return connection


def send_fields(topic, flags=0, queue=0, **properties):
    return dict(
        producerGroup="admin",
        topic=topic,
        queueId=queue,
        sysFlag=flags,
        flag=0,
        defaultTopic="TBW102",
        defaultTopicQueueNums=4,
        bornTimestamp=0,
        properties="".join(f"{name}\x01{value}\x02" for name, value in properties.items()),
    )


def send(address, topic, body=b"body", flags=0, queue=0, user=None, timeout=30, **properties):
    """Sends a message, and returns the fields of the response."""
    fields = send_fields(topic, flags, queue, **properties)
    reply, _ = respond(address, SEND, body, timeout, user=user, **fields)
    return reply["extFields"]


def position_of(sent):
    """Returns the position in the commit log that the response to a send names."""
    return int(sent["msgId"][16:32], 16)


def pull_fields(group, topic, offset, count=32, queue=0, wait_ms=0):
    return dict(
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


def consume(address, group, topic, offset=0, count=1):
    """Pulls from queue 0. Commits the next offset, and returns it."""
    reply, _ = respond(address, PULL, **pull_fields(group, topic, offset, count))
    offset = reply["extFields"]["nextBeginOffset"]
    commit_offset(address, group, topic, offset)
    return offset


def decode(records):
    """Yields the messages in a frame's body. The hosts in the records must be IPv4 addresses."""
    start = 0
    while start < len(records):
        size, queue, offset, position, stored_ms, body_size = struct.unpack_from(
            ">I8xI4xqq20xq20xI", records, start
        )
        body_end = start + 88 + body_size
        topic_end = body_end + 1 + records[body_end]
        topic = records[body_end + 1 : topic_end].decode()
        text = records[topic_end + 2 : start + size].decode()
        properties = dict(pair.split("\x01", 1) for pair in text.split("\x02") if pair)
        yield Stored(
            queue, offset, position, records[start + 88 : body_end], topic, properties, stored_ms
        )
        start += size


def read_topic(address, topic, queues=4, gaps=False):
    """Returns all messages of a topic on the broker at `address`, queue after queue.

    With `gaps`, it skips the offsets that a recovery has left unused.
    """
    messages = []
    with connect(address) as connection:
        for queue in range(queues):
            offset = 0
            while True:
                fields = pull_fields("TOOLS_CONSUMER", topic, offset, 1024, queue)
                reply, records = exchange(connection, PULL, **fields)
                if reply["code"] == PULL_NOT_FOUND:
                    break
                if reply["code"] != 0 and not (gaps and reply["code"] in PULL_ELSEWHERE):
                    raise Rejected(address, reply)
                messages += decode(records)
                offset = reply["extFields"]["nextBeginOffset"]
    return messages


def make(name, message_type="NORMAL", settings="{}"):
    """Creates a topic with four queues, and a group of the same name that retries a message once.

    `settings` is a JSON object that overrides fields of the group.
    """
    _, address = master()
    group = {"retryMaxTimes": 1, "consumeMessageOrderly": message_type == "FIFO"}
    create_group(address, name, **group | json.loads(settings))
    topics = [
        (name, 4, f"+message.type={message_type}"),
        (f"%RETRY%{name}", 1, ""),
        (f"%DLQ%{name}", 1, ""),
    ]
    for topic, queues, attributes in topics:
        create_topic(address, topic, queues, attributes)
        patiently(lambda: master(topic))
    return name


if __name__ == "__main__":
    make(*sys.argv[1:])
