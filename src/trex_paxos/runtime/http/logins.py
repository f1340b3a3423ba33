"""The users of a running port: who has a name, a token or a password."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import logging
import secrets
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from trex_paxos.core.access import NAME_CHARS_MAX, Grant
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.current import stamp_of
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.refusals import RefusalLog
from trex_paxos.runtime.http.users import SALT_BYTES, Password, hashed, read_users
from trex_paxos.runtime.logs import log_event

PAUSE_S: Final = 1.0
"""Seconds after a wrong password in which its address gets no other checked for that name."""
LOGIN_S: Final = 10.0
"""The longest wait for the check of a password, in seconds."""
CHALLENGE: Final = {"www-authenticate": 'Basic realm="TRex", charset="UTF-8"'}
LOG: Final = logging.getLogger("trex.http")


class Logins:
    """The users in ``file``, which is read again when it has changed. While it cannot be used,
    nobody is known, and all methods raise :class:`RefusedError` with the status 503. ``option`` has
    opened the port."""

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
        self._proven: dict[Password, bytes] = {}
        """Fast digests of the passwords that were right. HTTP sends one with each request."""
        self._turns: WeakValueDictionary[tuple[str, ...], asyncio.Lock] = WeakValueDictionary()
        self._thread = ThreadPoolExecutor(1, "trex-passwords")
        self._read()

    def is_usable(self) -> bool:
        """Whether the file can be used now."""
        if self._trouble or stamp_of(self._file) != self._stamp:
            self._read()
        return not self._trouble

    def named(self, name: str) -> Grant | None:
        """The rights of the user ``name``, if there is one."""
        self._refresh()
        return self._grants.get(name)

    def bearer(self, authorization: str) -> Grant | None:
        """The rights of the user whose token is in that header, with or without a scheme."""
        self._refresh()
        return self._by_token.get(_digest(authorization.rpartition(" ")[2]))

    async def token_for(self, name: str, password: bytes, address: str) -> str:
        """The token of ``name``, if ``password`` is right. The caller is at ``address``."""
        self._refresh()
        turn = self._turn(address, name[: NAME_CHARS_MAX + 1])
        token = ""
        try:
            async with asyncio.timeout(LOGIN_S):
                await turn.acquire()
                try:
                    token = await self._checked(name, password, address)
                finally:  # a caller that does not wait for its answer gets the pause too
                    if token:
                        turn.release()
                    else:
                        asyncio.get_running_loop().call_later(PAUSE_S, turn.release)
        except TimeoutError:
            why = "too many passwords wait to be checked, or were wrong. Try again"
            self._refusals.add(self._option, "too_many_passwords", address, why)
            raise RefusedError(429, "too_many_requests", why) from None
        if not token:
            why = "the user or the password is wrong. `trex user add` sets a password"
            who = repr(name) if name in self._grants else "no user"  # it may be a password
            self._refusals.add(self._option, "wrong_password", address, f"for {who}: {why}")
            raise RefusedError(401, "unauthorized", why, CHALLENGE)
        return token

    async def _checked(self, name: str, password: bytes, address: str) -> str:
        """The token, or "". An unknown name takes as long as a wrong password."""
        known, fast = self._passwords.get(name), hmac.digest(self._key, password, "sha256")
        if known and hmac.compare_digest(self._proven.get(known, b""), fast):
            return known.token
        salt = known.salt if known else bytes(SALT_BYTES)
        async with self._turn(address):  # so that addresses take turns at the thread
            found = await asyncio.wrap_future(self._thread.submit(hashed, password, salt))
        if known is None or not hmac.compare_digest(found.scrypt, known.scrypt):
            return ""
        self._proven[known] = fast
        return known.token

    def _turn(self, *key: str) -> asyncio.Lock:
        return self._turns.setdefault(key, asyncio.Lock())

    def _refresh(self) -> None:
        if not self.is_usable():
            why = "this listener cannot use its file of users, and its log says why. Try another"
            raise RefusedError(503, "unavailable", why)

    def _read(self) -> None:
        self._stamp = stamp_of(self._file)
        try:
            users = read_users(self._file)
        except ConfigError as error:
            if str(error) != self._trouble:
                log_event(LOG, logging.ERROR, "users.refused", {"why": str(error)})
            self._trouble = str(error)
            return
        self._trouble = ""
        self._grants = {name: user.grant(name) for name, user in users.items()}
        self._passwords = {name: user.password for name, user in users.items() if user.password}
        self._by_token = {
            _digest(password.token): self._grants[name]
            for name, password in self._passwords.items()
        }
        log_event(LOG, logging.INFO, "users.read", {"users": len(users)})


def _digest(token: str) -> bytes:
    """Tokens are looked up by this, so that the time of a lookup tells nothing of them."""
    return hashlib.sha256(token.encode()).digest()
