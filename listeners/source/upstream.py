"""Choosing the node that a listener follows in unicast mode: whom to ask next, and when.

A listener asks the voters' archives. A full node names some of its followers, which name theirs if
they are full too. So a search walks down the tree of relays, and needs one answer of an archive.

In a crowd (``core.stream.turns``), a listener that has lost a relay starts again at the relays that
an archive named last time. That listener asks archives only when its turn has come: all of them
in its first turn, and one in each further turn.

Pure: the caller connects, reports the answers, and passes the time and the random numbers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from trex_paxos.core.addresses import with_port
from trex_paxos.core.stream.roster import helper_address
from trex_paxos.core.stream.turns import OVERRUN_MS, OVERRUN_TURNS_MS
from trex_paxos.runtime.net.fanout import NAMED_MAX

ASKED_MAX: Final = 16
"""Maximum number of listeners tried before a pause."""
PATH_MAX: Final = 8
"""Maximum number of voters and listeners on the stream's path to a listener."""
PAUSE_S: Final = 0.5
"""Seconds of the first pause after no upstream node was found. The pause doubles up to PAUSE_S_MAX.
Each pause is multiplied by a random factor from 0.5 to 1.5."""
PAUSE_S_MAX: Final = 30.0


class Upstream(NamedTuple):
    """A node to follow: the archive of ``voter``, or a listener if ``voter`` is 0."""

    voter: int
    host: str
    port: int

    def __str__(self) -> str:
        return (
            f"voter {self.voter}"
            if self.voter
            else f"listener at {with_port(self.host, self.port)}"
        )


class UpstreamChoice:
    """Chooses the nodes that the listener ``instance`` asks for the stream by unicast. ``draw``
    returns a random number from 0 to 1."""

    def __init__(self, instance: int, draw: Callable[[], float]) -> None:
        self.place = Upstream(0, "", 0)
        """The current or latest upstream node."""
        self._instance = instance
        self._draw = draw
        self._pause_s = PAUSE_S
        self._turn_s: float | None = None
        """When archives may be asked; None if no turn is drawn."""
        self._named: list[Upstream] = []
        """The relays that an archive named last."""
        self._places: deque[Upstream] = deque()
        self._known: set[Upstream] = set()
        self._left = 0
        """How many more listeners this search may try."""
        self._began_s = 0.0
        self._overruns = 0
        """Number of consecutive searches that timed out before an archive's first answer."""
        self._turns = 0
        """Number of turns that this listener has had in a crowd since the stream last arrived."""
        self._preferred: int | None = None

    def begin(self, archives: Sequence[Upstream], now_s: float, turns_s: float) -> None:
        """Begin a search for a node that forwards the stream. If there are many listeners, each
        asks the voters' ``archives`` only after a random delay of up to ``turns_s`` seconds;
        otherwise ``turns_s`` is 0."""
        if self._turn_s is None:  # an archive's own followers are few, and need not wait
            self._turn_s = now_s + (0 if self.place.voter else self._draw() * turns_s)
        self._began_s = now_s
        places = list(self._named) if turns_s and not self.place.voter else []
        if now_s >= self._turn_s or self._preferred is not None:
            self._turn_s = None
            voters = sorted({each.voter for each in archives})
            failures = self._overruns + self._turns
            self._turns += bool(turns_s)
            first = voters[(self._instance + failures) % len(voters)] if voters else 0
            if self._preferred in voters:
                first = self._preferred
            self._preferred = None
            if failures:  # asking all archives would multiply their load
                archives = [each for each in archives if each.voter == first]
            places += sorted(archives, key=lambda each: (each.voter < first, each.voter))
        places.sort(key=lambda each: each == self.place)  # last, since this node has just failed
        self._places, self._known, self._left = deque(places), set(places), ASKED_MAX

    def prefer(self, voter: int) -> None:
        """Begin the next search at ``voter``, who is in touch with a majority. The relays that were
        named before are forgotten, because they follow the voter who is not.

        That search waits for no turn: the poll that found ``voter`` has waited for one.
        """
        self._preferred, self._named = voter, []

    @property
    def has_next(self) -> bool:
        """True if this search has a node left to ask."""
        return bool(self._places)

    def take(self) -> Upstream:
        """The next node to ask. Requires :attr:`has_next`."""
        place = self._places.popleft()
        self._left -= not place.voter
        self._limit()
        return place

    def refused(self, place: Upstream, addresses: Iterable[str]) -> None:
        """Record that ``place`` has refused or failed, and named ``addresses`` instead. The new
        ones among these addresses are added to the search."""
        named = [Upstream(0, *each) for each in map(helper_address, addresses) if each is not None]
        if place.voter and named:
            self._named = named[:NAMED_MAX]
        new = [each for each in dict.fromkeys(named) if each not in self._known]
        self._known.update(new)
        if len(named) >= NAMED_MAX:
            self._places.extendleft(reversed(new))
        else:  # relays are few, so other archives probably have room
            self._places.extend(new)
        self._limit()

    def _limit(self) -> None:
        """Drop the remaining listeners once the search has tried ASKED_MAX of them. However many
        listeners are named, each archive is still asked.
        """
        if self._left <= 0:
            self._places = deque(each for each in self._places if each.voter)

    def found(self, place: Upstream) -> None:
        """Record that ``place`` has accepted this listener."""
        self.place = place

    def is_bad(self, path: Sequence[int]) -> bool:
        """True if the listener must leave an upstream node that gets the stream through the nodes
        of ``path``: the path includes this listener, or is too long."""
        return self._instance in path or len(path) > PATH_MAX

    def rest(self) -> None:
        """Record that the stream has arrived, so that the next search begins without back-off."""
        self._pause_s, self._turn_s, self._overruns = PAUSE_S, None, 0
        self._turns = 0

    def again_s(self, now_s: float) -> float:
        """When to search again, after a search that brought no stream."""
        has_answer = self.place.host or self._named
        if not has_answer and now_s - self._began_s >= OVERRUN_MS / 1000:
            self._overruns += 1
            return now_s + OVERRUN_TURNS_MS / 2000 * (0.5 + self._draw())
        self._overruns = 0
        again_s = now_s + self._pause_s * (0.5 + self._draw())
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)
        return again_s if self._turn_s is None else min(again_s, self._turn_s)
