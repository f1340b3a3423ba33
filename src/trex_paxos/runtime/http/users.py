"""The format of the ``--users`` file, which lists each user's name, permissions and optional
password hash.

A user's login token is derived from that hash. The token is therefore valid at every port that uses
the same file, until the password changes, and the file must be kept as secret as the passwords
themselves.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import os
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeAlias

import msgspec

from trex_paxos.core.access import Grant
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import why_exposed
from trex_paxos.runtime.http.current import read_current

SALT_BYTES: Final = 16
UserRole: TypeAlias = Literal["reader", "writer", "admin"]


class Password(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What is kept of a password."""

    salt: Annotated[bytes, msgspec.Meta(min_length=SALT_BYTES)]
    scrypt: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]

    @property
    def token(self) -> str:
        """The login token that a caller gets for the password."""
        return hmac.new(self.scrypt, b"trex token", "sha256").hexdigest()


def hashed(password: bytes, salt: bytes) -> Password:
    """Hash ``password``. This takes 16 MiB and about 0.2 s, without the GIL."""
    return Password(salt, hashlib.scrypt(password, salt=salt, n=1 << 14, r=8, p=5, dklen=32))


class User(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One entry of the file. An unknown key is refused, because that key may be a limit that is
    misspelt or from a newer version."""

    role: UserRole
    prefixes: tuple[str, ...] = ()
    read_prefixes: tuple[str, ...] = ()
    password: Password | None = None
    is_locked: bool = False
    """True if the user's password is not known yet. Until then, nobody can act as this user, not
    even by certificate."""

    def grant(self, name: str) -> Grant:
        """The user's rights. Raises :class:`ConfigError` if they make no sense."""
        return Grant(name, self.role, self.prefixes, self.read_prefixes)


class _UsersFile(msgspec.Struct, forbid_unknown_fields=True):
    format: Literal[1]
    users: dict[str, Any]


def _unique(pairs: list[tuple[str, object]]) -> dict[str, object]:
    for name, count in Counter(name for name, _ in pairs).items():
        if count > 1:
            raise ValueError(f"{name!r} stands twice")
    return dict(pairs)


def _user(name: str, entry: dict[str, object]) -> User:
    """The user that ``entry`` describes. Raises ``ValueError``, which names the user, if the entry
    is invalid."""
    try:
        user = msgspec.convert(entry, User)
        user.grant(name)
    except (ValueError, ConfigError) as error:
        raise ValueError(f"the user {name!r}: {error}") from error
    if [] in entry.values():
        raise ValueError(
            f"the user {name!r} has an empty list. To set no limit, remove that list's key"
        )
    return user


def read_users(file: Path) -> dict[str, User]:
    """The users in ``file``, by name. Raises :class:`ConfigError` if the file is unreadable, not
    secret or damaged, or two users have the same password hash."""
    try:
        data, status = read_current(file)
    except OSError as error:
        why = f"--users {file} cannot be read: {error.strerror}"
        if isinstance(error, FileNotFoundError):
            why += ". Create it with `trex user add`"
        raise ConfigError(why) from error
    if why := why_exposed(status.st_mode, status.st_uid, os.getuid() or status.st_uid):
        raise ConfigError(f"--users {file} must be secret, but {why}")
    try:  # msgspec's decoder would take the last of two equal names
        entries = msgspec.convert(json.loads(data, object_pairs_hook=_unique), _UsersFile).users
        users = {name: _user(name, entry) for name, entry in entries.items()}
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"--users {file} is damaged: {error}. Repair or restore it") from error
    passwords = [user.password.scrypt for user in users.values() if user.password]
    if len(set(passwords)) < len(passwords):
        raise ConfigError(
            f"--users {file} has a password hash that was copied to another user, so both would "
            "have the same login token. Delete the copy, and set that user's password with `trex "
            "user add`"
        )
    return users


def encode_users(users: Mapping[str, User]) -> bytes:
    """The content of a file with ``users``."""
    content = _UsersFile(1, dict(sorted(users.items())))
    return msgspec.json.format(msgspec.json.encode(content)) + b"\n"
