"""Users, their roles and their tokens. No password or token gets here, only their hashes.

Each command may be repeated: an HTTP client that got no answer sends its request again.
"""

from dataclasses import dataclass, field

from trex_paxos.service import command, query


class NameTakenError(Exception):
    """Another user has this name."""


@dataclass
class User:
    """``tokens`` has the hash of each token, and the time at which it ends."""

    number: int
    salt: bytes
    password_hash: bytes
    roles: set[str] = field(default_factory=set)
    tokens: dict[str, float] = field(default_factory=dict)


class Rights:
    """Who may do what."""

    raises = (NameTakenError,)
    users: dict[str, User]

    def __init__(self) -> None:
        self.users = {}

    @command
    def sign_up(self, name: str, salt: bytes, password_hash: bytes) -> int:
        """Add a user, and return their number. Only a repeated request has the same hash."""
        user = self.users.setdefault(name, User(len(self.users) + 1, salt, password_hash))
        if user.password_hash != password_hash:
            raise NameTakenError(name)
        return user.number

    @command
    def grant(self, name: str, role: str) -> list[str] | None:
        """Give a user a role. Returns all their roles, or None if there is no such user."""
        if name not in self.users:
            return None
        self.users[name].roles.add(role)
        return sorted(self.users[name].roles)

    @command
    def add_token(self, name: str, token_hash: str, until: float) -> None:
        """Accept a token until a time. A repeated request does not extend it."""
        self.users[name].tokens.setdefault(token_hash, until)

    @query
    def user(self, name: str) -> User | None:
        """The user of this name, if there is one."""
        return self.users.get(name)
