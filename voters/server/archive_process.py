"""Starting a voter's archive process, and sending settings to that process.

A voter keeps working while the archive is down, but other nodes cannot catch up from this voter.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.access.outside import RuleKeys
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.runtime.processes.supervisor import Supervisor
from trex_paxos.voters.config import ArchiveSetup
from trex_paxos.voters.logs import LOG
from trex_paxos.voters.net.archive_channel import ArchiveChannel, ArchiveSettings, Places
from trex_paxos.voters.net.frame_server import port_in_time


async def check_port(entry: VoterEntry) -> None:
    """Raise ``StartError`` if the archive's port cannot be bound. The voter then fails with one
    clear error, instead of restarting the archive forever.
    """
    key = f"voters: archive_port of voter {entry.id}"
    (await port_in_time(entry.bind_host, entry.archive_port, key)).close()


class ArchiveChild(Supervisor):
    """The supervisor of one voter's archive process; ``run`` keeps the process running. The user of
    ``pair`` must close that channel.
    """

    def __init__(self, setup: ArchiveSetup) -> None:
        self.pair: Final = ArchiveChannel()
        end = self.pair.inherited
        options = ("--setup", setup.encode(), "--pair", str(end))
        module = "trex_paxos.voters.archive"
        self.monitors: Final = bool(setup.site.fds)
        """True if the archive serves metrics and health, and so needs the voter's reports."""
        fields = {"voter": setup.voter}
        fds = (end, *setup.site.fds)
        super().__init__((module, *options), LOG, "voter.archive", fields, fds, self._take_report)
        self.corrupt_segment = 0
        """The highest segment that an archive process has found corrupt, or 0."""
        self._settings = ArchiveSettings()
        self.tell(self._settings.encode())

    def _take_report(self, line: bytes) -> None:
        if found := re.fullmatch(rb"corrupt (\d+)\n", line):
            self.corrupt_segment = max(self.corrupt_segment, int(found[1]))

    def revoke(self, serials: frozenset[str]) -> None:
        """Send the archive the revoked certificates, now and after each restart."""
        self._update(replace(self._settings, revoked=tuple(sorted(serials))))

    def use_rules(self, rules: RuleKeys) -> None:
        """Send the archive the rules for other authorities, now and after each restart."""
        self._update(replace(self._settings, rules=rules))

    def use_archives(self, archives: Mapping[int, Places]) -> None:
        """Send the archive the addresses of the other archives, now and after each restart."""
        self._update(replace(self._settings, archives=dict(archives)))

    def name_machine(self, name: str) -> None:
        """Send the archive the name of the state machine, now and after each restart."""
        self._update(replace(self._settings, machine=name))

    def serve_only(self, voters: tuple[int, ...] | None) -> None:
        """Let the archive serve only these voters, or everybody if that is None."""
        self._update(replace(self._settings, only=voters))

    def _update(self, settings: ArchiveSettings) -> None:
        if settings != self._settings:
            self._settings = settings
            self.tell(settings.encode())
