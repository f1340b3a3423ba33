"""Reading the output of ``consul kv export`` and ``etcdctl get --prefix -w json``.

Both write the keys and values of their store as one JSON document, with the values in base64.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import text_or_bytes
from trex_paxos.dashboard.keyfiles.formats import FileFaultError, Values, listed, unique


class Exported(msgspec.Struct, frozen=True):
    """The contents of an export. ``unnamed`` has the keys that are not UTF-8 text, with those bytes
    escaped. ``remarks`` describes the other system's metadata that TRex does not keep."""

    values: Values
    unnamed: tuple[str, ...]
    remarks: tuple[str, ...]


class _ConsulPair(msgspec.Struct, gc=False):
    key: str
    value: bytes
    flags: int = 0


class _EtcdPair(msgspec.Struct, gc=False):
    key: bytes
    value: bytes = b""
    lease: int = 0


class _EtcdAnswer(msgspec.Struct):
    header: Mapping[str, object]
    kvs: tuple[_EtcdPair, ...] = ()
    more: bool = False


def read(text: str, format_: str, name: str) -> Exported:
    """Parse an export of the system ``format_``. ``name`` is the file's name in messages. Raises
    :class:`FileFaultError`."""
    command, reader = _READERS[format_]
    try:
        return reader(text)
    except msgspec.DecodeError as error:
        raise FileFaultError(
            f"{name} is not what `{command}` writes: {str(error)[:1].lower()}{str(error)[1:]}"
        ) from error
    except FileFaultError as error:
        raise FileFaultError(f"{name}: {error}") from error


def _consul(text: str) -> Exported:
    pairs = msgspec.json.decode(text, type=tuple[_ConsulPair, ...])
    flagged = [pair.key for pair in pairs if pair.flags]
    return _exported(
        ((pair.key.encode(), pair.value) for pair in pairs),
        _remark(flagged, "had flags in Consul, which are not kept"),
    )


def _etcd(text: str) -> Exported:
    answer = msgspec.json.decode(text, type=_EtcdAnswer)
    if answer.more:
        raise FileFaultError(
            "it holds only some of the keys. Write it again, without --limit, so that none is lost"
        )
    leased = [pair.key.decode(errors="replace") for pair in answer.kvs if pair.lease]
    return _exported(
        ((pair.key, pair.value) for pair in answer.kvs),
        _remark(leased, "had a lease in etcd. Here nothing removes them by itself"),
    )


def _exported(pairs: Iterable[tuple[bytes, bytes]], remarks: tuple[str, ...]) -> Exported:
    good: list[tuple[str, str | bytes]] = []
    unnamed = []
    for key, value in pairs:
        try:
            good.append((key.decode(), text_or_bytes(value)))
        except UnicodeDecodeError:
            unnamed.append(key.decode(errors="backslashreplace"))
    return Exported(unique(good), tuple(unnamed), remarks)


def _remark(keys: list[str], what: str) -> tuple[str, ...]:
    return (f"These keys {what}: {listed(keys)}",) if keys else ()


_READERS: Final[Mapping[str, tuple[str, Callable[[str], Exported]]]] = {
    "consul": ("consul kv export", _consul),
    "etcd": ("etcdctl get --prefix -w json", _etcd),
}
FORMATS: Final = tuple(_READERS)
