"""Reading a user's class: its name, its marked methods and the types of its state."""

from __future__ import annotations

import functools
import importlib
import inspect
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any, ClassVar, Final, NamedTuple, get_args, get_origin

from trex_paxos.service.codec import Codec
from trex_paxos.service.databases import Settings, settings_of
from trex_paxos.service.marks import LEVEL_MAX, MARK, ClassFaults, ServiceError
from trex_paxos.service.methods import Method, codec_for, hints_of
from trex_paxos.service.values.kinds import ValueKind
from trex_paxos.service.values.layout import StateLayout
from trex_paxos.service.values.reading import AnnotationReader

NAME_CHARS_MAX: Final = 100
_SETTINGS: Final = ("service_name", "raises", "level_known", "harmless_uses")
"""The attributes by which a class describes itself. They are no part of its state."""


class Pristine(NamedTuple):
    """What ``__init__`` gives each instance, and a snapshot therefore need not hold."""

    instance: object
    """The instance that this was learnt from, if one of the factories may be bound to it."""
    factories: dict[str, Any]
    """Those of the attributes that are defaultdicts."""
    with_defaultdicts: dict[str, ValueKind]
    """The attributes that may hold one."""
    settings: dict[str, Settings]
    """Those of the SQLite connections."""


class Service:
    """A class that can be replicated. Use :func:`service_of`."""

    def __init__(self, cls: type) -> None:
        self.cls: Final[type[Any]] = cls
        faults = ClassFaults()
        marked = _marked_of(cls, faults)
        with faults.noting():
            self.name = _name_of(cls)
        self.methods: Final[dict[str, Method]] = {}
        for name, each in marked.items():
            with faults.noting():
                self.methods[name] = Method(cls, name, each, getattr(each, MARK), faults)
        with faults.noting():
            self.keys = _keys_of(self.methods)
            """The key of each method that has one. The class is sharded if there are any."""
        with faults.noting():
            self.level_known = _level_of(cls, self.methods)
        with faults.noting():
            self.raises = _raises_of(cls)
            """The exceptions that callers get as they are, by name, besides the built-in ones."""
        own = [
            name
            for name in ("snapshot", "restore")
            if name not in marked and callable(getattr(cls, name, None))
        ]
        self.has_own_snapshot: Final = own == ["snapshot", "restore"]
        if own == ["snapshot"] and "restore" not in marked:
            faults.append(
                f"{cls.__name__} has a method snapshot, but no restore. Add restore(self, data), "
                "or rename snapshot"
            )
        with faults.noting():
            self.attributes = {} if self.has_own_snapshot else _attributes_of(cls, faults)
            """The state, sorted by name. A SQLite connection has no codec."""
        if faults:
            raise ServiceError.of_all(cls.__name__, faults)
        kinds = {name: it.kind if it else None for name, it in self.attributes.items()}
        self.layout: Final = StateLayout(kinds)
        self.shape: Final = self.layout.shape(self.level_known)
        """Equal for versions of the class that write equal states as equal bytes."""

    @functools.cached_property
    def shape_below_7(self) -> bytes:
        """The :attr:`shape` that voters without feature level 7 compute, and have logged."""
        kinds = {
            name: AnnotationReader(codec.annotation, as_written=True).kind if codec else None
            for name, codec in self.attributes.items()
        }
        return StateLayout(kinds).shape(self.level_known)

    @functools.cached_property
    def pristine(self) -> Pristine:
        """Only a replica asks for this, since it makes an instance. The attributes' kinds learn
        from that which of their dicts are more than dicts."""
        attributes = self.attributes.items()
        is_needed = any(codec is None or codec.kind.has_dicts for _, codec in attributes)
        instance = self.cls() if is_needed else None
        values = {name: getattr(instance, name, None) for name in self.attributes}
        kinds = {name: codec.kind for name, codec in attributes if codec}
        for name, kind in kinds.items():
            kind.adopt(values[name])
        factories = {
            name: value.default_factory
            for name, value in values.items()
            if type(value) is defaultdict
        }
        return Pristine(
            instance if factories else None,
            factories,
            {name: kind for name, kind in kinds.items() if kind.has_defaultdicts},
            {name: settings_of(it) for name, it in values.items() if name not in kinds and it},
        )


def service_of(cls: object) -> Service:
    """The service that ``cls`` defines. Raises :class:`ServiceError` if it cannot work."""
    if not isinstance(cls, type):
        raise ServiceError(f"a service is a class, not an instance of {type(cls).__name__}")
    return _service_of(cls)


_service_of: Final = functools.lru_cache(maxsize=64)(Service)


def load_service(path: str) -> type:
    """Import and check the class ``MODULE:CLASS``. The module may be in the current folder. Raises
    :class:`ServiceError`."""
    module, _, name = path.partition(":")
    if not all(part.isidentifier() for part in (*module.split("."), *name.split("."))):
        raise ServiceError(
            f"name a service as MODULE:CLASS, such as accounts:Accounts, not {path!r}"
        )
    if (folder := str(Path.cwd())) not in sys.path:
        sys.path.insert(0, folder)
    try:
        found: Any = importlib.import_module(module)
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
            raise ServiceError(
                f"there is no module {module} in {folder} or among the installed ones. Start in "
                "its folder, or set PYTHONPATH"
            ) from error
        raise ServiceError(f"importing {module} raised {type(error).__name__}: {error}") from error
    try:
        return service_of(functools.reduce(getattr, name.split("."), found)).cls
    except AttributeError as error:
        raise ServiceError(f"the module {module} ({found.__file__}) has no class {name}") from error


def _name_of(cls: type) -> str:
    name = getattr(cls, "service_name", cls.__name__)
    if not isinstance(name, str) or not 0 < len(name) <= NAME_CHARS_MAX or not name.isprintable():
        raise ServiceError(
            f"{cls.__name__}.service_name must be a text of 1 to {NAME_CHARS_MAX} characters"
        )
    return name


def _level_of(cls: type, methods: dict[str, Method]) -> int:
    stated = getattr(cls, "level_known", 1)
    if type(stated) is not int or not 1 <= stated <= LEVEL_MAX:
        raise ServiceError(f"{cls.__name__}.level_known must be a number from 1 to {LEVEL_MAX}")
    return max([stated, *(method.level for method in methods.values())])


def _marked_of(cls: type, faults: ClassFaults) -> dict[str, Any]:
    methods = {}
    for base in reversed(cls.__mro__):
        for name, member in vars(base).items():
            inner = getattr(member, "__func__", None) or getattr(member, "fget", None)
            if hasattr(inner, MARK):
                faults.append(f"{cls.__name__}.{name} must be a plain method of an instance")
            elif hasattr(member, MARK):
                methods[name] = member
            elif name in methods:
                faults.append(
                    f"{base.__name__}.{name} replaces a marked method. Mark it with @command or "
                    "@query too"
                )
    if not methods and not faults:
        faults.append(
            f"{cls.__name__} has no method to call. Mark some with @command and @query from "
            "trex_paxos.service"
        )
    return methods


def _keys_of(methods: dict[str, Method]) -> dict[str, str]:
    keys = {name: method.key for name, method in methods.items() if method.key}
    for method in methods.values() if keys else ():
        if method.is_command and not method.key:
            raise ServiceError(
                f"{method.title} has no key, but {min(keys)} has one. Each command of a sharded "
                'class needs a key, as in @command(key="name"), because no call spans buckets'
            )
    return keys


def _raises_of(cls: type) -> dict[str, type[Exception]]:
    listed = getattr(cls, "raises", ())
    listed = listed if isinstance(listed, tuple | list | set | frozenset) else (listed,)
    if not all(isinstance(each, type) and issubclass(each, Exception) for each in listed):
        raise ServiceError(f"{cls.__name__}.raises must be a tuple of exception classes")
    named = {each.__name__: each for each in listed}
    if len(named) < len(set(listed)):
        raise ServiceError(f"two classes in {cls.__name__}.raises have the same name")
    return named


def _attributes_of(cls: type, faults: ClassFaults) -> dict[str, Codec | None]:
    attributes: dict[str, Codec | None] = {}
    connection = getattr(sys.modules.get("sqlite3"), "Connection", None)
    for name, hint in sorted(hints_of(cls.__name__, cls, {}).items()):
        if name in _SETTINGS or ClassVar in (hint, get_origin(hint)):
            continue
        kind = get_args(hint)[0] if get_origin(hint) is Final else hint
        is_database = inspect.isclass(kind) and connection and issubclass(kind, connection)
        what = f"the attribute {cls.__name__}.{name}"
        with faults.noting():
            attributes[name] = None if is_database else codec_for(what, kind)
    return attributes
