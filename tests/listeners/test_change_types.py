"""A type checker knows the kind of row that ``changes(kind=...)`` delivers."""

from __future__ import annotations

import pytest

from tests.helpers.command import run

PROGRAM = """
from typing import assert_type

from trex_paxos.listeners import (
    BlockingListener, Claim, ConfigEntry, Lease, Listener, Member, Reset, SlotChanges,
)

async def follow(listener: Listener, blocking: BlockingListener, kind: str) -> None:
    async for keys in listener.changes(kind="config"):
        if isinstance(keys, SlotChanges | Reset):
            assert_type(keys.changes[0].new, ConfigEntry | None)
    for members in blocking.changes(0, kind="member", deadline_s=1):
        if isinstance(members, SlotChanges):
            assert_type(members.changes[0].old, Member | None)
    if isinstance(some := listener.changes(kind=kind).take(), SlotChanges):
        assert_type(some.changes[0].new, ConfigEntry | Member | Lease | Claim | None)
"""


@pytest.mark.full
def test_the_kind_narrows_the_rows_of_a_change(tmp_path):
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    checked = run("-m", "mypy", "--follow-imports=silent", program, timeout_s=230)
    assert checked.returncode == 0, checked.stdout + checked.stderr
