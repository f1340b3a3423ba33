"""What objects with copy hooks really hold: their ``vars()`` and slots.

The walk of a record calls such an object's copy hook, which hides the same data in the live and the
restored instance. So each side also hashes the attributes themselves. An object that the walk has
compared enters the hash as a number, and only the other objects are read.
"""

from __future__ import annotations

import gc
import hashlib
import inspect
import logging
import marshal
import sys
import threading
import types
from collections import OrderedDict, defaultdict, deque
from collections.abc import Collection, Iterable, Mapping
from functools import cached_property
from itertools import compress
from typing import Any, Final, NamedTuple, TypeAlias

from trex_paxos.service.snapshots.verify.leaves import is_leaf, name_of, portable
from trex_paxos.service.snapshots.verify.views import Views, is_value, package_of


class Before(NamedTuple):
    """An object's attributes before any hook ran.

    The object is kept, so that the id stays in use.
    """

    value: object
    attributes: dict[str, Any]
    lengths: dict[str, int]
    """The length of each attribute that is a container, since a hook may empty one in place."""


Held: TypeAlias = dict[int, Before]
"""The objects with copy hooks, as they were before any hook ran, by id."""

_CONTAINERS: Final = frozenset((list, dict, set, bytearray, deque, defaultdict, OrderedDict))
_WITHOUT_DATA: Final = (
    *(type(threading.Lock()), type(threading.RLock()), threading.Condition),
    *(logging.Logger, logging.LoggerAdapter),
)
_LEAD_OUTSIDE: Final = (types.FunctionType, types.FrameType)
_DEPTH_MAX: Final = 50
NATIVE_DATA: Final = "<native data>"
"""A pseudo-attribute for data that the verifier cannot see, and which never counts as equal."""


class Attribute(NamedTuple):
    """An attribute of all objects of one class.

    ``classes`` names that class and the base classes, and ``packages`` has the package of each.
    """

    classes: tuple[str, ...]
    name: str
    packages: tuple[str, ...]

    @classmethod
    def of(cls, owner: type, name: str) -> Attribute:
        """The attribute ``name`` of the class ``owner``."""
        bases = owner.__mro__
        return cls(tuple(base.__name__ for base in bases), name, tuple(map(package_of, bases)))

    def is_among(self, titles: Collection[str]) -> bool:
        """True if ``titles`` has this attribute as "Class.attribute", for the class or a base."""
        return any(f"{each}.{self.name}" in titles for each in self.classes)


def held_in(instance: object, views: Views) -> Held:
    """What each object with copy hooks that is reachable from ``instance`` holds, by its id.

    Call this before any hook runs, since a hook may remove an attribute from the hook's own object.
    """
    held: Held = {}
    met, level = {id(instance)}, [instance]
    while level:
        inner = gc.get_referents(*level)
        classes = set(map(type, inner))
        followed = {it for it in classes if not is_leaf(it) and not issubclass(it, _LEAD_OUTSIDE)}
        inner = list(compress(inner, map(followed.__contains__, map(type, inner))))
        new = dict(zip(map(id, inner), inner, strict=True))
        level = list(map(new.__getitem__, new.keys() - met))
        met.update(new)
        if hooked := set(filter(views.may_hide, followed)):
            found = (each for each in level if type(each) in hooked)
            held.update((id(each), _before(each, views)) for each in found)
    return held


def _before(value: object, views: Views) -> Before:
    attributes = views.attributes(value)
    lengths = {name: len(it) for name, it in attributes.items() if type(it) in _CONTAINERS}
    return Before(value, attributes, lengths)


class AttributeHashes:
    """Hashes the attributes of objects with copy hooks, in the live or the restored instance.

    Use this after the verifier has walked that instance. ``numbers`` has the walk's objects, by id.
    """

    def __init__(self, views: Views, numbers: Mapping[int, int], held: Held) -> None:
        self._views, self._numbers, self._held = views, numbers, held
        self._known: dict[int, tuple[object, bytes]] = {}
        """The hash of each object, by id.

        The object is kept too, so that the id is not used again.
        """

    def of(self, objects: Iterable[object]) -> dict[Attribute, bytes | None]:
        """A hash for each attribute of ``objects``, or None if the attribute holds a lock or a
        logger.
        """
        hashes: dict[tuple[type, str], Any] = defaultdict(hashlib.blake2b)
        exempt = set()
        without_data = (*_WITHOUT_DATA, getattr(sys.modules.get("asyncio"), "Lock", ()))
        for at, each in enumerate(objects):
            before = self._held.get(id(each))
            for name, value in self._attributes(each).items():
                hashes[type(each), name].update(marshal.dumps((at, self._of(value, 0)), 2))
                if before and name in before.lengths and len(value) < before.lengths[name]:
                    hashes[type(each), name].update(b"a hook has taken items out")
                if isinstance(value, without_data):
                    exempt.add((type(each), name))
        return {
            Attribute.of(cls, name): None if (cls, name) in exempt else found.digest()
            for (cls, name), found in hashes.items()
        }

    def _attributes(self, value: object) -> dict[str, Any]:
        before = self._held.get(id(value))
        return before.attributes if before else self._views.attributes(value)

    def _of(self, value: object, depth: int) -> Any:  # noqa: ANN401 - anything that marshal takes
        cls = type(value)
        if is_leaf(cls):
            return portable(value)
        if id(value) in self._numbers and not is_value(cls):
            return [self._numbers[id(value)]]
        if depth == _DEPTH_MAX or isinstance(value, _WITHOUT_DATA):
            return [name_of(cls)]
        if id(value) not in self._known:
            self._known[id(value)] = value, b"a cycle"
            parts = name_of(cls), [self._of(part, depth + 1) for part in self._parts(value)]
            digest = hashlib.blake2b(marshal.dumps(parts, 2), digest_size=16).digest()
            self._known[id(value)] = value, digest
        return [self._known[id(value)][1]]

    def _parts(self, value: object) -> list[object]:
        if type(value) in (list, tuple):
            return list(value)  # type: ignore[call-overload,no-any-return]
        try:
            parts = self._views.parts(value)
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - a hook may have left out an uncopyable value
            parts = []
        if id(value) in self._numbers:  # the walk has already compared this object
            return parts
        if self._views.may_hide(type(value)):
            parts += sorted(self._attributes(value).items())
        return [*parts, *self._stale_caches(value)]

    def _stale_caches(self, value: object) -> list[str]:
        """The cached properties of ``value`` that would get another value when a restart recomputes
        them.
        """
        stale = []
        for name, kept in list(vars(value).items()) if type(value).__dictoffset__ else ():
            member = inspect.getattr_static(type(value), name, None) if type(name) is str else None
            if not isinstance(member, cached_property):
                continue
            try:
                is_same = self._of(kept, 1) == self._of(member.func(value), 1)
            except MemoryError:
                raise
            except Exception:  # noqa: BLE001 - a restart could not compute the value either
                is_same = False
            if not is_same:
                stale.append(name)
        return sorted(stale)
