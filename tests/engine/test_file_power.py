"""A power failure at every write and sync of ``FileStorage``, in simulation.

The shipped class works on real files, which stand for the kernel's cache. Its syncs go to a model
of the disk. Before each system call, the test opens what a power failure could leave then.
"""

import itertools
import os
import stat
from contextlib import ExitStack, suppress
from random import Random

import pytest

from trex_paxos.engine import EngineStorageError, FileStorage
from trex_paxos.runtime.system.durable import SECTOR_BYTES

NAME = "voter"
SECTORS_MAX = 5
"""All subsets of so many unsynced sectors are tried. Of more, a sample is."""


class Killed(BaseException):
    """The end of the process. The kernel's cache stays."""


class Disk:
    """What is durable in ``folder``: the content of each file, and the file behind the name."""

    def __init__(self, folder, opened, chance):
        self.path = folder / NAME
        self.opened, self.chance = opened, chance
        self.synced = {}
        self.descriptors = {}
        """Each file stays open, so that its inode is not used again."""
        self.named = [None]
        """The inodes that the name has had since the folder was synced."""

    def inode_of(self, path):
        if not path.exists():
            return None
        inode = path.stat().st_ino
        if inode not in self.descriptors:
            self.descriptors[inode] = os.open(path, os.O_RDONLY)
            self.opened.callback(os.close, self.descriptors[inode])
        return inode

    def cached(self, inode):
        return os.pread(self.descriptors[inode], 1 << 20, 0)

    def sync(self, descriptor):
        status = os.fstat(descriptor)
        if stat.S_ISDIR(status.st_mode):
            self.named = [self.inode_of(self.path)]
        elif status.st_ino in map(self.inode_of, self.path.parent.iterdir()):
            self.synced[status.st_ino] = self.cached(status.st_ino)

    def images(self):
        """The contents that the file may have after a power failure. None: there is no file."""
        if (inode := self.inode_of(self.path)) not in self.named:
            self.named.append(inode)
        for inode in self.named:
            if inode is None:
                yield None
            else:
                yield from self.mixtures(self.synced.get(inode, b""), self.cached(inode))

    def mixtures(self, synced, cached):
        old = synced.ljust(len(cached), b"\0")
        sectors = [slice(at, at + SECTOR_BYTES) for at in range(0, len(cached), SECTOR_BYTES)]
        for subset in self.subsets([each for each in sectors if old[each] != cached[each]]):
            image = bytearray(old)
            for sector in subset:
                image[sector] = cached[sector]
            for size in {len(synced), (len(synced) + len(cached)) // 2, len(cached)}:
                yield bytes(image[:size])

    def subsets(self, sectors):
        if len(sectors) <= SECTORS_MAX:
            for count in range(len(sectors) + 1):
                yield from itertools.combinations(sectors, count)
            return
        yield from ([], sectors, sectors[1:], sectors[:-1], sectors[:1], sectors[-1:])
        for _ in range(8):
            yield self.chance.sample(sectors, self.chance.randrange(len(sectors)))


class Trial:
    """Makes writes, and judges each power failure. The process is killed at call ``kill_at``."""

    def __init__(self, disk, restarted, kill_at):
        self.disk, self.restarted, self.kill_at = disk, restarted, kill_at
        self.allowed = [[]]
        """The lists of records that a start may find."""
        self.calls = 0
        self.is_judging = False
        self.found = {}

    def watched(self, call, otherwise):
        def watch(*args):
            if self.is_judging:
                return otherwise(*args)
            self.calls += 1
            self.fail_power()
            if self.calls == self.kill_at:
                raise Killed
            return call(*args)

        return watch

    def fail_power(self):
        if self.calls < self.kill_at:
            return  # the trial without a kill has judged these
        self.is_judging = True
        count = self.disk.path.with_name(f"{NAME}-lock").read_bytes()
        # The lock file is never synced. Its newest count refuses most, and no count refuses least.
        for case in itertools.product(self.disk.images(), (count, b"")):
            if case not in self.found:
                self.found[case] = self.restart(*case)
            assert self.found[case] in self.allowed, f"at call {self.calls}"
        self.is_judging = False

    def restart(self, image, count):
        self.restarted.unlink(missing_ok=True)
        if image is not None:
            self.restarted.write_bytes(image)
        self.restarted.with_name(f"{NAME}-lock").write_bytes(count)
        with FileStorage(self.restarted) as storage:
            try:
                records = storage.load()
            except EngineStorageError as error:
                pytest.fail(f"refused after a power failure at call {self.calls}: {error}")
            storage.append([b"after"])
            assert storage.load() == [*records, b"after"]
        return records

    def run(self, starts):
        for writes in starts:
            with suppress(Killed), FileStorage(self.disk.path) as storage:
                records = storage.load()
                assert records in self.allowed
                for method, new in writes:
                    records = [*records, *new] if method == "append" else new
                    self.allowed.append(records)
                    getattr(storage, method)(new)
                    self.allowed = [records]
                    self.fail_power()


def tried(folder, starts, kill_at=0):
    for name in ("running", "restarted"):
        (folder / name).mkdir(parents=True)
    with ExitStack() as opened, pytest.MonkeyPatch.context() as patch:
        disk = Disk(folder / "running", opened, Random(kill_at))
        trial = Trial(disk, folder / "restarted" / NAME, kill_at)
        sync = trial.watched(disk.sync, lambda _descriptor: None)
        patch.setattr("trex_paxos.engine.file.GROWTH_BYTES", 4096)
        patch.setattr("trex_paxos.engine.file.sync_data", sync)
        patch.setattr("trex_paxos.runtime.system.durable.sync_file", sync)
        for name in ("pwrite", "replace"):
            patch.setattr(os, name, trial.watched(getattr(os, name), getattr(os, name)))
        trial.run(starts)
    return trial


def test_a_power_failure_at_any_call_loses_nothing(tmp_path):
    record = Random(1).randbytes
    first = [
        ("append", [record(10)]),
        ("append", [record(700), b"", record(900)]),
        ("append", [bytes(1500)]),
        ("append", [record(1500)]),  # the file grows
        ("append", [record(9000)]),  # by more than one step
        ("replace", [record(600), record(600)]),
        ("append", [record(1)]),
        ("replace", []),
        ("append", [record(600)]),
    ]
    second = [("append", [record(600)]), ("append", [record(600)])]
    trial = tried(tmp_path, [first, second])
    assert len({tuple(records) for records in trial.found.values()}) == len(first + second)


def test_a_write_may_be_torn_wherever_it_begins_and_ends(tmp_path):
    """The second append begins and ends near the ends of sectors, and of the file."""
    for size in range(2992, 3064, 8):
        writes = [("replace", [b"a"]), ("append", [b"b" * size]), ("append", [b"c" * 984])]
        trial = tried(tmp_path / str(size), [writes])
        assert [b"a", b"b" * size] in trial.found.values()


def test_a_power_failure_after_a_kill_at_any_call_loses_nothing(tmp_path):
    """The second start reads what the first has written but not synced."""
    first = [("replace", [b"a"]), ("append", [b"b" * 600]), ("append", [b"c" * 3500])]
    starts = [[*first, ("replace", [b"d"])], [("append", [b"e"]), ("append", [b"f" * 600])]]
    calls = tried(tmp_path / "whole", starts).calls
    assert calls > 20
    for kill_at in range(1, calls + 1):
        tried(tmp_path / str(kill_at), starts, kill_at)
