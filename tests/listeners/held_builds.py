"""Builds of rings that last until a test lets them end."""

import threading

from trex_paxos.core.metadata import queries
from trex_paxos.core.metadata.members import tokens
from trex_paxos.listeners.following import built_rings

BUILDERS = (tokens, "_built"), (built_rings, "_built"), (queries, "building")


class HeldBuilds:
    """From now on, each build of a whole ring takes empty steps until ``may_end`` is set."""

    def __init__(self, monkeypatch, builders=BUILDERS):
        self.may_end, self.count = threading.Event(), 0
        for module, name in builders:
            monkeypatch.setattr(module, name, self._held(getattr(module, name)))

    def _held(self, build):
        def steps(*arguments):
            self.count += 1
            for _ in range(60_000):
                if self.may_end.wait(0.001):
                    return (yield from build(*arguments))
                yield
            raise TimeoutError("the build has held up the test")

        return steps
