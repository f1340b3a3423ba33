"""The table of messages and methods, against the descriptors of an etcd client."""

import re
from pathlib import Path

import pytest
from aetcd.rpc import kv_pb2, rpc_pb2

from trex_paxos.etcd.wire import messages

PROTOS = Path("/usr/share/gocode/src/go.etcd.io/etcd/etcdserver")
THEIRS = {**kv_pb2.DESCRIPTOR.message_types_by_name, **rpc_pb2.DESCRIPTOR.message_types_by_name}


def shape(descriptor):
    return descriptor.full_name, [
        (
            field.name,
            field.number,
            field.type,
            field.is_repeated,
            field.containing_oneof and field.containing_oneof.name,
            field.message_type and field.message_type.full_name,
            field.enum_type and [(each.name, each.number) for each in field.enum_type.values],
        )
        for field in descriptor.fields
    ]


def test_each_message_is_as_a_client_has_it():
    for name, kind in messages.CLASSES.items():
        assert getattr(messages, name) is kind
        if name != "Unserved" and not kind.DESCRIPTOR.full_name.startswith(("v3", "grpc")):
            assert shape(kind.DESCRIPTOR) == shape(THEIRS[name])
            assert kind.DESCRIPTOR is not THEIRS[name]


def test_each_method_of_a_client_is_listed():
    for service in rpc_pb2.DESCRIPTOR.services_by_name.values():
        for theirs in service.methods:
            ours = messages.METHODS[f"/{service.full_name}/{theirs.name}"]
            assert ours.streaming == theirs.server_streaming
            if ours.request is not messages.Unserved:
                assert ours.request.DESCRIPTOR.full_name == theirs.input_type.full_name
                assert ours.response.DESCRIPTOR.full_name == theirs.output_type.full_name


@pytest.mark.skipif(not PROTOS.exists(), reason="needs golang-etcd-server-dev")
@pytest.mark.parametrize("package", ["v3lock", "v3election"])
def test_locks_and_elections_are_as_in_the_files_of_etcd(package):
    text = re.sub(r"//.*", "", (PROTOS / f"api/{package}/{package}pb/{package}.proto").read_text())
    found = re.findall(r"message (\w+) \{(.*?)\}", text, re.DOTALL)
    assert found
    for name, body in found:
        ours = [
            (
                field.message_type.name
                if field.message_type
                else {3: "int64", 12: "bytes"}[field.type],
                field.name,
                str(field.number),
            )
            for field in messages.CLASSES[name].DESCRIPTOR.fields
        ]
        assert ours == re.findall(r"(\w+) (\w+) = (\d+);", body)
    for name, stream, path in re.findall(
        r'rpc (\w+).*?returns \((stream)?.*?"/v3/(.*?)"', text, re.DOTALL
    ):
        method = messages.METHODS[f"/{package}pb.{package[2:].title()}/{name}"]
        assert (method.streaming, method.json_paths) == (bool(stream), (path,))
