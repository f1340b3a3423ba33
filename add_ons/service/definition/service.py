"""Reading a user's class: the service's name, the marked methods and the types of the state."""

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, ClassVar, Final, get_args, get_origin

from trex_paxos.service.definition.class_info import class_info_of
from trex_paxos.service.definition.initial_state import (
    InitialState,
    is_database,
    is_local,
    state_in,
)
from trex_paxos.service.definition.lazy_imports import imported_in_full
from trex_paxos.service.definition.listed_names import Names
from trex_paxos.service.definition.marks import LEVEL_MAX, MARK, ClassFaults, ServiceError
from trex_paxos.service.definition.methods import Method, codec_for, hints_of
from trex_paxos.service.definition.migration import hook_of
from trex_paxos.service.definition.object_rules import Rules
from trex_paxos.service.definition.variables import SharedVariables
from trex_paxos.service.definition.versions import OBJECT_FORM, object_versions
from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.layout import StateLayout
from trex_paxos.service.values.reading import AnnotationReader

NAME_CHARS_MAX: Final = 100
AS_OBJECTS: Final = 'state_form = "objects"'
"""The line by which a class asks that its state be stored as objects, without annotations."""
_SETTINGS: Final = (
    *("service_name", "raises", "level_known", "harmless_uses"),
    *("state_form", "state_packages", "not_state"),
)
"""The class attributes that configure a service. They are not part of the state."""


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
            """The key argument of each method that has a key.

            The class is sharded if any method has.
            """
        with faults.noting():
            self.level_known = _level_of(cls, self.methods)
        with faults.noting():
            self.raises = _raises_of(cls)
            """The exception classes, by name, that reach callers unchanged, besides the built-in
            ones.
            """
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
            self.migration = hook_of(cls)
            """The function that converts what other code has stored, or None."""
            if self.migration and self.has_own_snapshot:
                faults.append(
                    f"{cls.__name__} has its own snapshot, so its @migration function would never "
                    "run. Convert old data in restore"
                )
        self.asks_for_objects = False
        self.not_state: tuple[str, ...] = ()
        """The attributes that ``__init__`` makes at each replica, and that no snapshot has."""
        with faults.noting():
            self.asks_for_objects = _asks_for_objects(cls)
            self.not_state = _names_in(cls, "not_state", "pool")
            self.state_packages = _names_in(cls, "state_packages", "networkx")
        if self.asks_for_objects and self.has_own_snapshot:
            faults.append(f"{cls.__name__} has `{AS_OBJECTS}` and its own snapshot. Remove one")
        untyped = ClassFaults()
        self.attributes: Final = (
            {} if self.has_own_snapshot else _attributes_of(cls, self.not_state, untyped)
        )
        """The annotated state, sorted by name. A SQLite connection has no codec."""
        if self.asks_for_objects:
            untyped.clear()
        elif (faults or untyped) and not self.has_own_snapshot:
            untyped += _unannotated_in(cls, self.not_state)
        if faults or untyped:
            raise refusal(cls, faults + untyped, is_of_state=bool(untyped))
        kinds = {name: it.kind if it else None for name, it in self.attributes.items()}
        self.layout: Final = StateLayout(kinds)
        self.shape: Final = self.layout.shape(self.level_known)
        """Equal for versions of the class that write equal states as equal bytes."""

    @functools.cached_property
    def shape_below_7(self) -> bytes:
        """The hash of the state's types (:attr:`shape`), as voters below feature level 7 log it."""
        kinds = {
            name: AnnotationReader(codec.annotation, as_written=True).kind if codec else None
            for name, codec in self.attributes.items()
        }
        return StateLayout(kinds).shape(self.level_known)

    @functools.cached_property
    def initial(self) -> InitialState:
        """What a new instance shows about the state, such as which attributes are databases.

        Only a replica reads this, since an instance is created.
        """
        cls = object if self.has_own_snapshot else self.cls  # such a state is opaque to TRex
        with making(self.cls):
            return InitialState(cls, self.attributes, self.not_state)

    @property
    def may_belong_to_a_thread(self) -> bool:
        """True if an instance may hold an object, such as a database, that is tied to a thread."""
        return bool(self.has_own_snapshot or self.not_state or self.initial.databases)

    @functools.cached_property
    def annotated_classes(self) -> list[type]:
        """The classes that annotate attributes and arguments, except the standard library's."""
        in_calls = (codec for each in self.methods.values() for codec in each.parameters.values())
        found = _classes_in(self.attributes.values()) | _classes_in(in_calls)
        return [each for each in found if _package_of(each) not in sys.stdlib_module_names]

    @functools.cached_property
    def object_rules(self) -> Rules:
        """The rules for storing the state as objects.

        Classes in the annotations count as listed.
        """
        in_state = _classes_in(self.attributes.values())
        names = Names(self.cls, self.state_packages, self.annotated_classes)
        plain = {cls for cls in in_state if class_info_of(cls).fields}
        return Rules(names, plain, self.initial.declared, self.initial.ignored)

    @functools.cached_property
    def shared_variables(self) -> SharedVariables:
        """The class and module variables that the code uses. Read this before the first command."""
        own = {_package_of(base) for base in self.cls.__mro__} - sys.stdlib_module_names
        modules = [name for name in self.listed_modules if name.partition(".")[0] in own]
        return SharedVariables(
            modules, self.not_state, self.listed_modules, self.object_rules.names
        )

    @functools.cached_property
    def listed_modules(self) -> list[str]:
        """The names of the modules whose objects the state may hold.

        They are in the packages that the class lists, or in those of the class and its bases. Their
        lazy imports are resolved.
        """
        rules = self.object_rules
        modules = {each.__module__ for each in (*self.cls.__mro__, *rules.plain)}
        # After `lazy import shop.marks`, only `sys.lazy_modules` names the submodule.
        known = (modules, sys.modules, sys.lazy_modules) if self.asks_for_objects else (modules,)
        return imported_in_full(lambda: filter(rules.names.is_listed, set[str]().union(*known)))

    @functools.cached_property
    def object_versions(self) -> tuple[str, ...]:
        """The versions on which the bytes of the objects depend.

        Read this before the first command.
        """
        packages = {*self.state_packages, *map(_package_of, self.object_rules.plain)}
        return (*object_versions(self.cls, packages), OBJECT_FORM)


@contextmanager
def making(cls: type) -> Iterator[None]:
    """Turn what ``__init__`` raises in the block into a :class:`ServiceError`."""
    try:
        yield
    except Exception as error:
        raise ServiceError(
            f"{cls.__name__}() raised {type(error).__name__}: {error}. A replica makes its "
            "instance without arguments, and another for the verification of each snapshot"
        ) from error


def service_of(cls: object) -> Service:
    """The service that ``cls`` defines. Raises :class:`ServiceError` if the class cannot work."""
    if not isinstance(cls, type):
        raise ServiceError(f"a service is a class, not an instance of {type(cls).__name__}")
    return _service_of(cls)


_service_of: Final = functools.lru_cache(maxsize=64)(Service)


def load_service(path: str) -> type:
    """Import and check the class that ``path`` names as ``MODULE:CLASS``, and return the class.

    The module may be in the current folder. Raises :class:`ServiceError` if the class cannot be
    imported, or cannot work as a service.
    """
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


def _names_in(cls: type, setting: str, example: str) -> tuple[str, ...]:
    listed = getattr(cls, setting, ())
    names = (listed,) if isinstance(listed, str) else listed
    if not isinstance(names, tuple | list | set | frozenset) or not all(map(_is_name, names)):
        raise ServiceError(f'{cls.__name__}.{setting} must be names, such as ("{example}",)')
    return tuple(sorted(names))


def _is_name(name: object) -> bool:
    return isinstance(name, str) and all(part.isidentifier() for part in name.split("."))


def _asks_for_objects(cls: type) -> bool:
    form = getattr(cls, "state_form", "typed")
    if form not in ("typed", "objects"):
        raise ServiceError(f'{cls.__name__}.state_form must be "typed" or "objects"')
    return form == "objects"


def _hints_of_state(cls: type, not_state: Collection[str]) -> dict[str, Any]:
    hints = {}
    for name, hint in sorted(hints_of(cls.__name__, cls, {}).items()):
        kind = get_args(hint)[0] if get_origin(hint) is Final else hint
        is_of_class = name in _SETTINGS or ClassVar in (hint, get_origin(hint))
        if not is_of_class and name not in not_state and not is_local(kind):
            hints[name] = kind
    return hints


def _attributes_of(
    cls: type, not_state: Collection[str], faults: ClassFaults
) -> dict[str, Codec | None]:
    attributes: dict[str, Codec | None] = {}
    with faults.noting():
        for name, hint in _hints_of_state(cls, not_state).items():
            what = f"the attribute {cls.__name__}.{name}"
            with faults.noting():
                attributes[name] = None if is_database(hint) else codec_for(what, hint)
    return attributes


def why_unannotated(instance: object, known: Collection[str]) -> list[str]:
    """One message for each attribute of ``instance`` that has no annotation and is not ``known``.

    A snapshot that is encoded by annotations would lose such an attribute.
    """
    info = class_info_of(type(instance))
    unset = sorted(info.slots.keys() - info.attributes(instance) - {*known})
    return [
        f"{type(instance).__name__}.{name} has no annotation, so a snapshot would lose it. Give "
        f"its type in the body of the class, as in `{name}: dict[str, int]`"
        for name in (*state_in(instance, known), *unset)
        if not name.startswith("__")
    ]


def _unannotated_in(cls: type, not_state: Collection[str]) -> list[str]:
    """As :func:`why_unannotated`, for a class that is refused anyway.

    The author then learns all faults at once. Returns no messages if ``cls()`` raises.
    """
    try:
        return why_unannotated(cls(), (*_hints_of_state(cls, not_state), *not_state))
    except Exception:  # noqa: BLE001 - a replica reports this error once the rest is fixed
        return []


def refusal(cls: type, faults: list[str], *, is_of_state: bool) -> ServiceError:
    """One error for all ``faults`` of the class ``cls``.

    If the faults concern the state (``is_of_state``), the message also suggests storing the state
    as objects, or naming attributes in ``not_state``.
    """
    error = ServiceError.of_all(cls.__name__, faults)
    if not is_of_state:
        return error
    return ServiceError(
        f"{error}\nOr write `{AS_OBJECTS}` into the class: its state then needs no types. Name "
        'attributes that are no state, such as connections, in `not_state = ("name",)`'
    )


def _classes_in(codecs: Iterable[Codec | None]) -> set[type]:
    kinds = (kind for codec in codecs if codec for kind in codec.kind.within())
    return {cls for kind in kinds for cls in kind.classes}


def _package_of(cls: type) -> str:
    return cls.__module__.partition(".")[0]
