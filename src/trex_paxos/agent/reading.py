"""Reads the agent's configuration from a file or directory.

Each mistake is raised as a ``ConfigError`` that identifies the file and the key.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import socket
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import UnionType
from typing import Any, Final, get_args, get_origin

import msgspec

from trex_paxos.agent import for_proxies
from trex_paxos.agent.control import check_name
from trex_paxos.agent.settings import (
    DnsTable,
    FileTable,
    MemberSettings,
    MemberTable,
    Settings,
    TopTable,
)
from trex_paxos.client.holding.probes import parse_url
from trex_paxos.core.addresses import is_loopback, split_port
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.request_errors import Rejected
from trex_paxos.core.stream.roster import NAME_BYTES_MAX
from trex_paxos.runtime.output.durations import seconds_in
from trex_paxos.runtime.system.files import how_to_read, read_regular, text_of
from trex_paxos.runtime.system.paths import is_dir

_FORMS: Final[dict[object, str]] = {
    str: "a quoted string",
    int: "a whole number",
    bool: "true or false",
    float: 'a duration, such as "5s"',
    UnionType: "a whole number or a quoted string",
    dict: 'a table of strings, such as { name = "value" }',
    tuple: "a list of whole numbers",
    tuple[str, ...]: 'a list of strings, such as ["a", "b"]',
}


def read_settings(path: Path) -> Settings:
    """The settings in the file ``path``, or in each ``*.toml`` of that folder."""
    with errors_at(str(path)):
        settings = Settings(default_name())
        files = files_of(path)
    for file in files:
        with errors_at(str(file)):
            _add(settings, file)
    if for_proxies.is_for_proxies():
        for_proxies.check_limits(settings, path)
    if settings.http_write and settings.http_write == settings.http:
        place = f"{settings.places['http']}: http"
        raise ConfigError(f"{place}: the socket of http_write serves lookups too. Omit `http`")
    if settings.dns and split_port(settings.http) in map(split_port, settings.dns.listen):
        place = f"{settings.places['dns']}: dns: listen"
        raise ConfigError(
            f"{place}: {settings.http} is already used by the `http` setting. Choose another port"
        )
    return settings


def default_name() -> str:
    """The name of an agent whose files give none. The two units of one machine get two names."""
    name = for_proxies.NAME if for_proxies.is_for_proxies() else TopTable().name
    return _expanded(name)[:NAME_BYTES_MAX]


def files_of(path: Path) -> list[Path]:
    """The files that the agent of ``path`` reads."""
    if is_dir(path):  # editors keep their drafts and locks in hidden files
        return [each for each in sorted(path.iterdir()) if each.match("[!.]*.toml")]
    return [path]


@contextmanager
def errors_at(place: str) -> Iterator[None]:
    """Raise the block's errors as :class:`ConfigError`, with ``place`` before their text."""
    try:
        yield
    except (ValueError, RecursionError, Rejected) as error:
        raise ConfigError(f"{place}: {error}") from error
    except PermissionError as error:
        raise ConfigError(f"{place}: {error.strerror}. {how_to_read(Path(place))}") from error
    except OSError as error:
        raise ConfigError(f"{place} cannot be read: {error.strerror or error}") from error


def guess_name(path: Path) -> str:
    """The agent's name, as far as the faulty file or folder ``path`` shows it. Else the default."""
    files = sorted(path.glob("[!.]*.toml")) if os.path.isdir(path) else [path]  # noqa: PTH112
    for file in files:
        with suppress(OSError, ValueError):
            # Not text_of: the fault may be a single byte that is not UTF-8.
            text = read_regular(file)[0].decode("utf-8-sig", errors="replace")
            top = re.split(r"(?m)^\s*\[", text)[0]
            if line := re.search(r"(?m)^\s*name\s*=[^\r\n]*", top):
                return _table(TopTable, tomllib.loads(line[0])).name[:NAME_BYTES_MAX]
    return default_name()


def _parsed(file: Path) -> dict[str, Any]:
    text = text_of(read_regular(file)[0])
    if not text.strip():  # a failed copy must not deregister all members
        raise ValueError("the file is empty. If that is intended, add a comment to it")
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"the file is not valid TOML: {error}") from error


def _add(settings: Settings, file: Path) -> None:
    def claim(what: str) -> None:
        if what in settings.places:
            raise ValueError(f"{what} is already in {settings.places[what]}. Keep only one")
        settings.places[what] = str(file)

    keys, folder = _parsed(file), file.absolute().parent
    settings.digest = hashlib.sha256(f"{settings.digest} {keys!a}".encode()).hexdigest()
    members, files = _take_tables(keys, "members"), _take_tables(keys, "files")
    if "dns" in keys:
        claim("dns")
        with errors_at("dns"):
            if not isinstance(keys["dns"], dict):
                raise ConfigError("it must be a single table that begins with [dns]")
            settings.dns = _table(DnsTable, keys.pop("dns"))
    top = _table(TopTable, keys)
    for key in keys:
        claim(key)
    if top.http:
        settings.http = _local_address(top.http, folder)
    if top.http_insecure:
        settings.http_insecure = True
    if top.http_write:
        settings.http_write = _socket_address(top.http_write, folder)
    if top.store:
        settings.store = folder / top.store
    if "history" in keys:
        settings.history = top.history
    if "name" in keys:
        if len(top.name.encode()) > NAME_BYTES_MAX:
            raise ValueError(
                f"name: the value is longer than {NAME_BYTES_MAX} bytes. Choose a shorter name"
            )
        settings.name = top.name
    for name, given in members.items():
        claim(f"members.{name}")
        with errors_at(f"members.{name}"):
            check_name(name)
            member = _table(MemberTable, given)
            claim(f"the id {member.id!r}")
            values = json.dumps({key: getattr(member, key) for key in given}, sort_keys=True)
            digest = hashlib.sha256(values.encode()).hexdigest()[:16]
            options = member.options(folder)
            settings.members[name] = MemberSettings(options, member.ring or None, digest)
    for name, given in files.items():
        claim(f"files.{name}")
        with errors_at(f"files.{name}"):
            settings.files[name] = _table(FileTable, given).options(folder)
            claim(f"the file {os.path.realpath(settings.files[name].to)}")


def _take_tables(keys: dict[str, Any], kind: str) -> dict[str, dict[str, Any]]:
    tables = keys.pop(kind, {})
    if not isinstance(tables, dict) or not all(isinstance(each, dict) for each in tables.values()):
        raise ValueError(f"{kind}: each entry must be a named table that begins with [{kind}.NAME]")
    return tables


def _socket_address(address: str, folder: Path) -> str:
    if not address.startswith("unix:") or address == "unix:":
        raise ValueError(
            f"http_write: {address!r} is not a Unix socket. Use unix:PATH, because every local "
            "user could write through a port"
        )
    return _local_address(address, folder)


def _local_address(address: str, folder: Path) -> str:
    if address.startswith("unix:") and address != "unix:":
        return f"unix:{folder / address.removeprefix('unix:')}"
    host, port = split_port(address) or ("", 0)
    if host == "localhost":
        return f"127.0.0.1:{port}"
    if not is_loopback(host):
        raise ValueError(
            f"http: {address!r} is not a loopback address with a port. Use 127.0.0.1:8270 or "
            "unix:PATH. To serve other machines, use trex-listener"
        )
    return address


def _table[Table: msgspec.Struct](kind: type[Table], given: dict[str, Any]) -> Table:
    fields = {each.name: each for each in msgspec.structs.fields(kind)}
    values = {}
    for key, value in given.items():
        with errors_at(key):
            if key not in fields:
                raise ValueError(f"there is no such key. {_advice(key, kind)}")
            values[key] = _value(value, fields[key].type)
    for key, field in fields.items():
        if field.required and key not in given:
            raise ValueError(f"the key {key} is missing. Add it")
    return kind(**values)


def _advice(key: str, kind: type[msgspec.Struct]) -> str:
    from difflib import get_close_matches

    known = [*kind.__struct_fields__, *(("members", "files", "dns") if kind is TopTable else ())]
    if key in TopTable.__struct_fields__:
        return f"Put it above the first table, or use one of: {', '.join(known)}"
    if nearest := get_close_matches(key.lower(), known, n=1):
        return f"Did you mean {nearest[0]}?"
    return f"Use one of: {', '.join(known)}"


def _value(value: object, hint: object) -> object:
    kind, *extras = get_args(hint) if hasattr(hint, "__metadata__") else [get_origin(hint) or hint]
    if isinstance(value, str) and not value.strip():
        raise ValueError("the value is empty. Set a value, or omit the key")
    if isinstance(value, dict):
        value = {key: _expanded(v) if isinstance(v, str) else v for key, v in value.items()}
    elif isinstance(value, list) and hint == tuple[str, ...]:
        value = [_value(each, str) for each in value]
    elif isinstance(value, str) and "shell" not in extras:
        value = _expanded(value)
        if value != value.strip() or not value.isprintable():
            raise ValueError(
                f"{value!a} has a leading or trailing space, or a non-printable character. Remove "
                "it"
            )
    if "url" in extras:
        parse_url(str(value))
    if kind is float:
        value = seconds_in(str(value))
    try:
        return msgspec.convert(value, hint, strict=False)  # a variable gives a number as text
    except msgspec.ValidationError as error:
        limit = re.search(r"[<>]=? \d+", str(error))
        form = f"a value {limit[0]}" if limit else _FORMS.get(hint, _FORMS[kind])
        raise ValueError(f"{value!r:.100} is not valid here. Use {form}") from error


def _expanded(text: str) -> str:
    def value_of(found: re.Match[str]) -> str:
        if found[0] == "$$":
            return "$"
        if not (name := found[1]):
            raise ValueError(
                f"{text!r} contains an ambiguous $. Write ${{NAME}} for a variable, or $$ for a "
                "dollar sign"
            )
        default = socket.gethostname().partition(".")[0] if name == "HOSTNAME" else ""
        if value := os.environ.get(name) or default:
            return value
        raise ValueError(f"the variable {name} is missing or empty. Set it before the agent starts")

    return re.sub(r"\$(?:\{(\w+)\}|[$\w{(])", value_of, text)
