"""What a method could find out about a state, and ways to use one. It imports nothing of TRex."""

import datetime as dt
import enum
from collections import defaultdict, deque
from contextlib import suppress
from copy import copy
from decimal import Decimal
from pathlib import PurePath
from uuid import UUID

_ITEMS = (list, tuple, deque)
_CONTAINERS = (*_ITEMS, dict, set)
_STANDARD = (Decimal, dt.datetime, UUID, PurePath)


def _is_object(value):
    cls = type(value)
    is_ours = cls.__module__ == "generated" or hasattr(cls, "model_fields")
    return is_ours and not isinstance(value, (enum.Enum, str, *_CONTAINERS))


def _attributes(value):
    if isinstance(value, _STANDARD):
        return {"as text": str(value), **vars(value)}
    slots = [name for cls in type(value).__mro__ for name in getattr(cls, "__slots__", ())]
    names = {*slots, *getattr(value, "__dict__", ())} - {"__dict__", "__weakref__"}
    found = {name: getattr(value, name) for name in names if hasattr(value, name)}
    found |= {name: copy(each) for name, each in found.items() if name[:2] == "__"}  # pydantic's
    if hasattr(type(value), "size"):  # what the cached_property would say, without filling it
        found.setdefault("size", len(value.log))
    return dict(sorted(found.items()))


def _can_change(value):
    if not _is_object(value):
        return isinstance(value, list | dict | set | deque | bytearray)
    has_identity = type(value).__hash__ in (None, object.__hash__)
    return has_identity or bool(getattr(value, "__private_attributes__", None))


def seen(value, is_exact=False):
    """Everything that distinguishes two values, except the order of a set and the identity of
    immutable objects. Unless it ``is_exact``, two more differences are allowed: an int in a float
    (the programs use 0 to 7 for that), and the zone of a datetime."""
    return _seen(value, {}, is_exact)


def _seen(value, met, is_exact):
    def inner(each):
        return _seen(each, met, is_exact)

    name = type(value).__name__
    if _can_change(value):
        if id(value) in met:
            return "the same as", met[id(value)][0]
        met[id(value)] = len(met), value
    if _is_object(value):
        return name, {key: inner(each) for key, each in _attributes(value).items()}
    if isinstance(value, _CONTAINERS) and hasattr(value, "__dict__"):
        name = name, {key: inner(each) for key, each in vars(value).items()}
    if isinstance(value, dict):
        missing = seen(value.default_factory()) if isinstance(value, defaultdict) else None
        return name, [(inner(key), inner(each)) for key, each in value.items()], missing
    if isinstance(value, set | frozenset):
        return name, sorted((seen(each, is_exact) for each in value), key=repr)
    if hasattr(value, "_fields"):
        return name, {key: inner(each) for key, each in sorted(value._asdict().items())}
    if isinstance(value, _ITEMS):
        return name, list(map(inner, value)), getattr(value, "maxlen", None)
    if isinstance(value, dt.datetime | dt.time) and value.tzinfo and is_exact:
        zone = type(value.tzinfo).__name__, value.utcoffset(), value.tzname()
        return name, repr(value.replace(tzinfo=None)), zone
    if isinstance(value, dt.datetime) and value.tzinfo:
        return name, value - dt.datetime(2000, 1, 1, tzinfo=dt.UTC)
    if isinstance(value, dt.time) and value.utcoffset() is not None:
        return name, value.isoformat(), value.fold
    is_as_float = type(value) is int and 0 <= value <= 7 and not is_exact
    return ("float", repr(float(value))) if is_as_float else (name, repr(value))


def _within(value, met=None):
    """``value`` and everything it contains, except keys and the items of sets."""
    met = {} if met is None else met
    if _can_change(value):
        if id(value) in met:
            return
        met[id(value)] = value
    yield value
    if _is_object(value):
        inner = [each for name, each in _attributes(value).items() if name[:2] != "__"]
    else:
        inner = value.values() if isinstance(value, dict) else value
    for each in inner if _is_object(value) or isinstance(value, (dict, *_ITEMS)) else ():
        yield from _within(each, met)


def has_wrong_hook(service):
    """Whether the class of some object in the state says that its copy hooks are wrong."""
    return any(hasattr(each, "is_wrong") for each in _within(service))


def poke(service, number, is_exact):
    """Change one object of the state in place, and describe the resulting state."""
    found = list(_within(service))
    for each in found:
        if hasattr(type(each), "size"):  # as careful code does
            vars(each).pop("size", None)
    match (changing := [None, *filter(_can_change, found)])[number % len(changing)]:
        case list() | deque() | bytearray() as items if items:
            items.reverse()
            items.pop()
        case dict() as entries if entries:
            key = next(iter(entries))
            entries.update({key: entries.pop(key)})
        case set() as items:
            items.clear()
        case other if hasattr(other, "_tries"):
            other._tries += 1
        case other if hasattr(other, "stamp"):
            other.stamp += 10
    return repr(seen(service, is_exact))


def read_missing(service):
    """What a careless query does."""
    for each in list(_within(service)):
        if isinstance(each, dict):
            with suppress(KeyError):
                each["missing"]


def attached(value, **attributes):
    is_private = "_tries" in attributes
    (value.__pydantic_private__ if is_private else vars(value)).update(attributes)
    return value


def cached(value):
    assert value.size == len(value.log)
    return value


def stale(value):
    cached(value).log.append(1)
    return value
