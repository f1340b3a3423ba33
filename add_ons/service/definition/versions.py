"""The versions on which the form of a service's objects depends.

Replicas with other versions may write equal objects as different bytes. So they compare such states
only if they name the same versions (``fingerprints.BasisChunk``). A snapshot names them too, so
that a refusal can say what has changed.
"""

from __future__ import annotations

import functools
import hashlib
import sys
from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from trex_paxos.runtime.system.paths import is_dir

OBJECT_FORM: Final = "TRex object form 2"
"""Version 0.3.0 writes queues, lambdas and some subclasses as other bytes."""

_INSTALLED: Final = frozenset(("site-packages", "dist-packages"))


def object_versions(cls: type, packages: Iterable[str] = ()) -> tuple[str, ...]:
    """The versions of Python, of ``packages`` and of the source of ``cls`` and its bases.

    Each package is read once. So call this function when the class is loaded: later, a deployment
    may have replaced the files of a replica that still runs the old code.
    """
    own = _top_level(base.__module__ for base in cls.__mro__)
    versions = {f"{sys.implementation.name} {sys.version_info.major}.{sys.version_info.minor}"}
    versions.update(map(_source_version, own))
    versions.update(map(_package_version, _top_level(packages) - own))
    return tuple(sorted(versions))


def named_versions(cls: type, listed: Iterable[str], classes: Iterable[type]) -> dict[str, str]:
    """The versions that a snapshot of the service ``cls`` names, by package: of Python, of the
    ``listed`` packages, and of the released ones that define ``cls``, ``classes`` or their bases.

    The service's own source is left out, so that an ordinary deployment changes no snapshot.
    """
    modules = (base.__module__ for each in (cls, *classes) for base in each.__mro__)
    own = _top_level([cls.__module__, __name__])
    listed = _top_level(listed) - own
    versions = {"Python": f"{sys.version_info.major}.{sys.version_info.minor}"}
    for package in sorted((_top_level(modules) - own) | listed):
        if release := _release(package):
            versions[package] = release
        elif package in listed:
            versions[package] = _source_version(package).removeprefix(f"{package} ")
    return versions


def _top_level(modules: Iterable[str]) -> set[str]:
    """The top-level packages of ``modules``, without the standard library."""
    return {name.partition(".")[0] for name in modules} - sys.stdlib_module_names


def _places(package: str) -> list[Path]:
    """The folders of a package, or the file of a module. Nothing is imported."""
    if (module := sys.modules.get(package)) is not None:
        folders, file = getattr(module, "__path__", None), getattr(module, "__file__", None)
    elif (spec := find_spec(package)) is not None:
        folders, file = spec.submodule_search_locations, spec.origin
    else:
        return []
    return [Path(each) for each in folders or [file] if each]


def _is_installed(package: str) -> bool:
    return any(_INSTALLED.intersection(place.parts) for place in _places(package))


@functools.cache
def _release(package: str) -> str:
    """The release number of a package, or "". Also finds a package from ``pip --target``."""
    beside = (each for place in _places(package) for each in place.parent.glob("*.dist-info"))
    if not (_is_installed(package) or any(beside)):
        return ""
    from importlib import metadata  # slow to import, and most services never get here

    try:
        numbers = {metadata.version(package)}
    except metadata.PackageNotFoundError:  # installed under another name, as yaml is
        numbers = set(map(metadata.version, metadata.packages_distributions().get(package, ())))
    return " ".join(sorted(numbers))


@functools.cache
def _package_version(package: str) -> str:
    """The release number of an installed package, or else a hash of the source.

    Code that is not an installed release may change without a new number.
    """
    if _is_installed(package) and (release := _release(package)):
        return f"{package} {release}"
    return _source_version(package)


@functools.cache
def _source_version(package: str) -> str:
    """A hash of all the package's source files, since programs import different subsets."""
    hashes = []
    for place in _places(package):
        for file in place.rglob("*.py") if is_dir(place) else [place]:
            try:
                source = file.read_bytes().replace(b"\r\n", b"\n")
            except OSError:  # such as a dead link, which Python cannot import either
                continue
            name = file.relative_to(place).as_posix()
            hashes.append(hashlib.blake2b(f"{name!a}".encode() + source).digest())
    digest = hashlib.blake2b(b"".join(sorted(hashes)), digest_size=4)
    return f"{package} (source {digest.hexdigest()})"
