"""A load: the seed for a dump that fits a class."""

from __future__ import annotations

import base64
import hashlib
from collections import defaultdict
from collections.abc import Iterator
from typing import Annotated, Any, Final

import msgspec
from msgspec.structs import replace

from trex_paxos.core.machine import StateUnwritable, TooOld, message_of
from trex_paxos.core.metadata.calls import BUCKETS, StateHead, joined_state, split_state
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.seed import Seed, decode_seed
from trex_paxos.core.wire.messages import CHAIN_BYTES
from trex_paxos.service import state
from trex_paxos.service.buckets import GroupTable, bucket_of, founded
from trex_paxos.service.codec import Codec
from trex_paxos.service.definition import Service
from trex_paxos.service.dumps.checking import JsonReader
from trex_paxos.service.dumps.dumping import EXACT, FORM, FORMAT, OWN, DumpError, seed_with
from trex_paxos.service.dumps.showing import Place, is_spread
from trex_paxos.service.sharded import Holdings, machine_for, split_holdings
from trex_paxos.service.values.containers import DictKind

_HEAD: Final = {
    "format": Annotated[int, msgspec.Meta(ge=FORMAT, le=FORMAT)],
    "service": str,
    "level": Annotated[int, msgspec.Meta(ge=1)],
    "time_ms": Annotated[int, msgspec.Meta(ge=0)],
    "clusters": list[str],
}
_BYTES: Final = Codec(bytes).kind
_BY_BUCKET: Final = 'Give each bucket its value: {"$buckets": {"0": VALUE, ...}}'


def seed_of(document: object, cls: type, metadata_of: int | None = None) -> Iterator[bytes]:
    """The seed with the state in ``document``, which is used up. ``metadata_of`` counts its
    clusters from 1. Raises :class:`DumpError` and ``ServiceError``."""
    machine, reader = machine_for(cls), JsonReader()
    service, names = machine.service, (*_HEAD, "state")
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
    given = reader.entries(document, None, (*names, EXACT), names)
    exact = reader.value(Codec(list[str]).kind, given.get(EXACT, []), (None, EXACT))
    reader.exact = set(exact or ())
    head = {
        name: reader.value(Codec(hint).kind, given[name], (None, name))
        for name, hint in _HEAD.items()
        if name in given
    }
    if head.get("service") not in (None, service.name):
        why = f"the class is the service {service.name!r}. Name another class, or change this"
        reader.fault((None, "service"), why)
    if (head.get("level") or 1) > service.level_known:
        why = f"the class knows levels up to {service.level_known}. Name its newer version"
        reader.fault((None, "level"), why)
    if reader.faults:
        raise DumpError(*reader.faults)
    seed, metadata, tables, level = _carried(head["clusters"], metadata_of)
    loaded = _by_bucket(reader, service, given["state"], was_sharded=bool(tables))
    if reader.faults:
        raise DumpError(*reader.faults)
    instances = {at: _instance(service, loaded[at]) for at in range(BUCKETS if service.keys else 1)}
    if service.keys:
        group = hashlib.blake2b(seed.snapshot.chain, digest_size=16).hexdigest()
        is_kept = len(tables) == 1 and all(it.status == "serving" for it in tables[0].places)
        machine.instance = Holdings(
            tables[0] if is_kept else founded(group, (group,)), instances, {}
        )
    else:
        machine.instance = instances[0]
    if level > machine.level:  # it decides which forms the state may have
        machine.apply(1, machine.level_command(level))
    try:
        own = split_state(b"".join(machine.snapshot()))[2]
    except StateUnwritable as error:
        raise DumpError(str(error)) from error
    levels = head["level"], service.level_known
    new = StateHead(service.name, *levels, head["time_ms"], bool(service.keys), service.layout.data)
    # With a chain of its own, `trex init` cannot take it and the backup for the same data.
    chain = hashlib.blake2b(own, digest_size=CHAIN_BYTES).digest()
    tail = replace(seed.tail, chains=(), machine=machine.name)
    seed = Seed(seed.name, replace(seed.snapshot, chain=chain), tail)
    return seed_with(seed, joined_state(new, [metadata], [own]))


def _carried(texts: list[str], chosen: int | None) -> tuple[Seed, bytes, list[GroupTable], int]:
    """The seed whose metadata goes on, that metadata, the table of each group, and the feature
    level of that seed."""
    try:
        seeds = [decode_seed("", base64.b64decode(each, validate=True)) for each in texts]
        last_slot = max(max(it.slot, it.tail.last_slot) for it in seeds)
        parts = [split_state(each.snapshot.machine) for each in seeds]
        states = [state_from(metadata) for _, metadata, _ in parts]
        tables = [split_holdings(own)[0] for _, _, own in parts if own]
    except (ValueError, TooOld) as error:
        raise DumpError(f".clusters: it cannot be read ({error}). Keep it as it was") from error
    used = [at for at, it in enumerate(states, 1) if it.config or it.members or it.leases]
    if (chosen is None and len(used) > 1) or (chosen or 1) > len(seeds):
        raise DumpError(
            f".clusters: {len(used)} of the {len(seeds)} groups have keys, members or leases, and "
            "a seed can keep those of one. Choose it with --metadata-of N, from 1, in the order in "
            "which the dump got the groups"
        )
    at = (chosen or min(used, default=1)) - 1
    seed = replace(seeds[at], tail=replace(seeds[at].tail, last_slot=last_slot))
    return seed, parts[at][1], tables, states[at].level


def _by_bucket(
    reader: JsonReader, service: Service, given: object, *, was_sharded: bool
) -> dict[int, dict[str, Any]]:
    """The attributes of each instance. A class without keys has only bucket 0."""
    loaded: dict[int, dict[str, Any]] = defaultdict(dict)
    codecs: dict[str, Codec | None] = service.attributes or {OWN: None}
    attributes = reader.entries(given, (None, "state"), codecs, codecs)
    for name in list(attributes):
        codec, value = codecs[name], attributes.pop(name)
        kind = codec.kind if codec else _BYTES
        place: Place = (None, "state"), name
        if isinstance(value, dict) and "$buckets" in value:
            if not service.keys:
                reader.fault(place, "the class has no keys. Join the buckets' values into one")
                continue
            inner, place = reader.entries(value, place, ("$buckets",)), (place, "$buckets")
            numbers = [str(at) for at in range(BUCKETS)]
            for key, each in reader.entries(inner["$buckets"], place, numbers).items():
                loaded[int(key)][name] = reader.value(kind, each, (place, key))
            continue
        before, value = len(reader.faults), reader.value(kind, value, place)
        if not service.keys or len(reader.faults) > before:
            loaded[0][name] = value
        elif isinstance(kind, DictKind) and is_spread(kind.key.forms()):
            if value and not was_sharded and kind.key.classes[0] not in _key_classes(service):
                why = f"no method has a key of the type {kind.key.name}, so no call would find"
                reader.fault(place, f"{why} these entries. Arrange them by the methods' key")
                continue
            for at in range(BUCKETS):
                loaded[at][name] = kind.new(())
            try:
                for key, each in value.items():
                    loaded[bucket_of(key)][name][key] = each
            except ValueError as error:
                reader.fault(place, str(error))
        elif not codec or value != getattr(service.cls(), name):
            why = "only a dict with keys of str, bytes, int or UUID can be spread over the buckets"
            reader.fault(place, f"{why}. Rearrange it. Or: {_BY_BUCKET}")
    return loaded


def _key_classes(service: Service) -> set[type]:
    codecs = (service.methods[name].parameters[key] for name, key in service.keys.items())
    return {cls for codec in codecs for cls in codec.kind.classes}


def _instance(service: Service, values: dict[str, Any]) -> object:
    names = [name for name in values if not service.attributes.get(name)]
    try:
        if OWN in values and (service.has_own_snapshot or values[OWN]):
            return state.restored(service, values[OWN])
        instance = state.restored(service, {} if OWN in values else values)
        for name in () if OWN in values else names:
            names = [name]
            _check_database(getattr(instance, name))
    except Exception as error:  # whatever SQLite or the user's restore raises
        paths = ", ".join(f".state.{name}" for name in names) or ".state"
        raise DumpError(f"{paths}: the class cannot load this: {message_of(error)}") from error
    return instance


def _check_database(database: Any) -> None:  # noqa: ANN401 - of sqlite3
    import sqlite3

    try:
        (found,) = sqlite3.Cursor(database).execute("pragma main.quick_check(1)").fetchone()
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_AUTH:  # the class may forbid pragmas
            raise
    else:
        if found not in ("ok", b"ok"):
            raise ValueError(found)
