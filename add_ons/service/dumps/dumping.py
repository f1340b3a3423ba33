"""A dump: the JSON text for the backup of one cluster, or for the backups of all groups.

Besides the state, a dump contains each backup without the service's state, so that a load can carry
over the metadata, the sessions and the slot.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from trex_paxos.core.metadata.calls import BUCKETS, StateHead, joined_state, split_state
from trex_paxos.core.metadata.encoding import piece_of, pieces_in
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.seed import Seed, commands_in, encode_seed, merge
from trex_paxos.core.snapshot import encode_snapshot
from trex_paxos.service.calls.kept_calls import KEPT_LAYOUT
from trex_paxos.service.definition.keys import bucket_of
from trex_paxos.service.dumps.objects import ObjectView
from trex_paxos.service.dumps.showing import STATE_PLACE, JsonView, Place, decode_stored, single
from trex_paxos.service.shards.buckets import GroupTable
from trex_paxos.service.shards.machine import split_holdings
from trex_paxos.service.snapshots.pieces import OBJECTS
from trex_paxos.service.values.packing import encode_unsorted

FORMAT: Final = 1
OWN: Final = "$snapshot"
"""The only attribute in the dump of a class that has its own ``snapshot``."""
FORM: Final = "form"
"""The key that is present only in the dump of a state that is kept as objects."""
EXACT: Final = "exact"
"""The key that lists the paths of values whose JSON hides their class. Usually absent."""

_MISFITS: Final = (ValueError, LookupError, TypeError, AttributeError, RuntimeError, OverflowError)
"""The errors from showing stored bytes that are damaged, or that do not fit their types."""
_piece: Final = msgspec.msgpack.Decoder(tuple[str, memoryview, msgspec.Raw])
"""Decodes a piece of a state, which begins with an attribute's name and one part of the value."""
_json: Final = msgspec.json.Encoder().encode
_CONTROLS: Final = re.compile("[\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""Control characters that JSON allows in a string, but that a terminal would act on."""


class DumpError(ValueError):
    """A state cannot be dumped or loaded. Each argument is one line for the user."""


def seed_with(seed: Seed, state: Iterable[bytes]) -> Iterator[bytes]:
    """The bytes of the backup ``seed``, with ``state`` in place of its snapshot's state."""
    old = seed.snapshot
    chunks = encode_snapshot(old.slot, old.chain, old.genesis, old.sessions, state, old.eras)
    return encode_seed(chunks, seed.tail)


def _checked_head(seed: Seed, head: StateHead | None) -> StateHead:
    """Return ``head``, the header of the service's state in the backup ``seed``.

    Raises ``DumpError`` unless the state can be shown without the class.
    """
    restore = "`trex init DIR --seed FILE --service MODULE:CLASS`, and dump DIR/life.seed"
    if commands_in(merge([seed]).values):
        raise DumpError(f"{seed.name} has commands that no snapshot holds yet. Run {restore}")
    if head is None:
        raise DumpError(f"{seed.name} holds no service. `trex config list` shows keys")
    if head.layout == KEPT_LAYOUT:
        raise DumpError(
            f"{seed.name} holds a state that cannot be written, as the calls that make it. "
            "Start its cluster, and repair the state as `trex status` says. Then dump that"
        )
    if not head.layout:
        raise DumpError(
            f"{seed.name} is of an older TRex, whose snapshots do not name their types. "
            f"Upgrade the voters. Or take a backup, run {restore}"
        )
    return head


class SavedService:
    """The service in one backup. Raises :class:`DumpError` or ``StateError``."""

    def __init__(self, seed: Seed) -> None:
        head, metadata, own = split_state(seed.snapshot.machine)
        head = _checked_head(seed, head)
        self.name: Final = seed.name
        self.head: Final[StateHead] = head
        try:
            self.view: Final = JsonView(head.layout)
        except _MISFITS as error:
            raise StateError(f"its layout cannot be read: {error!r:.200}") from error

        if head.is_sharded:
            table, states, _ = split_holdings(own)
            without_buckets = piece_of(encode_unsorted((table, {})))
        else:
            table, states = GroupTable(), {0: own}
            without_buckets = b""
        self.table: Final = table
        """Where each bucket is, as far as this group knows."""
        self.states: Final = states
        """The stored state of each bucket that this group has."""
        self.id: Final = table.group or seed.tail.cluster_id.hex()

        emptied = joined_state(head, [metadata], [without_buckets])
        self.rest: Final = b"".join(seed_with(seed, emptied))
        """The backup without the service's state, which a dump includes for a later load."""
        self._objects: dict[int, ObjectView | None] = {}

    def parts(self, bucket: int, name: str) -> list[Any]:
        """The stored parts of one attribute. A large container has several parts."""
        if name == OWN:
            return [self.states[bucket]]
        return [data for owner, data, _ in self._pieces(bucket) if owner == name]

    def objects(self, bucket: int) -> ObjectView | None:
        """The state of a bucket, or None unless the state is kept as objects."""
        if bucket not in self._objects:
            try:
                pieces = self.parts(bucket, OBJECTS)
            except ValueError:  # the bytes come from the class's own snapshot method
                pieces = []
            self._objects[bucket] = ObjectView(map(bytes, pieces)) if pieces else None
        return self._objects[bucket]

    def names(self, bucket: int) -> list[str]:
        """The attributes of a bucket."""
        objects = self.objects(bucket)
        if objects is None:
            return list(self.view.attributes) or [OWN]
        # A database is not in the table of objects, but has pieces under the attribute's name.
        stored_names = {name for name, _, _ in self._pieces(bucket)}
        databases = stored_names - {OBJECTS}
        return [*objects.attributes, *databases]

    def has_only_keys_of(self, bucket: int, name: str) -> bool:
        """True if an attribute is a dict all of whose keys belong to ``bucket``."""
        if self.objects(bucket):
            return False
        stored = self.parts(bucket, name)
        if not self.view.is_spread(name):
            return False
        parts: Iterator[Any] = map(decode_stored, stored)
        keys = chain.from_iterable(parts)
        return all(bucket_of(key) == bucket for key in keys)

    def _pieces(self, bucket: int) -> Iterator[tuple[str, memoryview, msgspec.Raw]]:
        return map(_piece.decode, pieces_in(self.states[bucket]))


class ServiceDump:
    """Collects one copy of each bucket. A class without keys has only bucket 0."""

    def __init__(self) -> None:
        self._sources: Sequence[SavedService] = ()
        self._holders: dict[int, SavedService] = {}
        """For each bucket that was found, the backup from which the bucket is taken."""
        self._exact: list[str] = []
        """The paths for :data:`EXACT`, collected while the state is written."""

    def add(self, sources: Sequence[SavedService]) -> list[int]:
        """Take the buckets that are still missing from one backup of each group.

        Returns the buckets that are still missing afterwards. Those buckets may have moved between
        two of the backups. Raises :class:`DumpError` if several ``sources`` are not the groups of
        one sharded service.
        """
        if len(sources) > 1 and not _are_one_service(sources):
            names = ", ".join(source.name for source in sources)
            raise DumpError(f"{names} are not the groups of one sharded service. Name each once")
        self._sources = sources
        if not sources[0].head.is_sharded:
            self._holders[0] = sources[0]
            return []
        for bucket in self._missing():
            if holder := _holder_of(bucket, sources):
                self._holders[bucket] = holder
        return self._missing()

    def text(self, attribute: str | None = None) -> Iterator[str]:
        """The JSON of one attribute, or of the whole dump if ``attribute`` is None, in pieces.

        Raises :class:`DumpError` if there is no such attribute, or if the state is damaged.
        """
        names = self._names()
        if attribute is not None and attribute not in names:
            raise DumpError(f"there is no attribute {attribute!r}. There are: {', '.join(names)}")
        try:
            chunks = self._whole(names) if attribute is None else self._attribute(attribute, b"")
            for chunk in chunks:
                yield _CONTROLS.sub(_as_escape, chunk.decode())
            yield "\n"
        except _MISFITS as error:
            raise DumpError(f"the state does not fit its layout: {error!r:.200}") from error

    def _missing(self) -> list[int]:
        return [bucket for bucket in range(BUCKETS) if bucket not in self._holders]

    def _names(self) -> list[str]:
        """The attributes that any bucket has, sorted."""
        names: set[str] = set()
        try:
            for bucket, source in self._holders.items():
                names.update(source.names(bucket))
            return sorted(names)
        except _MISFITS as error:
            raise DumpError(f"the objects of the state are damaged: {error!r:.200}") from error

    def _has_objects(self) -> bool:
        return any(source.objects(bucket) for bucket, source in self._holders.items())

    def _whole(self, names: list[str]) -> Iterator[bytes]:
        """The whole document, in pieces, so that a large state is never in memory as one text."""
        heads = [source.head for source in self._sources]
        yield b'{\n  "format": %d,\n  "service": %b,\n' % (FORMAT, _json(heads[0].name))
        if self._has_objects():
            yield b'  %b: "objects",\n' % _json(FORM)
        # The groups may differ in level and time. Neither may go back for any bucket after a load.
        yield b'  "level": %d,\n' % max(head.level for head in heads)
        yield b'  "time_ms": %d,\n  "state": ' % max(head.time_ms for head in heads)

        self._exact.clear()
        attributes = ((name, self._attribute(name, b"    ")) for name in names)
        yield from _members(attributes, b"  ")
        if self._exact:
            yield b",\n  %b: " % _json(EXACT)
            yield from _joined([self._exact], b"  ")

        yield b',\n  "clusters": '
        clusters = [base64.b64encode(source.rest).decode() for source in self._sources]
        yield from _joined([clusters], b"  ")
        yield b"\n}"

    def _attribute(self, name: str, indent: bytes) -> Iterator[bytes]:
        """The JSON of one attribute, from all buckets that have the attribute.

        The buckets' values are joined into one value if a load can split that value again by key.
        Otherwise each value is listed under ``$buckets``, with the bucket's number.
        """
        holders = sorted(self._holders.items())
        held = [(bucket, source) for bucket, source in holders if name in source.names(bucket)]
        place = (STATE_PLACE, name)
        is_sharded = self._sources[0].head.is_sharded
        if is_sharded and not all(source.has_only_keys_of(bucket, name) for bucket, source in held):
            buckets = self._by_bucket(name, held, (place, "$buckets"), indent + b"    ")
            numbered = _members(buckets, indent + b"  ")
            return _members([("$buckets", numbered)], indent)
        values = (self._shown(name, bucket, source, place) for bucket, source in held)
        return _joined(chain.from_iterable(values), indent)

    def _by_bucket(
        self, name: str, held: list[tuple[int, SavedService]], place: Place, indent: bytes
    ) -> Iterator[tuple[str, Iterator[bytes]]]:
        """The number of each bucket as a key, with the JSON of the bucket's value.

        The value is that of the attribute ``name``. ``held`` pairs each bucket with its backup.
        """
        for bucket, source in held:
            key = str(bucket)
            parts = self._shown(name, bucket, source, (place, key))
            yield key, _joined(parts, indent)

    def _shown(
        self, name: str, bucket: int, source: SavedService, place: Place
    ) -> Iterable[object]:
        """The parts of an attribute in one bucket, as values that JSON can hold."""
        objects = source.objects(bucket)
        if objects is None:
            stored = source.parts(bucket, name)
            return source.view.parts(name, stored, place, self._exact)
        if name in objects.attributes:
            return [objects.attribute(name)]
        database = source.parts(bucket, name)
        return (single(bytes(part)) for part in database)


# --- choosing among the backups


def _are_one_service(sources: Sequence[SavedService]) -> bool:
    """True if the backups are of different groups of the same sharded service."""
    ids = {source.id for source in sources}
    names = {source.head.name for source in sources}
    founders = {source.table.founders for source in sources if source.table.founders}
    return (
        len(ids) == len(sources)
        and len(names) == 1
        and len(founders) <= 1
        and all(source.head.is_sharded for source in sources)
    )


def _holder_of(bucket: int, sources: Sequence[SavedService]) -> SavedService | None:
    """The backup with the newest copy of a bucket, or None if these backups cannot tell.

    The groups of a sharded service were saved at different moments, so they may disagree about
    where a moving bucket is. The group that knows of the latest move decides.
    """

    def recency(source: SavedService) -> tuple[bool, int, bool]:
        known = source.table.places[bucket]
        return known.status != "refused", known.epoch, bool(known.to)

    holder = max(sources, key=recency)
    place = holder.table.places[bucket]
    if place.status == "serving":
        return holder
    # Only the destination group of a frozen bucket knows whether the bucket has arrived.
    ids = {source.id for source in sources}
    if place.status == "frozen" and place.to in ids:
        return holder
    return None


# --- writing JSON in pieces


def _as_escape(control: re.Match[str]) -> str:
    return f"\\u{ord(control[0]):04x}"


def _members(members: Iterable[tuple[str, Iterable[bytes]]], indent: bytes) -> Iterator[bytes]:
    """A JSON object from ``members``, which may be empty. Each is a name and JSON in pieces."""
    yield b"{"
    before = b""
    for name, chunks in members:
        yield b"%b\n%b  %b: " % (before, indent, _json(name))
        yield from chunks
        before = b","
    yield b"\n%b}" % indent


def _joined(shown: Iterable[Any], indent: bytes) -> Iterator[bytes]:
    """The JSON of a value that comes in parts, with one line for each item.

    All parts have the same shape, and each part has some of the items. So the first part decides
    which brackets enclose the items.
    """
    parts = iter(shown)
    first = next(parts)
    if type(first) not in (list, dict):
        yield _json(first)
        return

    mark = _mark_of_items(first)
    opening, closing = _brackets(first, mark)
    new_line = b"\n  " + indent
    between_items = b"," + new_line
    is_empty = True
    yield opening
    for part in chain([first], parts):
        lines = _lines(part[mark] if mark else part)
        if lines:
            before = new_line if is_empty else between_items
            yield before + between_items.join(lines)
            is_empty = False
    yield closing if is_empty else b"\n" + indent + closing


def _mark_of_items(part: list[Any] | dict[str, Any]) -> str | None:
    """The last key of a wrapper around a list, such as ``{"$maxlen": 3, "$items": [...]}``.

    None if the part holds the items directly, or is an object, which comes in one part.
    """
    if not isinstance(part, dict):
        return None
    mark = "$pairs" if "$pairs" in part else "$items"
    if type(part.get(mark)) is not list:
        return None
    last_key = next(reversed(part))
    return mark if mark == last_key else None


def _brackets(first: Any, mark: str | None) -> tuple[bytes, bytes]:  # noqa: ANN401
    """The JSON text before the first item, and the text after the last item.

    ``first`` is the value's first part. ``mark`` is the key under which that part wraps its items,
    or None.
    """
    if mark:
        empty_wrapper = _json(first | {mark: []})
        return empty_wrapper.removesuffix(b"]}"), b"]}"
    if type(first) is dict:
        return b"{", b"}"
    return b"[", b"]"


def _lines(items: Any) -> list[bytes]:  # noqa: ANN401
    """The JSON of each entry of a dict, or of each item of a list."""
    if type(items) is dict:
        return [b"%b: %b" % (_json(key), _json(value)) for key, value in items.items()]
    return list(map(_json, items))
