"""The examples that are folders behave as their READMEs describe."""

from __future__ import annotations

import json
import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.readme import blocks, run_block
from trex_paxos.core.machine import GuardedMachine, TooOld
from trex_paxos.core.wire.messages import OutcomeStatus

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "examples"


def run_readme(example, folder):
    """Type what the README of an example says, in a folder that looks like the repository."""
    (folder / ".venv").symlink_to(Path(sys.executable).parent.parent)
    (folder / "examples").symlink_to(EXAMPLES)
    (block,) = blocks("sh", EXAMPLES / example / "README.md")
    return run_block(block, folder)


def test_a_rolling_upgrade_of_the_user_service_fails_no_request(tmp_path):
    output = run_readme("user_service", tmp_path)
    (shown,) = blocks("text", EXAMPLES / "user_service" / "README.md")
    count = re.search(r"^(\d+) users were added, 0 requests failed$", output, re.MULTILINE)
    assert count is not None, output
    assert output.strip() == shown.replace("104", count[1])
    snapshots = [path.read_bytes() for path in tmp_path.glob("users/voter-*/snapshots/*.snapshot")]
    assert len(snapshots) == 3 and len(set(snapshots)) == 1
    assert b"user-" in snapshots[0] and b"User-1@" in snapshots[0]


@pytest.fixture
def versions(monkeypatch):
    """A state machine of each version of the user service."""
    monkeypatch.syspath_prepend(str(EXAMPLES / "user_service"))
    from users import Users
    from users_2 import Users2

    machines = Users(), Users2()
    yield machines
    for machine in machines:
        machine.db.close()


def test_both_versions_of_the_user_service_do_the_same_until_the_level_is_raised(versions):
    old, new = versions
    adds = [json.dumps(["add", email, "Ann"]).encode() for email in ("Ann@x", "ann@x", "Ann@x")]
    results = [[GuardedMachine(each).apply(1, add) for add in adds] for each in versions]
    assert results[0] == results[1]
    assert results[0][2] == (OutcomeStatus.FAILED, b"IntegrityError")
    before = b"".join(old.snapshot())
    assert before == b"".join(new.snapshot())

    with pytest.raises(TooOld):
        old.apply(4, new.level_command(2))
    new.apply(4, new.level_command(2))
    new.apply(5, b'["add", "Bob@x", "Bob"]')
    after = b"".join(new.snapshot())
    assert [email for _, email, _ in json.loads(new.query(b""))] == ["Ann@x", "ann@x", "bob@x"]
    new.restore(before)
    assert (new.level, b"".join(new.snapshot())) == (1, before)
    new.restore(after)
    assert (new.level, b"".join(new.snapshot())) == (2, after)


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("memcached") is None, reason="memcached is not installed")
def test_requests_find_their_memcached_server_while_the_ring_changes(tmp_path):
    output = run_readme("memcached_ring", tmp_path)
    (shown,) = blocks("text", EXAMPLES / "memcached_ring" / "README.md")
    assert re.sub(r"\d+ (?=[%mu])", "", output).strip() == re.sub(r"\d+ (?=[%mu])", "", shown)
    counts = [
        [int(count) for count in re.findall(r"(\d+) [%mu]", line)] for line in output.splitlines()
    ]
    hits, misrouted, unanswered = zip(*counts, strict=True)
    assert hits[0] == 0 and hits[-1] == 100
    assert all(0 < each < 100 for each in hits[1:-1]), "a part of the keys has another owner"
    assert sum(misrouted) < 10, "a listener is hardly ever behind"
    assert [each > 0 for each in unanswered] == [False, False, True, False, False]
