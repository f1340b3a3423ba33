"""What the fingerprints (hashes of the code) in a snapshot say about the current code.

They show whether the code has changed, and if so, which stored objects the changed code loads
unconverted. Nothing here judges what an edit means.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection
from typing import Final

from trex_paxos.runtime.interpreter.code_fingerprint import (
    changed_parts,
    in_this_python,
    parts_in_words,
)
from trex_paxos.service.calls.origin import Origin, origin_of, version_changes
from trex_paxos.service.definition.initial_state import REACHED_MAX, reached
from trex_paxos.service.definition.service import Service
from trex_paxos.service.values.packing import encode_unsorted

NOT_JUDGED: Final = (
    "Whether the edits keep the meaning of the stored data. Any stored class may use the edited "
    "code, and a stored reference to a constant gets the constant's new content"
)


class Edits:
    """How ``service`` differs from the ``old`` program, which wrote the state ``data``. Without
    fingerprints in ``old``, no difference is known."""

    def __init__(self, service: Service, old: Origin, data: bytes) -> None:
        self._service, self._new = service, origin_of(service)
        assert self._new.prints is not None
        before, now = old.prints or self._new.prints, self._new.prints
        self._code = now.code
        self.unread: Final = {*before.unread, *now.unread}
        """The modules whose source one of the two programs could not read."""
        self._parts = {
            part
            for part in changed_parts(in_this_python(before.code, service.cls), now.code)
            if self._in_full(part.partition(":")[0] + ":") not in self.unread
        }
        # The version of a package without a release is a hash of the package's files, with their
        # comments. So the fingerprints decide for such a package, if they cover the package.
        self._packages = {
            change.package
            for change in version_changes(old.versions if old.prints else {}, self._new.versions)
            if change.package != "Python"
            and (_is_release(change.new) or f"{change.package}:" not in now.code)
        }
        self.parts: Final = {*map(self._in_full, self._parts), *self._packages}
        """The functions, classes, variables and libraries that were edited, added or removed."""
        # A row names a constant as a text, so a search finds the references without any decoding.
        self.constants: Final = {
            self._in_full(name): count
            for name, checksum in before.constants.items()
            if now.constants.get(name) != checksum and (count := data.count(encode_unsorted(name)))
        }
        """The number of stored references to each constant that has another content now."""

    def classes_in(self, stored: Counter[type]) -> dict[str, int]:
        """The number of ``stored`` objects of each class whose code or base class has changed."""
        found: Counter[str] = Counter()
        for cls, count in stored.items():
            if any(map(self._is_edited, cls.__mro__)):
                found[cls.__qualname__] += count
        return found

    def modules_without_prints(self, stored: Counter[type]) -> set[str]:
        """The modules of ``stored`` classes whose edits cannot be detected.

        They have no fingerprint, because no import statement of the service leads to them.
        """
        names, versions = self._service.object_rules.names, self._new.versions
        return {
            base.__module__
            for cls in stored
            for base in cls.__mro__
            if names.is_listed(base.__module__)
            and self._prefix(base) not in self._code
            and not _is_release(versions.get(_package_of(base)))
        }

    def warning(self, instances: Collection[object]) -> str:
        """A warning for the log of a replica that has restored ``instances``, or "" if nothing
        changed.
        """
        if not self.parts and not self.constants:
            return ""
        # The voter's loop waits for this search, so the search has a limit.
        classes = self.classes_in(stored_classes(self._service, instances, limit=REACHED_MAX))
        taken = [f"{name} (objects: at least {count:,})" for name, count in classes.items()]
        taken += [f"{name} (references: {count:,})" for name, count in self.constants.items()]
        return (
            "Other code has written the snapshot. Changed, and taken as it is: "
            f"{', '.join(taken) or 'the state'}. Edited: "
            f"{parts_in_words({*self.parts, *self.constants})}. Not checked: {NOT_JUDGED}."
        )

    def _is_edited(self, cls: type) -> bool:
        name = f"{self._prefix(cls)}{cls.__qualname__}."
        is_in_parts = any(
            f"{it}.".startswith(name) or name.startswith(f"{it}.") for it in self._parts
        )
        return is_in_parts or _package_of(cls) in self._packages

    def _prefix(self, cls: type) -> str:
        return self._service.object_rules.names.constant_name(cls.__module__, "")

    def _in_full(self, name: str) -> str:
        module, _, path = name.partition(":")
        return f"{module or self._service.cls.__module__}.{path}".rstrip(".")


def stored_classes(
    service: Service, instances: Collection[object], *, limit: int = sys.maxsize
) -> Counter[type]:
    """The number of objects of each class in the state of ``instances``.

    The search stops after about ``limit`` objects.
    """
    no_state = [getattr(each, name, None) for each in instances for name in service.not_state]
    return Counter(map(type, reached(instances, no_state, limit=limit).values()))


def _is_release(version: str | None) -> bool:
    return version is not None and not version.startswith("(source")


def _package_of(cls: type) -> str:
    return str(cls.__module__).partition(".")[0]
