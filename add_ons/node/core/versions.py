"""The versions of writes (ST13).

A version is a text of fixed length, and the greater text is the newer version, in any language and
any database. A version's parts are, in hexadecimal: an era, the stamp of the writer's view, a
counter, and the random id of the write.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

_VERSION: Final = re.compile(r"v([0-9a-f]{4})-([0-9a-f]{16})-([0-9a-f]{12})-[0-9a-f]{16}")


def is_version(text: str) -> bool:
    """True if ``text`` has the form of a version from TRex."""
    return _VERSION.fullmatch(text) is not None


def is_ahead(version: str, stamp: int) -> bool:
    """True if the writer of ``version`` ("": none) knew a change of the nodes after the slot
    ``stamp``.
    """
    found = _VERSION.fullmatch(version)
    return found is not None and int(found[2], 16) > stamp


def version_after(stored: Iterable[str], stamp: int, write_id: str) -> str:
    """The version for a new write: a text that is greater than all versions ``stored`` at the live
    owners ("": none).

    ``stamp`` is the slot of the newest change of the nodes that the writer knows. ``write_id`` is
    16 random hexadecimal digits.
    """
    era, counter = 0, 0
    if newest := _VERSION.fullmatch(max(stored, default="")):
        era, their_stamp, their_counter = (int(part, 16) for part in newest.groups())
        if their_stamp > stamp:  # the data has outlived its voters, and the slots began again
            era += 1
        elif their_stamp == stamp:
            counter = their_counter + 1
    return f"v{era:04x}-{stamp:016x}-{counter:012x}-{write_id}"
