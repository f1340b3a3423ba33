"""Reading and writing files of configuration keys in TOML, JSON and YAML.

A file maps keys to values. A table in it stands for the keys that begin with its name and a slash.
Values are text: numbers, ``true`` and ``false`` keep their spelling. (The TOML parser loses the
spelling of an integer, so that becomes decimal.) A binary value is a table with two entries:
``value``, which is null (TOML: an empty list), and ``value_base64``.

:func:`written` writes each key in full, so that every key and value is read back unchanged.
"""

from __future__ import annotations

import base64
import codecs
import json
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import PurePath
from typing import Any, Final, TypeAlias

from trex_paxos.core.metadata.commands import text_or_bytes

FORMATS: Final = ("toml", "json", "yaml")
_SUFFIXES: Final = {".toml": "toml", ".json": "json", ".yaml": "yaml", ".yml": "yaml"}
_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
"""Byte-order marks, and their encodings."""
_BYTES: Final = frozenset({"value", "value_base64"})
"""The names in a table that stands for a binary value."""
_ETCD: Final = frozenset({"header", "kvs"})
"""Top-level names in the output of ``etcdctl``."""
_YAML_NOTHING: Final = frozenset({"", "~", "null", "Null", "NULL"})
_YAML_TEXT: Final = frozenset(
    {None, "!", *(f"tag:yaml.org,2002:{kind}" for kind in ("str", "int", "float", "bool"))}
)
"""Tags of scalars that are kept as they are spelled."""
_YAML_KEY_CHARS_MAX: Final = 1000
"""YAML reads a longer key only after a question mark."""
_FRAGILE: Final = re.compile(r"\A\s|[ \t](\n|\Z)|\n\n\Z")
"""White space in a multi-line text that an editor may remove, or that YAML treats as syntax."""


class FileFaultError(ValueError):
    """A file cannot be read as configuration keys. The message gives the reason and a remedy."""


class Table(tuple[tuple[str, Any], ...]):
    """The names and values of a table, in order. A name may occur twice."""

    __slots__ = ()


Values: TypeAlias = dict[str, str | bytes]
"""Keys and their values, as ``text_or_bytes`` returns them."""


def text_of(data: bytes, name: str) -> str:
    """Decode a file as UTF-8, or by its byte-order mark. ``name`` is its name in messages."""
    encoding = "utf-8"
    for mark, marked in _MARKS:
        if data.startswith(mark):
            data, encoding = data[len(mark) :], marked
            break
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise FileFaultError(
            f"{name}, line {line}: byte {data[error.start]:#04x} is not text in "
            f"{encoding[:6].upper()}. Save the file in UTF-8"
        ) from error


def is_utf_16(data: bytes) -> bool:
    """Whether ``data`` is UTF-16 text with a byte-order mark."""
    try:
        return data[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE) and text_of(data, "") != ""
    except FileFaultError:
        return False


def from_base64(text: object, name: str) -> str | bytes:
    """Decode a value from base64, ignoring white space. ``name`` is its name in messages."""
    try:
        if not isinstance(text, str):
            raise ValueError("it must be text")  # noqa: TRY004 - reported like the other faults
        return text_or_bytes(base64.b64decode("".join(text.split()), validate=True))
    except ValueError as error:
        raise FileFaultError(f"{name} is no base64: {error}") from error


def format_of(name: str, text: str) -> str:
    """The format of a file, by its extension. Without a known one, it is JSON if it begins with a
    brace (TOML never does), and otherwise TOML."""
    known = _SUFFIXES.get(PurePath(name).suffix.lower())
    return known or ("json" if text.lstrip().startswith("{") else "toml")


def read(text: str, format_: str, name: str) -> Values:
    """Parse a file into keys and values. Raises :class:`FileFaultError`."""
    try:
        return unique(_flat(_READERS[format_](text), ""))
    except RecursionError as error:
        raise FileFaultError(f"{name}: its tables are nested too deeply") from error
    except ValueError as error:  # includes the parsers' errors
        raise FileFaultError(f"{name}: {error}") from error


def unique(pairs: Iterable[tuple[str, str | bytes]]) -> Values:
    """The pairs as a dictionary. Raises :class:`FileFaultError` for a duplicate or empty key, and
    for invalid Unicode."""
    found: Values = {}
    for key, value in pairs:
        if not key:
            raise FileFaultError("a key in it is empty. Give it a name")
        try:
            (key if isinstance(value, bytes) else key + value).encode()
        except UnicodeEncodeError as error:
            raise FileFaultError(
                f"the key {key!r} or its value holds half a character (a lone surrogate). Remove it"
            ) from error
        if key in found:
            raise FileFaultError(f"the key {key!r} stands in it twice. Remove one")
        found[key] = value
    return found


def listed(keys: Iterable[str], keys_max: int = 5) -> str:
    """The first few ``keys`` and the number of the others, for a message."""
    keys = list(keys)
    more = len(keys) - keys_max
    return ", ".join(map(repr, keys[:keys_max])) + (f" and {more} more" if more > 0 else "")


def _flat(table: Iterable[tuple[str, object]], before: str) -> Iterator[tuple[str, str | bytes]]:
    names = set()
    for name, value in table:
        key = before + name
        if name in names:
            raise FileFaultError(f"the key {key!r} stands in it twice. Remove one")
        names.add(name)
        match value:
            case str():
                yield key, value
            case bool():
                yield key, str(value).lower()
            case int():
                yield key, str(value)
            case Table() | dict():
                pairs = tuple(value.items()) if isinstance(value, dict) else value
                inside = dict(pairs)
                if inside.keys() == _BYTES and len(pairs) == 2 and inside["value"] in (None, []):
                    yield key, from_base64(inside["value_base64"], f"value_base64 of {key!r}")
                else:
                    yield from _flat(pairs, f"{key}/")
            case None:
                raise FileFaultError(
                    f'the key {key!r} has no value. Write "" for an empty text, or remove the key'
                )
            case list():
                raise FileFaultError(
                    f"the value of {key!r} is a list, and values are text. Put it in quotes"
                )
            case _:
                raise FileFaultError(
                    f"the value of {key!r} is a date or time, and values are text. Put it in quotes"
                )


# --- reading ------------------------------------------------------------------------------------


def _toml(text: str) -> Iterable[tuple[str, object]]:
    try:
        return tomllib.loads(text, parse_float=str).items()
    except tomllib.TOMLDecodeError as error:
        plain = str(error).replace("Cannot overwrite a value", "a key stands in it twice")
        raise FileFaultError(plain) from error


def _json(text: str) -> Iterable[tuple[str, object]]:
    found = json.loads(
        text, object_pairs_hook=Table, parse_int=str, parse_float=str, parse_constant=str
    )
    return _top(found)


def _top(found: object) -> Table:
    if isinstance(found, Table) and not {name for name, _ in found} >= _ETCD:
        return found
    raise FileFaultError(
        "it must hold one table of keys and values, as `trex config export` writes it. What other "
        "programs exported is read by `trex config import`"
    )


def _yaml(text: str) -> Iterable[tuple[str, object]]:
    """The entries of all documents in the file. This uses only the parser's events, so no tag can
    construct an object, scalars keep their spelling, and deep nesting cannot overflow the stack."""
    import yaml

    # Without a final newline, the last value would lose its trailing line break.
    events = yaml.parse(
        text if text.endswith("\n") else f"{text}\n",
        Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader),
    )
    documents: list[object] = []
    open_: list[tuple[type, list[Any]]] = [(list, documents)]
    try:
        for event in events:
            match event:
                case yaml.MappingStartEvent():
                    open_.append((Table, []))
                case yaml.SequenceStartEvent():
                    open_.append((list, []))
                case yaml.MappingEndEvent() | yaml.SequenceEndEvent():
                    kind, parts = open_.pop()
                    if kind is Table:
                        parts = list(zip(parts[::2], parts[1::2], strict=True))
                        if not all(isinstance(name, str) for name, _ in parts):
                            raise FileFaultError(
                                f"line {event.start_mark.line + 1}: a list or table stands where a "
                                "key was expected"
                            )
                    open_[-1][1].append(kind(parts))
                case yaml.ScalarEvent():
                    kind, parts = open_[-1]
                    is_name = kind is Table and len(parts) % 2 == 0
                    parts.append(event.value if is_name else _scalar(event))
                case yaml.AliasEvent():
                    raise FileFaultError(
                        f"line {event.start_mark.line + 1}: *{event.anchor} repeats another part "
                        "of the file. Write the value itself"
                    )
                case _:
                    pass  # where the stream and its documents begin and end
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        where = f"line {mark.line + 1}: " if mark else ""
        raise FileFaultError(f"{where}{error.problem or error.context}") from error
    except yaml.YAMLError as error:
        raise FileFaultError(" ".join(str(error).split())) from error
    whole: list[tuple[str, object]] = []
    for document in documents:
        if document is not None:
            whole += _top(document)
    return whole


def _scalar(event: Any) -> str | None:  # noqa: ANN401 - the package has no types
    if event.tag not in _YAML_TEXT:
        raise FileFaultError(
            f"line {event.start_mark.line + 1}: the type {event.tag} is not known. Values are text"
        )
    is_plain = event.tag is None and not event.style
    return None if is_plain and event.value in _YAML_NOTHING else str(event.value)


_READERS: Final[Mapping[str, Callable[[str], Iterable[tuple[str, object]]]]] = {
    "toml": _toml,
    "json": _json,
    "yaml": _yaml,
}


# --- writing ------------------------------------------------------------------------------------


def written(values: Mapping[str, str | bytes], format_: str) -> Iterator[str]:
    """The text of a file, in pieces, from which :func:`read` returns ``values``."""
    if format_ == "toml":
        for key, value in values.items():
            yield f"{toml_entry(key, value)}\n"
    elif not values:
        yield "{}\n"
    elif format_ == "yaml":
        for key, value in values.items():
            yield f"{_yaml_entry(key, value)}\n"
    else:
        before = "{\n  "
        for key, value in values.items():
            inside = _in_json(value) if isinstance(value, bytes) else quoted(value)
            yield f"{before}{quoted(key)}: {inside}"
            before = ",\n  "
        yield "\n}\n"


def quoted(text: str) -> str:
    """``text`` as a quoted string that is valid in TOML, JSON and YAML. Control characters and
    invisible characters are escaped."""
    inside = json.dumps(text, ensure_ascii=False)
    if inside.isprintable():
        return inside
    return "".join(
        each if each.isprintable() or each > "\uffff" else f"\\u{ord(each):04x}" for each in inside
    )


def _brief(text: str) -> str:
    """``text`` quoted for TOML and YAML: in single quotes, if that saves backslashes."""
    if re.search(r'["\\]', text) and "'" not in text and text.isprintable():
        return f"'{text}'"
    return quoted(text)


def toml_entry(key: str, value: str | bytes) -> str:
    """The lines of one key in TOML."""
    if isinstance(value, bytes):
        encoded = base64.b64encode(value).decode()
        return f'{quoted(key)} = {{ value = [], value_base64 = "{encoded}" }}'
    if _is_rows(value) and "'''" not in value and not value.endswith("'"):
        return f"{quoted(key)} = '''\n{value}'''"
    return f"{quoted(key)} = {_brief(value)}"


def _in_json(value: bytes) -> str:
    """The table for a binary value, valid in both JSON and YAML."""
    return f'{{"value": null, "value_base64": "{base64.b64encode(value).decode()}"}}'


def _yaml_entry(key: str, value: str | bytes) -> str:
    name = quoted(key)
    if len(name) > _YAML_KEY_CHARS_MAX:
        name = f"? {name}\n"
    if isinstance(value, bytes):
        return f"{name}: {_in_json(value)}"
    if not _is_rows(value):
        return f"{name}: {_brief(value)}"
    rows = value.removesuffix("\n").split("\n")
    sign = "|" if value.endswith("\n") else "|-"
    return "\n".join((f"{name}: {sign}", *(row and f"  {row}" for row in rows)))


def _is_rows(text: str) -> bool:
    """Whether to write ``text`` as a multi-line string: it has several lines, and no editor would
    alter it."""
    return (
        "\n" in text[:-1]
        and _FRAGILE.search(text) is None
        and text.replace("\n", "").replace("\t", "").isprintable()
    )
