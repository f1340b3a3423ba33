"""The origin of a snapshot: the versions and the commands of the program that wrote the snapshot.

No snapshot is refused for its origin. The origin lets a refusal say what has changed, and lets a
rehearsal tell whether the code is the same, and whether the new code would understand the old
code's calls.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

import msgspec

from trex_paxos.core.levels import CODE_PRINTS_LEVEL, ORIGIN_LEVEL
from trex_paxos.core.metadata.state import StateError
from trex_paxos.runtime.interpreter.code_fingerprint import Code, older_checksums, portable_code_of
from trex_paxos.service.definition.class_info import class_info_of
from trex_paxos.service.definition.initial_state import can_change
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.service import Service
from trex_paxos.service.definition.versions import named_versions
from trex_paxos.service.snapshots.objects.constants import constants_of
from trex_paxos.service.values.layout import StateLayout
from trex_paxos.service.values.packing import encode_unsorted

WAY_ON: Final = (
    "The stored data is unchanged, and the code and versions that wrote it can go on from it. "
    "Try a new version with `trex service rehearse` before you deploy it"
)


class StoredCommand(msgspec.Struct, frozen=True, array_like=True):
    """The signature of a command, as a snapshot records it.

    ``layout`` describes the types of the arguments. Without a layout, only the service level that
    the command needs and the names of the arguments are known.
    """

    level: int
    arguments: tuple[str, ...]
    layout: bytes = b""
    defaults: dict[str, bytes] = {}


class Fingerprints(msgspec.Struct, frozen=True, array_like=True):
    """Hashes of a program's ``code``, and of the content of the ``constants``.

    ``unread`` lists the modules whose source could not be read. ``results`` describes the type that
    each method returns.
    """

    code: Code
    unread: list[str]
    constants: dict[str, int]
    results: dict[str, bytes]


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """A description of the program that wrote a snapshot.

    It has the ``versions`` by package, and the ``commands`` by name. ``classes`` names the class of
    each attribute of a new instance. All are empty if unknown.
    """

    versions: dict[str, str] = {}
    commands: dict[str, StoredCommand] = {}
    classes: dict[str, str] = {}
    prints: Fingerprints | None = None

    def encode(self, level: int = ORIGIN_LEVEL) -> bytes:
        """Encode this description for a snapshot's header, without the fields that the feature
        level ``level`` does not have yet.

        Below ORIGIN_LEVEL, the result is empty.
        """
        if level >= CODE_PRINTS_LEVEL:
            return encode_unsorted(self)
        without_prints = self.versions, self.commands, self.classes
        return encode_unsorted(without_prints) if level >= ORIGIN_LEVEL else b""


class VersionChange(NamedTuple):
    """A package's ``old`` and ``new`` version.

    None means that a program does not name the package.
    """

    package: str
    old: str | None
    new: str | None


def decode_origin(data: bytes) -> Origin:
    """Decode a snapshot's description of the program that wrote the snapshot.

    Damaged data gives an empty description.
    """
    try:
        return msgspec.msgpack.decode(data, type=Origin)
    except ValueError, RecursionError, OverflowError:
        return Origin()


@functools.lru_cache(maxsize=64)
def origin_of(service: Service) -> Origin:
    """Describe this program for its snapshots: package versions, commands and hashes of the code.

    Call this at startup, because a deployment may replace the program's files later.
    """
    cls: type = service.cls
    older_checksums(cls)  # a later restore needs them
    methods = [method for _, method in sorted(service.methods.items())]
    codecs = [codec for codec in service.attributes.values() if codec]
    codecs += [codec for method in methods for codec in method.parameters.values()]
    classes = {cls for codec in codecs for kind in codec.kind.within() for cls in kind.classes}
    return Origin(
        named_versions(service.cls, service.state_packages, classes),
        {method.name: _stored(method) for method in methods if method.is_command},
        {name: type(value).__qualname__ for name, value in _initial_values(service).items()},
        Fingerprints(
            *portable_code_of(service.cls),
            constants={} if service.has_own_snapshot else constants_of(service).checksums(),
            results={method.name: _result_layout(method).data for method in methods},
        ),
    )


def _initial_values(service: Service) -> dict[str, object]:
    if service.has_own_snapshot:
        return {}
    initial = service.initial
    return {name: getattr(initial.instance, name, None) for name in initial.declared}


def outdated_attributes(service: Service, instance: object, old: Origin) -> Iterator[str]:
    """A message for each restored attribute whose class is not the one that ``__init__`` uses now.

    If the ``old`` code's ``__init__`` used the same class as now, a command has replaced the value,
    which is no fault.
    """
    for name, value in _initial_values(service).items():
        new, held, was = type(value), type(getattr(instance, name, value)), old.classes.get(name)
        if held is new or was == new.__qualname__:
            continue
        are_containers = class_info_of(new).base and class_info_of(held).base
        if are_containers or (was == held.__qualname__ and can_change(value)):
            doubt = ". If the old __init__ did so too, run `trex upgrade raise`, and rehearse again"
            yield (
                f"{service.cls.__name__}.{name} would stay a {held.__name__}, but __init__ makes a "
                f"{new.__name__}. Convert it in a function that is marked @migration(always=True)"
                f"{'' if old.classes else doubt}"
            )


def layout_of(method: Method) -> StateLayout:
    """A description of the types of a method's arguments, to compare with another version's."""
    return StateLayout({name: codec.kind for name, codec in method.parameters.items()})


def defaults_of(method: Method) -> dict[str, bytes]:
    """The encoded default of each argument that has a default."""
    defaults = {}
    for name, each in inspect.signature(method.function).parameters.items():
        if each.default is not each.empty:
            with suppress(TypeError, ValueError):  # the default does not fit the annotation
                defaults[name] = method.parameters[name].encode(each.default)
    return defaults


def _stored(method: Method) -> StoredCommand:
    arguments = tuple(method.parameters)
    return StoredCommand(method.level, arguments, layout_of(method).data, defaults_of(method))


def misread_calls(service: Service, commands: Mapping[str, StoredCommand], level: int) -> list[str]:
    """A message for each way in which ``service`` would refuse or misread calls of an older
    version's ``commands``, while the cluster is at the service level ``level``.
    """
    faults: list[str] = []
    for name, old in commands.items():
        if old.level > level:  # no such call can be in the log
            continue
        method = service.methods.get(name)
        if method is None or not method.is_command:
            faults.append(f"{service.cls.__name__} has no command {name} any more")
        elif method.level > level:
            faults.append(f"{method.title} is in use, and would need level {method.level}")
        else:
            faults += _misread_arguments(method, old)
    return faults


def _misread_arguments(method: Method, old: StoredCommand) -> Iterator[str]:
    defaults = defaults_of(method)
    for name in old.arguments:
        if name not in method.parameters:
            yield f"{method.title} has no argument {name!r} any more"
        elif name in old.defaults and defaults.get(name) != old.defaults[name]:
            yield f"the default of {name!r} in {method.title} has changed"
    for name in sorted(method.required.difference(old.arguments)):
        yield f"the new argument {name!r} of {method.title} has no default"
    with suppress(ValueError, LookupError, TypeError, RecursionError):  # the layout is damaged
        yield from layout_of(method).faults(method.title, old.layout, is_newer=False)


def _result_layout(method: Method) -> StateLayout:
    return StateLayout({"result": method.result.kind})


def changed_results(service: Service, old: Origin) -> Iterator[str]:
    """How the results of ``service`` differ from what a caller with the ``old`` code expects."""
    for name, layout in old.prints.results.items() if old.prints else ():
        if (method := service.methods.get(name)) is None:
            yield f"{service.cls.__name__} has no method {name} any more"
        elif (new := _result_layout(method)).data != layout:
            faults = []
            with suppress(ValueError, LookupError, TypeError, RecursionError):  # damaged layout
                faults = new.faults(method.title, layout, is_newer=False)
            yield from faults or [f"the type that {method.title} returns has changed"]


def version_changes(old: Mapping[str, str], new: Mapping[str, str]) -> list[VersionChange]:
    """The packages whose versions differ.

    Empty if ``old`` is empty, since nothing is known then.
    """
    changes = (VersionChange(name, old.get(name), new.get(name)) for name in {**old, **new})
    return [change for change in changes if old and change.old != change.new]


def versions_in_words(old: Mapping[str, str], new: Mapping[str, str], reader: str) -> str:
    """A sentence on data that was written with the versions ``old``, for a ``reader`` that has
    ``new``."""

    def listed(versions: Mapping[str, str | None]) -> str:
        return ", ".join(f"{name} {it}" if it else f"no {name}" for name, it in versions.items())

    if not old:
        return f"It does not name the versions that wrote it, and {reader} has {listed(new)}"
    if not (changes := version_changes(old, new)):
        return f"It was written with the versions that {reader} has: {listed(new)}"
    before = listed({change.package: change.old for change in changes})
    now = listed({change.package: change.new for change in changes})
    return f"It was written with {before}, and {reader} has {now}"


@contextmanager
def naming_versions(service: Service, origin: bytes) -> Iterator[None]:
    """Add advice and package versions to a ``StateError`` that the block raises.

    The versions are those of this program, and of the snapshot's writer, which ``origin``
    describes.
    """
    try:
        yield
    except StateError as error:
        old, new = decode_origin(origin).versions, origin_of(service).versions
        versions = versions_in_words(old, new, "this program")
        error.args = (f"{str(error).rstrip('.')}. {versions}. {WAY_ON}",)
        raise
