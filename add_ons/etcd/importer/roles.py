"""Converting etcd's users and roles to users for a listener's ``--users``.

A user of TRex has prefixes, and may read every key that the user may write. A permission of etcd
that does not fit this model is left out and reported, never widened.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import msgspec

from trex_paxos.core.access import Grant
from trex_paxos.core.access.grants import PREFIX_CHARS_MAX, PREFIXES_MAX
from trex_paxos.core.access.roles import GUARDED_PREFIXES
from trex_paxos.core.cluster import ConfigError
from trex_paxos.listeners.writes.rights import shared_prefixes
from trex_paxos.runtime.http.users import User, UserRole

if TYPE_CHECKING:
    from trex_paxos.etcd.importer.source import EtcdSource

ROOT_ROLE: Final = "root"
"""The role that allows everything in etcd, whatever permissions the role lists."""
EVERY_KEY: Final = ""
"""The prefix of all keys. A :class:`User` has no prefixes at all instead."""


class EtcdPermission(msgspec.Struct, frozen=True):
    """A permission of a role of etcd: for ``key`` alone, or for all keys from ``key`` up to, but
    excluding, ``range_end``.
    """

    kind: Literal["READ", "WRITE", "READWRITE"] = msgspec.field(default="READ", name="permType")
    key: bytes = b""
    range_end: bytes = b""

    def __str__(self) -> str:
        key, end = (repr(each).removeprefix("b") for each in (self.key, self.range_end))
        keys = f"{key} to {end}" if self.range_end else key
        return f"{self.kind.lower()} on {keys}"


class EtcdUser(NamedTuple):
    """A user of etcd, with the permissions of all of the user's roles."""

    name: str
    is_root: bool
    permissions: tuple[EtcdPermission, ...]


class MappedUser(NamedTuple):
    """A converted user. ``user`` is None if no right is left. ``lost`` names the rights that were
    left out, each with the reason.
    """

    user: User | None
    lost: list[str]


class _Listing(msgspec.Struct):
    users: list[str] = []
    roles: list[str] = []
    perm: list[EtcdPermission] = []


async def read_etcd_users(source: EtcdSource) -> list[EtcdUser]:
    """All users of etcd, each with the permissions of its roles. Raises ``EtcdError`` if etcd
    refuses or does not answer."""
    users, by_role = [], {ROOT_ROLE: _Listing()}
    for name in (await source.call("auth/user/list", {}, _Listing)).users:
        roles = (await source.call("auth/user/get", {"name": name}, _Listing)).roles
        for role in roles:
            if role not in by_role:
                by_role[role] = await source.call("auth/role/get", {"role": role}, _Listing)
        permissions = tuple(each for role in roles for each in by_role[role].perm)
        users.append(EtcdUser(name, ROOT_ROLE in roles, permissions))
    return users


def map_user(theirs: EtcdUser) -> MappedUser:
    """Convert a user of etcd to a user of TRex, who keeps as many rights as TRex can express, and
    gains access to no other key.
    """
    try:
        Grant(theirs.name, "reader")
    except ConfigError as error:
        return MappedUser(None, [f"the whole user: {error}"])
    if theirs.is_root:
        return MappedUser(User("admin"), [])
    prefixes = {each: _prefix_of(each) for each in theirs.permissions}
    usable = [(each.kind, prefix) for each, prefix in prefixes.items() if prefix is not None]
    reads = _shortest([prefix for kind, prefix in usable if kind != "WRITE"])
    writes = _shortest([prefix for kind, prefix in usable if kind != "READ"])
    reads = reads[:PREFIXES_MAX]
    writes = _shortest(shared_prefixes(reads, writes))[:PREFIXES_MAX]
    lost = [
        f"{each}: {_why_lost(each, reads)}"
        for each in prefixes
        if not _is_kept(each, reads, writes)
    ]
    if not reads:
        return MappedUser(None, [*lost, "the whole user: it would have no right"])
    role: UserRole = "writer" if writes else "reader"
    return MappedUser(User(role, _as_limit(writes), _as_limit(reads)), lost)


def differences_of(users: Collection[User]) -> list[str]:
    """What these users may do in TRex, although etcd may have refused the same. None of these
    differences gives access to a further key.
    """
    writers = [user for user in users if user.role == "writer"]
    found = []
    if any(user.prefixes for user in writers):
        found.append("every writer may renew any lease, and attach keys of its own to it")
    if any(not user.prefixes for user in writers):
        found.append("a writer of all keys may compact")
    return found


def _as_limit(prefixes: tuple[str, ...]) -> tuple[str, ...]:
    return () if prefixes == (EVERY_KEY,) else prefixes


def _prefix_of(permission: EtcdPermission) -> str | None:
    """The prefix that matches exactly the keys of ``permission``; None if there is no such prefix
    that a user may have.
    """
    return None if _why_no_prefix(permission) else _text_of(permission)


def _text_of(permission: EtcdPermission) -> str:
    # etcd has no empty key, so "all keys" is the range without end from the lowest key.
    is_all = permission.key == permission.range_end == b"\0"
    return EVERY_KEY if is_all else permission.key.decode()


def _why_no_prefix(permission: EtcdPermission) -> str:
    try:
        prefix = _text_of(permission)
    except UnicodeDecodeError:
        return "a prefix must be UTF-8"
    if permission.key and prefix == EVERY_KEY:
        return ""
    if not permission.range_end:
        return "it is one key, and a prefix would also give the longer ones"
    if not permission.key or permission.range_end != _end_of(permission.key):
        return "this range is no prefix"
    if len(prefix) > PREFIX_CHARS_MAX:
        return f"a prefix has at most {PREFIX_CHARS_MAX} characters"
    # At the HTTP port, such a prefix gives access to the rings, or to all keys that are not UTF-8.
    for own in GUARDED_PREFIXES:
        if own.startswith(prefix) or prefix.startswith(own):
            return f"this prefix would also give the cluster's own keys in {own!r}"
    return ""


def _why_lost(permission: EtcdPermission, reads: tuple[str, ...]) -> str:
    if why := _why_no_prefix(permission):
        return why
    if permission.kind == "WRITE" and not _covers(reads, permission):
        return "a user reads all that it writes, so it writes only where it could read too"
    return f"a user has at most {PREFIXES_MAX} prefixes"


def _is_kept(permission: EtcdPermission, reads: tuple[str, ...], writes: tuple[str, ...]) -> bool:
    return _covers(reads if permission.kind == "READ" else writes, permission)


def _covers(prefixes: tuple[str, ...], permission: EtcdPermission) -> bool:
    """True if one of ``prefixes`` covers all keys of ``permission``."""
    if EVERY_KEY in prefixes:
        return True
    key, end = permission.key, permission.range_end
    has_no_end = end == b"\0"
    return not has_no_end and any(
        key.startswith(prefix) and end <= _end_of(prefix) for prefix in map(str.encode, prefixes)
    )


def _shortest(prefixes: Collection[str]) -> tuple[str, ...]:
    """``prefixes`` in sorted order, without any prefix that begins with another of them."""
    kept: list[str] = []
    for prefix in sorted(prefixes):
        if not kept or not prefix.startswith(kept[-1]):
            kept.append(prefix)
    return tuple(kept)


def _end_of(prefix: bytes) -> bytes:
    """The lowest key above all keys that begin with ``prefix``. UTF-8 has no byte 255."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
