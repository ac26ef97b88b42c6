"""The manual's excerpt agrees with the .proto files, and the SDK calls nothing deprecated."""

import re

from google.protobuf import descriptor_pool
from google.protobuf.descriptor_pb2 import FieldDescriptorProto
from tests.manual import FENCE, section

from tallystick.transport import nodes

POOL = descriptor_pool.Default()


def test_the_excerpt_for_other_languages_has_the_real_fields():
    excerpt = dict(FENCE.findall(section("reference/grpc.md", "Connect")))["proto"]
    messages = re.findall(r"message (\w+) \{(.*?)\}", excerpt, re.DOTALL)
    assert messages
    for message, body in messages:
        real = POOL.FindMessageTypeByName(f"tallystick.v1.{message}")
        for kind, name, number in re.findall(r"(\w+) (\w+) = (\d+);", body):
            field = real.fields_by_name[name]
            scalar = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
            assert kind == (field.message_type.name if field.message_type else scalar)
            assert int(number) == field.number


def test_the_sdk_calls_no_deprecated_rpc():
    paths = [each.path for each in vars(nodes).values() if isinstance(each, nodes.ReadMethod)]
    methods = [POOL.FindMethodByName(path[1:].replace("/", ".")) for path in paths]
    assert methods
    assert [each.name for each in methods if each.GetOptions().deprecated] == []
