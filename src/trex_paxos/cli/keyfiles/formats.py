"""Reading and writing files of configuration keys: TOML, JSON, YAML, .env and .properties.

A file maps keys to values. A table in a file stands for the keys that begin with the table's name
and a slash. Values are text: numbers, ``true`` and ``false`` keep their spelling. (The TOML parser
loses the spelling of an integer, so integers in TOML become decimal.) A list becomes JSON text. A
binary value is a table with two entries: ``value``, which is null (TOML: an empty list), and
``value_base64``. :func:`written` writes each key in full, so that every key and value is read back
unchanged.
"""

from __future__ import annotations

import base64
import json
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path, PurePath
from typing import Final, TypeAlias

from trex_paxos.cli.keyfiles import env_properties
from trex_paxos.cli.keyfiles.values import Bare, Table
from trex_paxos.cli.keyfiles.values import FileFaultError as FileFaultError  # noqa: PLC0414
from trex_paxos.core.metadata.commands import CONFIG_KEYS_MAX, KEY_BYTES_MAX, text_or_bytes
from trex_paxos.runtime.system.files import (
    TOO_DEEP,
    check_depth,
    check_toml,
    input_name,
    parser_error,
    read_file,
    syntax_of,
    text_of,
)

FORMATS: Final = ("toml", "json", "yaml")
"""The formats that can be written."""
READ_FORMATS: Final = (*FORMATS, "env", "properties")
TOML_PARTS_MAX: Final = 10 * CONFIG_KEYS_MAX
FILE_BYTES_MAX: Final = 512 << 20
"""Maximum size of a file: twice the largest state, so that an export in base64 fits."""
_SUFFIXES: Final = {f".{each}": each for each in READ_FORMATS} | {".yml": "yaml"}
_ASK_FORMAT: Final = "Specify the format with --format: toml, json, yaml, env or properties"
_JSON_WORD: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?|true|false")
_RESPELLED: Final = re.compile(r"=[ \t]*(\+\d+|0[xob]\w+|[+-]?\d+_[\d_]+|-0)(?![\w.])")
"""Matches a whole number whose spelling the TOML parser does not keep."""
_BYTES: Final = frozenset({"value", "value_base64"})
"""The names in a table that stands for a binary value."""
_ETCD: Final = frozenset({"header", "kvs"})
"""Top-level names in the output of ``etcdctl``."""
_YAML_KEY_CHARS_MAX: Final = 1000
"""YAML reads a longer key only after a question mark."""
_FRAGILE: Final = re.compile(r"\A\s|[ \t](\n|\Z)|\n\n\Z")
"""White space in a multi-line text that an editor may remove, or that YAML treats as syntax."""


Values: TypeAlias = dict[str, str | bytes]
"""Keys and their values, as ``text_or_bytes`` returns them."""


def read_text(file: Path, bytes_max: int = FILE_BYTES_MAX) -> tuple[str, str]:
    """Return the name of ``file`` for messages, and the text. Raises :class:`FileFaultError` if the
    file cannot be read, has more than ``bytes_max`` bytes, or is not text."""
    name = input_name(file)
    try:
        return name, text_of(read_file(file, bytes_max))
    except OSError as error:
        raise FileFaultError(f"{name} cannot be read: {error.strerror or error}") from error
    except ValueError as error:
        raise FileFaultError(f"{name}: {error}") from error


def from_base64(text: object, name: str) -> str | bytes:
    """Decode a value from base64, ignoring white space. ``name`` names the value in messages. The
    result is a string if the bytes are text in UTF-8. Raises :class:`FileFaultError` if ``text`` is
    not base64."""
    try:
        if not isinstance(text, str):
            raise ValueError("it must be text")  # noqa: TRY004 - reported like the other faults
        return text_or_bytes(base64.b64decode("".join(text.split()), validate=True))
    except ValueError as error:
        raise FileFaultError(f"{name} is not valid base64: {error}") from error


def format_of(name: str, text: str) -> str | None:
    """The format of a file, according to ``name``. If the name does not tell: JSON if ``text``
    begins with a brace, which only JSON and YAML can do, and otherwise None.
    """
    path = PurePath(name.lower())
    if known := _SUFFIXES.get(path.suffix):
        return known
    if path.name == ".env" or path.name.startswith(".env."):
        return "env"
    return "json" if text.lstrip().startswith("{") else None


def read(
    text: str,
    format_: str | None,
    name: str,
    *,
    document: int | None = None,
    remark: Callable[[str], None] = lambda _: None,
) -> Values:
    """Parse a file into keys and values. Without ``format_``, see :func:`format_of`. ``document``
    selects one document of a YAML file, counting from 1. ``remark`` gets a message on parts that
    give no key. Raises :class:`FileFaultError` if the text is invalid, or has no such document."""
    format_ = format_ or format_of(name, text)
    empty: list[str] = []
    try:
        documents = _READERS[format_](text) if format_ else [_surely_toml(text)]
        if document is not None:
            if document > len(documents):
                raise FileFaultError(f"it has no document {document}, only {len(documents)}")
            documents = [documents[document - 1]]
        values = _merged(documents, empty)
    except RecursionError as error:
        raise FileFaultError(f"{name}: {TOO_DEEP}") from error
    except ValueError as error:  # includes the parsers' errors
        raise FileFaultError(f"{name}: {parser_error(error, text)}") from error
    if empty:
        remark(
            f"{name}: these tables are empty, so no key is stored for them: {listed(empty)}. To "
            'store one, write "{}" in quotes'
        )
    return values


def _merged(documents: Iterable[object], empty: list[str]) -> Values:
    """The keys and values of all documents. The names of empty tables are appended to ``empty``.
    Raises :class:`FileFaultError` if two documents give one key different values."""
    whole: Values = {}
    for number, document in enumerate(documents, 1):
        found = {} if document is None else unique(_flat(_top(document), "", empty))
        for key, value in found.items():
            if whole.setdefault(key, value) != value:
                raise FileFaultError(
                    f"document {number} gives the key {key!r} a different value than an earlier "
                    "document does. Choose a document with --document N, or put each one under "
                    "its own top-level name"
                )
    return whole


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
            raise FileFaultError(f"the key {key!r} appears twice. Remove one")
        if len(found) == CONFIG_KEYS_MAX:
            raise FileFaultError(f"it has more keys than a cluster can hold: {CONFIG_KEYS_MAX:,}")
        found[key] = value
    return found


def listed(keys: Iterable[str], keys_max: int = 5) -> str:
    """The first few ``keys`` and the number of the others, for a message."""
    keys = list(keys)
    more = len(keys) - keys_max
    return ", ".join(map(repr, keys[:keys_max])) + (f" and {more} more" if more > 0 else "")


def _flat(
    table: Iterable[tuple[str, object]], before: str, empty: list[str]
) -> Iterator[tuple[str, str | bytes]]:
    """The keys and values in ``table``, with ``before`` in front of each key. The names of nested
    tables are joined by "/". The names of empty tables are appended to ``empty``. Raises
    :class:`FileFaultError` for a duplicate name or a key without a value."""
    names = set()
    for name, value in table:
        key = before + name
        if name in names:
            raise FileFaultError(f"the key {key!r} appears twice. Remove one")
        names.add(name)
        match value:
            case str():
                yield key, str(value)
            case Table() | dict():
                pairs = _pairs(value)
                inside = dict(pairs)
                if inside.keys() == _BYTES and len(pairs) == 2 and inside["value"] in (None, []):
                    yield key, from_base64(inside["value_base64"], f"value_base64 of {key!r}")
                elif len(key) > KEY_BYTES_MAX:  # each key in the table would repeat this name
                    raise FileFaultError(
                        f"the key {key[:40]!r}... is too long. The limit is {KEY_BYTES_MAX} bytes"
                    )
                elif pairs:
                    yield from _flat(pairs, f"{key}/", empty)
                else:
                    empty.append(key)
            case None:
                raise FileFaultError(
                    f'the key {key!r} has no value. Write "" for an empty string, or remove the key'
                )
            case _:
                yield key, _json_text(value, key)


def _pairs(table: Table | dict[str, object]) -> Table:
    return Table(table.items()) if isinstance(table, dict) else table


def _json_text(value: object, key: str) -> str:
    """The value of ``key`` as JSON. A number that JSON cannot spell, such as 0755, is a string.
    Raises :class:`FileFaultError` for a date or time, or a duplicate name in a table."""
    match value:
        case Bare() if _JSON_WORD.fullmatch(value):
            return value
        case Bare("True" | "TRUE" | "False" | "FALSE"):
            return value.lower()
        case str() | int() | None:
            return json.dumps(value, ensure_ascii=False)
        case list():
            return f"[{','.join(_json_text(each, key) for each in value)}]"
        case Table() | dict():
            pairs = _pairs(value)
            if len(dict(pairs)) < len(pairs):
                raise FileFaultError(f"a name appears twice in a table of {key!r}. Remove one")
            entries = (f"{_json_text(name, key)}:{_json_text(each, key)}" for name, each in pairs)
            return f"{{{','.join(entries)}}}"
        case _:
            raise FileFaultError(
                f"the value of {key!r} is a date or time, and values are text. Put it in quotes"
            )


# --- reading ------------------------------------------------------------------------------------


def _toml(text: str) -> Table:
    check_toml(text, TOML_PARTS_MAX)
    return Table(tomllib.loads(text, parse_float=Bare).items())


def _surely_toml(text: str) -> Table:
    """Parse a file of unknown format as TOML. Raises :class:`FileFaultError` if the text is not
    TOML, or if another format would read the text differently."""
    try:
        table = _toml(text)
    except ValueError as error:
        raise FileFaultError(
            "the file name does not indicate a format, and it is not TOML: "
            f"{parser_error(error, text)}. {_ASK_FORMAT}"
        ) from error
    try:
        lines = dict(env_properties.env(text))
    except FileFaultError:
        lines = {}
    values = dict(_flat(table, "", [])) if lines else {}
    doubts = [
        key
        for key, value in lines.items()
        if values.get(key) != value and ("." in key or not value.startswith(("[", "{")))
    ]
    if doubts := doubts or _RESPELLED.findall(syntax_of(text)):
        raise FileFaultError(
            f"the file name does not indicate a format, and TOML reads {doubts[0]!r} differently "
            f"from other formats. {_ASK_FORMAT}"
        )
    return table


def _json(text: str) -> object:
    check_depth(text)
    found = json.loads(
        text, object_pairs_hook=Table, parse_int=Bare, parse_float=Bare, parse_constant=Bare
    )
    return _top(found)


def _top(found: object) -> Table:
    names = {name for name, _ in found} if isinstance(found, Table) else set()
    if isinstance(found, Table) and not names >= _ETCD:
        return found
    raise FileFaultError(
        "it must hold one table of keys and values, as `trex config export` writes it. To read an "
        "export from Consul or etcd, use `trex config import`. To store the whole file at one "
        "key, use `trex config put KEY --file FILE`"
    )


def _yaml(text: str) -> list[object]:
    from trex_paxos.cli.keyfiles.yaml_file import documents

    return documents(text)


_READERS: Final[Mapping[str, Callable[[str], list[object]]]] = {
    "toml": lambda text: [_toml(text)],
    "json": lambda text: [_json(text)],
    "yaml": _yaml,
    "env": lambda text: [Table(env_properties.env(text))],
    "properties": lambda text: [Table(env_properties.properties(text))],
}
"""For each format, the function that returns the documents of a file."""


# --- writing ------------------------------------------------------------------------------------


def written(values: Mapping[str, str | bytes], format_: str) -> Iterator[str]:
    """The text of a file, in pieces, from which :func:`read` returns ``values``."""
    if not values:  # a reader would take an empty pipe for a failed export
        yield "# no keys\n" if format_ == "toml" else "{}\n"
    elif format_ == "toml":
        for key, value in values.items():
            yield f"{toml_entry(key, value)}\n"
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
    """``text`` quoted for TOML and YAML: in single quotes, if that avoids backslashes."""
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
    """True if ``text`` should be written as a multi-line string: the text has several lines, and
    nothing that an editor would alter.
    """
    return (
        "\n" in text[:-1]
        and _FRAGILE.search(text) is None
        and text.replace("\n", "").replace("\t", "").isprintable()
    )
