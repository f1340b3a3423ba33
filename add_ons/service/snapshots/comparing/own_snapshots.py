"""What the bytes of a class's own ``snapshot`` mean: the objects that ``restore`` makes of them.

Pickle, or a list made of a set, gives other bytes in each process. So replicas also compare a hash
of the restored objects, in which the order of sets and dicts does not count.
"""

from __future__ import annotations

import copyreg
import hashlib
import logging
import sys
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final

import msgspec

from trex_paxos.core.monitoring.fingerprints import BasisChunk, LazyChunks
from trex_paxos.service.definition.databases import size_of
from trex_paxos.service.definition.versions import object_versions
from trex_paxos.service.snapshots.comparing.rows import batches_in
from trex_paxos.service.snapshots.processes import TrialAborted

CONTENT_BYTES_MAX: Final = 1 << 20
"""The restored objects are hashed only for up to this many bytes, for all buckets together.

Hashing may take a second or two, and delays the snapshot by that time.
"""

_SINGLE: Final = frozenset((type(None), bool, float, complex, str, bytes))
_SETS: Final = (set, frozenset)
_NAMED: Final = (type, FunctionType, BuiltinFunctionType, ModuleType)
_WITHOUT_DATA: Final = (
    *(type(threading.Lock()), type(threading.RLock()), threading.Condition),
    *(logging.Logger, logging.LoggerAdapter),
)


def own_chunks(cls: type, data: bytes, basis: Callable[[], BasisChunk]) -> tuple[bytes, ...]:
    """The chunks of a snapshot for ``data``, the result of the ``snapshot`` method of ``cls``.

    The chunks before and after ``data`` add no bytes. They tell replicas what to compare in place
    of ``data``. ``basis`` runs :func:`basis_of` in another process.
    """

    def compute(earlier_bytes: int) -> list[BasisChunk]:
        if earlier_bytes + len(data) <= CONTENT_BYTES_MAX:
            with suppress(TrialAborted):
                return [basis()]
        return [_only_bytes(cls, data)]

    return LazyChunks(compute), data, BasisChunk()


def basis_of(cls: type, data: bytes) -> BasisChunk:
    """What replicas compare in place of ``data``: a hash of the objects restored from it.

    ``data`` is the result of the ``snapshot`` method of ``cls``, and is restored twice.
    """
    try:
        first, second = _RestoredObjects(cls, data), _RestoredObjects(cls, data)
    except Exception:  # noqa: BLE001 - an object without a copy protocol, or too deep
        return _only_bytes(cls, data)
    # A restore that reads a clock gives two hashes. And within a cycle, the hash depends on which
    # member of a set is reached first.
    is_loose = first.digest != second.digest or first.has_cycle
    return BasisChunk(object_versions(cls, first.modules), content=first.digest, is_loose=is_loose)


def _only_bytes(cls: type, data: bytes) -> BasisChunk:
    """What replicas compare if the restored objects are not hashed: ``data`` itself.

    Equal bytes then prove that the states are equal, but different bytes prove nothing.
    """
    return BasisChunk(object_versions(cls), content=data, is_loose=True)


class _RestoredObjects:
    """The hash of the attributes that ``restore`` changes in a new instance.

    The other attributes may differ between replicas, as the time of ``__init__`` does.
    """

    def __init__(self, cls: Any, data: bytes) -> None:  # noqa: ANN401 - the user's class
        if cls.__new__ is not object.__new__:
            raise TypeError("a subclass of dict, for example, holds more than its attributes")
        self.has_cycle = False
        self.modules: Final[set[str]] = set()
        """The modules of the classes and functions that were met while hashing."""
        self._known: dict[int, tuple[object, bytes]] = {}
        """The hash of each object, by id.

        The object is kept too, so that the id is not used again.
        """
        self._path: dict[int, int] = {}
        """The depth of each object that is being hashed, by id."""
        self._instance: Final = cls()
        before = self._attributes()
        self._instance.restore(data)
        self.digest: Final = _hashed(sorted(self._attributes() - before))

    def _attributes(self) -> set[tuple[bytes, bytes]]:
        self._known = {id(self._instance): (self._instance, b"self")}
        state: Any = object.__getstate__(self._instance)
        plain, slots = state if isinstance(state, tuple) else (state, None)
        return set(self._pairs([*(plain or {}).items(), *(slots or {}).items()]))

    def _pairs(self, items: Iterable[tuple[object, object]]) -> list[tuple[bytes, bytes]]:
        return [(self._of(key), self._of(value)) for key, value in items]

    def _of(self, value: Any) -> bytes:  # noqa: ANN401
        if type(value) in _SINGLE:
            return ascii(value).encode()
        if type(value) is int:
            return b"%#x" % value  # Python refuses to write a large number as a decimal
        key = id(value)
        if key in self._known:
            return self._known[key][1]
        if key in self._path:
            self.has_cycle = True
            return b"up %d" % (len(self._path) - self._path[key])
        self._path[key] = len(self._path)
        digest = _hashed((type(value).__name__, self._parts(value)))
        del self._path[key]
        self._known[key] = value, digest
        return digest

    def _parts(self, value: Any) -> object:  # noqa: ANN401
        cls = type(value)
        if cls in (list, tuple):
            return list(map(self._of, value))
        if cls is dict:
            return sorted(self._pairs(value.items()))
        if isinstance(value, _SETS):
            return sorted(map(self._of, value)), self._of(value.__getstate__())
        if isinstance(value, _NAMED):
            self.modules.add(getattr(value, "__module__", None) or "builtins")
            return value.__name__
        if isinstance(value, _WITHOUT_DATA):
            return None
        if isinstance(value, getattr(sys.modules.get("sqlite3"), "Connection", ())):
            return self._rows(value)
        return self._reduced(value)

    def _rows(self, database: Any) -> list[bytes]:  # noqa: ANN401 - of sqlite3
        return list(map(_hashed, batches_in(database.serialize() if size_of(database) else b"")))

    def _reduced(self, value: Any) -> object:  # noqa: ANN401
        """The hashes of the parts from which ``copy`` and ``pickle`` would rebuild ``value``."""
        reducer = copyreg.dispatch_table.get(type(value))
        reduced: Any = reducer(value) if reducer else value.__reduce_ex__(4)
        if isinstance(reduced, str):
            return reduced
        make, arguments, state, items, entries = (*reduced, None, None, None)[:5]
        pairs = self._pairs(entries or ())
        if not isinstance(value, OrderedDict):
            pairs.sort()
        return list(map(self._of, (make, arguments, state, *(items or ())))), pairs


def _hashed(parts: object) -> bytes:
    return hashlib.blake2b(msgspec.msgpack.encode(parts), digest_size=16).digest()
