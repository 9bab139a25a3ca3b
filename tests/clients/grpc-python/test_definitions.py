"""Compares the broker's handwritten protocol types with the descriptors of the official client.

The broker may omit messages, fields and enum values. Everything that it defines must be identical.
"""

import re
import unittest
from collections import namedtuple
from pathlib import Path

from google.protobuf import duration_pb2, timestamp_pb2
from google.protobuf.descriptor_pb2 import FieldDescriptorProto
from rocketmq.grpc_protocol import definition_pb2, service_pb2

SRC = Path(__file__).resolve().parents[3] / "src"
FILES = [module.DESCRIPTOR for module in [definition_pb2, service_pb2, duration_pb2, timestamp_pb2]]
MESSAGES = {name: it for file in FILES for name, it in file.message_types_by_name.items()}
ENUMS = {name: it for file in FILES for name, it in file.enum_types_by_name.items()}
SERVICE = service_pb2.DESCRIPTOR.services_by_name["MessagingService"]
ITEM = re.compile(r"prost::(\w+)\)\]\npub (?:struct|enum) (\w+) \{\n(.*?)\n\}", re.DOTALL)
MEMBER = re.compile(r"#\[prost\((.*)\)\]\s+(?:pub (?:r#)?(\w+): (.*)|(\w+)\((.*)\)),")
# `label` is "repeated", "optional" for a field with presence, "oneof NAME", or empty.
Field = namedtuple("Field", "number type label")


def read(*paths):
    return "\n".join((SRC / path).read_text() for path in paths)


def snake_case(name):
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", name).lower()


def official_type(field):
    if field.message_type and field.message_type.GetOptions().map_entry:
        return f"map {', '.join(map(official_type, field.message_type.fields))}"
    kind = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    named = field.message_type or field.enum_type
    return f"{kind} {named.name}" if named else kind


def official_field(field):
    oneof = field.containing_oneof
    # An optional field is the only member of a oneof whose name starts with an underscore.
    if oneof and not oneof.name.startswith("_"):
        label = f"oneof {oneof.name}"
    else:
        label = "repeated" if field.is_repeated else "optional" if field.has_presence else ""
    return Field(field.number, official_type(field), label)


def own_fields(body, oneofs):
    """Yields the names and the fields of a struct, including the alternatives of its oneofs."""
    members = MEMBER.findall(body)
    assert len(members) == body.count("#[prost("), f"cannot parse {body}"
    for attribute, name, rust_type, variant, payload in members:
        (kind, argument), *options = re.findall(r'(\w+)(?: = "([^"]*)")?', attribute)
        options = dict(options)
        if kind == "oneof":
            alternatives = dict(own_fields(oneofs[argument], {}))
            tags = ", ".join(str(field.number) for field in alternatives.values())
            assert options == {"tags": tags}, f"the tags of {argument} are {tags}"
            for alternative, field in alternatives.items():
                yield alternative, field._replace(label=f"oneof {name}")
            continue
        number = int(options.pop("tag"))
        # Any other option, such as `packed`, becomes part of the label and causes a difference.
        label = "repeated" if kind == "btree_map" else " ".join(options)
        innermost = re.findall(r"\w+", rust_type or payload)[-1]
        types = {
            "message": f"message {innermost}",
            "enumeration": f"enum {argument}",
            "btree_map": f"map {argument}",
        }
        yield name or snake_case(variant), Field(number, types.get(kind, kind), label)


def own_values(body):
    lines = [line.strip() for line in body.splitlines() if not line.strip().startswith("//")]
    for line in lines:
        name, number = re.fullmatch(r"(\w+) = (\d+),", line).groups()
        yield name.lower(), int(number)


def official_values(enum):
    """Returns the values by their names without case, underscores and the prefix of the enum."""

    def name(value):
        is_default = value.name.endswith("_UNSPECIFIED")
        return "unspecified" if is_default else value.name.replace("_", "").lower()

    return {name(value): value.number for value in enum.values}


def differences(source):
    """Yields a description of every definition in `source` that the protocol does not have."""
    items = ITEM.findall(source)
    assert len(items) == len(re.findall(r"prost::(?:Message|Oneof|Enumeration)\b", source)) > 0
    oneofs = {name: body for kind, name, body in items if kind == "Oneof"}
    for kind, name, body in items:
        if kind == "Oneof":
            assert f'oneof = "{name}"' in source, f"no message uses {name}"
        elif name not in (MESSAGES if kind == "Message" else ENUMS):
            yield f"{name} is unknown"
        else:
            if kind == "Message":
                own = own_fields(body, oneofs)
                official = {field.name: official_field(field) for field in MESSAGES[name].fields}
            else:
                own, official = own_values(body), official_values(ENUMS[name])
            for member, definition in own:
                if definition != official.get(member):
                    yield f"{name}.{member} is {definition}, but should be {official.get(member)}"


class DefinitionsTest(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.source = read("protocol/src/grpc/definition.rs", "protocol/src/grpc/service.rs")

    def test_messages_and_enums(self):
        self.assertEqual([], list(differences(self.source)))

    def test_the_comparison_finds_each_kind_of_mistake(self):
        known = set(differences(self.source))
        for right, wrong in [
            ('int64, tag = "4"', 'int64, tag = "9"'),
            ('int64, tag = "4"', 'sint64, tag = "4"'),
            ('string, optional, tag = "1"', 'string, tag = "1"'),
            ('string, repeated, tag = "2"', 'string, tag = "2"'),
            ('"MessageType", repeated', '"MessageType", repeated, packed = "false"'),
            ('enumeration = "Permission"', 'enumeration = "Encoding"'),
            ('"string, string"', '"string, bytes"'),
            ("born_timestamp: Option<Timestamp>", "born_timestamp: Option<Duration>"),
            ("pub born_host:", "pub birth_host:"),
            ("pub struct Digest ", "pub struct Checksum "),
            ("Publishing(Publishing)", "Publishing(Subscription)"),
            ("HaNotAvailable = 50002", "HaNotAvailable = 50003"),
            ("HaNotAvailable = 50002", "NoQuorum = 50002"),
        ]:
            self.assertTrue(right in self.source, f"the source lacks {right}")
            self.assertTrue(set(differences(self.source.replace(right, wrong))) - known, wrong)

    def test_methods(self):
        table = re.search(
            r"unary! \{\n(.*?)\n +_ => Err", read("broker/src/server/grpc/methods.rs"), re.DOTALL
        )[1]
        # RocketMQ's proxy does not serve these methods either.
        omitted = {"PullMessage", "UpdateOffset", "GetOffset", "QueryOffset"}
        served = re.findall(r'"(\w+)"(?:, \w+)? =>', table)
        self.assertEqual(sorted(set(SERVICE.methods_by_name) - omitted), sorted(served))
        unary = []
        for name, module, handler in re.findall(r'"(\w+)", \w+ => (?:(\w+)::)?(\w+);', table):
            source = read(f"broker/src/server/grpc/{module or 'methods'}.rs")
            response = re.search(rf"fn {handler}\([^{{]*-> Result<(?:grpc::)?(\w+)", source)[1]
            unary.append((name, response))
        expected = [
            (it.name, it.output_type.name)
            for it in SERVICE.methods
            if it.name not in omitted and not it.server_streaming
        ]
        self.assertEqual(sorted(expected), sorted(unary))
        self.assertIn(f'"/{SERVICE.full_name}/"', read("protocol/src/grpc.rs"))
