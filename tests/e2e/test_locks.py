"""A lock held by a real process, which the kernel stops for longer than its lease."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import Fenced, TokenGuard, connect_blocking

START_S = 60.0
HOLDER = """
import sys
from trex_paxos.voters import connect_blocking

with (
    connect_blocking(sys.argv[1], sys.argv[2], deadline_s=60) as client,
    client.lock("l", ttl_ms=1500) as lock,
):
    for _ in sys.stdin:  # for each line one write, whether or not it still holds the lock
        print(lock.token, lock.held, flush=True)
"""


def test_a_holder_stopped_past_its_lease_writes_nothing_past_the_token_check(tmp_path):
    guard, written = TokenGuard(), []

    def write(token, what):
        guard.check(token)
        written.append(what)

    with LocalCluster(tmp_path, 3) as cluster:
        cluster.start_voters()
        papers = cluster.config_path, cluster.credentials()
        holder = subprocess.Popen(
            [sys.executable, "-c", HOLDER, *papers],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            bufsize=1,
        )

        def ask():
            holder.stdin.write("write\n")

        def answer():
            token, held = holder.stdout.readline().split()
            return int(token), held == "True"

        with holder:
            try:
                ask()
                token, held = answer()
                write(token, "first")
                assert held
                holder.send_signal(signal.SIGSTOP)
                ask()  # it will write this as soon as it goes on
                with (
                    connect_blocking(*papers, deadline_s=START_S) as client,
                    client.lock("l") as lock,
                ):
                    write(lock.token, "second")
                    holder.send_signal(signal.SIGCONT)
                    stale, held = answer()
                    assert stale == token < lock.token and not held
                    with pytest.raises(Fenced, match="the newer token"):
                        write(stale, "stale")
                _, told = holder.communicate(timeout=START_S)
                assert holder.returncode == 1 and "Fenced" in told
            finally:
                holder.kill()
    assert written == ["first", "second"]
