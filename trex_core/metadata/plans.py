"""Plans: changes of the ring in steps, so that data can move before its owners change.

A plan is for one member, and is the configuration key ``ring-plans/MEMBER``. Its value is a JSON
object (:class:`Plan`), so whoever reads the configuration sees the plans. The steps, each one slot:

1. *prepared*: the ranges that will move are written down. From now on a write goes to who holds
   its key and to who will (:func:`writers`).
2. *started*: everybody does so. Who gains ranges fetches them from who holds them, and then writes
   a key of its own (:func:`fetched_key`).
3. *finished*: the ring changes, and the plan is gone, in one slot. Or it is *cancelled*: the plan
   is gone, and the ring is as it was.

What a plan moves is written down and not derived again, because who fetched a range must keep it
until the plan is gone, whatever happens to the ring meanwhile. The plan is finished only if the
ring would still change in exactly that way.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Final, Literal, TypeAlias

import msgspec

from trex_paxos.core.metadata.commands import (
    Change,
    ConfigEntry,
    Member,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    RejectedResult,
    decode_result,
    encode_command,
)
from trex_paxos.core.metadata.ring import Effect, Move, Ring, key_token
from trex_paxos.core.metadata.state import MetadataState, apply, state_of

PLAN_PREFIX: Final = "ring-plans/"
"""What the keys of plans begin with; the id of the member follows."""
FETCHED_PREFIX: Final = "ring-fetched/"
"""What the keys begin with that say who has fetched its ranges."""
PLAN_BYTES_MAX: Final = 512 << 10
"""Longest value of a plan, in bytes: some thousand ranges."""

ChangeKind: TypeAlias = Literal["join", "leave", "move"]
Step: TypeAlias = Literal["prepared", "started"]


class PlanError(ValueError):
    """No plan can be read or made so; the text says why."""


class Plan(msgspec.Struct, frozen=True, omit_defaults=True):
    """A change of the ring that is under way: ``member`` joins, leaves, or moves to another
    ``weight``, ``zone`` or ``tokens`` (None: as they are; an empty zone is none, empty tokens are
    derived ones). ``slot`` wrote it last."""

    change: ChangeKind
    step: Step
    moves: tuple[Move, ...]
    """The ranges that will have other holders, ascending."""
    weight: int | None = None
    zone: str | None = None
    tokens: tuple[int, ...] | None = None
    made_member: bool = False
    """The member was not there before, so it goes if the plan is cancelled."""
    lease: int = 0
    """The lease of the member. The plan goes with it."""
    member: str = ""
    slot: int = 0

    @property
    def key(self) -> str:
        """Where it is stored."""
        return PLAN_PREFIX + self.member

    @property
    def gainers(self) -> tuple[str, ...]:
        """The members that must fetch ranges, ascending."""
        return tuple(sorted({member for move in self.moves for member in move.gained}))

    def fetches(self, member: str) -> tuple[Move, ...]:
        """The ranges that ``member`` must fetch, each from one of those who held it ``before``."""
        return tuple(move for move in self.moves if member in move.gained)

    @property
    def last(self) -> MemberUpdate | MemberLeave:
        """What is done to the member when the plan is finished."""
        match self.change:
            case "join":
                return MemberUpdate(self.member, state="up")
            case "leave":
                return MemberLeave(self.member)
            case "move":  # pragma: no branch - there is no other
                return MemberUpdate(
                    self.member, weight=self.weight, zone=self.zone, tokens=self.tokens
                )

    def effect(self, ring: Ring, members: Mapping[str, Member]) -> Effect:
        """What the ring would do if the plan were finished at once. Raises :class:`PlanError` if
        the member could not be changed so."""
        old = members.get(self.member)
        if old is None:
            return ring.effect(())
        return ring.effect([Change("member", old.id, old, member_after(old, self.last))])


def member_after(
    member: Member | None, command: MemberJoin | MemberUpdate | MemberLeave
) -> Member | None:
    """What ``command`` makes of a member, wherever it lives. Raises :class:`PlanError` if it is
    rejected."""
    rows = [] if member is None else [msgspec.structs.replace(member, lease=0)]
    _, result, changes = apply(state_of(0, rows), 1, encode_command(command))
    outcome = decode_result(result)
    if isinstance(outcome, RejectedResult):
        raise PlanError(outcome.detail)
    (change,) = changes
    assert change.new is None or isinstance(change.new, Member)
    return change.new


def plan_of(entry: ConfigEntry) -> Plan:
    """The plan that a configuration key holds. Raises :class:`PlanError`."""
    try:
        plan = msgspec.json.decode(entry.raw, type=Plan)
    except ValueError as error:
        raise PlanError(
            f"{entry.key!r} holds no plan that this version can read ({error}). Upgrade, or delete "
            "the key"
        ) from error
    member = entry.key.removeprefix(PLAN_PREFIX)
    return msgspec.structs.replace(plan, member=member, slot=entry.slot)


def plan_text(plan: Plan) -> str:
    """The value of its key."""
    return msgspec.json.encode(msgspec.structs.replace(plan, member="", slot=0)).decode()


def fetched_prefix(plan: Plan) -> str:
    """What the keys begin with by which members say that they have fetched what this very version
    of the plan moves to them."""
    return f"{FETCHED_PREFIX}{plan.slot}/"


def fetched_key(plan: Plan, member: str) -> str:
    """The key by which ``member`` says so."""
    return fetched_prefix(plan) + member


def writers(key: str | bytes, ring: Ring, plans: Iterable[Plan]) -> tuple[str, ...]:
    """Who must get a write of ``key``: who holds it, the owner first, then who will."""
    token = key_token(key)
    found = ring.replicas_at(token)
    for plan in plans:
        at = bisect_right(plan.moves, token, key=attrgetter("start")) - 1
        if at >= 0 and token <= plan.moves[at].end:
            found += tuple(member for member in plan.moves[at].after if member not in found)
    return found


class KeptPlans:
    """The plans of a state that goes on changing: each is read once, when it is asked for. A key
    that holds none is passed over."""

    def __init__(self) -> None:
        self._config: Mapping[str, ConfigEntry] | None = None
        self._read: dict[str, tuple[ConfigEntry, Plan | None]] = {}
        self._plans: tuple[Plan, ...] = ()

    def of(self, state: MetadataState) -> tuple[Plan, ...]:
        """The plans of ``state``, by member."""
        if state.config is not self._config:
            self._config = state.config
            read = {}
            for key in state.keys.since(PLAN_PREFIX):
                if not key.startswith(PLAN_PREFIX):
                    break
                entry = state.config[key]
                known = self._read.get(key)
                read[key] = known if known and known[0] is entry else (entry, _read(entry))
            self._read = read
            self._plans = tuple(plan for _, plan in read.values() if plan is not None)
        return self._plans


def _read(entry: ConfigEntry) -> Plan | None:
    try:
        return plan_of(entry)
    except PlanError:
        return None
