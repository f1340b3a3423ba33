"""Cases for ``tests/fuzz``: snapshots with zones, with objects, and with kept calls."""

import datetime as dt
import functools
from collections import deque
from random import Random
from zoneinfo import ZoneInfo

from tests.add_ons.service.local import Local
from tests.fuzz.mutate import spoilt
from trex_paxos.service import command, migration
from trex_paxos.service.calls.kept_calls import KeptCalls


class Diary:
    days: list[dt.datetime]

    def __init__(self) -> None:
        self.days = [dt.datetime(2030, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))]

    @command
    def tangle(self) -> None:
        self.notes = {"days": self.days, "last": deque([(1, 2.5)], 3), "tags": {"a", 7}}


class RenamedDiary:
    service_name = "Diary"
    dates: list[dt.datetime]

    def __init__(self) -> None:
        self.dates = []

    @command
    def tangle(self) -> None:
        self.notes = {}

    @migration
    @staticmethod
    def migrate(old):
        old.rename("days", "dates")
        return old


@functools.cache
def _snapshots() -> list[bytes]:
    local = Local(Diary, level=7)
    typed = local.snapshot()
    kept = b"".join(local.machine.snapshot_of_calls(KeptCalls(typed, [], {})))
    local("tangle")
    return [typed, kept, local.snapshot()]


def case(chance: Random) -> bytes:
    return spoilt(chance.choice(_snapshots()), chance, ())


def restore(data: bytes) -> None:
    Local(Diary).machine.restore(data)


def migrate(data: bytes) -> None:
    Local(RenamedDiary).machine.restore(data)
