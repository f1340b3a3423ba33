"""Which requests a role may send, and what a writer with prefixes may change."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final, TypeAlias

from trex_paxos.core.access.grants import (
    RESERVED_PREFIX,
    ROLES,
    Grant,
    from_rule,
    voter_of,
    why_no_stream,
)
from trex_paxos.core.levels import TXN_LEVEL
from trex_paxos.core.metadata.calls import is_for_admins, is_service
from trex_paxos.core.metadata.commands import Named, level_of, prefix_end
from trex_paxos.core.wire.messages import (
    AppliedWait,
    Await,
    AwaitEnd,
    HandOverRequest,
    KeysRequest,
    Kind,
    LeaseQuery,
    LevelQuery,
    LevelRequest,
    ListenerQuery,
    Query,
    RelayRequest,
    Renew,
    RevokeRequest,
    SessionQuery,
    SnapshotNow,
    StatusRequest,
    Submit,
    VoterRequest,
)

GUARDED_PREFIXES: Final = (RESERVED_PREFIX, "ring/", "ring-plans/", "ring-fetched/")
"""Prefixes of the keys that the cluster depends on. No role may delete a range that has both such
keys and others, because an empty or short prefix is usually a mistake."""

Names: TypeAlias = Callable[[bytes], tuple[Named, ...]]
"""A function that returns what an encoded command would change."""


def nothing_named(_command: bytes) -> tuple[Named, ...]:
    """The :data:`Names` function for a custom state machine, whose commands are opaque to TRex. The
    result is always one entry, which means that the changed rows are unknown.
    """
    return (("", "", None),)


_READERS: Final = frozenset(ROLES)
_WRITERS: Final = frozenset({"writer", "admin"})
_ADMINS: Final = frozenset({"admin"})


def why_denied(  # noqa: C901 - one case for each kind of request
    grant: Grant, request: object, names: Names, voters: Collection[int] = ()
) -> str:
    """Why ``grant`` does not allow a client's ``request``; "" if the request is allowed.

    ``names`` returns the rows that an encoded command would change. ``voters`` are the ids of the
    voters that are members of the cluster now. An unknown kind of request is denied.
    """
    if type(request) is Submit and grant.role == "admin":
        if level_of(request.command) < TXN_LEVEL:  # no such command has a range: skip decoding
            return ""
        if is_service(request.command):
            return ""
        return next(filter(None, (_too_wide(*named) for named in names(request.command))), "")
    match request:
        case Submit() if _is_call(request.command, names):
            return _no_writer(grant, voters) or _no_caller(grant, request.command)
        case Query() if _is_call(request.query, names):
            return _no_caller(grant, request.query)
        case Submit() if request.kind == Kind.COMMAND:
            lacks = _no_writer(grant, voters)
            each = (
                _out_of_reach(grant, *named) or _too_wide(*named)
                for named in names(request.command)
            )
            return lacks or next(filter(None, each), "")
        case Submit() | SessionQuery() | Renew():
            return _no_writer(grant, voters)
        case StatusRequest() | LevelQuery() | Query() | Await() | AwaitEnd() | AppliedWait():
            return _lacks(grant, "read anything", _READERS)
        case LeaseQuery() | ListenerQuery() | RelayRequest():
            return _lacks(grant, "read anything", _READERS)
        case KeysRequest():
            return why_no_stream(grant)
        case RevokeRequest():
            changes_list = request.serials or request.expired
            return _lacks(grant, "revoke certificates", _ADMINS if changes_list else _READERS)
        case HandOverRequest():
            return _lacks(grant, "hand leadership over", _ADMINS)
        case SnapshotNow():
            return _lacks(grant, "take snapshots", _ADMINS)
        case VoterRequest():
            return _lacks(grant, "change the voters", _ADMINS)
        case LevelRequest():
            return _lacks(grant, "raise the feature level", _ADMINS)
        case _:
            return "no role allows this request"


def _no_writer(grant: Grant, voters: Collection[int]) -> str:
    """Why ``grant`` allows no write; "" if writes are allowed.

    A voter that is among the present ``voters`` may write, because as the leader that voter could
    propose anything. A voter that was removed, or never added, has no such power, and so may not
    write.
    """
    if voter := voter_of(grant):
        if voter in voters:
            return ""
        return (
            f"voter {voter} is not one of the cluster's current voters, so its certificate may "
            "only read. Add it with `trex voters add`, or use a certificate with the role writer "
            "or admin"
        )
    return _lacks(grant, "change anything", _WRITERS)


def _lacks(grant: Grant, what: str, roles: frozenset[str]) -> str:
    if grant.role in roles:
        return ""
    if grant.rule and roles == _ADMINS:
        return (
            f"{grant.name!r} may not {what}: that needs the role admin, which a trust rule cannot "
            "give. Use an admin's certificate from the cluster's own CA"
        )
    if grant.rule:
        return f"{grant.name!r} has the role {grant.role}, and may not {what}. {from_rule(grant)}"
    needed = " or ".join(role for role in ROLES if role in roles)
    return (
        f"{grant.name!r} has the role {grant.role}. To {what}, it needs the role {needed}: "
        f"`trex cert issue --role {needed.split()[0]} NAME`"
    )


def _is_call(data: bytes, names: Names) -> bool:
    """True if ``data`` is a call of a service (a user's replicated class).

    The bytes of a custom state machine may look the same, and do not count. ``names`` is
    :func:`nothing_named` for such a machine.
    """
    return is_service(data) and names is not nothing_named


def _no_caller(grant: Grant, request: bytes) -> str:
    """Why ``grant`` does not allow this request of a service; "" if the request is allowed."""
    return _lacks(grant, "move buckets", _ADMINS) if is_for_admins(request) else _limited(grant)


def _limited(grant: Grant) -> str:
    """Why the prefixes of ``grant`` forbid calls of a service; "" if the grant has no prefixes."""
    if reach := ", ".join(map(repr, grant.readable or grant.prefixes)):
        return (
            f"{grant.name!r} is limited to what begins with {reach}, so it may not call the "
            "service, because calls cannot be limited by prefix. Use a certificate without prefixes"
        )
    return ""


def _out_of_reach(grant: Grant, kind: str, name: str, end: str | None) -> str:
    what = repr(name) if end is None else f"the range from {name!r} to {end!r}"
    if kind in ("config", "claim") and grant.role != "admin" and _meets(RESERVED_PREFIX, name, end):
        return _lacks(grant, f"change {what}", _ADMINS)
    if not grant.prefixes:
        return ""
    reach = ", ".join(map(repr, grant.prefixes))
    if kind in ("config", "member", "claim", "kv"):
        prefixes = grant.prefixes
        if kind == "kv":
            prefixes = tuple(prefix.encode().decode("latin-1") for prefix in prefixes)
        if any(_holds(prefix, name, end) for prefix in prefixes):
            return _tells_of_members(grant, kind, name, end)
        return f"{grant.name!r} may only change what begins with {reach}, and not {what}"
    if kind == "lease":
        if not name:
            return ""  # granting a new lease affects no other client
        return (
            f"{grant.name!r} may only change what begins with {reach}. Lease {name} may be used by "
            "other clients' members, so you cannot revoke it this way. Use `trex lease revoke` or "
            "`client.revoke`, outside a transaction"
        )
    return (
        f"{grant.name!r} may only change what begins with {reach}, and this command does not "
        "specify a key"
    )


def _tells_of_members(grant: Grant, kind: str, name: str, end: str | None) -> str:
    """Why ``grant`` may not change a key that makes or deletes a ring; "" if the change is allowed,
    or touches no such key.

    The change is to the rows of ``kind`` from ``name`` to before ``end`` (None: only ``name``). The
    outcome would reveal whether there are members with any prefix that the holder chooses.
    """
    is_ring = _meets("ring/", name, end) and (end is not None or name.endswith("/prefix"))
    if grant.read_prefixes and kind == "config" and is_ring:
        return (
            f"{grant.name!r} may not read all members, so it may not create or delete a ring. Use "
            "a certificate without --read-prefix"
        )
    return ""


def _too_wide(kind: str, start: str, end: str | None) -> str:
    """Why no role may delete this range of keys; "" if the deletion is allowed, or is not of a
    range.

    The rows of ``kind`` from ``start`` to before ``end`` ("": no bound; None: a single row) must
    not include both keys that the cluster depends on and other keys.
    """
    if end is None or kind == "kv":  # etcd's ranges skip the cluster's keys
        return ""
    for prefix in GUARDED_PREFIXES:
        if _meets(prefix, start, end) and not _holds(prefix, start, end):
            what = f"from {start!r} to {end!r}" if end else f"from {start!r} on"
            return (
                f"deleting all keys {what} would also delete the cluster's keys in {prefix!r}. "
                "Nothing was changed. Use a longer prefix. To delete those keys on purpose, use a "
                f"prefix that begins with {prefix!r}"
            )
    return ""


def _meets(prefix: str, name: str, end: str | None) -> bool:
    """True if any name from ``name`` to before ``end`` begins with ``prefix``.

    An ``end`` of None means only ``name``, and "" means no upper bound.
    """
    if end is None or name.startswith(prefix):
        return name.startswith(prefix)
    return name < prefix and (not end or end > prefix)


def _holds(prefix: str, name: str, end: str | None) -> bool:
    """True if all names from ``name`` to before ``end`` begin with ``prefix``.

    An ``end`` of None means only ``name``.
    """
    return name.startswith(prefix) and (
        end is None or end == prefix_end(prefix) or end.startswith(prefix)
    )
