"""Messages as JSON, the way that etcd's gateway reads and writes them.

protobuf's own ``json_format`` would drop what is not base64 from a key, and an unknown name of an
enum from a request, silently.
"""

from __future__ import annotations

import base64
import functools
import re
from collections.abc import Iterator
from typing import Final

import msgspec
from google.protobuf.descriptor import FieldDescriptor

from trex_paxos.etcd.rpc import Code, Proto, RpcError
from trex_paxos.etcd.wire.calls import MESSAGE_BYTES_MAX, too_large

JSON_BYTES_MAX: Final = 3 << 20
"""Maximum size of a request as JSON: base64 makes ``MESSAGE_BYTES_MAX`` a third larger."""
JSON_DEPTH_MAX: Final = 96
"""Maximum nesting of objects and arrays. A transaction within another adds three."""
JSON_PARTS_MAX: Final = 131_072
"""Maximum number of brackets, commas and texts in a request."""
_SPACE: Final = re.compile(rb"[ \t\r\n]*")
_MARK: Final = re.compile(rb'[{}\[\]",]')
_TEXT: Final = re.compile(rb'(?:[^"\\]++|\\.)*+', re.DOTALL)
_INTEGER: Final = re.compile(r"-?[0-9]{1,20}")
_LONG: Final = (FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64)


def _invalid(why: str) -> RpcError:
    return RpcError(Code.INVALID_ARGUMENT, why)


class JsonCutter:
    """Finds the requests in a body that arrives piece by piece. Each byte is scanned once."""

    def __init__(self) -> None:
        self._at = self._depth = self._parts = 0
        self._in_text = False

    def cut(self, inbox: bytearray, kind: Proto) -> Proto | None:
        """Remove the first JSON object from ``inbox``, and return it as a message of the type
        ``kind``; None if the object is not whole yet. Raises :class:`RpcError` if the JSON is
        malformed, does not fit ``kind``, or exceeds a limit."""
        if not self._at:
            del inbox[: _end_of(_SPACE, inbox, 0)]
            if inbox and not inbox.startswith(b"{"):
                raise _invalid('a request must be a JSON object, such as {"key": "Zm9v"}')
        is_whole = self._scan(inbox)
        if self._at > JSON_BYTES_MAX:
            text = f"a request has more than {JSON_BYTES_MAX} bytes of JSON (JSON_BYTES_MAX)"
            raise RpcError(Code.RESOURCE_EXHAUSTED, text, "json_bytes")
        if not is_whole:
            return None
        data = inbox[: self._at]
        del inbox[: self._at]
        self._at = self._parts = 0
        try:
            fields = msgspec.json.decode(data)
        except msgspec.DecodeError as error:
            raise _invalid(str(error)) from None
        except UnicodeDecodeError:
            raise _invalid("JSON must be UTF-8; send keys and values in base64") from None
        request = kind()
        _fill(request, fields)
        if len(data) > MESSAGE_BYTES_MAX and request.ByteSize() > MESSAGE_BYTES_MAX:
            raise too_large(request.ByteSize())
        return request

    def _scan(self, inbox: bytearray) -> bool:
        """Scan on to the end of the request, or of ``inbox``. Returns True if the request has
        ended. Raises :class:`RpcError` above JSON_DEPTH_MAX or JSON_PARTS_MAX."""
        while True:
            if self._in_text:
                self._at = _end_of(_TEXT, inbox, self._at)
                if inbox[self._at : self._at + 1] != b'"':
                    return False
                self._at, self._in_text = self._at + 1, False
            found = _MARK.search(inbox, self._at)
            if found is None:
                self._at = len(inbox)
                return False
            mark, self._at = found[0], found.end()
            self._in_text = mark == b'"'
            self._depth += (mark in b"{[") - (mark in b"}]")
            self._parts += 1
            if self._depth > JSON_DEPTH_MAX:
                raise _invalid(f"JSON is nested more than {JSON_DEPTH_MAX} deep (JSON_DEPTH_MAX)")
            if self._parts > JSON_PARTS_MAX:
                raise _invalid(f"JSON has more than {JSON_PARTS_MAX} parts (JSON_PARTS_MAX)")
            if not self._depth:
                return True


def _end_of(pattern: re.Pattern[bytes], data: bytearray, at: int) -> int:
    found = pattern.match(data, at)
    return found.end() if found else at


@functools.cache
def _fields_of(descriptor: Proto) -> dict[str, Proto]:
    return {name: field for field in descriptor.fields for name in (field.json_name, field.name)}


def _fill(message: Proto, given: object) -> None:
    """Set the fields of ``message`` that the JSON value ``given`` names. Unknown names and nulls
    are ignored. Raises :class:`RpcError` for a value of the wrong type."""
    if not isinstance(given, dict):
        raise _invalid(f"a {message.DESCRIPTOR.name} must be a JSON object")
    message.SetInParent()
    fields = _fields_of(message.DESCRIPTOR)
    for name, value in given.items():
        field = fields.get(name)
        if field is None or value is None:
            continue
        try:
            _set(message, field, value)
        except ValueError:
            raise _invalid(f"{name} must be {_expected(field)}") from None


def _is_repeated(field: Proto) -> bool:
    if hasattr(field, "is_repeated"):  # protobuf 6 has added this name, and 7 has removed `label`
        return bool(field.is_repeated)
    return bool(field.label == FieldDescriptor.LABEL_REPEATED)


def _set(message: Proto, field: Proto, value: object) -> None:
    if not _is_repeated(field):
        if field.message_type is None:
            setattr(message, field.name, _scalar(field, value))
        else:
            _fill(getattr(message, field.name), value)
        return
    if not isinstance(value, list):
        raise _invalid(f"{field.name} must be a JSON array")
    items = getattr(message, field.name)
    for item in value:
        if field.message_type is None:
            items.append(_scalar(field, item))
        else:
            _fill(items.add(), item)


def _scalar(field: Proto, value: object) -> object:
    """``value`` in the form that protobuf takes for ``field``. Raises :class:`ValueError` if the
    value does not fit the field's type."""
    if isinstance(value, bool):
        if field.type == field.TYPE_BOOL:
            return value
    elif isinstance(value, int):
        if field.type in _LONG or (field.enum_type is not None and abs(value) < 1 << 31):
            return value
    elif isinstance(value, str):
        if field.type == field.TYPE_BYTES:
            return base64.b64decode(_standard(value), validate=True)
        if field.type == field.TYPE_STRING:
            return value
        if field.type in _LONG and _INTEGER.fullmatch(value):
            return int(value)
        if (
            field.enum_type is not None
            and value.isidentifier()
            and value in field.enum_type.values_by_name
        ):
            return field.enum_type.values_by_name[value].number
    raise ValueError(field.name)


def _standard(text: str) -> str:
    """Convert base64 of either alphabet to the standard alphabet, without the line ends that
    ``base64`` adds."""
    return text.replace("-", "+").replace("_", "/").replace("\n", "").replace("\r", "")


def _expected(field: Proto) -> str:
    if field.enum_type is not None:
        return "one of " + ", ".join(value.name for value in field.enum_type.values)
    kinds = {
        field.TYPE_BYTES: "a text in base64, with its padding",
        field.TYPE_STRING: "a text",
        field.TYPE_BOOL: "true or false",
    }
    return kinds.get(field.type, "a whole number of 64 bits")


def as_json(message: Proto) -> dict[str, object]:
    """``message`` for ``msgspec.json.encode``, which writes bytes in base64."""
    fields: dict[str, object] = {}
    for field, value in message.ListFields():
        name, write, is_repeated = _writer(field)
        fields[name] = list(map(write, value)) if is_repeated else write(value)
    return fields


def json_pieces(message: Proto) -> Iterator[bytes]:
    """The JSON of ``message``, in pieces with at most one key and its value each."""
    if message.DESCRIPTOR.name == "KeyValue":
        yield msgspec.json.encode(as_json(message))
        return
    yield b"{"
    for at, (field, value) in enumerate(message.ListFields()):
        name, write, is_repeated = _writer(field)
        yield b'%s"%s":%s' % (b"," * (at > 0), name.encode(), b"[" * is_repeated)
        for number, item in enumerate(value if is_repeated else (value,)):
            yield b"," * (number > 0)
            yield from json_pieces(item) if write is as_json else [msgspec.json.encode(write(item))]
        yield b"]" * is_repeated
    yield b"}"


@functools.cache
def _writer(field: Proto) -> tuple[str, Proto, bool]:
    write: Proto = str if field.type in _LONG else lambda value: value
    if field.message_type is not None:
        write = as_json
    elif field.enum_type is not None:
        names = {value.number: value.name for value in field.enum_type.values}
        write = lambda number: names.get(number, number)  # noqa: E731
    return field.name, write, _is_repeated(field)
