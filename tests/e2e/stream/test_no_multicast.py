"""A machine on which no multicast arrives: all of TRex works there, without any setting."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e import test_recorded as recorded
from tests.e2e.harness import Child
from tests.helpers.command import TREX, trex
from tests.helpers.network import ip, own_network

SOON_S = 200.0


@contextmanager
def deaf_network() -> Iterator[None]:
    """A network of this thread's own, with ``lo`` alone. Groups can be joined, and it takes what is
    sent to them, but nothing arrives: as in most clouds."""
    with own_network():
        try:
            for name in ("all", "lo"):
                Path(f"/proc/sys/net/ipv4/conf/{name}/disable_policy").write_text("0")
            ip("xfrm policy add src 0.0.0.0/0 dst 224.0.0.0/4 dir in action block")
        except (OSError, subprocess.CalledProcessError) as error:
            pytest.skip(f"multicast cannot be blocked here: {error}")
        yield


def test_the_demo_runs_whole_without_multicast(tmp_path):
    place = tmp_path / "demo"
    command = [TREX, "demo", "--voters", "3", "--members", "2", "--keep", "--dir", place]
    with deaf_network():
        demo = Child("demo", command, tmp_path / "demo.log", {"COLUMNS": "200"})
        try:
            demo.wait_for_line("Ctrl-C ends it all", SOON_S)
            config = place / "cluster.toml"
            doctor = trex("doctor", "--json", "--config", config, timeout=SOON_S)
            status = json.loads((place / "observer" / "status.json").read_text())
            demo.send(signal.SIGTERM)
            assert demo.wait(SOON_S) == 0, demo.output
        finally:
            demo.kill()
    assert "All checks passed" in demo.output
    assert "by unicast (multicast is unavailable)" in demo.output
    (stream,) = [each for each in json.loads(doctor.stdout) if each["check"] == "multicast stream"]
    assert stream["level"] == "note", stream
    assert "received by unicast through voter" in stream["words"]
    assert status["stream"].startswith("unicast through voter"), status
    assert status["stream"].endswith("no multicast arrived for 2 s"), status


trace = recorded.trace


@pytest.mark.long
async def test_a_recorded_cluster_runs_whole_without_multicast(trace, tmp_path):
    with deaf_network():
        await recorded.test_a_slice_through_killed_leader_and_listener(trace, tmp_path)
    logs = "".join(path.read_text() for path in tmp_path.rglob("*.log"))
    assert "unicast through voter" in logs
