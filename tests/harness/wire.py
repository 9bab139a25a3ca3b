"""Remoting and gRPC clients that make exactly one attempt for each request.

RocketMQ's libraries retry on their own, which hides whether an attempt was refused.
"""

import socket
import struct
from collections import defaultdict, namedtuple

from . import admin

Record = namedtuple("Record", "offset position body topic")
GRPC_OK = 20000
# Frame types and flags of HTTP/2 (RFC 9113, section 6).
DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4


class Refused(OSError):
    """The request has no effect. After any other OSError, the outcome is unknown."""


def failure(code, remark):
    return (Refused if remark.startswith("[REFUSED]") else OSError)(f"{code}: {remark}")


def records(data):
    """Yields the stored messages in a remoting body, with the fields that the soak compares."""
    for message in admin.decode(data):
        yield Record(message.offset, message.position, message.body, message.topic)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def encode(fields):
    """Encodes a protobuf message from a dictionary by tag. A list is a repeated field."""
    data = b""
    for tag, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                data += varint(tag << 3) + varint(value)
                continue
            if not isinstance(value, bytes):
                value = encode(value) if isinstance(value, dict) else value.encode()
            data += varint(tag << 3 | 2) + varint(len(value)) + value
    return data


def decode(data):
    """Returns the last value of each tag of a protobuf message without fixed-size fields."""
    fields, at = defaultdict(bytes), 0

    def number():
        nonlocal at
        byte, at = data[at], at + 1
        return byte if byte < 128 else byte & 127 | number() << 7

    while at < len(data):
        key, value = number(), number()
        if key & 7 == 2:
            value, at = data[at : at + value], at + value
        fields[key >> 3] = value
    return fields


class Client:
    """A connection that moves to a random node after each failure."""

    def __init__(self, name, hosts, rng):
        self.name, self.hosts, self.rng, self.socket = name, hosts, rng, None

    def connect(self):
        self.socket = socket.create_connection((self.rng.choice(self.hosts), self.PORT), 1)
        self.socket.settimeout(self.TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def close(self):
        if self.socket:
            self.socket.close()
        self.socket = None

    def call(self, *arguments, **fields):
        try:
            if not self.socket:
                self.connect()
            return self.exchange(*arguments, **fields)
        except OSError:
            self.close()
            raise


class Remoting(Client):
    PORT, TIMEOUT = 10911, 4

    def exchange(self, code, body=b"", accept=(), **fields):
        """Returns the fields and the body of a response whose code is 0 or in `accept`."""
        reply, body = admin.exchange(self.socket, code, body, **fields)
        if reply["code"] not in (0, *accept):
            raise failure(reply["code"], reply.get("remark") or "")
        return reply.get("extFields"), body


class Grpc(Client):
    PORT, TIMEOUT = 8081, 7

    def connect(self):
        super().connect()
        self.stream = -1
        self.bodies = {}
        window = self.frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 24))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + window)

    @staticmethod
    def frame(kind, flags, stream, data):
        return struct.pack(">IBI", len(data) << 8 | kind, flags, stream) + data

    def exchange(self, method, request, accept=()):
        """Returns the response messages. The request must fit into one frame of 16 KiB."""
        self.start(method, request)
        _, data = self.response()
        return self.messages(data, accept)

    def start(self, method, request):
        """Sends a request, and returns its stream."""
        self.stream += 2
        self.bodies[self.stream] = b""
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":authority": "soak:8081",
            ":path": f"/apache.rocketmq.v2.MessagingService/{method}",
            "te": "trailers",
            "content-type": "application/grpc",
            "x-mq-client-id": self.name,
        }
        block = "".join(f"\0{len(key):c}{key}{len(text):c}{text}" for key, text in headers.items())
        body = encode(request)
        self.socket.sendall(
            self.frame(HEADERS, END_HEADERS, self.stream, block.encode())
            + self.frame(DATA, END_STREAM, self.stream, struct.pack(">xI", len(body)) + body)
        )
        return self.stream

    @staticmethod
    def messages(data, accept):
        """Decodes a response whose status is OK or in `accept`."""
        messages = []
        while data:
            end = 5 + int.from_bytes(data[1:5], "big")
            messages.append(decode(data[5:end]))
            data = data[end:]
        status = decode(b"".join(message[1] for message in messages))
        if status[1] not in (GRPC_OK, *accept):
            raise failure(status[1], status[2].decode())
        return messages

    def response(self):
        """Returns the stream and the body of the next call that ends."""
        while True:
            word, flags, stream = struct.unpack(">IBI", admin.read_exactly(self.socket, 9))
            kind = word & 255
            data = admin.read_exactly(self.socket, word >> 8)
            if kind == GOAWAY or (kind == RESET and stream in self.bodies):
                raise OSError("the node ended the call")
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(self.frame(kind, ACK, 0, data if kind == PING else b""))
            if kind == DATA and data:
                self.bodies[stream] += data
                self.socket.sendall(self.frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", len(data))))
            if kind in (DATA, HEADERS) and flags & END_STREAM:
                return stream, self.bodies.pop(stream)
