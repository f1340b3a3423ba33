"""The consistent-hashing ring: which members hold which token ranges, and what a change moves.

Placement is pure and deterministic: the same members and settings give the same ranges at every
listener, regardless of their history.

Tokens are unsigned 64-bit numbers, stable across versions and languages::

    token i of a member with weight w     for i in 0 .. w * tokens_per_weight - 1:
        the (i mod 8)-th big-endian 64-bit word of
        BLAKE2b-512("trex member token" 0x00, id in UTF-8, 0x00, (i div 8) as 4 bytes big-endian)
    token of a key:
        the first big-endian 64-bit word of BLAKE2b-512("trex key" 0x00, key bytes)

So a higher weight only adds tokens. (Test vectors: tests/core/metadata/test_ring.py.)

Placement: a key belongs to the first token at or above the key's own token, wrapping at the end.
That token's member is the *owner*. A *walk* continues upward from there and picks each member whose
zone is not used yet, until ``replication_factor`` members are picked. A member without a zone
counts as its own zone. If there are too few zones, or no missing zone appears in the first
SPREAD_TOKENS_MAX tokens of the walk, the nearest members of zones already used fill the remaining
places. With spread "none", zones are ignored. Spread "balanced" has a separate walk, in the module
``balanced``. If two members have the same token, the lower id comes first.

Ranges are not stored. A join or leave edits the sorted tokens, and only the ranges whose walk meets
an edited token are recomputed. So the cost depends on the change, not on the size of the ring.
"""

from __future__ import annotations

import hashlib
import struct
from bisect import bisect_right
from collections.abc import Generator, Iterable, Iterator, Sized
from itertools import chain, islice
from typing import Final

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import (
    NAMED_TOKENS_PER_WEIGHT_MAX,
    Change,
    ConfigEntry,
    Member,
    Row,
)
from trex_paxos.core.metadata.ordered import NOTHING, Ordered, finished, sorting
from trex_paxos.core.metadata.rings.balanced import BalancedWalk, Entry
from trex_paxos.core.request_errors import wrong_key

TOKEN_MAX: Final = (1 << 64) - 1
"""The largest token."""
SPREAD_TOKENS_MAX: Final = 128
"""Maximum number of tokens that a walk of the spread "zone" examines to find a missing zone. This
bounds what one change can move, and saves a zone of a few small members from holding a copy of
everything."""
TOUCHED_SHARE: Final = 8
"""If more than 1 in TOUCHED_SHARE tokens is edited at once, comparing all ranges is cheaper."""
STEP_MEMBERS: Final = 256
STEP_TOKENS: Final = 1024
"""One step of building or updating a ring ends at this many members or tokens."""
REPLICATION_FACTOR_MAX: Final = 16
TOKENS_PER_WEIGHT_MAX: Final = 64

REPLICATION_FACTOR_KEY: Final = "ring/replication_factor"
SPREAD_KEY: Final = "ring/spread"
TOKENS_PER_WEIGHT_KEY: Final = "ring/tokens_per_weight"
SETTING_PREFIX: Final = "ring/"
"""The prefix of the settings of all rings."""
SPREADS: Final = ("zone", "none", "balanced")
SPREAD_FAULT: Final = 'must be "zone", "none" or "balanced"'

_OWNING_STATES: Final = ("up", "down")
_WORD: Final = struct.Struct(">Q")
_KEY_STEM: Final = hashlib.blake2b(b"trex key\0")
_WORDS: Final = struct.Struct(">8Q")


class RingSettings(msgspec.Struct, frozen=True):
    """How the ring is laid out; each field is a configuration key under ``ring/``."""

    replication_factor: int = 3
    spread: str = "zone"
    tokens_per_weight: int = 8


DEFAULT_SETTINGS: Final = RingSettings()
"""What a missing key means for the default ring. A new cluster sets more tokens with a key."""


def setting_fault(key: str, value: str) -> str:
    """What is wrong with ``value`` for the ring setting ``key`` below feature level 7; empty if
    nothing is. The texts cannot change, because a logged command must keep its result."""
    match key:
        case "ring/replication_factor":
            return integer_fault(value, REPLICATION_FACTOR_MAX)
        case "ring/tokens_per_weight":
            return integer_fault(value, TOKENS_PER_WEIGHT_MAX)
        case "ring/spread":
            return "" if value in ("zone", "none") else 'must be "zone" or "none"'
        case _:
            known = f"{REPLICATION_FACTOR_KEY}, {SPREAD_KEY}, {TOKENS_PER_WEIGHT_KEY}"
            return f"no such setting; there are {known}"


def integer_fault(value: str, maximum: int, minimum: int = 1) -> str:
    """What is wrong with ``value`` as a positive number from ``minimum`` to ``maximum``; empty if
    nothing is."""
    is_short = len(value) <= len(str(maximum))  # int() raises for thousands of digits
    whole = is_short and value.isascii() and value.isdigit() and value[0] != "0"
    if whole and minimum <= int(value) <= maximum:
        return ""
    return f"must be a whole number, {minimum} to {maximum}"


def with_setting(settings: RingSettings, key: str, entry: ConfigEntry | None) -> RingSettings:
    """``settings`` after ``key`` was written or removed (None); other keys change nothing."""
    match key:
        case "ring/replication_factor":
            factor = int(entry.value) if entry else DEFAULT_SETTINGS.replication_factor
            return msgspec.structs.replace(settings, replication_factor=factor)
        case "ring/tokens_per_weight":
            count = int(entry.value) if entry else DEFAULT_SETTINGS.tokens_per_weight
            return msgspec.structs.replace(settings, tokens_per_weight=count)
        case "ring/spread":
            spread = entry.value if entry else DEFAULT_SETTINGS.spread
            return msgspec.structs.replace(settings, spread=spread)
        case _:
            return settings


def settings_of(config: Map[str, ConfigEntry]) -> RingSettings:
    """The settings that a configuration holds."""
    settings = DEFAULT_SETTINGS
    for key in (REPLICATION_FACTOR_KEY, SPREAD_KEY, TOKENS_PER_WEIGHT_KEY):
        settings = with_setting(settings, key, config.get(key))
    return settings


# --- tokens ------------------------------------------------------------------------------------


def derived_tokens(member_id: str, count: int, skip: int = 0) -> tuple[int, ...]:
    """The first ``count`` tokens of member ``member_id``, in order of derivation, without the first
    ``skip``, which is a multiple of 8."""
    stem = hashlib.blake2b(b"trex member token\0" + member_id.encode() + b"\0")
    words: list[int] = []
    for block in range(skip // 8, (count + 7) // 8):
        digest = stem.copy()
        digest.update(block.to_bytes(4, "big"))
        words.extend(_WORDS.unpack(digest.digest()))
    return tuple(words[: count - skip])


def key_token(key: str | bytes) -> int:
    """The token of a key."""
    digest = _KEY_STEM.copy()  # faster than a new hash
    try:
        digest.update(key.encode() if isinstance(key, str) else key)
    except TypeError:
        raise wrong_key(key) from None
    token: int = _WORD.unpack_from(digest.digest())[0]
    return token


def member_tokens(member: Member, tokens_per_weight: int) -> tuple[int, ...]:
    """A member's distinct tokens, explicit or derived, even for a member in a state that owns no
    ranges."""
    if member.tokens is not None:
        return member.tokens
    tokens = derived_tokens(member.id, member.weight * tokens_per_weight)
    return tuple(dict.fromkeys(tokens))


# --- rows --------------------------------------------------------------------------------------


class Range(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Tokens ``start``..``end``, both inclusive, and their owners ``replicas``, beginning with the
    first owner.

    The ranges of a ring partition the whole token space without wrapping. ``end`` identifies a
    range."""

    start: int
    end: int
    replicas: tuple[str, ...]


class RingDelta(msgspec.Struct, frozen=True):
    """The difference between the ranges of two rings: write the ranges ``put`` (ascending by
    ``end``), and remove the ranges that end at ``removed`` (ascending)."""

    put: tuple[Range, ...] = ()
    removed: tuple[int, ...] = ()


NO_DELTA: Final = RingDelta()


class Move(msgspec.Struct, frozen=True):
    """A range that changes holders: tokens ``start``..``end``, both inclusive, pass from the
    members ``before`` to the members ``after``. A change of order alone is not a move."""

    start: int
    end: int
    before: tuple[str, ...]
    after: tuple[str, ...]

    @property
    def lost(self) -> tuple[str, ...]:
        """The members that no longer hold the range."""
        return tuple(member for member in self.before if member not in self.after)

    @property
    def gained(self) -> tuple[str, ...]:
        """The members that newly hold the range, and must fetch the data from one of ``before``."""
        return tuple(member for member in self.after if member not in self.before)


class Effect(msgspec.Struct, frozen=True):
    """The effect that member changes would have on a ring, and the tokens on which that effect
    depends."""

    moves: tuple[Move, ...]
    edited: tuple[int, ...]
    """The tokens that are added, removed or get another zone; ascending."""
    looked_at: tuple[tuple[int, int], ...]
    """The tokens that the walks of the affected ranges examine, as ascending, disjoint (first,
    last) intervals. With the spread "balanced", this is the whole ring."""
    holders: frozenset[str]
    """The members that hold the affected ranges, before or after. If every range is affected, only
    the members of the ranges that move."""

    def meets(self, other: Effect) -> bool:
        """True if either effect edits a token that the other depends on. If not, both move the same
        ranges in either order."""
        return _lie_in(self.edited, other.looked_at) or _lie_in(other.edited, self.looked_at)


def _lie_in(tokens: tuple[int, ...], runs: tuple[tuple[int, int], ...]) -> bool:
    for token in tokens:
        at = bisect_right(runs, (token, TOKEN_MAX)) - 1
        if at >= 0 and token <= runs[at][1]:
            return True
    return False


def _joined(runs: Iterable[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    joined: list[tuple[int, int]] = []
    for first, last in sorted(runs):
        if joined and first <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(last, joined[-1][1])
        else:
            joined.append((first, last))
    return tuple(joined)


# --- the ring ----------------------------------------------------------------------------------


class _Placed(msgspec.Struct, frozen=True, gc=False):
    """A member's entries in the ring. The ring depends on nothing else of a member."""

    entries: tuple[Entry, ...]

    def __len__(self) -> int:
        return len(self.entries)

    @property
    def zone(self) -> str | None:
        return self.entries[0][2]


class Ring:
    """The ring at one slot. A ring is immutable: :meth:`updated` returns the next ring."""

    __slots__ = (
        "_balanced",
        "_entries",
        "_given",
        "_placed",
        "_want",
        "_want_zones",
        "_zones",
        "settings",
    )

    def __init__(
        self,
        settings: RingSettings,
        entries: Ordered[Entry],
        placed: Map[str, _Placed],
        given: Map[str, Member],
        zones: Map[str, int],
    ) -> None:
        self.settings: Final = settings
        self._entries: Final = entries
        self._placed: Final = placed
        self._given: Final = given
        self._zones: Final = zones
        """For each zone, the number of members that own ranges."""
        want, want_zones = wanted(settings, len(placed), zones)
        self._want: Final = want
        self._want_zones: Final = want_zones
        self._balanced: BalancedWalk | None = None
        if settings.spread == "balanced" and self._want:
            self._balanced = BalancedWalk(entries, placed, zones, self._want)

    @classmethod
    def of(
        cls,
        members: Iterable[Member] = (),
        replication_factor: int = DEFAULT_SETTINGS.replication_factor,
        spread: str = DEFAULT_SETTINGS.spread,
        tokens_per_weight: int | None = None,
    ) -> Ring:
        """The ring of these members; only members that are up or down own ranges. The cost grows
        with the number of tokens, so use :meth:`updated` for changes.

        ``tokens_per_weight`` is required, because it differs between clusters and decides who owns
        each key. Raises ``TypeError`` without it, and ``ValueError`` for settings out of range.
        """
        if tokens_per_weight is None:  # it follows optional parameters, and may be positional
            raise TypeError(
                "Ring.of() needs tokens_per_weight, because it decides who owns each key. Pass the "
                "number that `trex ring list` shows for your ring"
            )
        settings = RingSettings(replication_factor, spread, tokens_per_weight)
        if not 1 <= replication_factor <= REPLICATION_FACTOR_MAX:
            raise ValueError(f"replication_factor must be 1 to {REPLICATION_FACTOR_MAX}")
        if not 1 <= tokens_per_weight <= NAMED_TOKENS_PER_WEIGHT_MAX:
            raise ValueError(f"tokens_per_weight must be 1 to {NAMED_TOKENS_PER_WEIGHT_MAX}")
        if spread not in SPREADS:
            raise ValueError(f"spread {SPREAD_FAULT}")
        return built(settings, members)

    # --- reading

    def owner(self, key: str | bytes) -> str | None:
        """The first owner of ``key``; None if the ring has no member. This ownership is not
        exclusive: for work with exactly one owner, use ``client.partitions``."""
        replicas = self.replicas_at(key_token(key))
        return replicas[0] if replicas else None

    def replicas(self, key: str | bytes) -> tuple[str, ...]:
        """The owners of ``key``: the members that hold the key, beginning with the first owner."""
        return self.replicas_at(key_token(key))

    def replicas_at(self, token: int) -> tuple[str, ...]:
        """The owners of ``token``: the members that hold the token, beginning with the first
        owner."""
        return self._walk(*self._entries.find((token, "", None)))[0]

    def ranges(self) -> Iterator[Range]:
        """All ranges, ascending: one for each distinct token, and one up to TOKEN_MAX. An empty
        ring has one range with no replicas."""
        start, end = 0, -1
        for at, chunk in enumerate(self._entries.chunks):
            for entry, replicas in zip(chunk, self._walks_in(at), strict=True):
                if entry[0] != end:
                    end = entry[0]
                    yield Range(start, end, replicas)
                    start = end + 1
        if end != TOKEN_MAX:
            yield Range(start, TOKEN_MAX, self._walk(0, 0)[0])

    def ranges_of(self, member: str) -> list[Range]:
        """The ranges of which ``member`` is a replica, ascending; none if the member has no tokens
        in the ring. The cost depends on the member's tokens and ranges, not on the size of the
        ring."""
        placed = self._placed.get(member)
        if placed is None:
            return []
        rows: dict[int, Range | None] = {}
        for entry in placed.entries:
            self.add_around(entry, rows, self._walks_that_may_take(entry))
        near = (rows[end] or self.range_ending(end) for end in sorted(rows))
        return [row for row in near if row is not None and member in row.replicas]

    def places_as(self, other: Ring) -> bool:
        """True if one ring was derived from the other only by changes that place no data, such as
        changes of attributes, addresses, leases, or between up and down. The check takes constant
        time, and so may be false for equal rings that were built separately."""
        return self._entries is other._entries and self.settings == other.settings

    @property
    def entries(self) -> Ordered[Entry]:
        """Each token with its member and zone, ascending."""
        return self._entries

    @property
    def tokens(self) -> int:
        """How many tokens the ring has."""
        return self._entries.size

    @property
    def members(self) -> int:
        """How many members own ranges."""
        return len(self._placed)

    def tokens_held(self, name: str) -> int:
        """How many tokens the member ``name`` has in the ring."""
        placed = self._placed.get(name)
        return len(placed.entries) if placed is not None else 0

    def keeps_place(self, name: str, row: Row | None) -> bool:
        """True if the member ``name`` has the same place with the new ``row``. This derives no
        tokens, so a change of an attribute costs little."""
        return _place(self._given.get(name)) == _place(row)

    def parts(self) -> list[Sized]:
        """The parts that hold most of the ring's memory, each with at most one member's tokens or
        one chunk. A caller that keeps the parts longer than the ring can free the memory in
        steps."""
        return [*self._entries.chunks, *self._placed.values()]

    # --- changing

    def with_changes(self, changes: Iterable[Change]) -> Ring:
        """The ring after ``changes``. Cheaper than :meth:`updated`, because no delta is
        computed."""
        return self._edited(changes)[0]

    def updated(self, changes: Iterable[Change]) -> tuple[Ring, RingDelta]:
        """The ring after ``changes``, and exactly the ranges that differ from before. The changes
        are of one or more slots, in order. Only changes of members and ring settings are used.

        The cost of a join or leave depends on that member's tokens, not on the ring's. All ranges
        are recomputed only if a setting changes, or if the number of members or zones crosses the
        replication factor, because then every range may change. With the spread "balanced", the
        same holds if the number of copies that a zone may hold changes.
        """
        after, gone, came = self._edited(changes)
        if after is self:
            return self, NO_DELTA
        touched = len(gone) + len(came)
        if self.rules != after.rules or touched * TOUCHED_SHARE > after.tokens:
            return after, self._whole_delta(after)
        old_rows: dict[int, Range | None] = {}
        new_rows: dict[int, Range | None] = {}
        for entry in gone:
            self.add_around(entry, old_rows)
        for entry in came:
            after.add_around(entry, new_rows)
        newcomers = {name for _, name, _ in came if name not in self._placed}
        put, removed = [], []
        for end in sorted(old_rows.keys() | new_rows.keys()):
            new = new_rows.get(end) or after.range_ending(end)
            if new is None:
                removed.append(end)
            elif not newcomers.isdisjoint(new.replicas) or new != (
                old_rows.get(end) or self.range_ending(end)
            ):
                put.append(new)
        return after, RingDelta(tuple(put), tuple(removed))

    def effect(self, changes: Iterable[Change]) -> Effect:
        """What ``changes`` of members would do to this ring."""
        after, gone, came = self._edited(changes)
        edited = tuple(sorted({token for token, _, _ in (*gone, *came)}))
        if self.rules != after.rules:
            moved = moves(self, after)
            holders = frozenset(each for move in moved for each in (*move.before, *move.after))
            return Effect(moved, edited, ((0, TOKEN_MAX),), holders)
        rows: dict[int, Range | None] = {}
        for ring, entries in ((self, gone), (after, came)):
            for entry in entries:
                ring.add_around(entry, rows)
        ends = sorted(rows)
        old, new = (
            [row for end in ends if (row := ring.range_ending(end)) is not None]
            for ring in (self, after)
        )
        if self._balanced is None:
            runs = [run for row in old for run in self._looked_at(row)]
        else:  # a member that joins or leaves anywhere may change how many copies a zone holds
            runs = [(0, TOKEN_MAX)]
        holders = frozenset(member for row in (*old, *new) for member in row.replicas)
        return Effect(moves(self, after, new), edited, _joined(runs), holders)

    def _edited(self, changes: Iterable[Change]) -> tuple[Ring, list[Entry], list[Entry]]:
        """The ring after ``changes``, the removed entries and the added entries."""
        settings = self.settings
        newest: dict[str, Member | None] = {}
        for change in changes:
            if change.kind == "member":
                newest[change.key] = change.new if isinstance(change.new, Member) else None
            elif change.kind == "config" and change.key.startswith(SETTING_PREFIX):
                entry = change.new if isinstance(change.new, ConfigEntry) else None
                settings = with_setting(settings, change.key, entry)
        given = self._given
        gone: list[Entry] = []
        came: list[Entry] = []
        placed, zones = self._placed, self._zones
        for name, member in newest.items():
            if member is None:
                if name in given:
                    given = given.delete(name)
            else:
                given = given.set(name, member)
            if self.keeps_place(name, member):
                continue
            old = placed.get(name)
            new = _placed(member, settings.tokens_per_weight)
            if old == new:
                continue
            if old is not None:
                gone.extend(old.entries)
                placed = placed.delete(name)
                zones = counted(zones, old.zone, -1)
            if new is not None:
                came.extend(new.entries)
                placed = placed.set(name, new)
                zones = counted(zones, new.zone, 1)
        if settings.tokens_per_weight != self.settings.tokens_per_weight:
            return built(settings, given.values()), [], []
        if not gone and not came and settings == self.settings:
            return (self if given is self._given else self._with_given(given)), [], []
        if len(came) > len(self._entries.chunks):  # merging copies each chunk only once
            entries = self._entries.edited(gone, ()).merged(sorted(came))
        else:
            entries = self._entries.edited(gone, came)
        return Ring(settings, entries, placed, given, zones), gone, came

    def _with_given(self, given: Map[str, Member]) -> Ring:
        ring = Ring(self.settings, self._entries, self._placed, given, self._zones)
        ring._balanced = self._balanced  # keeps the index that long walks have built
        return ring

    def _whole_delta(self, after: Ring) -> RingDelta:
        before = {row.end: row for row in self.ranges()}
        put = tuple(row for row in after.ranges() if before.pop(row.end, None) != row)
        return RingDelta(put, tuple(before))

    @property
    def rules(self) -> tuple[int, ...]:
        """The ring-wide parameters of placement, such as the numbers of replicas and zones to pick.
        Every range depends on them, in addition to the nearby tokens."""
        rules = self._want, self._want_zones, self.settings.tokens_per_weight
        if self._balanced is None:
            return rules
        return *rules, self._balanced.cap, self._balanced.extra

    # --- walking

    def _walk(self, at: int, index: int) -> tuple[tuple[str, ...], int]:
        """The replicas found from the entry at chunk ``at``, ``index``, and the number of entries
        looked at. That number grows by at most one when the walk begins one entry earlier. A
        balanced walk does not count, and gives the number of all entries."""
        if self._balanced is not None:
            return self._balanced.replicas(at, index), self._entries.size
        chunks = self._entries.chunks
        want, want_zones = self._want, self._want_zones
        if not want:
            return (), 0
        chosen: list[str] = []
        fill: list[str] = []
        zones: list[str | None] = []
        looked = 0
        while True:
            if at == len(chunks):
                at = 0
            chunk = chunks[at]
            if looked >= SPREAD_TOKENS_MAX and (rest := self._rare(at, looked, chosen + fill)):
                chunk, looked = rest
            for here in range(index, len(chunk)):
                _, member, zone = chunk[here]
                looked += 1
                if member not in chosen and member not in fill:
                    if zone is None or not want_zones or zone not in zones:
                        chosen.append(member)
                        zones.append(zone)
                    else:
                        fill.append(member)
                if len(chosen) + len(fill) >= want and (
                    len(chosen) >= want_zones or looked >= SPREAD_TOKENS_MAX
                ):
                    if fill:
                        chosen = (chosen + fill)[:want]
                    return tuple(chosen), looked
            at += 1
            index = 0

    def _walks_in(self, at: int) -> list[tuple[str, ...]]:
        """The replicas found from each entry of chunk ``at``.

        If a walk has found a different zone for each copy, the walk from the entry before is
        known: that entry's member comes first, and displaces the replica of its zone, or else the
        last one. That is several times faster than walking."""
        chunk = self._entries.chunks[at]
        if self._balanced is not None or self._want_zones not in (0, self._want):
            return [self._walk(at, index)[0] for index in range(len(chunk))]
        walks = []
        replicas: list[str] = []
        zones: list[str | None] = []
        looked = SPREAD_TOKENS_MAX
        for index in reversed(range(len(chunk))):
            _, member, zone = chunk[index]
            looked += 1
            if looked > SPREAD_TOKENS_MAX:  # the first walk, or one that may give up on a zone
                found, looked = self._walk(at, index)
                replicas, zones = list(found), [self._placed[name].zone for name in found]
            else:
                if self._want_zones and zone is not None:
                    displaced = zones.index(zone) if zone in zones else -1
                else:
                    displaced = replicas.index(member) if member in replicas else -1
                del replicas[displaced], zones[displaced]
                replicas.insert(0, member)
                zones.insert(0, zone)
            walks.append(tuple(replicas))
        return walks[::-1]

    def _rare(self, at: int, looked: int, seen: list[str]) -> tuple[tuple[Entry, ...], int] | None:
        """A shortcut for a long walk that has ``looked`` at so many entries and reached chunk
        ``at``, and has met the members ``seen``. Returns the entries at which the walk will meet
        the members that are still needed, and the walk's length without these entries. Returns None
        if walking on is cheaper. Without this shortcut, finding a member with one token among heavy
        members would pass all their tokens."""
        if looked <= self.tokens - sum(map(self.tokens_held, seen)):
            return None
        here = self._entries.chunks[at][0]
        nearest = sorted(
            min((entry < here, entry) for entry in placed.entries)
            for name, placed in self._placed.items()
            if name not in seen
        )[: self._want - len(seen)]
        wraps, last = nearest[-1]
        between = self._entries.count(min(here, last), max(here, last), self.tokens)
        looked += (self.tokens - between if wraps else between) + 1
        return tuple(entry for _, entry in nearest), looked - len(nearest)

    def _looked_at(self, found: Range) -> tuple[tuple[int, int], ...]:
        """The tokens from the start of the range ``found`` to the last token that the search for
        the range's replicas examines. Returns one (first, last) interval, or two if the search
        wraps around the ring."""
        at, index = self._entries.find((found.end, "", None))
        index += self._walk(at, index)[1] - 1
        chunks = self._entries.chunks
        while at == len(chunks) or index >= len(chunks[at]):
            if at < len(chunks):
                index -= len(chunks[at])
            at = at + 1 if at < len(chunks) else 0
        last = chunks[at][index][0]
        if last >= found.end:
            return ((found.start, last),)
        return (found.start, TOKEN_MAX), (0, last)

    def _walks_that_may_take(self, entry: Entry) -> int | None:
        """An upper bound on how many walks (searches for replicas, one from each token) pick the
        token ``entry``; None if none is known.

        With the spread "zone", a walk that looks for a small zone examines many entries. But the
        walk takes no entry that comes after enough other members, if one of these members has the
        same zone.
        """
        own_zone = entry[2]
        if not self._want_zones or own_zone is None:
            return None
        chunks = self._entries.chunks
        at, index = self._entries.find(entry)
        earlier = chunks[at - 1] + chunks[at][:index]
        members: set[str] = set()
        is_zone_used = False
        for distance, (_, member, zone) in enumerate(reversed(earlier), 1):
            members.add(member)
            is_zone_used = is_zone_used or zone == own_zone
            if is_zone_used and len(members) >= self._want:
                return distance
        return None

    def add_around(
        self, entry: Entry, rows: dict[int, Range | None], walks: int | None = None
    ) -> None:
        """Add to ``rows``, keyed by their ends, all ranges that depend on this ring's ``entry``:
        the ranges whose walk examines ``entry`` (if balanced: takes ``entry``), and the range that
        starts after ``entry``. A value of None means not computed. Walks that first meet another
        entry of the same member are left to that entry, so call this for all entries of a member.
        ``walks`` keeps only that many of the nearest walks."""
        chunks = self._entries.chunks
        member = entry[1]
        is_balanced = self._balanced is not None
        at, index = self._entries.find(entry)
        self._add_next(at, index, rows)
        for distance in range(walks or self._entries.size):
            end, owner, _ = chunks[at][index]
            if distance and owner == member:
                return
            replicas, looked = self._walk(at, index)
            if looked <= distance or (is_balanced and member not in replicas):
                return
            if index:
                index -= 1
            elif at:
                at -= 1
                index = len(chunks[at]) - 1
            else:
                rows[end] = Range(0, end, replicas)
                at = len(chunks) - 1
                index = len(chunks[at]) - 1
                rows.setdefault(TOKEN_MAX, None)
                continue
            before = chunks[at][index][0]
            if before != end:
                rows[end] = Range(before + 1, end, replicas)
            else:
                rows.setdefault(end, None)

    def _add_next(self, at: int, index: int, rows: dict[int, Range | None]) -> None:
        """Add to ``rows`` the range that begins after the entry at chunk ``at``, ``index``."""
        chunks = self._entries.chunks
        token = chunks[at][index][0]
        index += 1
        if index == len(chunks[at]):
            at, index = at + 1, 0
        end = chunks[at][index][0] if at < len(chunks) else TOKEN_MAX
        if end != token and end not in rows:
            rows[end] = Range(token + 1, end, self._walk(at, index)[0])

    def range_end(self, token: int) -> int:
        """The end of the range that holds ``token``."""
        at, index = self._entries.find((token, "", None))
        chunks = self._entries.chunks
        return chunks[at][index][0] if at < len(chunks) else TOKEN_MAX

    def range_ending(self, end: int) -> Range | None:
        """The range that ends at ``end``; None if none does."""
        chunks = self._entries.chunks
        at, index = self._entries.find((end, "", None))
        if end != TOKEN_MAX and (at == len(chunks) or chunks[at][index][0] != end):
            return None
        start = 0
        if index:
            start = chunks[at][index - 1][0] + 1
        elif at:
            start = chunks[at - 1][-1][0] + 1
        return Range(start, end, self._walk(at, index)[0])


def moves(before: Ring, after: Ring, changed: Iterable[Range] | None = None) -> tuple[Move, ...]:
    """The exact ranges that change holders between two rings, ascending. Adjacent ranges with equal
    replicas are joined. If ``changed`` is given (the ``put`` of the delta between the rings), only
    those ranges are examined."""
    found: list[Move] = []
    for row in after.ranges() if changed is None else changed:
        start = row.start
        while start <= row.end:
            end = min(row.end, before.range_end(start))
            held = before.replicas_at(start)
            if set(held) != set(row.replicas):
                last = found[-1] if found else None
                if last and (last.end + 1, last.before, last.after) == (start, held, row.replicas):
                    found[-1] = Move(last.start, end, held, row.replicas)
                else:
                    found.append(Move(start, end, held, row.replicas))
            start = end + 1
    return tuple(found)


def _place(row: Row | None) -> tuple[object, ...] | None:
    """The (zone, weight, tokens) of the member ``row``, which with the id decide the member's
    ranges. None if ``row`` is not a member that owns ranges."""
    if not isinstance(row, Member) or row.state not in _OWNING_STATES:
        return None
    return row.zone, row.weight, row.tokens


def _placed(member: Member | None, tokens_per_weight: int) -> _Placed | None:
    """A member's (token, id, zone) entries in the ring; None if the member owns no ranges."""
    if member is None or member.state not in _OWNING_STATES:
        return None
    tokens = member_tokens(member, tokens_per_weight)
    # A tuple that is younger than its items is untracked by the first garbage collection.
    return _Placed(tuple([(token, member.id, member.zone) for token in tokens]))


def _placing(member: Member, count: int) -> Generator[None, None, _Placed]:
    """Compute the ring entries of a member with ``count`` derived tokens, like :func:`_placed`, and
    yield after each short step."""
    entries: dict[int, Entry] = {}
    for skip in range(0, count, STEP_TOKENS):
        for token in derived_tokens(member.id, min(count, skip + STEP_TOKENS), skip):
            entries[token] = token, member.id, member.zone
        yield
    return _Placed(tuple(entries.values()))


def counted(zones: Map[str, int], zone: str | None, by: int) -> Map[str, int]:
    """The numbers of members in ``zones``, with that of ``zone`` changed by ``by``."""
    if zone is None:
        return zones
    count = zones.get(zone, 0) + by
    return zones.set(zone, count) if count else zones.delete(zone)


def wanted(settings: RingSettings, members: int, zones: Map[str, int]) -> tuple[int, int]:
    """How many owners a walk picks among ``members`` members, and in how many different zones.
    ``zones`` has the number of members in each zone."""
    want = min(settings.replication_factor, members)
    zoneless = members - sum(zones.values()) if len(zones) < want else want
    return want, min(want, len(zones) + zoneless) if settings.spread == "zone" else 0


def built(settings: RingSettings, members: Iterable[Member]) -> Ring:
    """Build the ring of ``members`` all at once. :func:`building` does the same in short steps."""
    return finished(building(settings, Map({member.id: member for member in members})))


def building(settings: RingSettings, given: Map[str, Member]) -> Generator[None, None, Ring]:
    """Build the ring of the members ``given`` by id, and yield after each short step. Returns the
    ring."""
    all_placed: Map[str, _Placed] = Map()
    zones: Map[str, int] = Map()
    source = iter(given.items())
    while some := list(islice(source, STEP_MEMBERS)):
        placed: dict[str, _Placed] = {}
        counts: dict[str, int] = {}
        tokens = 0
        for name, member in some:
            count = member.weight * settings.tokens_per_weight
            if count > STEP_TOKENS and member.tokens is None and member.state in _OWNING_STATES:
                one: _Placed | None = yield from _placing(member, count)
            else:
                one = _placed(member, settings.tokens_per_weight)
            if one is None:
                continue
            placed[name] = one
            if member.zone is not None:
                counts[member.zone] = counts.get(member.zone, zones.get(member.zone, 0)) + 1
            tokens += len(one.entries)
            if tokens >= STEP_TOKENS:
                tokens = 0
                yield
        all_placed, zones = all_placed.update(placed), zones.update(counts)
        yield
    entries = yield from sorting(chain.from_iterable(one.entries for one in all_placed.values()))
    return Ring(settings, entries, all_placed, given, zones)


EMPTY_RING: Final = Ring(DEFAULT_SETTINGS, NOTHING, Map(), Map(), Map())
