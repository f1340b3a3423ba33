"""The parts of the state that can be read over HTTP, and the handling of these reads.

Long responses are sent in pieces from one immutable state. So they reflect a single slot, whatever
changes meanwhile, and need no extra memory.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import anyio
import anyio.lowlevel
import msgspec
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.add_ons import AddOnModule
from trex_paxos.core.metadata.commands import CLAIM_KINDS, Change, Claim, ConfigEntry, Member, Row
from trex_paxos.core.metadata.members.change_kinds import kinds_of
from trex_paxos.core.metadata.members.control import is_abandoned, is_in_grace
from trex_paxos.core.metadata.members.marks import LEASE, SET_STATE, marks_of
from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.owners import as_owner
from trex_paxos.core.metadata.partitions.layout import Keys
from trex_paxos.core.metadata.rings import members_of, ring_name_of, settings_in
from trex_paxos.core.metadata.rings.ring import _OWNING_STATES, SETTING_PREFIX, Ring, key_token
from trex_paxos.core.metadata.rings.specs import PREFIX, key_of, parts_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.http import responses
from trex_paxos.listeners.http.parameters import (
    DEFAULT_RING,
    SLOT_IN_TAG,
    OfGroupKey,
    OfKey,
    OfLock,
    OfLocks,
    OfMember,
    OfMembers,
    OfPick,
    OfPrefix,
    OfRing,
    OfRingKey,
    ReadParameters,
    asked,
)
from trex_paxos.listeners.http.streaming import StreamedResponse
from trex_paxos.listeners.http.watch import Touches, Watch
from trex_paxos.listeners.listener import Listener
from trex_paxos.listeners.view import StepsLeft, build_in_turns, ring_steps, routing_steps
from trex_paxos.runtime.http.errors import JSON, PLAIN, RefusedError, slot_headers
from trex_paxos.runtime.http.read_access import ReadAccess

if TYPE_CHECKING:
    from trex_paxos.partitions.core import view as groups
else:
    groups = AddOnModule("partitions.core.view")

_TAG: Final = re.compile(f'"{SLOT_IN_TAG}"')

Content: TypeAlias = msgspec.Struct | Iterator[bytes]
Needs: TypeAlias = Callable[[Listener, Any], tuple[str, str] | None]


class Resource(NamedTuple):
    """A readable ``path``, with the types of the parameters (``question``) and of the response
    (``answer``), a filter for the changes that affect the response (``touches``), and the function
    that builds the response (``content``). That function's docstring goes into the OpenAPI
    document.

    ``needs`` gives the name or prefix that a caller must be able to read, and a description for the
    error message. By default the caller must be able to read everything. If ``needs`` is None or
    gives None, any caller may ask, and ``touches`` and ``content`` leave out what the caller may
    not read. ``steps`` gives the work on a ring that the response needs first.
    """

    path: str
    question: type[ReadParameters]
    answer: Any
    touches: Callable[[Listener, Any, ReadAccess], Touches]
    content: Callable[[Listener, Any, ReadAccess], Content]
    needs: Needs | None = lambda *_: ("", "the whole state")
    steps: StepsLeft | None = None


def _config_key(listener: Listener, about: OfKey, _access: ReadAccess) -> Content:
    """Read a configuration key."""
    found = listener.state.config.get(about.key)
    if found is None:
        raise _missing(f"key {about.key!r}", listener)
    return responses.entry_answer(found, listener.applied)


def _config(listener: Listener, about: OfPrefix, access: ReadAccess) -> Content:
    """Read all configuration keys with a prefix."""
    access.need_part(about.prefix)
    state = listener.state
    rows = (responses.entry(state.config[key]) for key in access.names(state.keys, about.prefix))
    return responses.listed(listener.applied, "entries", rows)


def _member(listener: Listener, about: OfMember, _access: ReadAccess) -> Content:
    """Read a member."""
    found = listener.state.members.get(about.id)
    if found is None:
        raise _missing(f"member {about.id!r}", listener)
    return responses.member_answer(found, listener.applied)


def _members(listener: Listener, about: OfMembers, access: ReadAccess) -> Content:
    """Read all members, or those of one ring."""
    rows = map(responses.member, _members_asked(listener, about, access))
    return responses.listed(listener.applied, "members", rows)


def _members_asked(listener: Listener, about: OfMembers, access: ReadAccess) -> Iterator[Member]:
    state = listener.state
    if about.only is None:
        return (state.members[each] for each in access.names(state.ids))
    return members_of(state, _known_ring(listener, about.only))


def _members_need(listener: Listener, about: OfMembers) -> tuple[str, str] | None:
    return None if about.only is None else ring_needs(listener, about.only)


def _rings(listener: Listener, _about: ReadParameters, access: ReadAccess) -> Content:
    """List the rings, with their prefixes and settings."""
    state = listener.state
    rows = [responses.ring(DEFAULT_RING, "", settings_in(state))]
    rows += (responses.ring(each.name, each.prefix, each.settings) for each in state.rings.values())
    seen = tuple(row for row in rows if access.has(row.prefix))
    return responses.RingsAnswer(listener.applied, seen)


def _ring(listener: Listener, about: OfRing, _access: ReadAccess) -> Content:
    """Read a whole ring: the token ranges and the members that hold them."""
    ranges = ring_asked(listener, about).ranges()
    return responses.listed(listener.applied, "ranges", map(responses.ring_range, ranges))


def _ring_members(listener: Listener, about: OfRing, _access: ReadAccess) -> Content:
    """Read the settings and members of one ring: all that a client needs to route by itself."""
    state, name = listener.state, _known_ring(listener, about)
    ring = responses.ring(about.ring, _prefix_of(listener, name), settings_in(state, name))
    serving = {each.id for each in serving_among(members_of(state, name)).members}
    rows = (
        responses.ring_member(each, serves=each.id in serving) for each in members_of(state, name)
    )
    return responses.listed(listener.applied, "members", rows, **msgspec.structs.asdict(ring))


def ring_asked(listener: Listener, about: OfRing) -> Ring:
    """The ring that a request names. Raises :class:`RefusedError` (404) if there is no such
    ring."""
    return listener.rings[_known_ring(listener, about)]


def _known_ring(listener: Listener, about: OfRing) -> str:
    """As :func:`ring_asked`, but gives only the name, and so computes no tokens."""
    if about.name and about.name not in listener.state.rings:
        raise _missing(f"ring {about.ring!r}. GET /v1/rings lists the rings", listener)
    return about.name


def _prefix_of(listener: Listener, ring: str) -> str:
    """The prefix of the ids of a ring's members; "" for the default ring, and for an unknown
    ring.
    """
    spec = listener.state.rings.get(ring)
    return "" if spec is None else spec.prefix


def ring_needs(listener: Listener, about: OfRing) -> tuple[str, str]:
    """The prefix that a caller must be able to read to learn about a ring, and a description for
    the error message.
    """
    return _prefix_of(listener, about.name), f"the ring {about.ring!r}"


def _owner(listener: Listener, about: OfRingKey, _access: ReadAccess) -> Content:
    """Find the members that hold a key of your application, and which of them are current."""
    replicas = ring_asked(listener, about).replicas(about.key)
    owner = replicas[0] if replicas else None
    token = str(key_token(about.key))
    owners = tuple(as_owner(listener.state.members[name]) for name in replicas)
    return responses.OwnerAnswer(listener.applied, about.key, token, owner, replicas, owners)


def _pick(listener: Listener, about: OfPick, _access: ReadAccess) -> Content:
    """Find the member to send a request to: the first one clockwise from the key that serves."""
    view = listener.last_known()  # with `read=stale`, the listener need not be ready
    ring = _known_ring(listener, about)
    picked = responses.pick_answer(
        about.key, view.picks(about.key, about.count, ring), view.applied
    )
    if not about.stamp:
        return picked
    stamp = None if picked.id is None else view.cache_stamp(about.key, picked.id, ring)
    return msgspec.structs.replace(picked, cache_stamp=stamp)


def _route(listener: Listener, about: OfGroupKey, _access: ReadAccess) -> Content:
    """Find the partition of a key in a group of workers, and its owner, address and token."""
    config, slot = listener.state.config, listener.applied
    found = groups.route_of(config, about.group, about.key)
    if found is None:
        why = groups.why_no_route(config, about.group, about.key)
        raise RefusedError(404, "not_found", why[0].upper() + why[1:], slot_headers(slot))
    return responses.RouteAnswer(slot, **msgspec.structs.asdict(found))


def _targets(listener: Listener, about: OfMembers, access: ReadAccess) -> Content:
    """List the members that have an address, for Prometheus (`http_sd_configs`)."""
    state, asked = listener.state, _members_asked(listener, about, access)
    members = (each for each in asked if not _is_retired(state, each))

    def ring_of(member: Member) -> str:
        name = ring_name_of(state.rings, member.id)
        prefix = state.rings[name].prefix if name else ""
        if not access.has(prefix):  # as in the list of rings
            return ""
        return name or DEFAULT_RING

    return responses.pieces(b"[", responses.targets(members, ring_of), b"]")


def _is_retired(state: MetadataState, member: Member) -> bool:
    """True if the process of ``member`` is gone, and no grace time will remove the member."""
    marks = marks_of(member)
    return marks is not None and is_abandoned(state, marks) and not is_in_grace(state, marks)


def _of_prefix(_listener: Listener, about: OfPrefix, access: ReadAccess) -> Touches:
    access.need_part(about.prefix)  # before a long poll starts to wait
    return access.cut(
        lambda change: change.kind == "config" and change.key.startswith(about.prefix)
    )


def _of_members(listener: Listener, about: OfMembers, access: ReadAccess) -> Touches:
    if about.only is None:
        access.need_part("")
        return access.cut(lambda change: change.kind == "member")
    name = about.only.name

    def touches(change: Change) -> bool:
        row = change.old or change.new
        if isinstance(row, Member):
            return _was_in_ring(listener, row, name)
        return change.kind == "config" and change.key == key_of(name, PREFIX)

    return touches


def _of_targets(listener: Listener, about: OfMembers, access: ReadAccess) -> Touches:
    """A drained target also goes when its lease ends, which changes no member."""
    of_members = _of_members(listener, about, access)
    attributes = (each.attributes for each in _members_asked(listener, about, access))
    leases = {each.get(LEASE) for each in attributes if SET_STATE in each}
    return lambda change: change.key in leases if change.kind == "lease" else of_members(change)


def _ring_set_by(change: Change) -> str | None:
    """The name of the ring whose prefix or setting is changed ("" for the default ring); None for
    any other change."""
    if change.kind != "config" or not change.key.startswith(SETTING_PREFIX):
        return None
    parts = parts_of(change.key)
    return parts[0] if parts else ""


def _of_rings(listener: Listener, _about: ReadParameters, access: ReadAccess) -> Touches:
    access.need_part("")

    def touches(change: Change) -> bool:
        name = _ring_set_by(change)
        if name is None:
            return False
        prefixes = [_prefix_of(listener, name)]
        if change.key == key_of(name, PREFIX):  # the ring may be gone by now
            rows = (change.old, change.new)
            prefixes = [row.value for row in rows if isinstance(row, ConfigEntry)]
        return any(map(access.has, prefixes))

    return touches


def _was_in_ring(listener: Listener, row: Member, name: str) -> bool:
    """True if ``row``, which may be of an earlier slot, is of a member of the ring ``name``."""
    state = listener.state
    now = ring_name_of(state.rings, row.id)
    # the member may have been in the default ring before the named ring existed
    if now and not name:
        return row.joined_slot < state.config[key_of(now, PREFIX)].created
    return now == name


def _of_settings_and(
    part_of: Callable[[Row | None], object], listener: Listener, name: str
) -> Touches:
    """Matches the changes of the ring's settings, and of that part of one of its members."""

    def touches(change: Change) -> bool:
        row = change.old or change.new
        if not isinstance(row, Member):
            return _ring_set_by(change) == name
        return _was_in_ring(listener, row, name) and part_of(change.old) != part_of(change.new)

    return touches


def _of_ring(listener: Listener, about: OfRing, _access: ReadAccess) -> Touches:
    return _of_settings_and(_place, listener, about.name)


def _of_ring_members(listener: Listener, about: OfRing, _access: ReadAccess) -> Touches:
    def shown(row: Row | None) -> object:
        # `serves` changes only together with the `state` or `why` of some member.
        return responses.ring_member(row, serves=False) if isinstance(row, Member) else None

    return _of_settings_and(shown, listener, about.name)


def _of_owners(listener: Listener, about: OfRingKey, access: ReadAccess) -> Touches:
    changes_ring = _of_ring(listener, about, access)

    def touches(change: Change) -> bool:
        if changes_ring(change):
            return True
        old, new = change.old, change.new
        if not isinstance(old, Member) or not isinstance(new, Member):
            return False
        if as_owner(old) == as_owner(new):
            return False
        # The newest ring is enough: if the key had other owners, that change matches above.
        ring = listener.rings.get(about.name)
        return ring is not None and new.id in ring.replicas(about.key)

    return touches


def _of_routing(listener: Listener, about: OfRing, access: ReadAccess) -> Touches:
    changes_ring = _of_ring(listener, about, access)

    def touches(change: Change) -> bool:
        if changes_ring(change):
            return True
        # Each member counts, because each can decide whether the suspect members serve.
        is_in_ring = ring_name_of(listener.state.rings, change.key) == about.name
        return is_in_ring and bool(kinds_of(change.old, change.new))

    return touches


def _of_route(listener: Listener, about: OfGroupKey, _access: ReadAccess) -> Touches:
    keys = Keys(about.group)

    def touches(change: Change) -> bool:
        if change.kind != "config" or not change.key.startswith(keys.prefix):
            return False
        if change.key == keys.group:  # each new name rewrites this key, but the count never changes
            return change.old is None or change.new is None
        # The newest state is enough: if the key had another partition, that change matches above.
        found = groups.route_of(listener.state.config, about.group, about.key)
        partition = found.partition if found else about.key
        return change.key in (keys.owners + partition, keys.names + partition)

    return touches


def _place(row: Row | None) -> object:
    """The fields of a member that the ring depends on; None if ``row`` is no member in a state that
    owns ranges."""
    if not isinstance(row, Member) or row.state not in _OWNING_STATES:
        return None
    return row.zone, row.weight, row.tokens


def _holders_of(kind: str) -> Resource:
    """The resource for the holders of a lock or an election, which ``kind`` selects."""

    def content(listener: Listener, about: OfLock, _access: ReadAccess) -> Content:
        """Read who holds a lock, or leads an election."""
        claims = listener.state.claims
        queue = claims.queues.get((kind, about.name))
        ids = islice(queue.ids, queue.holders) if queue else ()
        rows = tuple(responses.claim(claims.rows[each]) for each in ids)
        return responses.HoldersAnswer(listener.applied, rows)

    def touches(_listener: Listener, about: OfLock, _access: ReadAccess) -> Touches:
        return lambda change: any(
            isinstance(row, Claim) and row.token and (row.kind, row.name) == (kind, about.name)
            for row in (change.old, change.new)
        )

    def needs(_listener: Listener, about: OfLock) -> tuple[str, str]:
        return about.name, f"the {kind} {about.name!r}"

    path = f"/v1/{kind}s/{{name}}"
    return Resource(path, OfLock, responses.HoldersAnswer, touches, content, needs)


def _claims_of(kind: str) -> Resource:
    """The resource that lists the locks or the elections, which ``kind`` selects."""

    def content(listener: Listener, about: OfLocks, access: ReadAccess) -> Content:
        """List who holds or waits for each lock or election that you may read."""
        claims = listener.state.claims
        places = takewhile(
            lambda place: place[0] == kind and place[1].startswith(about.prefix),
            claims.names.since((kind, about.prefix)),
        )
        queues = (claims.queues[place] for place in places if access.has(place[1]))
        rows = (responses.claim(claims.rows[each]) for queue in queues for each in queue.ids)
        return responses.listed(listener.applied, "claims", rows)

    def touches(_listener: Listener, about: OfLocks, access: ReadAccess) -> Touches:
        access.need_part(about.prefix)

        def is_listed(change: Change) -> bool:
            row = change.new or change.old
            return isinstance(row, Claim) and row.kind == kind and row.name.startswith(about.prefix)

        return access.cut(is_listed)

    return Resource(f"/v1/{kind}s", OfLocks, responses.ClaimsAnswer, touches, content, None)


RESOURCES: Final = (
    Resource(
        "/v1/config/{key}",
        OfKey,
        responses.EntryAnswer,
        lambda _, about, _access: (
            lambda change: change.key == about.key and change.kind == "config"
        ),
        _config_key,
        lambda _listener, about: (about.key, f"the key {about.key!r}"),
    ),
    Resource(
        "/v1/config",
        OfPrefix,
        responses.ConfigAnswer,
        _of_prefix,
        _config,
        None,
    ),
    Resource(
        "/v1/members/{id}",
        OfMember,
        responses.MemberAnswer,
        lambda _, about, _access: lambda change: change.key == about.id and change.kind == "member",
        _member,
        lambda _listener, about: (about.id, f"the member {about.id!r}"),
    ),
    Resource(
        "/v1/members", OfMembers, responses.MembersAnswer, _of_members, _members, _members_need
    ),
    Resource("/v1/rings", ReadParameters, responses.RingsAnswer, _of_rings, _rings, None),
    Resource("/v1/ring", OfRing, responses.RingAnswer, _of_ring, _ring, ring_needs, ring_steps),
    Resource(
        "/v1/ring/members",
        OfRing,
        responses.RingMembersAnswer,
        _of_ring_members,
        _ring_members,
        ring_needs,
    ),
    Resource(
        "/v1/ring/pick", OfPick, responses.PickAnswer, _of_routing, _pick, ring_needs, routing_steps
    ),
    Resource(
        "/v1/ring/owner",
        OfRingKey,
        responses.OwnerAnswer,
        _of_owners,
        _owner,
        ring_needs,
        ring_steps,
    ),
    Resource(
        "/v1/partitions/route",
        OfGroupKey,
        responses.RouteAnswer,
        _of_route,
        _route,
        lambda _listener, about: (Keys(about.group).prefix, f"the group {about.group!r}"),
    ),
    Resource(
        "/v1/prometheus/targets",
        OfMembers,
        tuple[responses.Targets, ...],
        _of_targets,
        _targets,
        _members_need,
    ),
    *map(_holders_of, CLAIM_KINDS),
    *map(_claims_of, CLAIM_KINDS),
)


# --- answering --------------------------------------------------------------------------------


async def read(resource: Resource, watch: Watch, request: Request) -> Response:
    """Answer a request for ``resource``, once the state is as fresh as the request demands. With
    the parameter ``after``, first wait for a change of the resource after that slot, until the
    request's wait is over. The status is 304 if ``If-None-Match`` shows that the client's copy is
    still valid."""
    listener, access = watch.listener, ReadAccess(request.scope)
    about = asked(request, resource.question)
    until_s = anyio.current_time() + about.wait_s
    await watch.reach(about, until_s)
    await _prepare(resource, listener, about, access)
    touches = resource.touches(listener, about, access)
    if about.after is not None:
        changed = await watch.touched(about.after, touches, until_s)
        if not changed and listener.applied < about.after:
            raise watch.behind(f"slot {about.after} was not reached within {about.wait}")
        await _prepare(resource, listener, about, access)  # the ring may be another by now
    slot = listener.applied
    content = resource.content(listener, about, access)
    tags = ",".join(request.headers.getlist("if-none-match"))
    if tags == "*":  # the resource exists
        return Response(None, 304, {**PLAIN, **slot_headers(slot)})
    for tag in map(int, _TAG.findall(tags)):
        if 0 < tag <= slot and not await watch.touched(tag, touches):
            headers = {**PLAIN, **slot_headers(slot), "etag": f'"{tag}"'}  # the client's tag
            return Response(None, 304, headers)
    return answer(request, slot, content)


async def _prepare(
    resource: Resource, listener: Listener, about: ReadParameters, access: ReadAccess
) -> None:
    """Check the caller's rights, and build what the response needs while other requests go on."""
    _check(resource, listener, about, access)
    if resource.steps is not None and isinstance(about, OfRing):
        await build_in_turns(resource.steps, listener.last_known, about.name)
        _check(resource, listener, about, access)


def _check(
    resource: Resource, listener: Listener, about: ReadParameters, access: ReadAccess
) -> None:
    if resource.needs is not None and (needed := resource.needs(listener, about)):
        access.need(*needed)


def answer(request: Request, slot: int, content: Content) -> Response:
    """The response with ``content``, which reflects ``slot``."""
    headers = {**PLAIN, **slot_headers(slot)}
    if isinstance(content, msgspec.Struct):
        return Response(responses.encode(content), 200, headers, JSON)
    parts = () if request.method == "HEAD" else content
    return StreamedResponse(in_turn(parts), 200, headers, JSON)


async def in_turn(parts: Iterable[bytes]) -> AsyncIterator[bytes]:
    """Yield ``parts``, and let other tasks run between them."""
    for part in parts:
        yield part
        await anyio.lowlevel.checkpoint()


def _missing(what: str, listener: Listener) -> RefusedError:
    return RefusedError(404, "not_found", f"There is no {what}", slot_headers(listener.applied))
