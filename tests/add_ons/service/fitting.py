"""Whether a value fits its JSON schema."""

from __future__ import annotations

import json

import msgspec
from jsonschema_rs import Draft202012Validator

from trex_paxos.core.metadata import calls


def value_of(local, request, kind):
    result = calls.decode_call_result(local.machine.query(calls.encode_request(request)))
    return msgspec.msgpack.decode(result.value, type=kind)


def parsed(local, method, body):
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    return value_of(local, calls.ServiceParseJson(method, body), calls.ParsedCall)


def fits(local, method, part, value):
    report = value_of(local, calls.ServiceSchema(), calls.SchemaReport)
    schema = getattr(report.methods[method], part) | {"components": {"schemas": report.components}}
    return Draft202012Validator(schema).is_valid(value)
