"""A load: from a dump that fits a class, builds a seed (a backup from which a cluster starts).

The JSON is checked against the class, and the values are put into new instances. A machine of that
class then writes a snapshot as any voter does, so the state in a seed is always encoded by the
normal code.
"""

from __future__ import annotations

import base64
import hashlib
from collections import defaultdict
from collections.abc import Iterator
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from trex_paxos.core.machine import StateUnwritable, TooOld, message_of
from trex_paxos.core.metadata.calls import BUCKETS, StateHead, joined_state, split_state
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.seed import Seed, decode_seed
from trex_paxos.core.wire.messages import CHAIN_BYTES
from trex_paxos.service.calls.origin import origin_of
from trex_paxos.service.definition.keys import bucket_of
from trex_paxos.service.definition.service import Service
from trex_paxos.service.dumps.checking import JsonReader
from trex_paxos.service.dumps.dumping import EXACT, FORM, FORMAT, OWN, DumpError, seed_with
from trex_paxos.service.dumps.showing import STATE_PLACE, Place, is_spread
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.service.shards.buckets import GroupTable, founded
from trex_paxos.service.shards.machine import Holdings, machine_for, split_holdings
from trex_paxos.service.snapshots import state
from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.containers import DictKind
from trex_paxos.service.values.kinds import ValueKind

_HEAD: Final = {
    "format": Annotated[int, msgspec.Meta(ge=FORMAT, le=FORMAT)],
    "service": str,
    "level": Annotated[int, msgspec.Meta(ge=1)],
    "time_ms": Annotated[int, msgspec.Meta(ge=0)],
    "clusters": list[str],
}
"""The keys that a dump has beside the state, with their types."""
_BYTES: Final = Codec(bytes).kind
_CANNOT_BE_SPREAD: Final = (
    "only a dict with keys of str, bytes, int or UUID can be spread over the buckets. "
    'Rearrange it. Or: Give each bucket its value: {"$buckets": {"0": VALUE, ...}}'
)


class _Carried(NamedTuple):
    """What a load takes over from the dumped clusters."""

    seed: Seed
    """The backup of the group whose metadata and sessions are kept."""
    metadata: bytes
    feature_level: int
    tables: list[GroupTable]
    """Each dumped group's table of where the buckets are; empty if the service was not sharded."""


def seed_of(document: object, cls: type, metadata_of: int | None = None) -> Iterator[bytes]:
    """The bytes of a seed (a backup from which a cluster starts) with the state of a dump.

    ``document`` is the dump's parsed JSON, and is emptied on the way. ``metadata_of`` chooses the
    cluster whose metadata is kept, counted from 1. Raises :class:`DumpError` if the dump is invalid
    or does not fit ``cls``, and ``ServiceError`` if ``cls`` cannot work as a service.
    """
    machine = machine_for(cls)
    service = machine.service
    reader = JsonReader()

    given = _top_entries(reader, document)
    head = _read_head(reader, given, service)
    reader.raise_faults()  # with a wrong class, the state would only add misleading faults
    carried = _carried(head["clusters"], metadata_of)
    loaded = _StateReader(reader, service, was_sharded=bool(carried.tables)).read(given["state"])
    reader.raise_faults()

    if service.keys:
        instances = {bucket: _instance(service, loaded[bucket]) for bucket in range(BUCKETS)}
        machine.instance = Holdings(_table_for_all_buckets(carried), instances, {})
    else:
        machine.instance = _instance(service, loaded[0])
    own = _written_state(machine, carried.feature_level)

    new_head = StateHead(
        service.name,
        head["level"],
        service.level_known,
        head["time_ms"],
        bool(service.keys),
        service.layout.data,
        origin_of(service).encode(carried.feature_level),
    )
    seed = _with_new_chain(carried.seed, own, machine.name)
    return seed_with(seed, joined_state(new_head, [carried.metadata], [own]))


# --- what stands beside the state


def _top_entries(reader: JsonReader, document: object) -> dict[str, Any]:
    """The entries of a whole dump. Raises :class:`DumpError` if the dump cannot be loaded."""
    if not isinstance(document, dict) or not {"format", "clusters"} & document.keys():
        raise DumpError(
            "it is no whole dump, so a load would lose the other attributes and the metadata. Run "
            "`trex service dump` without an attribute, and change that: jq '.state.NAME = ...'"
        )
    if FORM in document:
        raise DumpError(
            "its state is kept as objects, and such a dump is only for reading. To repair that "
            "state, add a command to the class that does it"
        )
    required = (*_HEAD, "state")
    return reader.entries(document, None, known=(*required, EXACT), required=required)


def _read_head(reader: JsonReader, given: dict[str, Any], service: Service) -> dict[str, Any]:
    """A dump's entries beside the state, such as the service's name, checked against the class.

    Faults are recorded in ``reader``. Also gives ``reader`` the paths of the values whose JSON
    hides their class.
    """
    paths = given.get(EXACT, [])
    exact = reader.value(Codec(list[str]).kind, paths, (None, EXACT))
    reader.exact = set(exact or ())

    head = {}
    for name, annotation in _HEAD.items():
        if name in given:
            kind = Codec(annotation).kind
            head[name] = reader.value(kind, given[name], (None, name))

    # For a value that is missing or None, a fault has been recorded already.
    if head.get("service") not in (None, service.name):
        why = f"the class is the service {service.name!r}. Name another class, or change this"
        reader.fault((None, "service"), why)
    level = head.get("level") or 1
    if level > service.level_known:
        why = f"the class knows levels up to {service.level_known}. Name its newer version"
        reader.fault((None, "level"), why)
    return head


def _carried(texts: list[str], chosen: int | None) -> _Carried:
    """Decode the backups under a dump's ``clusters``, and return what the new cluster takes over.

    ``chosen`` is the cluster whose metadata the user wants to keep, counted from 1. Raises
    :class:`DumpError` if a backup cannot be read, or if a needed choice is missing or out of range.
    """
    try:
        seeds = [decode_seed("", base64.b64decode(text, validate=True)) for text in texts]
        last_slot = max(max(seed.slot, seed.tail.last_slot) for seed in seeds)
        parts = [split_state(seed.snapshot.machine) for seed in seeds]
        states = [state_from(metadata) for _, metadata, _ in parts]
        tables = [split_holdings(own)[0] for _, _, own in parts if own]
    except (ValueError, TooOld) as error:
        raise DumpError(f".clusters: it cannot be read ({error}). Keep it as it was") from error

    index = _index_of_kept(states, chosen)
    seed = seeds[index]
    # The new cluster begins after the last slot of every group, so that no bucket sees its slots
    # go back.
    tail = replace(seed.tail, last_slot=last_slot)
    _, metadata, _ = parts[index]
    return _Carried(replace(seed, tail=tail), metadata, states[index].level, tables)


def _index_of_kept(states: list[MetadataState], chosen: int | None) -> int:
    """The index of the group whose metadata is kept.

    ``chosen`` is the user's choice, counted from 1. Raises :class:`DumpError` if the choice is too
    large, or if there is none and several groups have keys, members or leases.
    """
    used = [
        number
        for number, metadata in enumerate(states, 1)
        if metadata.config or metadata.members or metadata.leases
    ]
    needs_choice = chosen is None and len(used) > 1
    number = chosen or min(used, default=1)
    if needs_choice or number > len(states):
        raise DumpError(
            f".clusters: {len(used)} of the {len(states)} groups have keys, members or leases, and "
            "a seed can keep those of one. Choose it with --metadata-of N, from 1, in the order in "
            "which the dump got the groups"
        )
    return number - 1


# --- the state


class _StateReader:
    """Reads the ``state`` of a dump, and splits the state by bucket. Faults go to ``reader``."""

    def __init__(self, reader: JsonReader, service: Service, *, was_sharded: bool) -> None:
        self._reader = reader
        self._service = service
        self._was_sharded = was_sharded
        self._loaded: dict[int, dict[str, Any]] = defaultdict(dict)

    def read(self, given: object) -> dict[int, dict[str, Any]]:
        """The attributes of each instance, by bucket, from ``given``, the dump's JSON of the state.

        A class without keys has only bucket 0. Faults are recorded in the reader.
        """
        codecs: dict[str, Codec | None] = self._service.attributes or {OWN: None}
        attributes = self._reader.entries(given, STATE_PLACE, known=codecs, required=codecs)
        for name in list(attributes):
            codec = codecs[name]
            kind = codec.kind if codec else _BYTES  # of a database, or of the class's own snapshot
            place = (STATE_PLACE, name)
            value = attributes.pop(name)  # frees the JSON's memory after reading
            if isinstance(value, dict) and "$buckets" in value:
                self._read_buckets(name, kind, value, place)
                continue

            faults_before = len(self._reader.faults)
            value = self._reader.value(kind, value, place)
            has_faults = len(self._reader.faults) > faults_before
            if has_faults or not self._service.keys:
                self._loaded[0][name] = value
            elif isinstance(kind, DictKind) and is_spread(kind.key.forms()):
                self._spread(name, kind, value, place)
            elif not codec or self._differs_from_new(name, value):
                self._reader.fault(place, _CANNOT_BE_SPREAD)
        return self._loaded

    def _read_buckets(
        self, name: str, kind: ValueKind, value: dict[str, Any], place: Place
    ) -> None:
        """Read an attribute that has a value for each bucket, under ``$buckets``."""
        reader = self._reader
        if not self._service.keys:
            reader.fault(place, "the class has no keys. Join the buckets' values into one")
            return
        wrapper = reader.entries(value, place, known=("$buckets",))
        inner_place = (place, "$buckets")
        numbers = [str(bucket) for bucket in range(BUCKETS)]
        by_number = reader.entries(wrapper["$buckets"], inner_place, known=numbers)
        for number, given in by_number.items():
            attributes = self._loaded[int(number)]
            attributes[name] = reader.value(kind, given, (inner_place, number))

    def _spread(self, name: str, kind: DictKind, entries: dict[Any, Any], place: Place) -> None:
        """Put each entry of a dict into the bucket that the entry's key belongs to.

        Records a fault if a key cannot be hashed to a bucket, or if the service was not sharded
        before and no method has a key of that type.
        """
        is_newly_spread = bool(entries) and not self._was_sharded
        if is_newly_spread and kind.key.classes[0] not in _key_classes(self._service):
            why = f"no method has a key of the type {kind.key.name}, so no call would find"
            self._reader.fault(place, f"{why} these entries. Arrange them by the methods' key")
            return
        loaded = self._loaded
        for bucket in range(BUCKETS):
            loaded[bucket][name] = kind.new(())
        try:
            for key, value in entries.items():
                loaded[bucket_of(key)][name][key] = value
        except ValueError as error:
            self._reader.fault(place, str(error))

    def _differs_from_new(self, name: str, value: object) -> bool:
        """True if ``value`` differs from the attribute's value in a new instance.

        An initial value need not be spread over the buckets, because each bucket begins with that
        value.
        """
        new_instance = self._service.cls()
        return bool(value != getattr(new_instance, name))


def _key_classes(service: Service) -> set[type]:
    """The classes of the arguments by which calls are routed."""
    classes: set[type] = set()
    for method, parameter in service.keys.items():
        codec = service.methods[method].parameters[parameter]
        classes.update(codec.kind.classes)
    return classes


def _instance(service: Service, values: dict[str, Any]) -> object:
    """A new instance with the attributes ``values``.

    Raises :class:`DumpError` if the class cannot load them, for example a damaged database.
    """
    # Typed values have been checked. What can still fail is what came as bytes: a database, or the
    # class's own snapshot.
    unchecked = [name for name in values if not service.attributes.get(name)]
    suspects = unchecked
    try:
        if OWN in values:
            has_bytes = service.has_own_snapshot or values[OWN]
            return state.restored(service, values[OWN] if has_bytes else {})
        instance = state.restored(service, values)
        for name in unchecked:
            suspects = [name]
            _check_database(getattr(instance, name))
    except Exception as error:  # whatever SQLite or the user's restore raises
        paths = ", ".join(f".state.{name}" for name in suspects) or ".state"
        raise DumpError(f"{paths}: the class cannot load this: {message_of(error)}") from error
    return instance


def _check_database(database: Any) -> None:  # noqa: ANN401 - of sqlite3
    """Raise if a database is damaged. SQLite takes any bytes, and would fail only in a command."""
    import sqlite3

    try:
        (found,) = sqlite3.Cursor(database).execute("pragma main.quick_check(1)").fetchone()
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_AUTH:  # the class may forbid pragmas
            raise
    else:
        if found not in ("ok", b"ok"):
            raise ValueError(found)


# --- the new seed


def _table_for_all_buckets(carried: _Carried) -> GroupTable:
    """The table of buckets for a loaded sharded service, in which one group serves all buckets.

    If a single dumped group served all buckets, that group's table is kept.
    """
    if len(carried.tables) == 1:
        table = carried.tables[0]
        if all(place.status == "serving" for place in table.places):
            return table
    # Derived from the chain, not random, so that the same dump always gives the same seed.
    group = hashlib.blake2b(carried.seed.snapshot.chain, digest_size=16).hexdigest()
    return founded(group, (group,))


def _written_state(machine: ServiceMachine, feature_level: int) -> bytes:
    """The service's part of the machine's snapshot, written at ``feature_level`` or above.

    Raises :class:`DumpError` if the state cannot be written.
    """
    if feature_level > machine.level:  # the level decides which forms the state may have
        machine.apply(1, machine.level_command(feature_level))
    try:
        _, _, own = split_state(b"".join(machine.snapshot()))
    except StateUnwritable as error:
        raise DumpError(str(error)) from error
    return own


def _with_new_chain(seed: Seed, own: bytes, machine_name: str) -> Seed:
    """``seed`` with a new chain (the hash of the log), computed from the service's state ``own``.

    So `trex init` cannot mistake the result for the backup that was dumped.
    """
    chain = hashlib.blake2b(own, digest_size=CHAIN_BYTES).digest()
    snapshot = replace(seed.snapshot, chain=chain)
    tail = replace(seed.tail, chains=(), machine=machine_name)
    return Seed(seed.name, snapshot, tail)
