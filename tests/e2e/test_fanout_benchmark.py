"""The benchmark of fan-out: its lean followers speak today's protocol, and it notices delays."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest

from benchmarks.fanout.orders import Row
from benchmarks.fanout.stage import Write, delays
from benchmarks.links.__main__ import UNSHARE
from tests.helpers.command import run
from trex_paxos.voters.archive.stream_relay import FOLLOWERS_MAX


def test_a_delay_ends_with_the_first_step_that_has_the_slot_or_lasts_until_now():
    writes = [Write(5, 100.0), Write(7, 101.0)]
    prompt = Row("prompt", "multicast", 7, [(5, 99.9), (6, 100.5), (7, 101.25)], {})
    skipping = Row("skipping", "multicast", 9, [(9, 104.0)], {})
    stuck = Row("stuck", "catch-up only", 5, [(5, 100.0)], {})

    def judged(*rows):
        figures = delays(rows, writes, now_s=110.0)
        return [figures[name] for name in ("delay_s", "late", "behind")]

    assert judged(prompt) == [0.25, 0, 0]
    assert judged(prompt, skipping) == [4.0, 1, 0]
    assert judged(prompt, skipping, stuck) == [9.0, 2, 1]


@pytest.mark.long
def test_behind_the_firewall_listeners_get_the_stream_from_the_overflow():
    if not all(map(shutil.which, ("nft", "unshare"))) or subprocess.call([*UNSHARE, "true"]):
        pytest.skip("the benchmark needs root, nftables and unshare")
    lean = FOLLOWERS_MAX + 3
    options = f"big --voters 1 --lean {lean} --listeners 2 --releases this"
    ran = run("-m", "benchmarks.fanout", *options.split(), timeout_s=400)
    assert ran.returncode == 0, ran.stderr
    lines = map(json.loads, ran.stdout.splitlines())
    (ours,) = (line for line in lines if line["scene"] == "big")
    assert (ours["ways"], ours["lean_streams"]) == ({"overflow": 2}, lean)
    assert ours["lean_catch_ups"] >= 3  # the stream does not carry so large a value
