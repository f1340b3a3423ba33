"""The archive process of a voter, as the voter sees it: how it is started, and what it is told.

A voter works without its archive; only followers cannot catch up from it meanwhile.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trex_paxos.core.cluster import VoterEntry
from trex_paxos.runtime.supervisor import Supervisor
from trex_paxos.voters.config import ArchiveSetup
from trex_paxos.voters.logs import LOG
from trex_paxos.voters.net.archive_channel import ArchiveChannel, ArchiveSettings, Places
from trex_paxos.voters.net.frame_server import port_in_time


async def check_port(entry: VoterEntry) -> None:
    """Raise ``StartError`` if the archive's port cannot be bound: one clear error of the voter,
    instead of an archive that is started again and again."""
    key = f"voters: archive_port of voter {entry.id}"
    (await port_in_time(entry.bind_host, entry.archive_port, key)).close()


class ArchiveChild(Supervisor):
    """The archive process of one voter. ``run`` keeps it running. Who uses ``pair`` closes it."""

    def __init__(self, setup: ArchiveSetup) -> None:
        self.pair: Final = ArchiveChannel()
        end = self.pair.inherited
        options = ("--setup", setup.encode(), "--pair", str(end))
        module = "trex_paxos.voters.archive"
        self.monitors: Final = bool(setup.site.fds)
        """Whether it serves metrics and health, so that the voter reports to it."""
        fields = {"voter": setup.voter}
        super().__init__((module, *options), LOG, "voter.archive", fields, (end, *setup.site.fds))
        self._told = ArchiveSettings()
        self.tell(self._told.encode())

    def revoke(self, serials: frozenset[str]) -> None:
        """Tell it the revoked certificates, now and at each start."""
        self._say(ArchiveSettings(tuple(sorted(serials)), self._told.archives))

    def use_archives(self, archives: Mapping[int, Places]) -> None:
        """Tell it where those of the other voters are, now and at each start."""
        self._say(ArchiveSettings(self._told.revoked, dict(archives)))

    def _say(self, told: ArchiveSettings) -> None:
        if told != self._told:
            self._told = told
            self.tell(told.encode())
