"""Checks a caller's permissions before a listener's child process makes a request on its behalf.

The voters cannot check the caller, because they see only the child's certificate. So the child does
it, and a request succeeds only if both the caller and the child are allowed to make it.

The code calls a set of permissions a *grant*. If neither a certificate nor a login identifies the
caller, its grant is None, and it gets all of the child's permissions.
"""

from __future__ import annotations

from starlette.types import Scope

from trex_paxos.core.access import Grant, why_denied
from trex_paxos.core.access.reading import OutsideLimitError, limited
from trex_paxos.core.metadata.calls import ServiceDescribe, encode_request
from trex_paxos.core.metadata.commands import what_changes
from trex_paxos.core.wire.messages import Kind, Query, Renew, Submit
from trex_paxos.runtime.http.auth import CEILING, grant_in
from trex_paxos.runtime.http.errors import RefusedError


def shared_prefixes(*limits: tuple[str, ...]) -> tuple[str, ...]:
    """The prefixes of the names that are within each of ``limits``, ascending."""
    return tuple(
        prefix
        for prefix in sorted({prefix for limit in limits for prefix in limit})
        if all(prefix.startswith(limit) for limit in limits)
    )


def check_role(caller: Grant | None) -> None:
    """Raise :class:`RefusedError` if the role of ``caller`` allows no write. None, a caller without
    a role, is not refused."""
    if caller is not None and caller.role == "voter":
        why = (
            f"{caller.name!r} has the role voter, which has read-only access through a listener. "
            "To write here, it needs the role writer: `trex cert issue --role writer NAME`"
        )
        raise RefusedError(403, "forbidden", why)
    if caller is not None and (why := why_denied(caller, Renew(0, ()), what_changes)):
        raise RefusedError(403, "forbidden", why)


def check_caller(scope: Scope) -> None:
    """Raise :class:`RefusedError` if a voter would answer no query of a service for the caller, or
    for the credentials that limit all callers."""
    query = Query(0, encode_request(ServiceDescribe()), True)
    for grant in (grant_in(scope), scope["state"].get(CEILING)):
        if grant is not None and (why := why_denied(grant, query, what_changes)):
            raise RefusedError(403, "forbidden", why)


def command_for(caller: Grant | None, command: bytes) -> bytes:
    """``command`` as a voter would propose it for ``caller``, with the reads restricted to the
    caller's limit on reading. Without a caller, ``command`` is unchanged. Raises
    :class:`RefusedError` (403) if the caller may not send the command."""
    if caller is None:
        return command
    request = Submit(0, Kind.COMMAND, 0, 0, 0, command)
    if why := why_denied(caller, request, what_changes):
        raise RefusedError(403, "forbidden", why)
    if not caller.read_prefixes:
        return command
    try:
        within = limited(caller, request, has_rows=True)
    except OutsideLimitError as error:
        raise RefusedError(403, "forbidden", str(error)) from None
    assert isinstance(within, Submit)
    return within.command
