"""Decides when a certificate's serial number may be removed from the revocation list, and limits
the list's size.

A revoked certificate must stay on the list for as long as any process might still accept it. The
list holds only serial numbers, so the certificates' dates come from the certificate authority's
directory. A serial number that is unknown there stays on the list. This module is pure: callers
pass in the current time on their own clock and on each voter's.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX

KEPT_S: Final = 7 * 86400
"""Seconds that a serial stays after it is needed. Listeners check certificates too: nobody asks for
their clocks, and they may apply a revocation late."""
LIST_BYTES_MAX: Final = COMMAND_BYTES_MAX - 64
"""The largest value of the key of the list, which leaves room for the rest of its command."""
SERIALS_IN_KEY_MAX: Final = (LIST_BYTES_MAX - 1) // len(f'"{"f" * 40}",')
"""How many serials surely fit into the key of the list."""
SERIALS_IN_FILE_MAX: Final = 10_000
"""How many serials a voter with a ``Machine`` of the user's takes from an admin."""


def needed_until_s(not_after_s: int, revoked_s: int) -> int:
    """Until when the list needs the serial of a certificate that expires at ``not_after_s``, and
    was revoked at ``revoked_s`` or earlier. A connection can outlive its certificate, so the
    revocation of an expired certificate must reach every process too."""
    return max(not_after_s, revoked_s)


def may_leave(needed: Mapping[str, int], clocks_s: Iterable[int]) -> frozenset[str]:
    """The serials that no process needs any more.

    ``needed`` has the :func:`needed_until_s` of each known serial. ``clocks_s`` has the wall clocks
    of the caller and of every voter, with 0 for a voter that has not answered. The slowest clock
    decides, because that machine accepts a certificate longest.
    """
    slowest_s = min(clocks_s)
    return frozenset(serial for serial, until_s in needed.items() if until_s + KEPT_S < slowest_s)


def is_filling(serials: int, serials_max: int) -> bool:
    """True if a list of that many ``serials`` deserves a warning."""
    return 2 * serials >= serials_max
