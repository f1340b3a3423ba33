"""Dumping the state of a service, and loading it again."""

from __future__ import annotations

import json

import pytest

from tests.add_ons.service.local import Local
from trex_paxos.core.seed import Seed, SeedTail, decode_seed
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, Snapshot
from trex_paxos.service.dumps.checking import parsed
from trex_paxos.service.dumps.dumping import DumpError, SavedService, ServiceDump
from trex_paxos.service.dumps.loading import seed_of


def backup(local, data=None, **tail):
    snapshot = Snapshot(
        local.slot + 1, bytes(32), NOT_FORMED, NO_SESSIONS, data or local.snapshot()
    )
    return Seed("backup", snapshot, SeedTail(**tail))


def dumped(*locals_, attribute=None):
    found = ServiceDump()
    assert found.add([SavedService(backup(each)) for each in locals_]) == []
    return "".join(found.text(attribute))


def loaded(text, cls, **options):
    """The bytes of the state in the seed."""
    data = text if isinstance(text, bytes) else text.encode()
    return decode_seed("", b"".join(seed_of(parsed(data), cls, **options))).snapshot.machine


def started(text, cls):
    local = Local(cls)
    local.machine.restore(loaded(text, cls))
    return local


def faults(text, cls):
    with pytest.raises(DumpError) as caught:
        loaded(text, cls)
    return caught.value.args


def as_floats(text):
    """What jq 1.6 does to numbers."""

    def number(digits):
        value = float(digits)
        return int(value) if value.is_integer() and abs(value) < 1e17 else value

    return json.dumps(json.loads(text, parse_int=number, parse_float=number))
