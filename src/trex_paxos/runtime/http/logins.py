"""Authenticates the users in a ``--users`` file by name, login token or password."""

from __future__ import annotations

import asyncio
import codecs
import hashlib
import hmac
import logging
import secrets
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from trex_paxos.core.access import NAME_CHARS_MAX, Grant
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.aio.disk_calls import ask_disk
from trex_paxos.runtime.http.current import stamp_of
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.refusals import RefusalLog
from trex_paxos.runtime.http.users import SALT_BYTES, Password, hashed, read_users
from trex_paxos.runtime.output.logs import log_event

PAUSE_S: Final = 1.0
"""Seconds after a wrong password in which no other password for that name from that address is
checked."""
LOGIN_S: Final = 10.0
"""The longest wait for the check of a password, in seconds."""
WRONG_KEPT: Final = 8192
"""Number of digests of wrong passwords that are kept. The oldest is forgotten first."""
CHALLENGE: Final = {"www-authenticate": 'Basic realm="TRex", charset="UTF-8"'}
LOG: Final = logging.getLogger("trex.http")


class Logins:
    """The users in ``file``, which is read again after each change. While the file cannot be used,
    nobody is known, and the look-ups raise :class:`RefusedError` with the status 503. ``option`` is
    the command-line option that opened the port."""

    def __init__(self, file: Path, option: str) -> None:
        self._file = file
        self._option = option
        self._refusals = RefusalLog()
        self._stamp: tuple[int, ...] | None = None
        self._trouble = ""
        self._grants: dict[str, Grant] = {}
        self._passwords: dict[str, Password] = {}
        self._by_token: dict[bytes, Grant] = {}
        self._key = secrets.token_bytes(32)
        self._proven: dict[bytes, Password] = {}
        """Fast digests of the passwords that were right. HTTP sends one with each request."""
        self._wrong: dict[bytes, None] = {}
        """Fast digests of the passwords that were wrong: each password alone, and combined with
        each address that sent it."""
        self._turns: WeakValueDictionary[tuple[str, ...], asyncio.Lock] = WeakValueDictionary()
        self._thread = ThreadPoolExecutor(1, "trex-passwords")
        self._read()

    def is_usable(self) -> bool:
        """True if the file of users can be used now. The file is read again after a change or a
        fault."""
        if self._trouble or stamp_of(self._file) != self._stamp:
            self._read()
        return not self._trouble

    def named(self, name: str) -> Grant | None:
        """The rights of the user ``name``, if there is one. Raises :class:`RefusedError` while the
        file of users is unusable."""
        self._refresh()
        return self._grants.get(name)

    def has_password(self, name: str) -> bool:
        """True if ``name`` is a user with a password. Raises :class:`RefusedError` while the file
        of users is unusable."""
        self._refresh()
        return name in self._passwords

    def bearer(self, authorization: str) -> Grant | None:
        """The rights of the user whose login token is in the ``authorization`` header, with or
        without a scheme; None for an unknown token. Raises :class:`RefusedError` while the file of
        users is unusable."""
        self._refresh()
        return self._by_token.get(_digest(authorization.rpartition(" ")[2]))

    async def token_for(self, name: str, password: bytes, address: str) -> str:
        """The login token of ``name``, if ``password`` is right. The caller is at ``address``.
        Raises :class:`RefusedError` with 401 for a wrong name or password, 429 if the check has not
        ended within LOGIN_S, and 503 while the file of users is unusable."""
        self._refresh()
        try:
            async with asyncio.timeout(LOGIN_S):
                token = await self._in_turn(name, password, address)
        except TimeoutError:
            why = "too many passwords are waiting to be checked, or were wrong. Try again"
            self._refusals.add(self._option, "too_many_passwords", address, why)
            raise RefusedError(429, "too_many_requests", why) from None
        if not token:
            why = "the user or the password is wrong. `trex user add` sets a password"
            who = repr(name) if name in self._grants else "no user"  # it may be a password
            self._refusals.add(self._option, "wrong_password", address, f"for {who}: {why}")
            raise RefusedError(401, "unauthorized", why, CHALLENGE)
        return token

    async def _in_turn(self, name: str, password: bytes, address: str) -> str:
        """Check ``password`` after the earlier attempts for ``name`` from ``address``. Returns the
        login token, or "" for a wrong password. A right password waits in line like a guess, or
        else an answer that does not come at once would mean "wrong". A mistake that the address
        repeats, such as an old password, is no guess, and so takes no turn from others and causes
        no pause."""
        known = self._passwords.get(name)
        mistake = self._fast(name, known, password, address)
        if mistake in self._wrong:
            return ""
        turn = self._turn(address, name[: NAME_CHARS_MAX + 1])
        await turn.acquire()
        if mistake in self._wrong:  # another request has made this mistake while this one waited
            turn.release()
            return ""
        token = ""
        try:
            if await self._is_right(name, known, password, address) and known:
                token = known.token
            else:
                self._note_wrong(mistake)
        finally:  # a caller that does not wait for the answer gets the pause too
            if token:
                turn.release()
            else:
                asyncio.get_running_loop().call_later(PAUSE_S, turn.release)
        return token

    async def _is_right(
        self, name: str, known: Password | None, password: bytes, address: str
    ) -> bool:
        """True if ``password`` matches ``known``, the stored hash of the user ``name`` (None if
        there is none). A password is hashed once, however many machines send it at the same time.
        An unknown name takes as long as a wrong password."""
        fast = self._fast(name, known, password)
        if fast in self._proven:
            return True
        async with self._turn(address), self._turn():  # so that addresses take turns at the thread
            if fast not in self._proven and fast not in self._wrong:
                hashing = self._thread.submit(_matches, password, known)
                matches = await asyncio.wrap_future(hashing)
                if matches and known:
                    self._proven[fast] = known
                else:
                    self._note_wrong(fast)
            return fast in self._proven

    def _fast(self, *parts: str | bytes | Password | None) -> bytes:
        """A digest that only this process can compute, so the time of a lookup tells nothing."""
        return hmac.digest(self._key, repr(parts).encode(), "sha256")

    def _note_wrong(self, fast: bytes) -> None:
        self._wrong[fast] = None
        if len(self._wrong) > WRONG_KEPT:
            del self._wrong[next(iter(self._wrong))]

    def _turn(self, *key: str) -> asyncio.Lock:
        return self._turns.setdefault(key, asyncio.Lock())

    def _refresh(self) -> None:
        if not self.is_usable():
            why = (
                "this listener cannot use its --users file. Its log says why. Try another listener"
            )
            raise RefusedError(503, "unavailable", why)

    def _read(self) -> None:
        self._stamp = stamp_of(self._file)
        try:
            users = ask_disk(self._file, partial(read_users, self._file))
        except ConfigError as error:
            if str(error) != self._trouble:
                log_event(LOG, logging.ERROR, "users.refused", {"why": str(error)})
            self._trouble = str(error)
            return
        self._trouble = ""
        users = {name: user for name, user in users.items() if not user.is_locked}
        self._grants = {name: user.grant(name) for name, user in users.items()}
        self._passwords = {name: user.password for name, user in users.items() if user.password}
        current = set(self._passwords.values())
        self._proven = {fast: known for fast, known in self._proven.items() if known in current}
        self._by_token = {
            _digest(password.token): self._grants[name]
            for name, password in self._passwords.items()
        }
        log_event(LOG, logging.INFO, "users.read", {"users": len(users)})


def name_of(sent: bytes) -> str:
    """The user name in HTTP's Basic authentication. Most clients send UTF-8, but Python's
    ``requests`` sends Latin-1."""
    try:
        return sent.decode()
    except UnicodeDecodeError:
        return sent.decode("latin-1")


def _matches(password: bytes, known: Password | None) -> bool:
    """True if ``password`` matches ``known`` in one of three spellings: as sent, without the byte
    order mark of the file that the password came from, or decoded as Latin-1, which Python's
    ``requests`` sends."""
    spellings = (
        password,
        password.removeprefix(codecs.BOM_UTF8),
        password.decode("latin-1").encode(),
    )
    salt = known.salt if known else bytes(SALT_BYTES)
    for spelling in dict.fromkeys(spellings):
        found = hashed(spelling, salt)
        if known and hmac.compare_digest(found.scrypt, known.scrypt):
            return True
    return False


def _digest(token: str) -> bytes:
    """The digest by which a token is looked up, so that the time of a lookup reveals nothing about
    the tokens."""
    return hashlib.sha256(token.encode()).digest()
