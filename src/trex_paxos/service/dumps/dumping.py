"""A dump: the JSON text for the backup of a cluster, or for those of all groups.

Beside the state, it has each backup without the service's state, so that a load can carry over the
metadata, the sessions and the slot.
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
from trex_paxos.service.buckets import GroupTable, bucket_of
from trex_paxos.service.dumps.objects import ObjectView
from trex_paxos.service.dumps.showing import JsonView, Place, decode_stored, single
from trex_paxos.service.forms.pieces import OBJECTS
from trex_paxos.service.replays.kept_calls import KEPT_LAYOUT
from trex_paxos.service.sharded import split_holdings
from trex_paxos.service.values.packing import encode_unsorted

FORMAT: Final = 1
OWN: Final = "$snapshot"
"""The only attribute in the dump of a class that has its own ``snapshot``."""
FORM: Final = "form"
"""The key that only the dump of a state has which is kept as objects."""
EXACT: Final = "exact"
"""The key of the paths of values whose JSON hides their class. Most dumps lack it."""

_MISFITS: Final = (ValueError, LookupError, TypeError, AttributeError, RuntimeError, OverflowError)
_piece: Final = msgspec.msgpack.Decoder(tuple[str, memoryview, msgspec.Raw])
_CONTROLS: Final = re.compile("[\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""JSON allows them in a text, but a terminal acts on them."""


class DumpError(ValueError):
    """A state cannot be dumped or loaded. Each argument is one line for the user."""


def seed_with(seed: Seed, state: Iterable[bytes]) -> Iterator[bytes]:
    """The bytes of ``seed`` with another state."""
    old = seed.snapshot
    chunks = encode_snapshot(old.slot, old.chain, old.genesis, old.sessions, state, old.eras)
    return encode_seed(chunks, seed.tail)


class SavedService:
    """The service in one backup. Raises :class:`DumpError` or ``StateError``."""

    def __init__(self, seed: Seed) -> None:
        head, metadata, own = split_state(seed.snapshot.machine)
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
        self.name: Final = seed.name
        self.head: Final[StateHead] = head
        try:
            self.view: Final = JsonView(head.layout)
        except _MISFITS as error:
            raise StateError(f"its layout cannot be read: {error!r:.200}") from error
        self.table, self.states, kept = GroupTable(), {0: own}, b""
        if head.is_sharded:
            self.table, self.states, _ = split_holdings(own)
            kept = piece_of(encode_unsorted((self.table, {})))
        self._objects: dict[int, ObjectView | None] = {}
        self.id: Final = self.table.group or seed.tail.cluster_id.hex()
        self.rest: Final = b"".join(seed_with(seed, joined_state(head, [metadata], [kept])))

    def parts(self, bucket: int, name: str) -> list[Any]:
        """The stored parts of one attribute."""
        if name == OWN:
            return [self.states[bucket]]
        pieces = map(_piece.decode, pieces_in(self.states[bucket]))
        return [data for each, data, _ in pieces if each == name]

    def objects(self, bucket: int) -> ObjectView | None:
        """The state of a bucket, if it is kept as objects."""
        if bucket not in self._objects:
            try:
                pieces = self.parts(bucket, OBJECTS)
            except ValueError:  # the bytes are a class's own
                pieces = []
            self._objects[bucket] = ObjectView(map(bytes, pieces)) if pieces else None
        return self._objects[bucket]

    def names(self, bucket: int) -> list[str]:
        """The attributes of a bucket."""
        if (objects := self.objects(bucket)) is None:
            return list(self.view.attributes) or [OWN]
        databases = (name for name, _, _ in map(_piece.decode, pieces_in(self.states[bucket])))
        return [*objects.attributes, *set(databases) - {OBJECTS}]


class ServiceDump:
    """Collects one copy of each bucket. A class without keys has only bucket 0."""

    def __init__(self) -> None:
        self._sources: Sequence[SavedService] = ()
        self._holders: dict[int, SavedService] = {}
        self._exact: list[str] = []

    def add(self, sources: Sequence[SavedService]) -> list[int]:
        """Take the buckets that are still missing from one backup of each group. Returns those that
        are missing afterwards: they may have moved between two of the backups."""
        first, ids = sources[0], {each.id for each in sources}
        if len(sources) > 1 and (
            len(ids) < len(sources)
            or {(it.head.name, it.head.is_sharded) for it in sources} != {(first.head.name, True)}
            or len({it.table.founders for it in sources} - {()}) > 1
        ):
            names = ", ".join(each.name for each in sources)
            raise DumpError(f"{names} are not the groups of one sharded service. Name each once")
        self._sources = sources
        if not first.head.is_sharded:
            self._holders[0] = first
            return []
        for bucket in set(range(BUCKETS)) - self._holders.keys():
            places = [(it.table.places[bucket], it) for it in sources]
            place, holder = max(
                places, key=lambda it: (it[0].status != "refused", it[0].epoch, bool(it[0].to))
            )
            # Only the group that a frozen bucket goes to knows whether it has arrived.
            if place.status == "serving" or (place.status == "frozen" and place.to in ids):
                self._holders[bucket] = holder
        return sorted(set(range(BUCKETS)) - self._holders.keys())

    def text(self, attribute: str | None = None) -> Iterator[str]:
        """The JSON of one attribute, or of everything, in pieces. Raises :class:`DumpError`."""
        try:
            names = sorted({name for at, it in self._holders.items() for name in it.names(at)})
        except _MISFITS as error:
            raise DumpError(f"the objects of the state are damaged: {error!r:.200}") from error
        if attribute is not None and attribute not in names:
            raise DumpError(f"there is no attribute {attribute!r}. There are: {', '.join(names)}")
        try:
            chunks = self._whole(names) if attribute is None else self._attribute(attribute, b"")
            for chunk in chain(chunks, [b"\n"]):
                yield _CONTROLS.sub(lambda it: f"\\u{ord(it[0]):04x}", chunk.decode())
        except _MISFITS as error:
            raise DumpError(f"the state does not fit its layout: {error!r:.200}") from error

    def _has_objects(self) -> bool:
        return any(source.objects(at) for at, source in self._holders.items())

    def _whole(self, names: list[str]) -> Iterator[bytes]:
        heads = [it.head for it in self._sources]
        yield b'{\n  "format": %d,\n  "service": %b,\n' % (FORMAT, _json(heads[0].name))
        if self._has_objects():
            yield b'  %b: "objects",\n' % _json(FORM)
        yield b'  "level": %d,\n' % max(it.level for it in heads)
        yield b'  "time_ms": %d,\n  "state": ' % max(it.time_ms for it in heads)
        self._exact.clear()
        yield from _members(((name, self._attribute(name, b"    ")) for name in names), b"  ")
        if self._exact:
            yield b",\n  %b: " % _json(EXACT)
            yield from _joined([self._exact], b"  ")
        yield b',\n  "clusters": '
        yield from _joined([[base64.b64encode(it.rest).decode() for it in self._sources]], b"  ")
        yield b"\n}"

    def _attribute(self, name: str, indent: bytes) -> Iterator[bytes]:
        held = sorted(self._holders.items())
        held = [(at, it) for at, it in held if name in it.names(at)]

        def shown(at: int, source: SavedService, place: Place) -> Iterator[object]:
            if objects := source.objects(at):
                if name in objects.attributes:
                    return iter([objects.attribute(name)])
                return map(single, map(bytes, source.parts(at, name)))
            return source.view.parts(name, source.parts(at, name), place, self._exact)

        def is_at_home(at: int, source: SavedService) -> bool:
            if source.objects(at):
                return False
            parts: Iterator[Any] = map(decode_stored, source.parts(at, name))
            keys = chain.from_iterable(parts)
            return source.view.is_spread(name) and all(bucket_of(key) == at for key in keys)

        place = (None, "state"), name
        if not self._sources[0].head.is_sharded or all(is_at_home(*each) for each in held):
            return _joined(chain.from_iterable(shown(*each, place) for each in held), indent)
        inner = indent + b"    "
        buckets = (
            (str(at), _joined(shown(at, it, ((place, "$buckets"), str(at))), inner))
            for at, it in held
        )
        return _members([("$buckets", _members(buckets, indent + b"  "))], indent)


_json: Final = msgspec.json.Encoder().encode


def _members(members: Iterable[tuple[str, Iterable[bytes]]], indent: bytes) -> Iterator[bytes]:
    yield b"{"
    for at, (name, chunks) in enumerate(members):
        yield b"%b\n%b  %b: " % (b"," if at else b"", indent, _json(name))
        yield from chunks
    yield b"\n%b}" % indent


def _joined(shown: Iterable[Any], indent: bytes) -> Iterator[bytes]:
    """The JSON of a value that comes in parts, with one line for each of its items."""
    parts = iter(shown)
    first, is_empty = next(parts), True
    if type(first) not in (list, dict):
        yield _json(first)
        return
    is_map = type(first) is dict
    inner = next((it for it in ("$pairs", "$items") if is_map and it in first), None)
    if inner and (inner != next(reversed(first)) or type(first[inner]) is not list):
        inner = None  # an object, which has one part
    frame = _json(first | {inner: []} if inner else type(first)())
    cut = -2 if inner else -1
    yield frame[:cut]
    for part in chain([first], parts):
        if type(items := part[inner] if inner else part) is dict:
            lines = [b"%b: %b" % (_json(key), _json(value)) for key, value in items.items()]
        else:
            lines = list(map(_json, items))
        if lines:
            yield (b"" if is_empty else b",") + b",".join(b"\n  " + indent + it for it in lines)
            is_empty = False
    yield frame[cut:] if is_empty else b"\n" + indent + frame[cut:]
