"""Reading the output of ``consul kv export`` and ``etcdctl get --prefix -w json``.

Both write their keys and values as one JSON document, with the values in base64.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from trex_paxos.cli.keyfiles.bulk import skipped_note
from trex_paxos.cli.keyfiles.formats import FileFaultError, Values, listed, unique
from trex_paxos.core.metadata.commands import BYTES_PREFIX, text_or_bytes
from trex_paxos.runtime.system.files import TOO_DEEP, parser_error

_LOCK_FLAGS: Final = (0x2DDCCBC058A50C18, 0xE0F69A2BAA414DE0)
"""The flags with which Consul's client marks the keys of a lock and of a semaphore."""


class Exported(msgspec.Struct, frozen=True):
    """The contents of an export.

    ``unnamed`` has the keys that are not UTF-8 text, with the invalid bytes escaped. ``by_hex`` has
    the values of those keys, by the configuration keys that stand for them. ``remarks`` describes
    the other system's keys and metadata that TRex does not keep.
    """

    values: Values
    unnamed: tuple[str, ...]
    remarks: tuple[str, ...]
    by_hex: Values


class _ConsulPair(msgspec.Struct, gc=False, forbid_unknown_fields=True):
    key: str
    value: bytes
    flags: int = 0
    namespace: str = ""
    partition: str = ""


class _EtcdPair(msgspec.Struct, gc=False, forbid_unknown_fields=True):
    key: bytes
    value: bytes | None = None
    lease: int = 0
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0


class _EtcdAnswer(msgspec.Struct, forbid_unknown_fields=True):
    header: Mapping[str, object]
    kvs: tuple[_EtcdPair, ...] = ()
    more: bool = False
    count: int = 0


def read(text: str, format_: str, name: str) -> Exported:
    """Parse an export of Consul or etcd, as ``format_`` says. ``name`` is the file's name in
    messages. Raises :class:`FileFaultError` if ``text`` is no valid export of that system."""
    command, reader = _READERS[format_]
    try:
        exported = reader(text)
        json.loads(text, object_pairs_hook=_each_once)
        return exported
    except RecursionError as error:
        raise FileFaultError(f"{name}: {TOO_DEEP}") from error
    except msgspec.DecodeError as error:
        why = parser_error(error, text)
        raise FileFaultError(
            f"{name} is not what `{command}` writes: {why[:1].lower()}{why[1:]}"
        ) from error
    except FileFaultError as error:
        raise FileFaultError(f"{name}: {error}") from error


def _each_once(pairs: list[tuple[str, object]]) -> None:
    if len(dict(pairs)) < len(pairs):
        raise FileFaultError("a field appears twice in one object. Export the keys again")


def _consul(text: str) -> Exported:
    pairs = msgspec.json.decode(text, type=tuple[_ConsulPair, ...])
    locks = [pair.key for pair in pairs if pair.flags in _LOCK_FLAGS]
    pairs = tuple(pair for pair in pairs if pair.flags not in _LOCK_FLAGS)
    flagged = [pair.key for pair in pairs if pair.flags]
    placed = [pair.key for pair in pairs if {pair.namespace, pair.partition} - {"", "default"}]
    return _exported(
        ((pair.key.encode(), pair.value) for pair in pairs),
        _remark(locks, "belong to Consul's locks or semaphores, and are skipped", len(locks))
        + _remark(flagged, "had flags in Consul, which are not kept")
        + _remark(placed, "had a namespace or partition in Consul, which is not kept"),
    )


def _etcd(text: str) -> Exported:
    answer = msgspec.json.decode(text, type=_EtcdAnswer, strict=False)
    if answer.more or answer.count > len(answer.kvs):
        raise FileFaultError(
            "it holds only some of the keys. Export them again without --limit and --count-only, "
            "so that none is lost"
        )
    if answer.kvs and all(pair.value is None for pair in answer.kvs):
        raise FileFaultError(
            "no key in it has a value. Export the keys again without --keys-only. If all values "
            'are really empty, add "value": "" to one key'
        )
    leased = [pair.key.decode(errors="replace") for pair in answer.kvs if pair.lease]
    advice = "A copy would never expire. To copy leases too, use --from-etcd"
    return _exported(
        ((pair.key, pair.value or b"") for pair in answer.kvs if not pair.lease),
        (f"{skipped_note(leased)}. {advice}",) if leased else (),
    )


def _exported(pairs: Iterable[tuple[bytes, bytes]], remarks: tuple[str, ...]) -> Exported:
    good: list[tuple[str, str | bytes]] = []
    by_hex: list[tuple[str, str | bytes]] = []
    unnamed = []
    for key, value in pairs:
        try:
            good.append((key.decode(), text_or_bytes(value)))
        except UnicodeDecodeError:
            unnamed.append(key.decode(errors="backslashreplace"))
            by_hex.append((BYTES_PREFIX + key.hex(), text_or_bytes(value)))
    return Exported(unique(good), tuple(unnamed), remarks, unique(by_hex))


def _remark(keys: list[str], what: str, keys_max: int = 5) -> tuple[str, ...]:
    return (f"These keys {what}: {listed(keys, keys_max)}",) if keys else ()


_READERS: Final[Mapping[str, tuple[str, Callable[[str], Exported]]]] = {
    "consul": ("consul kv export", _consul),
    "etcd": ("etcdctl get --prefix -w json", _etcd),
}
FORMATS: Final = tuple(_READERS)
