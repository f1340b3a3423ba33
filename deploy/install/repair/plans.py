"""The plans that more than one command consults."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from repair import files

RECOVERY: Final = "recovery"
SALVAGE: Final = "salvage"
ORIGIN: Final = "origin"
ADDED: Final = "added"


@dataclass
class Salvage:
    """The voters that ran on new disks when a salvage stopped them. Only a running voter shows that
    it has no vote, so a repetition would mistake these for survivors."""

    learners: list[int]


@dataclass
class Added:
    """The machines whose voters have joined, until every machine has the new cluster file."""

    hosts: list[str]


@dataclass
class Origin:
    """What was known when a recovery began. This is not part of :class:`Recovery`, because version
    0.13.0 rejects a plan with unknown fields."""

    last_slot: int = 0
    """The last slot of the old cluster that the new one has, or 0 if that is unknown."""
    taken_over: list[str] = field(default_factory=list)
    """The other clusters whose machines the operator has agreed to use in this recovery."""

    @classmethod
    def load(cls) -> Origin:
        """The origin of the current cluster."""
        return files.load_plan(ORIGIN, cls) or cls()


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

    @property
    def advice(self) -> str:
        """The ways out of a recovery whose cluster is not running yet."""
        return f"To go back, run cancel_recovery. To finish it, run: {self.command}"

    @classmethod
    def load(cls, cluster: Path | None = None) -> Recovery | None:
        """The plan in a cluster's directory, by default the current one, if work is left."""
        return files.load_plan(RECOVERY, cls, cluster)

    def save(self) -> None:
        """Record the progress."""
        files.save_plan(RECOVERY, self)
