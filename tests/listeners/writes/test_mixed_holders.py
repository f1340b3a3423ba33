"""Holders in Node, in Python and under ``trex lock`` share a lock while listeners and leaders fail.

Each holder keeps appending its token and the time to one file. It reads the clock first, and then
checks that it still holds the lock, so a stall between these steps cannot forge an overlap.
"""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import sys
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

import pytest

from tests.helpers.waiting import SOON_S, until
from tests.listeners.writes.languages import LISTENERS, javascript, needs_node, open_site
from trex_paxos.client.leases import EXPIRY_S
from trex_paxos.voters import open_driver_blocking

pytestmark = [pytest.mark.e2e, pytest.mark.full, pytest.mark.timeout(900), needs_node]
TTL_S = 4
STALL_S = 4
"""What a busy machine may add to the expiry of a lease."""
HOLDERS = {"node-1", "node-2", "python", "command"}
IN_NODE = """
    import { appendFileSync, existsSync } from "node:fs";
    const { KIND, WHO, HISTORY, TTL_S } = process.env;
    const options = { ttlMs: TTL_S * 1000 };
    const work = async ({ token, held }) => {
      for (let step = 0; step < 3 || existsSync(`${HISTORY}.${WHO}.stays`); step++) {
        const now = process.hrtime.bigint();
        if (!held()) return;
        appendFileSync(HISTORY, `${now} ${token} ${WHO}\\n`);
        await sleep(30);
      }
    };
    for (;;) {
      const done =
        KIND === "lock" ? trex.lock("x", work, options) : trex.elect("x", WHO, work, options);
      await done.catch((error) => {
        if (error.code !== "lost") throw error;
      });
    }
"""
IN_PYTHON = """
import contextlib, os, time
from trex_paxos.voters import TrexError, connect_blocking

ttl_ms = int(os.environ["TTL_S"]) * 1000
with connect_blocking(deadline_s=60) as client, open(os.environ["HISTORY"], "a", 1) as history:
    while True:
        hold = client.lock if os.environ["KIND"] == "lock" else client.election
        with contextlib.suppress(TrexError), hold("x", ttl_ms=ttl_ms) as held:
            for _ in range(3):
                now = time.monotonic_ns()
                history.write(f"{now} {held.ensure()} python\\n")
                time.sleep(0.03)
"""
COMMAND = """
import os, time
with open(os.environ["HISTORY"], "a", 1) as history:
    for _ in range(3):
        history.write(f"{time.monotonic_ns()} {os.environ['TREX_FENCING_TOKEN']} command\\n")
        time.sleep(0.03)
"""


@contextmanager
def frozen(*pids):
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def leader_of(cluster):
    with open_driver_blocking(cluster.config_path, cluster.credentials()) as driver:
        return driver.find_leader(SOON_S).voter


class Contest:
    """The holders, and what they have written."""

    def __init__(self, site, kind):
        self._history = site.cluster.directory / "history"
        self._history.touch()
        shared = {"KIND": kind, "HISTORY": str(self._history), "TTL_S": str(TTL_S)}
        trex, verb = Path(sys.executable).with_name("trex"), "lock" if kind == "lock" else "elect"
        once = shlex.join(
            [str(trex), verb, "x", "--ttl", str(TTL_S), "--", sys.executable, "-S", "-c", COMMAND]
        )
        self._loop = self._history.with_suffix(".loop")
        self._loop.touch()
        commands = {
            "node-1": [*javascript(IN_NODE), *site.addresses],
            "node-2": [*javascript(IN_NODE), *reversed(site.addresses)],
            "python": [sys.executable, "-c", IN_PYTHON],
            "command": [shutil.which("sh"), "-c", f"while [ -e {self._loop} ]; do {once}; done"],
        }
        self.children = {
            who: site.run(who, *command, WHO=who, **shared) for who, command in commands.items()
        }

    def steps(self):
        """The time, the token and the holder of each step so far, in the order of time."""
        lines = map(str.split, self._history.read_text().split("\n")[:-1])
        return sorted((int(time), int(token), who) for time, token, who in lines)

    def take_turns(self, holders=HOLDERS):
        """Wait until each of ``holders`` has acquired the lock again."""
        newest = max((token for _, token, _ in self.steps()), default=0)
        until(
            lambda: holders <= {who for _, token, who in self.steps() if token > newest},
            explain=lambda: {who: each.output[-500:] for who, each in self.children.items()},
        )

    @contextmanager
    def staying(self, who):
        """During the block, the holder ``who`` keeps the lock for as long as it may."""
        flag = Path(f"{self._history}.{who}.stays")
        flag.touch()
        until(
            lambda: (
                len({step[1:] for step in self.steps()[-5:]}) == 1 and self.steps()[-1][2] == who
            )
        )
        yield
        flag.unlink()

    def finish(self):
        self._loop.unlink()
        self.children["command"].wait(SOON_S)


@pytest.mark.parametrize(
    ("kind", "has_old_voters"), [("lock", False), ("election", False), ("lock", True)]
)
def test_no_two_hold_at_once_and_tokens_rise(kind, has_old_voters):
    with open_site(3, has_old_voters=has_old_voters) as site:
        cluster, client, contest = site.cluster, site.client, Contest(site, kind)
        contest.take_turns()

        # A waiter gives up without a word, while its request may still be open.
        with contest.staying("node-1"):
            claims = client.locks if kind == "lock" else client.elections
            marks = ("through", "node-2")

            def waiters():
                return [c for c in claims("x") if not c.token and any(m in c.value for m in marks)]

            (waiter,) = until(waiters)
            contest.children["node-2"].pause()
        until(lambda: client.lease_info(waiter.lease) is None, TTL_S + EXPIRY_S + STALL_S)
        contest.take_turns(HOLDERS - {"node-2"})
        contest.children["node-2"].resume()

        with contest.staying("node-1"), frozen(*site.http_pids.values()):
            contest.take_turns({"python", "command"})
        contest.take_turns()

        with contest.staying("node-2"), frozen(contest.children["node-2"].pid):
            contest.take_turns({"python", "node-1"})

        for name in LISTENERS:
            with frozen(site.http_pids[name]):
                contest.take_turns()
            with contest.staying("node-1"):
                cluster.children[name].kill()
            contest.take_turns()
            site.start_listeners(name)

        with contest.staying("node-2"):
            leader = leader_of(cluster)
            cluster.voter(leader).kill()
            leader_of(cluster)
        contest.take_turns()
        site.start_voter(leader)
        cluster.voter(leader).wait_for_line("voter.ready", SOON_S)

        with frozen(cluster.voter(leader_of(cluster)).pid):
            contest.take_turns()
        contest.take_turns()
        contest.finish()

        for before, after in pairwise(contest.steps()):
            assert before[1] < after[1] or before[1:] == after[1:], (before, after)
