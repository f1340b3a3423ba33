"""The next version of ``users.py``: Ann@example.org and ann@example.org are one address.

While voters of both versions run, all must still do the same. So the change begins with level 2,
which the service reaches in one slot, once all voters know it.
"""

import users

from trex_paxos.service import command, current


class Users(users.Users):
    """In a service of your own, you would edit the class instead."""

    level_known = 2

    @command
    def add(self, email: str, name: str) -> int | None:
        """As before, and from level 2 on in lower case. SQLite's ``lower`` changes A to Z only;
        Python's depends on the version of Python."""
        if current.level >= 2:
            (email,) = self.db.execute("SELECT lower(?)", [email]).fetchone()
        return super().add(email, name)
