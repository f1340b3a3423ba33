"""Reads the definitions of the named rings from the configuration, and works out which members and
changes belong to each ring.

A named ring is defined by a few configuration keys. It exists if the key ``ring/NAME/prefix`` does,
and consists of the members whose ids begin with that key's value. Its settings are
``replication_factor``, ``spread`` and ``tokens_per_weight``, also under ``ring/NAME/``. Every ring
can also have settings for a data store's nodes. NODE_SETTINGS lists those, each with the feature
level that introduced it.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, takewhile
from typing import Final, Protocol

import msgspec

from trex_paxos.core.levels import NODES_LEVEL, RINGS_LEVEL, STAMPS_LEVEL
from trex_paxos.core.maps import Map
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import (
    Change,
    ConfigEntry,
    Member,
    RingInfo,
    prefix_end,
    text_bytes,
)
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.rings.ring import (
    REPLICATION_FACTOR_MAX,
    SETTING_PREFIX,
    SPREAD_FAULT,
    SPREADS,
    Ring,
    RingSettings,
    built,
    integer_fault,
    setting_fault,
    settings_of,
    with_setting,
)

NAMED_SETTINGS: Final = RingSettings(tokens_per_weight=384)
"""The defaults of a named ring; a part of level 5. Of ten equal members, one owns over 1.5 times as
much as another for 1 set of names in 100,000. With 256 tokens it would be 1 in 6,000."""
SETTINGS: Final = RingSettings.__struct_fields__
"""The settings that place data."""
NODE_SETTINGS: Final = {
    "min_current": NODES_LEVEL,
    "remove_after_s": NODES_LEVEL,
    "report_after_ms": STAMPS_LEVEL,
}
"""The settings for nodes, each with the feature level that adds the setting. They place no data, so
they are not in ``RingSettings``."""
ALL_SETTINGS: Final = (*SETTINGS, *NODE_SETTINGS)
REMOVE_AFTER_S_MAX: Final = 365 * 24 * 3600
"""The largest ``remove_after_s``; a part of level 7."""
REPORT_AFTER_MS_MIN: Final = 100
REPORT_AFTER_MS_MAX: Final = 600_000
"""The limits of ``report_after_ms``; a part of level 8."""
PREFIX: Final = "prefix"
"""The last part of the key that makes a ring exist."""
FEWER_TOKENS: Final = (
    "A member takes its weight times its ring's tokens_per_weight, which `trex ring list` shows. "
    "Use lower weights, or run `trex config put ring/NAME/tokens_per_weight 16 --force`, which "
    "gives most keys of that ring other owners. For a store's ring, use `trex ring set`"
)
"""The advice when the tokens of all rings run out."""

_NAME: Final = re.compile(rf"[A-Za-z0-9][A-Za-z0-9_.-]{{0,{limits.RING_NAME_BYTES_MAX - 1}}}")


class RingSpec(msgspec.Struct, frozen=True):
    """A named ring: the members whose ids begin with ``prefix``, laid out by ``settings``."""

    name: str
    prefix: str
    settings: RingSettings = NAMED_SETTINGS


class RingSpecs(Mapping[str, RingSpec]):
    """An immutable mapping of the named rings by name, ascending. No prefix begins with another."""

    def __init__(self, specs: Iterable[RingSpec] = ()) -> None:
        self.by_prefix: Final = sorted(specs, key=lambda spec: spec.prefix)
        self.prefixes: Final = [spec.prefix for spec in self.by_prefix]
        self._by_name: Final = dict(sorted({spec.name: spec for spec in self.by_prefix}.items()))

    def __getitem__(self, name: str) -> RingSpec:
        return self._by_name[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._by_name)

    def __len__(self) -> int:
        return len(self._by_name)

    def __repr__(self) -> str:
        return f"RingSpecs({self.by_prefix})"


NO_RINGS: Final = RingSpecs()


# --- keys --------------------------------------------------------------------------------------


def key_of(name: str, part: str = "") -> str:
    """The key of a ring's prefix or setting. Without ``part``: how all keys of the ring begin."""
    return f"{SETTING_PREFIX}{name}/{part}" if name else SETTING_PREFIX + part


def parts_of(key: str) -> tuple[str, str] | None:
    """The name and the last part of ``ring/NAME/PART``; None for any other key."""
    if not key.startswith(SETTING_PREFIX):
        return None
    name, slash, part = key.removeprefix(SETTING_PREFIX).partition("/")
    return (name, part) if slash else None


def name_fault(name: str) -> str:
    """What is wrong with ``name`` for a named ring; empty if nothing is."""
    if name == "default":
        return '"default" is the ring of all other members; choose another name'
    if _NAME.fullmatch(name):
        return ""
    return (
        f"the name of a ring has 1 to {limits.RING_NAME_BYTES_MAX} ASCII letters, digits, '-', '_' "
        "and '.', and begins with a letter or digit"
    )


def key_fault(key: str, value: str, level: int) -> str:
    """What is wrong with ``value`` for a ``key`` below ``ring/`` at a feature level, whatever else
    the state holds; empty if nothing is."""
    parts = parts_of(key)
    if parts is None or level < RINGS_LEVEL:
        return _default_fault(key, value, level)
    name, part = parts
    if fault := name_fault(name):
        return fault
    if part == PREFIX:
        most = limits.NAME_BYTES_MAX
        return "" if 0 < text_bytes(value) <= most else f"must have 1 to {most} bytes"
    if part == "tokens_per_weight":
        return integer_fault(value, limits.NAMED_TOKENS_PER_WEIGHT_MAX)
    known = _settings_at(level)
    if part in known:
        return _default_fault(key_of("", part), value, level)
    return f"no such setting; a named ring has {PREFIX}, {', '.join(known)}"


def _settings_at(level: int) -> tuple[str, ...]:
    """The settings that a ring has at a feature level."""
    for_nodes = (part for part, since in NODE_SETTINGS.items() if level >= since)
    return (*SETTINGS, *for_nodes)


def _default_fault(key: str, value: str, level: int) -> str:
    """Like :func:`key_fault`, for a key of the default ring."""
    if level < NODES_LEVEL:
        return setting_fault(key, value)
    known = [key_of("", part) for part in _settings_at(level)]
    if key not in known:
        return f"no such setting; there are {', '.join(known)}"
    match key.removeprefix(SETTING_PREFIX):
        case "min_current":
            return integer_fault(value, REPLICATION_FACTOR_MAX)
        case "remove_after_s":
            return integer_fault(value, REMOVE_AFTER_S_MAX)
        case "report_after_ms":
            return integer_fault(value, REPORT_AFTER_MS_MAX, REPORT_AFTER_MS_MIN)
        case "spread":
            return "" if value in SPREADS else SPREAD_FAULT
        case _:
            return setting_fault(key, value)


def spec_in(config: Mapping[str, ConfigEntry], name: str) -> RingSpec | None:
    """The ring ``name`` as ``config`` describes it; None if there is no such ring."""
    prefix = config.get(key_of(name, PREFIX))
    if prefix is None:
        return None
    settings = NAMED_SETTINGS
    for part in SETTINGS:
        if entry := config.get(key_of(name, part)):
            settings = with_setting(settings, key_of("", part), entry)
    return RingSpec(name, prefix.value, settings)


def specs_in(config: Mapping[str, ConfigEntry], keys: Iterable[str]) -> RingSpecs:
    """The rings of a configuration. ``keys`` must include the keys below ``ring/``."""
    names = {parts[0] for key in keys if (parts := parts_of(key))}
    return RingSpecs(spec for name in names if (spec := spec_in(config, name)))


# --- the rings of a state ----------------------------------------------------------------------


class _Rings(Protocol):
    """The part of ``MetadataState`` that is read here."""

    @property
    def config(self) -> Map[str, ConfigEntry]: ...
    @property
    def members(self) -> Mapping[str, Member]: ...
    @property
    def ids(self) -> Ordered[str]: ...
    @property
    def rings(self) -> RingSpecs: ...


def ring_specs(state: _Rings) -> RingSpecs:
    """The named rings. States share this object until one of the rings' keys changes."""
    return state.rings


def ring_name_of(specs: RingSpecs, member_id: str) -> str:
    """The name of the ring that a member belongs to, or would belong to after joining. The default
    ring has the name ""."""
    at = bisect_right(specs.prefixes, member_id) - 1
    return specs.by_prefix[at].name if at >= 0 and member_id.startswith(specs.prefixes[at]) else ""


def settings_in(state: _Rings, name: str = "") -> RingSettings:
    """The settings of a ring. Raises ``KeyError`` if there is none of this name."""
    return state.rings[name].settings if name else settings_of(state.config)


def members_of(state: _Rings, name: str = "", first: str = "") -> Iterator[Member]:
    """The members of a ring in any state, by id from ``first`` on. Raises ``KeyError`` as
    :func:`settings_in`."""
    return map(state.members.__getitem__, ids_in(state.ids, state.rings, name, first))


def ids_in(ids: Ordered[str], specs: RingSpecs, name: str, first: str = "") -> Iterator[str]:
    """The ``ids`` that belong to a ring, ascending from ``first`` on."""
    spans = spans_of(specs, name)
    return chain.from_iterable(_between(ids, max(start, first), end) for start, end in spans)


def _between(ids: Ordered[str], start: str, end: str) -> Iterator[str]:
    return takewhile(end.__gt__, ids.since(start)) if end else ids.since(start)


def spans_of(specs: RingSpecs, name: str) -> list[tuple[str, str]]:
    """The ids that belong to a ring, as ascending (start, end). An end is excluded; "" means no
    upper bound."""
    if name:
        return [(specs[name].prefix, prefix_end(specs[name].prefix))]
    spans, start = [], ""
    for prefix in specs.prefixes:
        spans.append((start, prefix))
        start = prefix_end(prefix)
        if not start:
            return spans
    return [*spans, (start, "")]


def infos_of(state: _Rings) -> tuple[RingInfo, ...]:
    """All rings, the default one first."""
    named = []
    for name, spec in state.rings.items():
        count = state.ids.count(spec.prefix, prefix_end(spec.prefix) or None, limits.MEMBERS_MAX)
        named.append(info_of(state.config, name, spec.prefix, spec.settings, count))
    others = len(state.members) - sum(info.members for info in named)
    return (info_of(state.config, "", "", settings_in(state), others), *named)


def info_of(
    config: Mapping[str, ConfigEntry], name: str, prefix: str, settings: RingSettings, members: int
) -> RingInfo:
    """The description of a ring that a client gets. ``members`` is the number of the ring's
    members, and ``prefix`` is how their ids begin."""
    entries = (config.get(key_of(name, part)) for part in (PREFIX, *SETTINGS))
    versions = {entry.key: entry.slot for entry in entries if entry is not None}
    factor, spread, tokens = msgspec.structs.astuple(settings)
    return RingInfo(name, prefix, factor, spread, tokens, members, versions)


def no_ring(name: str) -> str:
    """The message for a ring that does not exist."""
    return (
        f"There is no ring named {name!r:.100}. `trex ring list` shows the rings, and `trex ring "
        "create` adds one. For the default ring, give no name"
    )


def with_advice(detail: str) -> str:
    """The ``detail`` of a rejection, with advice if the tokens have run out. The state machine
    cannot add that, because the result of a logged command never changes."""
    return f"{detail}. {FEWER_TOKENS}" if detail.endswith("tokens of all members") else detail


def ring_of(state: _Rings, name: str = "") -> Ring:
    """Build a ring from scratch. Raises ``KeyError`` for an unknown name."""
    return built(settings_in(state, name), members_of(state, name))


# --- changes -----------------------------------------------------------------------------------


def changes_of(specs: RingSpecs, name: str, changes: Iterable[Change]) -> list[Change]:
    """The ``changes`` that concern the ring ``name``, as :func:`changes_by_ring` gives them."""
    return changes_by_ring(specs, changes).get(name, [])


def changes_by_ring(specs: RingSpecs, changes: Iterable[Change]) -> dict[str, list[Change]]:
    """``changes`` by the name of the ring that they concern, ready for ``Ring.updated``.

    The changes are of one or more slots, in order, and ``specs`` are the rings after the last
    change. A ring that the changes create may be updated from ``EMPTY_RING``. A ring that they
    delete is left out.
    """
    found: dict[str, list[Change]] = {}
    members: list[Change] = []
    former: dict[str, str] = {}
    for change in changes:
        if change.kind == "member":
            members.append(change)
        elif change.kind == "config" and change.key.startswith(SETTING_PREFIX):
            name, part = parts_of(change.key) or ("", "")
            if not name:
                found.setdefault("", []).append(change)
            elif name in specs and name not in found:
                found[name] = _as_changes(specs[name].settings)
            if part == PREFIX:
                old = change.old
                former.setdefault(name, old.value if isinstance(old, ConfigEntry) else "")
    before = specs
    if former:
        kept = [spec for spec in specs.by_prefix if spec.name not in former]
        before = RingSpecs(kept + [RingSpec(*each) for each in former.items() if each[1]])
    for change in members:
        was, name = ring_name_of(before, change.key), ring_name_of(specs, change.key)
        found.setdefault(name, []).append(change)
        # The member left before the prefix changed hands.
        if was != name and (not was or was in specs):
            found.setdefault(was, []).append(Change("member", change.key, change.old, None))
    return found


def _as_changes(settings: RingSettings) -> list[Change]:
    """The changes that give any ``Ring`` these settings."""
    entries = (ConfigEntry(key_of("", part), str(getattr(settings, part)), 0) for part in SETTINGS)
    return [Change("config", entry.key, None, entry) for entry in entries]
