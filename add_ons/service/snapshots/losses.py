"""Rejects a snapshot that is known to lose state, and warns of what cannot be checked."""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable
from typing import Final

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.service.definition.notices import Notices
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots.verify.attributes import NATIVE_DATA, Attribute
from trex_paxos.service.snapshots.verify.views import package_of

_NAMED_MAX: Final = 6
"""An error names at most this many lost attributes or variables."""


class StateLossError(StateUnwritable):
    """A snapshot could be loaded, but would not bring back the whole state."""


def loss_error(fault: str, cure: str, titles: Collection[str] = ()) -> StateLossError:
    """The error for a snapshot with ``fault``. ``titles`` are the names for ``not_state``."""
    names = ", ".join(f'"{title}"' for title in sorted(titles)[:_NAMED_MAX])
    any_name = 'list it as "attribute" or "Class.attribute" in `not_state`'
    exempt = f"write `not_state = ({names},)`" if names else any_name
    return StateLossError(
        f"{fault}. {cure}. If it is not state, as with a cache, {exempt} in the service's class. "
        "If you edit a command for this, keep what it does, and start each voter once with "
        "--accept-edited-commands"
    )


class Losses:
    """Judges the attributes that copy hooks do not bring back. Warnings go to ``notices``.

    Copy hooks are methods such as ``__getstate__``. A library's hooks often rebuild an index or a
    cache, and TRex cannot tell that from a loss. So a whole library gets one warning, which claims
    no loss and crowds out no other warning.
    """

    def __init__(self, service: Service, notices: Notices) -> None:
        self._service, self._notices = service, notices
        listed = {each.partition(".")[0] for each in service.state_packages}
        self._own = set(map(package_of, service.cls.__mro__))
        self._libraries = listed - self._own - sys.stdlib_module_names
        self._unchecked: dict[str, set[str]] = {}
        """The places that the warning of each library names."""

    def check(self, attributes: Iterable[Attribute]) -> None:
        """Take the ``attributes`` that a verification has not found equal. Raises
        :class:`StateLossError` for those of the user's own classes, unless in ``not_state``.
        """
        lost: set[str] = set()
        not_state = self._service.not_state
        found: dict[str, set[str]] = {}
        for attribute in attributes:
            title, library = f"{attribute.classes[0]}.{attribute.name}", self._library_of(attribute)
            if attribute.is_among(not_state) or f"{library}.internals" in not_state:
                continue
            if library:
                found.setdefault(library, set()).add(title)
            elif attribute.name != NATIVE_DATA:
                lost.add(title)
        for library, titles in found.items():
            named = self._unchecked.setdefault(library, set())
            if not titles <= named:
                named |= titles
                self._notices.remove(("unchecked", library))
                self._notices.add(("unchecked", library), _library_warning(library, named))
        if lost:
            raise loss_error(
                f"A restart would lose or change {', '.join(sorted(lost)[:_NAMED_MAX])}",
                "Correct the copy hooks of its class (__getstate__, __setstate__ or __reduce__), "
                "in a subclass if the class is a library's",
                lost,
            )

    def _library_of(self, attribute: Attribute) -> str:
        """The listed package that defines the class of ``attribute`` or a base of that class, or
        "". For native data, a package of the service counts too."""
        found = [each for each in attribute.packages if each in self._libraries]
        if attribute.name == NATIVE_DATA and attribute.packages[0] in self._own:
            found.append(attribute.packages[0])
        return found[0] if found else ""


def _library_warning(library: str, titles: Iterable[str]) -> str:
    return (
        f"TRex cannot check that a restart keeps the objects of {library} as they are. The "
        "library decides what is saved. TRex cannot see native data, and cannot tell a rebuilt "
        "cache from a lost attribute. Test that a copy by pickle gives the same results as the "
        f'original. Then write `not_state = ("{library}.internals",)` into the class of the '
        "service: the objects are still saved. "
        f"Not seen, or not equal: {', '.join(sorted(titles))}."
    )
