"""An existing class, and the subclass that makes it a service."""

import logging
import threading
import time

from trex_paxos.service import command, current, query


class Session:
    """A part of the existing code. It is unchanged, and so is the next class."""

    def __init__(self, user, ends):
        self.user, self.ends = user, ends


class SessionStore:
    """It was written for one server with threads."""

    def __init__(self, lifetime, clock=time.time):
        self.lifetime, self.clock = lifetime, clock
        self.by_token, self.by_user = {}, {}
        self.lock = threading.Lock()
        self.log = logging.getLogger("sessions")

    def start(self, user, token):
        """Start a session, and end the user's last one."""
        with self.lock:
            if user in self.by_user:
                self.by_user[user].ends = 0
            session = Session(user, self.clock() + self.lifetime)
            self.by_token[token] = self.by_user[user] = session
        self.log.info("%s has logged in", user)


class Logins(SessionStore):
    """The service. Only what callers use needs a mark and annotations."""

    state_form = "objects"

    def __init__(self) -> None:
        super().__init__(lifetime=3600, clock=lambda: current.time)

    @command
    def log_in(self, user: str, token: str) -> None:
        """The caller makes the token, because a command cannot make secrets."""
        self.start(user, token)

    @query
    def user_of(self, token: str, now: float) -> str | None:
        """A query has no clock, so the caller gives the time."""
        session = self.by_token.get(token)
        return session.user if session and now < session.ends else None

    @command
    def sweep(self) -> None:
        """Free the sessions that have ended. Call it now and then, in place of a timer."""
        for table in (self.by_token, self.by_user):
            for key in [key for key, session in table.items() if session.ends <= current.time]:
                del table[key]
