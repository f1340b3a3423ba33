"""Limits a store's disk usage, by enforcing the history limit and leaving space for a voter.

A voter may share the disk, and it stops all writes when the disk is full. The listener cannot
detect such a voter, which may be in another container. So every store leaves a *reserve* of free
space: as much as a voter needs, but at most half of the disk.

When free space falls to the reserve, the store stops growing. It does not shrink, because another
program may need the space only briefly, and deleted history cannot be recovered. A store that is
allowed to drop history then replaces its oldest rows with new ones. Any other store stops writing.
"""

from __future__ import annotations

import logging
import math
import shutil
from typing import Final, NamedTuple

from trex_paxos.core.cluster import JournalConfig
from trex_paxos.listeners.store.blocks import history_by_block, state_on_disk_bytes, usage_of
from trex_paxos.listeners.store.file import StoreDiskError, StoreFile
from trex_paxos.runtime.output.logs import log_event

MEASURE_BYTES_MIN: Final = 1 << 20
"""If history is limited to a size, history is measured whenever a thirty-second of that size has
been written, and at least this many bytes."""
MEASURE_BYTES_SHORT: Final = 4 << 20
"""While the disk limits history, at most this many bytes are written between two measurements."""
HEADROOM_BYTES: Final = 64 << 20
"""What the file needs beyond history and state: the write-ahead log, a checkpoint of that log, and
the deleted rows of the oldest row group."""
SMALL_BYTES: Final = 64 << 20
"""A store may grow to this size even within the reserve."""

_log = logging.getLogger("trex.listener")


class Disk(NamedTuple):
    """The free bytes of a store's disk, and how many of them the store leaves to others."""

    free_bytes: int
    reserve_bytes: int


class Space:
    """Decides how much history fits into ``file``. ``journal`` has the voters' settings; with None,
    no reserve is kept. Only the store's thread may call the methods, except :meth:`disk`. They
    raise DuckDB's errors."""

    def __init__(self, file: StoreFile, journal: JournalConfig | None) -> None:
        self.history_bytes: int | None = None
        """The limit on the size of history; None if there is no limit. The store sets this
        value.
        """
        self.may_drop = False
        """True if history may be dropped to make room for new rows. The store sets this value."""
        self._file: Final = file
        self._journal: Final = journal
        self._measure_at_bytes = 0
        """The file's ``written_bytes`` at which history is measured next."""
        self._frozen_bytes: int | None = None
        """The size that history had when the disk ran short; None while history may grow."""
        self._was_short = False
        self._has_warned = False

    def disk(self) -> Disk | None:
        """The free space on the store's disk, and how much of it to reserve for a voter that may
        share the disk; None if the disk's size or the voter's settings are not known. Any thread
        may call this."""
        try:
            usage = shutil.disk_usage(self._file.path.parent)
        except OSError:
            return None
        journal = self._journal
        if journal is None or not usage.total:  # some file systems report no size
            return None
        return Disk(usage.free, _reserve_bytes(journal, usage.total, self._file.state_bytes))

    def check_reserve(self, *, is_bounded: bool) -> None:
        """Raise :class:`StoreDiskError` if the store must not grow, because a voter on the same
        disk may need the free space. ``is_bounded`` says that the store keeps no history. A store
        that cannot grow much stops only when a voter would soon stop for lack of space."""
        disk = self.disk()
        if disk is None or self._journal is None:
            return
        needed_bytes = disk.reserve_bytes
        size_bytes = self._file.size_bytes
        has_reached_limit = size_bytes >= (self.history_bytes or math.inf)
        if (self._frozen_bytes or size_bytes) < SMALL_BYTES:
            needed_bytes = self._small_reserve_bytes(disk)
        elif is_bounded or self.may_drop or has_reached_limit:
            needed_bytes = min(needed_bytes, 2 * self._journal.free_bytes_min)
        if disk.free_bytes < needed_bytes:
            raise StoreDiskError(
                f"{self._file.path} cannot be written, because its disk has less than "
                f"{math.ceil(needed_bytes / (1 << 20))} MiB free, which a voter there may need. "
                "Free some space, or start the listener with a lower --history, which deletes old "
                "history"
            )

    def _small_reserve_bytes(self, disk: Disk) -> int:
        assert self._journal is not None, "the reserve is known"
        return min(disk.reserve_bytes, _least_free_bytes(self._journal))

    @property
    def is_frozen(self) -> bool:
        """True if the disk keeps history below its limit."""
        return self._frozen_bytes is not None and self._frozen_bytes < (self.history_bytes or 0)

    def wants_every_block(self) -> bool:
        """True if even a small part of the file is worth giving back, if that part is unused."""
        return _is_short(self.disk()) and not self.is_frozen

    def oldest_that_fits(self) -> int:
        """The first slot whose rows fit the limit and the disk; 1 if all rows fit, or if it is not
        time to measure."""
        file, limit_bytes, disk = self._file, self.history_bytes, self.disk()
        if limit_bytes is None:
            return 1
        was_short, self._was_short = self._was_short, _is_short(disk)
        if was_short == self._was_short and file.written_bytes < self._measure_at_bytes:
            return 1
        room_bytes = limit_bytes
        if disk is not None and self.may_drop:
            room_bytes = min(limit_bytes, self._room_bytes(disk))
        step_bytes = max(MEASURE_BYTES_MIN, room_bytes // 32)
        self._measure_at_bytes = file.written_bytes + step_bytes  # also if measuring fails
        if room_bytes >= min(limit_bytes, self._frozen_bytes or 0):
            self._frozen_bytes = None
        if file.size_bytes <= room_bytes:
            return 1
        block_bytes, last_slots = usage_of(file).block_bytes, history_by_block(file)
        held_bytes = len(last_slots) * block_bytes
        if self._frozen_bytes is None and room_bytes < min(limit_bytes, held_bytes):
            self._frozen_bytes = held_bytes
        if self.is_frozen:
            self._measure_at_bytes = file.written_bytes + min(step_bytes, MEASURE_BYTES_SHORT)
        kept_bytes = min(limit_bytes, self._frozen_bytes or limit_bytes)
        if held_bytes <= kept_bytes:
            return 1
        if self.is_frozen:
            self._warn_of_drop(kept_bytes)
        return last_slots[kept_bytes // block_bytes] + 1

    def needs_checkpoint(self) -> bool:
        """True if the store is about to outgrow its bound, because queries have kept DuckDB from
        making its checkpoint. Until then all new rows stay in the write-ahead log."""
        file, limit_bytes = self._file, self.history_bytes
        if limit_bytes is None or file.log_bytes <= HEADROOM_BYTES * 3 // 8:
            return False
        history_bytes = min(limit_bytes * 11 // 10, self._frozen_bytes or math.inf)
        # During the checkpoint, the rows of the log are on the disk twice.
        return self._was_short or file.size_bytes + file.log_bytes > history_bytes

    def _room_bytes(self, disk: Disk) -> int:
        """The size to which history may grow, so that the file takes no more of the reserve."""
        file = self._file
        file_bytes = file.size_bytes + disk.free_bytes - disk.reserve_bytes
        # The state needs room twice when it is written afresh. History overshoots by a tenth.
        state_bytes = state_on_disk_bytes(file) + file.state_bytes
        # A large state must not leave a small store without history.
        least_bytes = SMALL_BYTES if file.size_bytes < SMALL_BYTES else SMALL_BYTES // 2
        # Replacing old rows in time is better than growing until the store has to stop.
        spare_bytes = disk.free_bytes - self._small_reserve_bytes(disk) - HEADROOM_BYTES
        least_bytes = min(least_bytes, max(SMALL_BYTES // 4, file.size_bytes + spare_bytes))
        return max(least_bytes, (file_bytes - state_bytes - HEADROOM_BYTES) * 9 // 10)

    def _warn_of_drop(self, kept_bytes: int) -> None:
        if not self._has_warned:
            self._has_warned = True
            why = (
                f"the disk of {self._file.path} is short of space, so history stays at "
                f"{kept_bytes >> 20} MiB: new rows replace the oldest. Free some space to keep more"
            )
            log_event(_log, logging.WARNING, "listener.history.dropped", {"why": why})


def reserve_beside(copy_bytes: int, journal: JournalConfig, disk_bytes: int) -> int:
    """What a copy of a store must leave free on a disk whose size is ``disk_bytes``."""
    reserve_bytes = _reserve_bytes(journal, disk_bytes, state_bytes=0)
    if copy_bytes < SMALL_BYTES:
        return min(reserve_bytes, _least_free_bytes(journal))
    return reserve_bytes


def _reserve_bytes(journal: JournalConfig, disk_bytes: int, state_bytes: int) -> int:
    voter_bytes = (
        journal.free_bytes_min
        + journal.retain_bytes
        + 2 * journal.segment_bytes
        + (journal.snapshots_kept + 1) * state_bytes
    )
    return min(voter_bytes, disk_bytes // 2)


def _least_free_bytes(journal: JournalConfig) -> int:
    """What a small store leaves free: a quarter more than the space at which a voter stops."""
    return journal.free_bytes_min * 5 // 4


def _is_short(disk: Disk | None) -> bool:
    return disk is not None and disk.free_bytes < disk.reserve_bytes
