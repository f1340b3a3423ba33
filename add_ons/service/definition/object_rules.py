"""What the code that stores a state as a graph of objects needs to know of a service."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from trex_paxos.service.definition.listed_names import Names


class Rules(NamedTuple):
    """What the snapshot writer and reader know about a service.

    Objects of the ``plain`` classes are copied from memory, without hooks such as ``__getstate__``.
    The ``declared`` attributes are the state of a new instance, and the ``ignored`` attributes are
    not state.
    """

    names: Names
    plain: Collection[type]
    declared: tuple[str, ...]
    ignored: Collection[str]
