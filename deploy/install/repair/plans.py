"""The plans of a recovery, which other commands also consult."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from repair import files

RECOVERY: Final = "recovery"
SALVAGE: Final = "salvage"


@dataclass
class Salvage:
    """The voters that ran on new disks when a salvage stopped them. Only a running voter shows that
    it has no vote, so a repetition would mistake these for survivors."""

    learners: list[int]


@dataclass
class Recovery:
    """The progress of a new cluster. The plan is written into the cluster's directory before that
    becomes ~/trex/cluster, and is dropped when no machine is left to visit."""

    request: str
    """The command's name and the digests of its files, by which a repetition is recognized."""
    command: str
    """A command line that repeats the request, even if the operator's files have changed."""
    to_retire: dict[str, list[str]]
    """For each voter's id, the hosts where an earlier voter with that id must be stopped."""
    to_switch: list[str]
    """The machines whose listeners, agents and backups do not use the new cluster yet."""
    formatted: dict[str, str] = field(default_factory=dict)
    """For each voter's id, the host where the new voter has been formatted."""
    is_running: bool = False

    @property
    def old_hosts(self) -> set[str]:
        """The machines where an earlier voter must still be stopped."""
        return {host for hosts in self.to_retire.values() for host in hosts}

    @classmethod
    def load(cls) -> Recovery | None:
        """The plan of the current cluster, if its recovery has work left."""
        return files.load_plan(RECOVERY, cls)

    def save(self) -> None:
        """Record the progress."""
        files.save_plan(RECOVERY, self)
