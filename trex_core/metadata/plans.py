"""Changes a ring in several steps, so that data can be copied before its owners change. Such a
change is called a *plan*.

A plan concerns one member and is stored in the configuration key ``ring-plans/MEMBER``, as a JSON
object (:class:`Plan`), so every reader of the configuration sees it. The *holders* of a range are
the members that store it. Each step takes one slot:

1. *prepared*: the ranges that will move are recorded. From now on, a write must go to both the
   current and the future holders of its key (:func:`writers`).
2. *started*: all writers are now writing to both. Each member that gains ranges fetches them from
   their current holders, and then writes a key to say that it has finished (:func:`fetched_key`).
3. *finished*: in one slot, the ring changes and the plan is deleted. Or *cancelled*: the plan is
   deleted and the ring stays as it was.

The moves are recorded instead of derived again, because a member must keep a fetched range until
the plan is deleted, whatever happens to the ring meanwhile. A plan can be finished only if the ring
would still change in exactly the recorded way.

A plan for a named ring (any ring but the default) moves thousands of ranges, so they are stored
compactly. The field ``holders`` lists each member once. Each item of the field ``packed`` is
(start, end, holders before, holders after), and refers to members by their index in that list.

The nodes of a data store carry out their plans themselves (``nodes.steps``). Nothing else can
change their ring, so such a plan records only the members' new zones, weights and tokens, and no
moves. From feature level 8 on, such a plan may remove several nodes, or change the ring's settings.
A plan that changes settings concerns no member, so its ``member`` field is the ring's prefix
followed by ``@settings``.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Container, Iterable, Mapping
from operator import attrgetter
from typing import Annotated, Final, Literal, TypeAlias

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata.commands import (
    MEMBER_TOKENS_MAX,
    RENAMED_TOKENS_MAX,
    Change,
    ConfigEntry,
    Member,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    RejectedResult,
    decode_result,
    encode_command,
    with_node,
)
from trex_paxos.core.metadata.rings.places import RingPlace
from trex_paxos.core.metadata.rings.ring import (
    TOKEN_MAX,
    Effect,
    Move,
    Ring,
    RingSettings,
    key_token,
)
from trex_paxos.core.metadata.rings.specs import SETTINGS, key_fault, key_of
from trex_paxos.core.metadata.state import MetadataState, state_of
from trex_paxos.core.metadata.transitions import apply

PLAN_PREFIX: Final = "ring-plans/"
"""The prefix of the keys of plans. The member id follows the prefix."""
FETCHED_PREFIX: Final = "ring-fetched/"
"""The prefix of the keys that record which members have fetched their ranges."""
PLAN_BYTES_MAX: Final = 512 << 10
"""Maximum size of a plan's value, in bytes. Enough for a few thousand ranges."""

ChangeKind: TypeAlias = Literal["join", "leave", "move", "replace", "settings"]
Step: TypeAlias = Literal["prepared", "started"]
_SEVERAL: Final = "leave_several"
"""The stored ``change`` of a plan with ``others``."""
_Position: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]


class PlanError(ValueError, BaseTrexError):
    """A plan cannot be read or made. The message has the reason."""


class Plan(msgspec.Struct, frozen=True, omit_defaults=True):
    """A ring change in progress: ``member`` joins, leaves, or moves to another ``weight``, ``zone``
    or ``tokens``. None means unchanged, an empty zone means no zone, and empty tokens mean derived
    ones. ``slot`` is the slot that last wrote the plan, and ``ring`` names the member's
    ring."""

    change: ChangeKind
    step: Step
    moves: tuple[Move, ...]
    """The ranges that will have other holders, ascending."""
    weight: int | None = None
    zone: str | None = None
    tokens: tuple[int, ...] | None = None
    made_member: bool = False
    """True if the plan created the member. If so, cancelling the plan removes the member."""
    lease: int = 0
    """The member's lease. The plan is deleted when that lease ends."""
    member: str = ""
    slot: int = 0
    ring: str = ""
    time_ms: int = 0
    """The time of the plan's last step, in milliseconds since 1970 by the client's clock; 0:
    unknown."""
    accepts_loss: bool = False
    """True if an operator has allowed the plan to go on although no running member has the newest
    data of some ranges."""
    of_nodes: bool = False
    """True if the plan's members are nodes of a data store. Only such a plan has the fields
    below."""
    places: tuple[RingPlace, ...] = ()
    """The zone, weight and tokens that the plan gives to each affected member. Stored once the plan
    is started, and kept by a join that is queued again."""
    successor: str = ""
    """The node that replaces ``member``."""
    is_automatic: bool = False
    """True if the ring began the plan automatically, because ``member`` was down for long."""
    others: tuple[str, ...] = ()
    """The nodes that leave together with ``member``."""
    settings: RingSettings | None = None
    """The settings that the ring gets."""
    passes: int = 0
    """How often the plan has taken so long that another plan was allowed to pass."""

    @property
    def leavers(self) -> tuple[str, ...]:
        """The members that the plan removes."""
        return (self.member, *self.others) if self.change in ("leave", "replace") else ()

    @property
    def key(self) -> str:
        """The configuration key that stores the plan."""
        return PLAN_PREFIX + self.member

    @property
    def gainers(self) -> tuple[str, ...]:
        """The members that must fetch ranges, ascending."""
        return tuple(sorted({member for move in self.moves for member in move.gained}))

    def fetches(self, member: str) -> tuple[Move, ...]:
        """The ranges that ``member`` must fetch, each from one of the members in ``before``."""
        return tuple(move for move in self.moves if member in move.gained)

    @property
    def last(self) -> MemberUpdate | MemberLeave:
        """The command that is applied to the member when the plan is finished."""
        match self.change:
            case "join":
                return MemberUpdate(self.member, state="up")
            case "leave" | "replace":
                return MemberLeave(self.member)
            case "move" | "settings":  # pragma: no branch - there is no other
                return MemberUpdate(
                    self.member, weight=self.weight, zone=self.zone, tokens=self.tokens
                )

    def effect(self, ring: Ring, members: Mapping[str, Member]) -> Effect:
        """The effect on the ring if the plan were finished now. Raises :class:`PlanError` if the
        change of the member would be rejected."""
        old = members.get(self.member)
        if old is None:
            return ring.effect(())
        return ring.effect([Change("member", old.id, old, member_after(old, self.last))])


class _Packed(msgspec.Struct, frozen=True):
    """The fields that are stored in place of ``moves`` for a plan of a named ring."""

    holders: tuple[str, ...]
    packed: tuple[tuple[int, int, tuple[_Position, ...], tuple[_Position, ...]], ...]


def member_after(
    member: Member | None, command: MemberJoin | MemberUpdate | MemberLeave
) -> Member | None:
    """The member after ``command``, ignoring the lease. Raises :class:`PlanError` if the command is
    rejected."""
    rows = [] if member is None else [with_node(msgspec.structs.replace(member, lease=0), None)]
    _, result, changes = apply(state_of(0, rows), 1, encode_command(command))
    outcome = decode_result(result)
    if isinstance(outcome, RejectedResult):
        raise PlanError(outcome.detail)
    (change,) = changes
    assert change.new is None or isinstance(change.new, Member)
    return change.new


def plan_of(entry: ConfigEntry) -> Plan:
    """The plan that a configuration key holds. Raises :class:`PlanError` if the value is no plan
    that this version can read."""
    try:
        plan = _decoded(entry.raw)
        if plan.of_nodes:
            _check_places(plan)
    except (ValueError, IndexError, OverflowError, RecursionError) as error:
        raise PlanError(
            f"{entry.key!r} holds no plan that this version can read ({error}). Upgrade, or delete "
            "the key"
        ) from error
    member = entry.key.removeprefix(PLAN_PREFIX)
    return msgspec.structs.replace(plan, member=member, slot=entry.slot)


def _decoded(text: bytes) -> Plan:
    fields = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
    if "of_nodes" in fields:
        change = {"change": "leave"} if "others" in fields else {}
        return msgspec.json.decode(
            msgspec.json.encode({**fields, **change, "moves": ()}), type=Plan
        )
    if "packed" not in fields:
        return msgspec.json.decode(text, type=Plan)
    given = msgspec.json.decode(text, type=_Packed)
    name = given.holders.__getitem__
    moves = tuple(
        Move(start, end, (*map(name, before),), (*map(name, after),))
        for start, end, before, after in given.packed
    )
    plan = msgspec.json.decode(msgspec.json.encode({**fields, "moves": ()}), type=Plan)
    return msgspec.structs.replace(plan, moves=moves)


def _check_places(plan: Plan) -> None:
    """Raise ``ValueError`` or :class:`PlanError` unless members could have the zones, weights and
    tokens that ``plan`` gives. Any writer can put any text into a plan's key, and every node and
    listener builds the ring that follows from the plan."""
    for zone, weight, tokens in {(each.zone, each.weight, each.tokens) for each in plan.places}:
        member_after(None, MemberJoin("any", zone=zone, weight=weight))
        if tokens is not None and not _are_tokens(tokens, plan):
            raise ValueError("a member cannot have these tokens")
    if (plan.change == "settings") != (plan.settings is not None):
        raise ValueError("only a plan of settings has settings, and it must have them")
    if plan.settings is not None and (fault := settings_fault("any", plan.settings)):
        raise ValueError(fault)
    if plan.change == "move":
        anyone = member_after(None, MemberJoin("any"))
        member_after(anyone, msgspec.structs.replace(plan, member="any").last)


def _are_tokens(tokens: tuple[int, ...], plan: Plan) -> bool:
    """True if a member can have ``tokens``. A node that moves has a higher limit, because a renamed
    node may have kept more tokens than other members can be given."""
    most = RENAMED_TOKENS_MAX if plan.change == "move" else MEMBER_TOKENS_MAX
    is_counted = 0 < len(tokens) == len(set(tokens)) <= most
    return is_counted and min(tokens) >= 0 and max(tokens) <= TOKEN_MAX


def settings_fault(ring: str, settings: RingSettings) -> str:
    """What is wrong with ``settings`` for ``ring``; empty if nothing is."""
    for part in SETTINGS:
        if fault := key_fault(key_of(ring, part), str(getattr(settings, part)), STAMPS_LEVEL):
            return f"{part} {fault}"
    return ""


def plan_text(plan: Plan) -> str:
    """The plan as JSON, to be stored in the plan's key."""
    stored = msgspec.structs.replace(plan, member="", slot=0)
    if not plan.ring and not plan.of_nodes:
        return msgspec.json.encode(stored).decode()
    fields = msgspec.to_builtins(msgspec.structs.replace(stored, moves=()))
    del fields["moves"]  # so a version that does not know such plans cannot misread this one
    if plan.others:
        fields["change"] = _SEVERAL
    if plan.of_nodes:
        return msgspec.json.encode(fields).decode()
    holders = sorted({member for move in plan.moves for member in (*move.before, *move.after)})
    at = {member: position for position, member in enumerate(holders)}.__getitem__
    packed = [
        (move.start, move.end, [*map(at, move.before)], [*map(at, move.after)])
        for move in plan.moves
    ]
    return msgspec.json.encode({**fields, "holders": holders, "packed": packed}).decode()


def fetched_prefix(plan: Plan) -> str:
    """The prefix of the keys with which members report that they have fetched their ranges, for
    this exact version of the plan. In a named ring the prefix includes the member's id, so that a
    certificate can be limited to the reports of one ring."""
    return FETCHED_PREFIX + (f"{plan.member}@{plan.slot}/" if plan.ring else f"{plan.slot}/")


def fetched_key(plan: Plan, member: str) -> str:
    """The key with which ``member`` reports that it has fetched its ranges."""
    return fetched_prefix(plan) + member


def unreported(plan: Plan, keys: Container[str]) -> tuple[str, ...]:
    """The members that must fetch ranges for ``plan`` and have not reported doing so: their
    :func:`fetched_key` is not among ``keys``. For plans of ordinary members, not of a data store's
    nodes."""
    return tuple(each for each in plan.gainers if fetched_key(plan, each) not in keys)


def lost_sources(plan: Plan, members: Mapping[str, Member]) -> tuple[str, ...]:
    """The owners of the ranges of ``plan`` that nobody could fetch, because all their owners are
    down."""
    down = {name for name, member in members.items() if member.state == "down"}
    lacking = (move for move in plan.moves if move.gained and down.issuperset(move.before))
    return tuple(sorted({name for move in lacking for name in move.before}))


def failure_key(member: str) -> str:
    """The key that says why ``member`` fails to fetch ranges. The key is on the member's lease."""
    return f"{FETCHED_PREFIX}{member}@failure"


def progress_key(member: str) -> str:
    """The configuration key that shows that ``member`` makes progress in a long copy of ranges. The
    value is the time at which the copy last received an answer."""
    return f"{FETCHED_PREFIX}{member}@progress"


def probe_key(member: str) -> str:
    """A key that is written for ``member`` to learn which nodes are running now. Each node reports
    its applied slot early, and only a running node can have applied that write."""
    return f"{FETCHED_PREFIX}{member}@probe"


def writers(key: str | bytes, ring: Ring, plans: Iterable[Plan]) -> tuple[str, ...]:
    """The members that must get a write of ``key``: the owners in order, then the future owners."""
    token = key_token(key)
    found = ring.replicas_at(token)
    for plan in plans:
        at = bisect_right(plan.moves, token, key=attrgetter("start")) - 1
        if at >= 0 and token <= plan.moves[at].end:
            found += tuple(member for member in plan.moves[at].after if member not in found)
    return found


class KeptPlans:
    """A cache of the plans in a changing state. Each plan is parsed once, on demand. Keys that do
    not hold a valid plan are skipped."""

    def __init__(self) -> None:
        self._config: Mapping[str, ConfigEntry] | None = None
        self._read: dict[str, tuple[ConfigEntry, Plan | None]] = {}
        self._plans: tuple[Plan, ...] = ()

    def of(self, state: MetadataState) -> tuple[Plan, ...]:
        """The plans of ``state``, by member. Keys that hold no readable plan are left out."""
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
