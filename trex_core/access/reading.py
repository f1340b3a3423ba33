"""Enforces read restrictions at a voter, for clients whose certificate allows them to read only
certain prefixes.

A request for a name outside those prefixes is rejected in the same way whether or not the name
exists. Lists and ranges are trimmed to the prefixes, and rejected if no part of them is readable. A
claim on a lock or election is requested by number, so an unreadable claim appears not to exist. A
lease is only a number and a time to live, and does not reveal what is attached to it. Even so, a
list of leases includes only those that hold something readable, because it would otherwise reveal
how many members and locks other clients have.

:func:`limited` checks a request when it arrives, as ``why_denied`` does. The other functions answer
the request from the state.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final, TypeAlias, TypeVar

from msgspec.structs import replace

from trex_paxos.core.access.grants import (
    REVOKED_KEY,
    Grant,
    cut,
    may_read,
    parts_within,
    why_unreadable,
)
from trex_paxos.core.machine import TooOld
from trex_paxos.core.maps import Map
from trex_paxos.core.metadata import queries
from trex_paxos.core.metadata.commands import (
    PAGE_ROWS_MAX,
    TXN_COMPARES_MAX,
    TXN_OPERATIONS_MAX,
    ClaimGet,
    ClaimList,
    CommandError,
    Compare,
    ConfigCompare,
    ConfigGet,
    ConfigList,
    ConfigRange,
    ConfigRangeCompare,
    LeaseGet,
    LeaseList,
    MemberCompare,
    MemberGet,
    MemberList,
    MemberRange,
    MemberRangeCompare,
    NamedOwner,
    NodesCompare,
    Operation,
    PlacesCompare,
    RingList,
    RingMembers,
    RingOwner,
    RingPage,
    Txn,
    decode_command,
    decode_question,
    encode_command,
    encode_reply,
    level_of,
    range_of,
)
from trex_paxos.core.metadata.kv.commands import TO_LAST, KvCompare, KvTxn, layers_of
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.rings.specs import infos_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.wire.messages import (
    AppliedWait,
    Await,
    AwaitEnd,
    ClientRequest,
    Kind,
    LeaseQuery,
    LevelQuery,
    Levels,
    ListenerQuery,
    Query,
    RelayRequest,
    Renew,
    RevokeRequest,
    SessionQuery,
    Status,
    StatusRequest,
    Submit,
)

_Part = TypeVar("_Part", bound=Compare | Operation)
_Ranged: TypeAlias = (
    ConfigRange | MemberRange | ConfigRangeCompare | MemberRangeCompare | PlacesCompare
)
_Name = TypeVar("_Name", str, tuple[str, str])
_TOO_LONG: Final = (
    f"a transaction may have at most {TXN_COMPARES_MAX} comparisons, and {TXN_OPERATIONS_MAX} "
    "operations in each branch. Split it into several transactions"
)


class OutsideLimitError(Exception):
    """A request would read something that the grant does not allow. The message is the refusal."""


def limited(grant: Grant, request: ClientRequest, *, has_rows: bool) -> ClientRequest:
    """``request`` restricted to ``grant``, which has read prefixes.

    The ranges of a transaction are cut to the limit. ``has_rows`` is True for TRex's own metadata,
    and False for a custom state machine. Raises :class:`OutsideLimitError` if the request reads
    what ``grant`` may not read, and also for an unknown kind of request.
    """
    match request:
        case Submit(kind=Kind.COMMAND):
            return replace(request, command=_command(grant, request.command))
        case Query() if has_rows:
            _check_question(grant, request.query)
        case Await(table="config" | "member", key=name):
            _check(grant, "key" if request.table == "config" else "member", name)
        case AppliedWait(names=names):
            for name in names:
                _check(grant, "progress of", name)
        case RevokeRequest():
            _check(grant, "key", REVOKED_KEY)
        case Await(table="lease" | "claim") | AwaitEnd() | Renew() | LeaseQuery():
            pass
        case RelayRequest():
            pass  # the leader limits what is read through the relay
        case Submit() | SessionQuery() | StatusRequest() | LevelQuery() | ListenerQuery():
            pass
        case _:
            raise _outside(grant, "the result of this request, which does not specify a key")
    return request


def _outside(grant: Grant, what: str) -> OutsideLimitError:
    return OutsideLimitError(why_unreadable(grant, what))


def _check(grant: Grant, kind: str, name: str) -> None:
    if not may_read(grant, name):
        raise _outside(grant, f"the {kind} {name[:200]!r}")


def _check_question(grant: Grant, data: bytes) -> None:
    try:
        question = decode_question(data)
    except CommandError:
        question = None
    match question:
        case ConfigGet(key=key):
            _check(grant, "key", key)
        case MemberGet(id=name):
            _check(grant, "member", name)
        case RingOwner() | NamedOwner(ring="") | RingMembers(ring=""):
            raise _outside(grant, "the default ring, whose members may have any id")
        case NamedOwner() | RingMembers() | RingList():
            pass  # the state decides
        case ConfigList(prefix=prefix) | ClaimList(prefix=prefix):
            if not cut(grant, *range_of(prefix)):
                raise _outside(grant, f"the prefix {prefix[:200]!r}")
        case MemberList() | ClaimGet() | LeaseGet() | LeaseList():
            pass
        case _:
            raise _outside(grant, "the answer to an unknown query")


# --- transactions --------------------------------------------------------------------------------


def _command(grant: Grant, data: bytes) -> bytes:
    """The encoded command ``data``, with a transaction's ranges cut to what ``grant`` may read.

    Raises :class:`OutsideLimitError` for a forbidden read. Only transactions need a check: any
    other command reads just what it changes.
    """
    if level_of(data) == 1:
        return data
    try:
        command = decode_command(data)
    except CommandError, TooOld:
        raise _outside(grant, "the result of an unknown command") from None
    if isinstance(command, KvTxn):
        _check_comparisons(grant, command)
    if not isinstance(command, Txn):
        return data
    operations = max(len(command.then), len(command.otherwise))
    if len(command.compare) > TXN_COMPARES_MAX or operations > TXN_OPERATIONS_MAX:
        raise OutsideLimitError(_TOO_LONG)
    readable = grant.readable or ()
    return encode_command(
        Txn(
            tuple(_part(grant, readable, each) for each in command.compare),
            tuple(_part(grant, readable, each) for each in command.then),
            tuple(_part(grant, readable, each) for each in command.otherwise),
        )
    )


def _part(grant: Grant, readable: Sequence[str], part: _Part) -> _Part:
    """One comparison or operation of a transaction, with its range cut to the prefixes
    ``readable``.

    Raises :class:`OutsideLimitError` if ``part`` names something that ``grant`` may not read, or if
    its range meets several prefixes or none. An empty range is always allowed.
    """
    if isinstance(part, ConfigCompare | ConfigGet):
        _check(grant, "key", part.key)
    elif isinstance(part, MemberCompare | MemberGet):
        _check(grant, "member", part.id)
    elif isinstance(part, NodesCompare):
        for name in part.ids:
            _check(grant, "member", name)
    elif isinstance(part, _Ranged):
        found = list(islice(parts_within(readable, part.start, part.end), 2))
        if len(found) > 1:  # one operation has one range, and one result
            raise OutsideLimitError(
                f"{grant.name!r} may only read what begins with {', '.join(map(repr, readable))}, "
                "and a range in this transaction spans several of these prefixes. Use a separate "
                "range for each prefix"
            )
        if not found and not "" < part.end <= part.start:
            raise _outside(grant, f"the range that begins at {part.start[:200]!r}")
        start, end = found[0] if found else (readable[0], readable[0])
        return replace(part, start=start, end=end)
    return part


def _check_comparisons(grant: Grant, txn: KvTxn) -> None:
    """Raise :class:`OutsideLimitError` if an etcd transaction compares keys that ``grant`` may not
    read, or has too many comparisons.

    Such transactions read at a voter only by comparing. The etcd endpoint has cut their ranges.
    """
    inner = (each for each in chain.from_iterable(layers_of(txn)) if isinstance(each, KvTxn))
    compares: list[KvCompare] = [each for outer in (txn, *inner) for each in outer.compare]
    if len(compares) > 2 * TXN_COMPARES_MAX:
        raise OutsideLimitError(_TOO_LONG)
    readable = [prefix.encode().decode("latin-1") for prefix in grant.readable or ()]
    for compare in compares:
        start = compare.key.decode("latin-1")
        end = "" if compare.end == TO_LAST else compare.end.decode("latin-1") or start + "\0"
        is_empty = "" < end <= start
        if not is_empty and next(parts_within(readable, start, end), None) != (start, end):
            raise _outside(grant, f"the keys that the comparison of {compare.key[:200]!r} covers")


# --- answers -------------------------------------------------------------------------------------


class _Readable(Ordered[_Name]):
    """The names of ``whole`` that begin with one of ``starts``. Only :meth:`since` works. A name is
    a text, or the kind of a claim and a text."""

    def __init__(self, whole: Ordered[_Name], starts: Sequence[_Name]) -> None:
        self._whole: Ordered[_Name] = whole
        self._starts: Sequence[_Name] = starts

    def since(self, item: _Name) -> Iterator[_Name]:
        """The readable names from ``item`` on. Unreadable ranges are skipped without a scan."""
        for start in self._starts:
            for name in self._whole.since(max(start, item)):
                if not _begins(name, start):
                    break
                yield name


def _begins(name: _Name, start: _Name) -> bool:
    if isinstance(name, str):
        return name.startswith(start)
    return name[0] == start[0] and name[1].startswith(start[1])


def may_read_ring(grant: Grant, state: MetadataState, name: str) -> bool:
    """True if ``grant`` may read all possible members of the ring ``name``.

    For a grant with a limit, the result is False for the default ring and for a ring that does not
    exist.
    """
    spec = state.rings.get(name)
    return may_read(grant, "" if spec is None else spec.prefix)


def why_not_answer(grant: Grant, state: MetadataState, data: bytes) -> str:
    """Why the encoded query ``data`` is refused: it asks about a ring that ``grant`` may not read
    in ``state``. "" if allowed. The query must have passed :func:`limited`.
    """
    asked = decode_question(data)
    if isinstance(asked, NamedOwner | RingMembers) and not may_read_ring(grant, state, asked.ring):
        return why_unreadable(grant, f"a ring named {asked.ring[:200]!r}, if there is one")
    return ""


def answer_within(
    grant: Grant, state: MetadataState, data: bytes, rings: queries.KeptRings | None = None
) -> bytes:
    """The encoded reply to the query ``data``, with only what ``grant`` may read.

    ``rings`` is a cache of computed rings. The query must have passed :func:`why_not_answer`.
    """
    readable, question = grant.readable or (), decode_question(data)
    match question:
        case ConfigList():
            state = replace(state, keys=_Readable(state.keys, readable))
        case MemberList():
            state = replace(state, ids=_Readable(state.ids, readable))
        case ClaimList(kind=kind):
            names = _Readable(state.claims.names, [(kind, prefix) for prefix in readable])
            state = replace(state, claims=replace(state.claims, names=names))
        case LeaseList(after=after):
            later = (each for each in sorted(state.leases) if each > after)
            shown = (each for each in later if _holds_any(state, each, readable))
            page = {each: state.leases[each] for each in islice(shown, PAGE_ROWS_MAX + 1)}
            state = replace(state, leases=Map(page))
        case ClaimGet(id=claim) if _is_hidden(grant, state, claim):
            return encode_reply(None)
        case RingList():
            infos = tuple(each for each in infos_of(state) if may_read(grant, each.prefix))
            return encode_reply(RingPage(infos))
        case _:
            pass
    return queries.answer(state, data, rings)


def _holds_any(state: MetadataState, lease: int, prefixes: tuple[str, ...]) -> bool:
    """True if ``lease`` holds a key, member or claim that begins with one of ``prefixes``."""
    for name in chain(state.held.get(lease, ()), state.leased.get(lease, ())):
        if name.startswith(prefixes):
            return True
    claims = state.claims
    return any(claims.rows[n].name.startswith(prefixes) for n in claims.on_lease.get(lease, ()))


def version_within(grant: Grant, state: MetadataState, request: Await) -> int:
    """The slot that last wrote the entry that ``request`` watches; 0 if the entry is absent, or is
    a claim on a lock or an election that ``grant`` may not read.

    The request must have passed :func:`limited`.
    """
    found = queries.version_of(state, request.table, request.key)
    if found and request.table == "claim" and _is_hidden(grant, state, int(request.key)):
        return 0
    return found


def _is_hidden(grant: Grant, state: MetadataState, number: int) -> bool:
    claim = state.claims.rows.get(number)
    return claim is not None and not may_read(grant, claim.name)


def status_within(grant: Grant, status: Status) -> Status:
    """``status`` without the details that a grant with read prefixes may not see.

    The counts of rows are removed, and so are listeners with unreadable names: a listener has the
    same name as its member. The reason for a failed snapshot and the warnings about a service are
    hidden because they may quote the state. The names and serials of certificates would reveal
    other applications. A ring's troubles need the right to read the whole ring.
    """
    if not grant.read_prefixes:
        return status
    differing = tuple(each for each in status.differing_listeners if may_read(grant, each[0]))
    down = tuple(each for each in status.down_ports if may_read(grant, each[0]))
    faults = tuple(
        replace(
            each,
            total=len(names),
            names=names,
            problems={name: one for name, one in each.problems.items() if name in names},
        )
        for each in status.listener_faults
        if (names := tuple(name for name in each.names if may_read(grant, name)))
    )
    troubles = status.member_troubles and tuple(
        each for each in status.member_troubles if may_read(grant, each.prefix)
    )
    why = status.snapshot_error and "this certificate is not allowed to read the reason"
    return replace(
        status,
        used=(),
        differing_listeners=differing,
        down_ports=down,
        listener_faults=faults,
        member_troubles=troubles,
        snapshot_error=why,
        service_warnings=(),
        ending_certificates=None,
        issuers_in_use=(),
        given_up=tuple(replace(each, revoked=()) for each in status.given_up),
    )


def levels_within(grant: Grant, levels: Levels) -> Levels:
    """``levels`` without the listeners whose names ``grant`` may not read."""
    if not grant.read_prefixes:
        return levels
    listeners = tuple(each for each in levels.listeners if may_read(grant, each.name))
    return Levels(levels.level, len(listeners), listeners)
