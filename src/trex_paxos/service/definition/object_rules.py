"""What the object form needs to know of a service."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from trex_paxos.service.definition.listed_names import Names


class Rules(NamedTuple):
    """What the writer and the reader know of a service. The copy hooks of the ``plain`` classes are
    not asked. A new instance has the ``declared`` attributes as state; the ``ignored`` are none."""

    names: Names
    plain: Collection[type]
    declared: tuple[str, ...]
    ignored: Collection[str]
