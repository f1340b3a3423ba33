"""``examples/http`` behaves as its README describes."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.add_ons.etcd.processes import SOON_S, cluster
from tests.helpers.readme import README, blocks, run_block
from tests.helpers.waiting import until
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child

__all__ = ["cluster"]
EXAMPLE = README.parent / "examples" / "http"
ALONE = '{"members":["cache/1"],"owner":"cache/1"}'
pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(
        not all(map(shutil.which, ("node", "curl"))), reason="node or curl is not installed"
    ),
]


def test_two_applications_in_javascript_share_a_cluster(cluster):
    cluster.start_voters()
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**cluster.environment, "PATH": path, "EXAMPLE": str(EXAMPLE), "TTL_MS": "1000"}
    environment["TREX_DEADLINE"] = str(SOON_S)  # the voters may still be starting
    ring, refusals = blocks("text", EXAMPLE / "README.md")
    with ExitStack() as stack:
        port = stack.enter_context(closing(PortBlock())).ports[0]
        found = blocks("sh", EXAMPLE / "README.md")
        set_up, programs, tries = (block.replace(":8270", f":{port}") for block in found)
        run_block(set_up, cluster.directory, **environment)

        def start(number, line):
            command = [
                shutil.which("bash"),
                "-c",
                f"cd {shlex.quote(str(cluster.directory))} && exec {line}",
            ]
            child = Child(line, command, cluster.directory / f"{number}.log", environment)
            stack.callback(child.kill)
            return child

        lines = programs.splitlines()
        _, first, second, billing, follower = (start(*each) for each in enumerate(lines))
        first.wait_for_line(re.escape(ring), SOON_S)
        billing.wait_for_line(re.escape('{"members":["billing/1"]'), SOON_S)
        printed = run_block(tries, cluster.directory, **environment)
        for line, shown in zip(printed.splitlines(), refusals.splitlines(), strict=True):
            assert re.sub(r"\d+", "0", line).startswith(re.sub(r"\d+", "0", shown.rstrip("…")))

        def shows(line):
            return re.findall(r'{"members".*', first.output)[-1] == line

        follower.wait_for_line('"members":2,"owner":"cache/2"', SOON_S)
        second.pause()
        until(lambda: shows(ALONE))
        second.resume()
        second.wait_for_line('"lost":"cache/2"', SOON_S)
        until(lambda: shows(ring))
        second.kill()
        until(lambda: shows(ALONE))
        assert "billing" not in first.output and '"cache/' not in billing.output
        follower.wait_for_line(re.escape('"left":["cache/2"]'), SOON_S)

        run_block("trex members join cache/2 --state down", cluster.directory, **environment)
        environment["TTL_MS"] = "600000"
        holder = start("holder", lines[2].replace("cache/2", "cache/3"))
        holder.wait_for_line('"joined"', SOON_S)
        environment["TTL_MS"] = "100"
        for name in ("2", "3"):  # without a lease, and on that of a live node
            late = start(f"late-{name}", lines[2].replace("cache/2", f"cache/{name}"))
            late.wait_for_line("is in use", SOON_S)
            assert late.wait(SOON_S) == 1 and '"joined"' not in late.output
        assert holder.terminate(SOON_S) == 0
        follower.wait_for_line(
            re.escape('"left":["cache/3"]'), SOON_S
        )  # long before the lease ends
