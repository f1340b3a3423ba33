"""The settings of app.py. Voters import this module, so it opens nothing."""

from typing import Literal

from trex_paxos.service import command, query

Level = Literal["DEBUG", "INFO", "WARNING"]


class Settings:
    """What all workers follow."""

    level: Level = "WARNING"

    @command
    def set_log_level(self, level: Level) -> None:
        """Change the level."""
        self.level = level

    @query
    def log_level(self) -> Level:
        """The level at which the workers log."""
        return self.level
