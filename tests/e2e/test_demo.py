"""``trex demo``: twice at once, with somebody attached, killed half way: nothing is left."""

from __future__ import annotations

import re
import signal
import tempfile
import uuid
from pathlib import Path

import pytest

from tests.e2e.harness import MARK, Child, marked_processes, wait_until_gone
from tests.helpers.command import TREX, trex
from trex_paxos.cli.demo.scenario import _way
from trex_paxos.listeners.reads import ListenerStatus

ROOT = Path(__file__).parents[2]
SOON_S = 200.0
"""A demo takes half a minute, and many times as long on a busy machine."""


@pytest.fixture
def place():
    """A directory near the root: paths of sockets must be short."""
    with tempfile.TemporaryDirectory(prefix="trex-test-") as directory:
        yield Path(directory)


@pytest.fixture
def start_demo(place, tmp_path):
    """Start demos whose processes, all of them, can be told by a mark."""
    started: list[Child] = []

    def start(name: str, *arguments: str | Path) -> tuple[Child, str]:
        mark = uuid.uuid4().hex
        environment = {MARK: mark, "TMPDIR": str(place), "COLUMNS": "200"}
        child = Child(name, [TREX, "demo", *arguments], tmp_path / f"{name}.log", environment)
        started.append(child)
        return child, mark

    yield start
    for child in started:
        child.kill()


@pytest.mark.long
def test_two_demos_at_once_both_tell_the_truth_and_one_can_be_attached_to(start_demo, place):
    plain, plain_mark = start_demo("plain", "--voters", "3")
    few = ("--voters", "3", "--members", "2")
    kept, kept_mark = start_demo("kept", "--keep", "--store", "--dir", place / "kept", *few)

    attach = kept.wait_for_line(r"export (TREX_CONFIG)=(\S+)", SOON_S)
    kept.wait_for_line("Ctrl-C ends it all", SOON_S)
    environment = {attach.group(1): attach.group(2)}
    status = trex("status", "--json", env=environment)
    assert status.returncode == 0, status.stderr
    query = "SELECT count(*) AS n FROM members"
    counted = trex("sql", "--listener", "observer", "--json", query, env=environment)
    assert counted.returncode == 0, counted.stderr
    assert '"n": 4' in counted.stdout or '"n":4' in counted.stdout, "a member and three nodes"
    assert "✓ node-1 restarted and caught up. No key range changed its owners." in kept.output

    assert plain.wait(SOON_S) == 0, plain.output
    story = (
        r"✓ They elected voter \d",
        r"✓ 3 listeners receive the changes by \w+cast",
        r"✓ Packets dropped: [1-9]\d*\. Gaps found: [1-9]\d*\. Repaired: [1-9]",
        r"✓ No write was lost",
        r"→ Killed (web-\d)",
        r"route 'user-42' to (?!\1)web-\d",
        r"│ \1 │ lease expired",
        r"All checks passed",
    )
    assert re.search(".*".join(story), plain.output, re.DOTALL), plain.output
    lines = plain.output.splitlines()
    assert len(lines) < 24 and max(map(len, lines)) <= 80, "it fits on one screen"
    assert "node" not in plain.output, "the add-on needs --store"
    assert wait_until_gone(list(marked_processes(plain_mark)), 10) == []

    assert kept.running
    kept.send(signal.SIGTERM)
    assert kept.wait(SOON_S) == 0, kept.output
    assert wait_until_gone(list(marked_processes(kept_mark)), 10) == []
    assert (place / "kept" / "cluster.toml").exists()
    assert list(place.glob("trex-demo-*")) == []


def test_nothing_is_left_running_when_the_demo_is_killed(start_demo):
    demo, mark = start_demo("killed", "--store")
    demo.wait_for_line("listeners receive the changes", SOON_S)
    running = marked_processes(mark)
    assert sum("voters run" in command for command in running.values()) >= 4
    assert any("voters.archive" in command for command in running.values())
    assert any("listeners run" in command for command in running.values())
    assert any("trex_paxos.cli.demo.member" in command for command in running.values())
    assert sum("trex_paxos.node.demo.node" in command for command in running.values()) == 3
    demo.kill()
    left = wait_until_gone(list(running), 10)
    assert left == [], {pid: running[pid] for pid in left}
    assert marked_processes(mark) == {}


def test_a_new_listener_is_not_said_to_use_multicast_before_any_arrives():
    def way(stream, **counters):
        return _way(ListenerStatus("a", 0, 0, 0, 0, True, counters, stream=stream))

    assert way("multicast") == ""
    assert way("multicast", datagrams=1) == "multicast"
    assert way("catch-up only: looking for somebody to follow", datagrams=1) == ""
    assert way("unicast through voter 2: no multicast arrived for 2 s") == "unicast"


def test_a_demo_that_cannot_be_is_refused_in_words(tmp_path):
    for arguments, words in (
        (["--voters", "4"], "3, 5 or 7"),
        (["--members", "1"], "at least 2"),
        (["--import", "no-such-file"], "no-such-file"),
        (["--dir", str(tmp_path / ("deep" * 30))], "too long a path"),
        (["--dir", __file__], "cannot be used"),
        (["--dir", str(ROOT)], "not empty"),
    ):
        told = trex("demo", *arguments, cwd=ROOT)
        assert told.returncode in (1, 2), told.stdout + told.stderr
        assert (told.stdout, told.stderr.count("\n")) == ("", 1), told
        assert words in told.stderr
