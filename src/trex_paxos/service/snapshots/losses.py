"""Warnings about what a restart would lose, and about what a verification cannot check."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Final

from trex_paxos.service.definition.notices import Notices
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots.verify.attributes import NATIVE_DATA, Attribute
from trex_paxos.service.snapshots.verify.views import package_of

_LOSSES_MAX: Final = 6
"""At most this many lost attributes get a warning, which leaves room for other warnings."""


class Losses:
    """Gives ``notices`` a warning for each attribute that the user's own copy hooks lose.

    Copy hooks are methods such as ``__getstate__``. A library's hooks often rebuild an index or a
    cache, and TRex cannot tell that from a loss. So a whole library gets one warning, which claims
    no loss and crowds out no other warning.
    """

    def __init__(self, service: Service, notices: Notices) -> None:
        self._service, self._notices = service, notices
        listed = {each.partition(".")[0] for each in service.state_packages}
        self._own = set(map(package_of, service.cls.__mro__))
        self._libraries = listed - self._own - sys.stdlib_module_names
        self._lost: set[str] = set()
        self._unchecked: dict[str, set[str]] = {}
        """The places that the warning of each library names."""

    def warn_of(self, attributes: Iterable[Attribute]) -> None:
        """Warn of the ``attributes`` that a verification has not found equal, unless in
        ``not_state``.
        """
        not_state = self._service.not_state
        found: dict[str, set[str]] = {}
        for attribute in attributes:
            title, library = f"{attribute.classes[0]}.{attribute.name}", self._library_of(attribute)
            if attribute.is_among(not_state) or f"{library}.internals" in not_state:
                continue
            if library:
                found.setdefault(library, set()).add(title)
            elif attribute.name != NATIVE_DATA and len(self._lost) < _LOSSES_MAX:
                self._lost.add(title)
                self._notices.add(("lost", title), _loss_warning(title))
        for library, titles in found.items():
            named = self._unchecked.setdefault(library, set())
            if not titles <= named:
                named |= titles
                self._notices.remove(("unchecked", library))
                self._notices.add(("unchecked", library), _library_warning(library, named))

    def _library_of(self, attribute: Attribute) -> str:
        """The listed package that defines the class of ``attribute`` or a base of that class, or
        "". For native data, a package of the service counts too."""
        found = [each for each in attribute.packages if each in self._libraries]
        if attribute.name == NATIVE_DATA and attribute.packages[0] in self._own:
            found.append(attribute.packages[0])
        return found[0] if found else ""


def _loss_warning(title: str) -> str:
    return (
        f"A restart would lose or change {title}, because the copy hooks of its class "
        "(__getstate__, __setstate__ or __reduce__) do not bring it back. Correct "
        "them, in a subclass if the class is a library's. If the loss is meant, as "
        f'for a cache, write `not_state = ("{title}",)` into the class of the service.'
    )


def _library_warning(library: str, titles: Iterable[str]) -> str:
    return (
        f"TRex cannot check that a restart keeps the objects of {library} as they are. The "
        "library decides what is saved. TRex cannot see native data, and cannot tell a rebuilt "
        "cache from a lost attribute. Test that a copy by pickle gives the same results as the "
        f'original. Then write `not_state = ("{library}.internals",)` into the class of the '
        "service: the objects are still saved. "
        f"Not seen, or not equal: {', '.join(sorted(titles))}."
    )
